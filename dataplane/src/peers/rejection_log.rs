//! Logs rejected connections of nodes. A rejected node tries again several times a second until the cause is removed.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaylix_proto::ErrorReply;

/// The time after which the same rejection is logged as a warning again.
const WARN_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// How many different rejections are remembered. Any client that reaches the port can cause them.
const REMEMBERED_MAX: usize = 64;

/// The rejections that were logged as a warning.
#[derive(Debug, Default)]
pub(crate) struct RejectionLog(Mutex<HashMap<(IpAddr, Box<str>), LastWarning>>);

#[derive(Debug)]
struct LastWarning {
    at: Instant,
    /// How often it has happened again.
    repeats: u64,
}

impl RejectionLog {
    /// Logs that a node at this address was rejected: as a warning if that is new or one is due again, else for
    /// debugging.
    pub(crate) fn log(&self, from: IpAddr, refusal: &ErrorReply) {
        let (code, reason) = (&refusal.code, &refusal.message);
        match self.warning_due(from, reason, Instant::now()) {
            Some(0) => {
                tracing::warn!(target: "server.peers", %from, %code, %reason, "rejected peer connection")
            }
            Some(again) => {
                tracing::warn!(
                    target: "server.peers", %from, %code, %reason, repeated = again,
                    "rejected peer connection"
                );
            }
            None => {
                tracing::debug!(target: "server.peers", %from, %code, %reason, "rejected peer connection again")
            }
        }
    }

    /// How often it has happened since the last warning, if another one is due.
    pub(crate) fn warning_due(&self, from: IpAddr, reason: &str, now: Instant) -> Option<u64> {
        let mut warnings = self.0.lock();
        let key = (from, reason.into());
        if let Some(last) = warnings.get_mut(&key) {
            last.repeats += 1;
            if now.duration_since(last.at) < WARN_AGAIN_AFTER {
                return None;
            }
            last.at = now;
            return Some(std::mem::take(&mut last.repeats));
        }
        if warnings.len() == REMEMBERED_MAX
            && let Some(oldest) = warnings.iter().min_by_key(|(_, last)| last.at).map(|(key, _)| key.clone())
        {
            warnings.remove(&oldest);
        }
        warnings.insert(key, LastWarning { at: now, repeats: 0 });
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const THERE: IpAddr = IpAddr::V6(std::net::Ipv6Addr::LOCALHOST);

    #[test]
    fn the_same_rejection_is_a_warning_once_a_minute() {
        let rejections = RejectionLog::default();
        let begun = Instant::now();
        assert_eq!(rejections.warning_due(HERE, "a", begun), Some(0));
        for at in 1..60 {
            assert_eq!(rejections.warning_due(HERE, "a", begun + Duration::from_secs(at)), None);
        }
        assert_eq!(rejections.warning_due(HERE, "b", begun), Some(0));
        assert_eq!(rejections.warning_due(THERE, "a", begun), Some(0));
        assert_eq!(rejections.warning_due(HERE, "a", begun + WARN_AGAIN_AFTER), Some(60));
        assert_eq!(rejections.warning_due(HERE, "a", begun + WARN_AGAIN_AFTER), None);
    }

    #[test]
    fn only_the_newest_rejections_are_remembered() {
        let rejections = RejectionLog::default();
        let begun = Instant::now();
        for at in 0..=REMEMBERED_MAX {
            let now = begun + Duration::from_millis(at as u64);
            assert_eq!(rejections.warning_due(HERE, &at.to_string(), now), Some(0));
        }
        assert_eq!(rejections.0.lock().len(), REMEMBERED_MAX);
        let later = begun + Duration::from_secs(1);
        assert_eq!(rejections.warning_due(HERE, &REMEMBERED_MAX.to_string(), later), None);
        assert_eq!(rejections.warning_due(HERE, "0", later), Some(0));
    }
}
