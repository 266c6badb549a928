//! Faults that tests inject into a node, to show that the tests notice such faults. No other build has any of this.

use parking_lot::Mutex;
use vaylix_engine::op::Batch;

use crate::host;

/// What is wrong with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "simulation"), expect(unreachable_pub, reason = "only a simulator needs it"))]
pub enum Fault {
    /// It does not store its vote.
    VoteNotStored,
    /// As long as it thinks that it leads, it answers reads without a ReadIndex confirmation.
    ReadsUnconfirmed,
    /// Its read index is the last applied entry, and not the last committed one.
    ReadIndexApplied,
    /// It keeps its leadership although it is not ready.
    UnreadyLeaderStays,
    /// It is ready without a vote.
    LearnerReady,
    /// It founds a cluster without the founding file.
    FoundingFileIgnored,
    /// It does not compare what it has applied with the log of its leader.
    HistoryUnchecked,
    /// It counts entries as stored by a follower that has not answered.
    AppendsUnconfirmed,
    /// Its heartbeats tell each follower that all of its entries are committed.
    UncommittedAnnounced,
    /// It says that it supports no feature level above the first.
    EarlierRelease,
    /// It stores a snapshot from the leader and gets no further, as if it had crashed there.
    SnapshotNotInstalled,
    /// At its start it keeps a log that conflicts with its snapshot.
    ConflictingLogKept,
    /// It judges expiry by its own clock when it applies an entry, and that clock is so far ahead.
    ExpiryByOwnClock {
        /// Milliseconds.
        ahead_ms: u64,
    },
}

/// The fault of one node, if it has any.
#[cfg_attr(not(feature = "simulation"), derive(Default))]
pub(crate) struct InjectedFault(Mutex<Option<Fault>>);

#[cfg(feature = "simulation")]
impl Default for InjectedFault {
    fn default() -> Self {
        Self(Mutex::new(host::simulated::current().and_then(|machine| machine.injected_fault())))
    }
}

impl InjectedFault {
    #[cfg(test)]
    pub(crate) fn inject(&self, fault: Fault) {
        *self.0.lock() = Some(fault);
    }

    pub(crate) fn is(&self, fault: Fault) -> bool {
        *self.0.lock() == Some(fault)
    }

    /// The batch as the node applies it.
    pub(crate) fn apply_fault<'b>(&self, batch: Option<Batch<'b>>) -> Option<Batch<'b>> {
        match (*self.0.lock(), batch) {
            (Some(Fault::ExpiryByOwnClock { ahead_ms }), Some(batch)) => {
                Some(Batch { time_ms: host::wall_ms() + ahead_ms, ..batch })
            }
            (_, batch) => batch,
        }
    }
}
