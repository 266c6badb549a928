//! How many watches each user has on this node, and how much memory they take.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use vaylix_proto::{ErrorReply, Text};

use super::slot::Interest;
use crate::limits::memory::MemoryLevel;
use crate::{Gateway, errors};

/// Memory of a watch besides its keys and patterns: its place in the hub and with its client.
const WATCH_BYTES: usize = 1024;

/// All watches take at most this part of the memory limit (1/4).
const MEMORY_DIVISOR: usize = 4;

/// While the memory is high, the watches of a user take at most 1/32 of the limit. Programs must still be
/// able to reconnect, for example to delete keys.
const HIGH_MEMORY_DIVISOR: usize = 32;

/// At most one refusal is logged in this time.
const WARNING_EVERY: Duration = Duration::from_secs(60);

/// What the watches of a node may take at present.
#[derive(Clone, Copy)]
pub struct Allowance {
    count_per_user: usize,
    bytes: usize,
    bytes_per_user: usize,
    /// Whether a user leaves a quarter of what the others have not taken. Without logins there is one user.
    is_shared: bool,
}

/// The allowance at the present memory level.
pub fn allowance(gateway: &Gateway) -> Allowance {
    let memory = &gateway.memory;
    let limit = memory.limit_bytes().and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
    let part = if memory.level() == MemoryLevel::Normal { MEMORY_DIVISOR } else { HIGH_MEMORY_DIVISOR };
    Allowance {
        count_per_user: gateway.limits().watches_per_user_max,
        bytes: limit / MEMORY_DIVISOR,
        bytes_per_user: limit / part,
        is_shared: gateway.requires_login(),
    }
}

/// The memory of a watch.
pub(super) fn bytes_of_watch(Interest { span, filter, .. }: &Interest) -> usize {
    WATCH_BYTES + span.key.len() + span.end.len() + filter.as_ref().map_or(0, |filter| filter.len())
}

#[derive(Clone, Copy, Default)]
struct Held {
    count: usize,
    bytes: usize,
}

#[derive(Default)]
pub(crate) struct Usage {
    /// A user is removed with the last watch.
    by_user: HashMap<Text, Held>,
    bytes: usize,
    warned_at: Option<Instant>,
}

impl Usage {
    pub(crate) fn counts(&self) -> HashMap<Text, usize> {
        self.by_user.iter().map(|(user, held)| (user.clone(), held.count)).collect()
    }

    /// Counts a further watch, or refuses it if it exceeds the allowance.
    pub(crate) fn add(&mut self, user: &Text, bytes: usize, allowance: Allowance) -> Result<(), ErrorReply> {
        // The client retries a refused resume silently, so the node logs the reason for the operator.
        self.try_to_add(user, bytes, allowance).inspect_err(|refusal| {
            if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_EVERY) {
                self.warned_at = Some(Instant::now());
                tracing::warn!(%user, "refused a watch: {}", refusal.message);
            }
        })
    }

    fn try_to_add(&mut self, user: &Text, bytes: usize, allowance: Allowance) -> Result<(), ErrorReply> {
        let own = self.by_user.get(user).copied().unwrap_or_default();
        if own.count >= allowance.count_per_user {
            let count_max = allowance.count_per_user;
            return Err(errors::user_limit(count_max, "watches on one node", "max-watches-per-user"));
        }
        let left = allowance.bytes.saturating_sub(self.bytes - own.bytes);
        let share = if allowance.is_shared { left / 4 * 3 } else { left }.min(allowance.bytes_per_user);
        if own.bytes + bytes > share {
            return Err(errors::quota_exceeded(format_args!(
                "this user's watches are currently limited to {share} bytes of memory on this node \
                 (--memory-limit-bytes)"
            )));
        }
        self.by_user.insert(user.clone(), Held { count: own.count + 1, bytes: own.bytes + bytes });
        self.bytes += bytes;
        Ok(())
    }

    pub(crate) fn remove(&mut self, user: &Text, bytes: usize) {
        self.bytes -= bytes;
        match self.by_user.get_mut(user) {
            Some(own) if own.count > 1 => *own = Held { count: own.count - 1, bytes: own.bytes - bytes },
            _ => drop(self.by_user.remove(user)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALLOWANCE: Allowance =
        Allowance { count_per_user: 1000, bytes: 1600, bytes_per_user: 1600, is_shared: true };

    /// How many further watches of 10 bytes a user gets.
    fn fill(usage: &mut Usage, user: &str, allowance: Allowance) -> usize {
        std::iter::from_fn(|| usage.add(&user.into(), 10, allowance).ok()).count()
    }

    #[test]
    fn each_user_leaves_a_quarter_of_the_rest_and_one_without_logins_leaves_nothing() {
        let mut usage = Usage::default();
        assert_eq!(
            ["ann", "bob", "eve", "ann"].map(|user| fill(&mut usage, user, ALLOWANCE)),
            [120, 30, 7, 0]
        );
        (0..120).for_each(|_| usage.remove(&"ann".into(), 10));
        assert_eq!((usage.by_user.len(), usage.bytes), (2, 370));
        assert_eq!(
            fill(&mut Usage::default(), "anonymous", Allowance { is_shared: false, ..ALLOWANCE }),
            160
        );
        assert_eq!(fill(&mut Usage::default(), "ann", Allowance { bytes_per_user: 200, ..ALLOWANCE }), 20);
    }
}
