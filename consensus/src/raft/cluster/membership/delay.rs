//! The bootstrap delay: the time in which members of an existing cluster can call an empty node.
//!
//! Scripts use a new cluster right after its start, so clients wait for a bootstrap that is *expected*.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::cluster::error::ClusterError;

/// How long clients wait after the delay for the election and the first entries.
const BOOTSTRAP_TIME_MAX: Duration = Duration::from_secs(10);

pub(crate) struct BootstrapDelay {
    length: Duration,
    listening_since: OnceLock<Instant>,
    expected_until: Mutex<Instant>,
    /// If false, `expected_until` has passed. Every request reads this, and so needs neither lock nor clock.
    may_be_expected: AtomicBool,
}

impl BootstrapDelay {
    /// With a length of zero, neither the bootstrap nor a client ever waits.
    pub(super) fn new(length: Duration) -> Self {
        Self {
            length,
            listening_since: OnceLock::new(),
            // This covers the first round of the discovery.
            expected_until: Mutex::new(Instant::now() + length.min(BOOTSTRAP_TIME_MAX)),
            may_be_expected: AtomicBool::new(true),
        }
    }

    /// Peers can connect from now on.
    pub(crate) fn begin(&self) {
        self.listening_since.get_or_init(Instant::now);
    }

    pub(super) fn has_passed(&self) -> bool {
        self.length.is_zero()
            || self.listening_since.get().is_some_and(|since| since.elapsed() >= self.length)
    }

    /// Records why a round of the discovery has failed. `is_new`: the previous round had another reason.
    pub(super) fn record(&self, obstacle: &ClusterError, is_new: bool) {
        if self.length.is_zero() {
            return;
        }

        let wait = match obstacle {
            ClusterError::Listening => BOOTSTRAP_TIME_MAX,
            // The other node may be in its own delay, but it may also wait for an operator.
            ClusterError::NotFirstSeed | ClusterError::EmptyUpstream if is_new => {
                self.length + BOOTSTRAP_TIME_MAX
            }
            ClusterError::Survivor { .. }
            | ClusterError::SeedAbsent { .. }
            | ClusterError::OtherSeeds { .. }
            | ClusterError::FilesSetAside(_)
            | ClusterError::FilesReplaced
            | ClusterError::NotRejoined { .. }
            | ClusterError::KnownUnderOtherId(_) => Duration::ZERO,
            _ => return,
        };

        let mut until = self.expected_until.lock();
        *until = Instant::now() + wait;
        self.may_be_expected.store(true, Ordering::Relaxed);
    }

    /// Whether a delayed bootstrap is about to happen, or has just happened.
    pub(crate) fn is_bootstrap_expected(&self) -> bool {
        if !self.may_be_expected.load(Ordering::Relaxed) {
            return false;
        }

        let until = self.expected_until.lock();
        let is_expected = Instant::now() < *until;
        self.may_be_expected.store(is_expected, Ordering::Relaxed);
        is_expected
    }
}
