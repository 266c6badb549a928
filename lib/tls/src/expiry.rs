//! When to warn that a certificate expires.

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Days before the expiry at which a warning is logged.
const DAYS: [u64; 3] = [30, 7, 1];

/// A warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpiryWarning {
    /// The certificate has less than one of the [`DAYS`] left.
    Soon {
        /// Whole days that are left.
        days: u64,
    },
    /// It has expired.
    Expired,
}

/// Returns each warning once for each certificate.
#[derive(Default)]
pub(crate) struct Expiry {
    expired_from_ms: u64,
    /// How many of the [`DAYS`] have been reported, and one more for the expiry.
    reported: usize,
}

impl Expiry {
    /// The next warning, if one is due, for a certificate that expires at `expired_from_ms`.
    pub(crate) fn next_warning(&mut self, expired_from_ms: u64, now_ms: u64) -> Option<ExpiryWarning> {
        if self.expired_from_ms != expired_from_ms {
            *self = Self { expired_from_ms, reported: 0 };
        }
        let left_ms = expired_from_ms.saturating_sub(now_ms);
        let reached =
            DAYS.iter().filter(|days| left_ms <= *days * DAY_MS).count() + usize::from(left_ms == 0);
        if reached <= self.reported {
            return None;
        }
        self.reported = reached;
        Some(if left_ms == 0 {
            ExpiryWarning::Expired
        } else {
            ExpiryWarning::Soon { days: left_ms / DAY_MS }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_threshold_is_reported_once() {
        let mut expiry = Expiry::default();
        let end = 1000 * DAY_MS;
        assert_eq!(expiry.next_warning(end, end - 30 * DAY_MS - 1), None);
        assert_eq!(expiry.next_warning(end, end - 30 * DAY_MS), Some(ExpiryWarning::Soon { days: 30 }));
        assert_eq!(expiry.next_warning(end, end - 8 * DAY_MS), None);
        assert_eq!(expiry.next_warning(end, end - 7 * DAY_MS + 1), Some(ExpiryWarning::Soon { days: 6 }));
        assert_eq!(expiry.next_warning(end, end - 5), Some(ExpiryWarning::Soon { days: 0 }));
        assert_eq!(expiry.next_warning(end, end), Some(ExpiryWarning::Expired));
        assert_eq!(expiry.next_warning(end, end + DAY_MS), None);
    }

    #[test]
    fn warnings_start_again_for_another_certificate() {
        let mut expiry = Expiry::default();
        assert_eq!(
            expiry.next_warning(DAY_MS, 0),
            Some(ExpiryWarning::Soon { days: 1 }),
            "the nearest threshold alone"
        );
        assert_eq!(expiry.next_warning(90 * DAY_MS, 0), None);
        assert_eq!(expiry.next_warning(90 * DAY_MS, 84 * DAY_MS), Some(ExpiryWarning::Soon { days: 6 }));
    }
}
