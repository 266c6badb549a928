//! Quarantine: a node whose state differs from that of a majority serves no client.
//!
//! The log says what the state was ([`Op::Check`](vaylix_engine::op::Op::Check)). A node that applies such a check and
//! had another state enters quarantine at once, before it answers any request. Its log and its vote are not in doubt:
//! it continues to store entries and to vote. But it answers no reads, does not serve as leader, and takes no snapshot
//! of its state. See `cluster::recovery` for the repair.

use parking_lot::Mutex;
use tokio::sync::watch;
use vaylix_engine::state::Mark;

use crate::status::StateCheckCounts;

/// Quarantine of this node, and the results of its state checks.
#[derive(Default)]
pub(crate) struct Quarantine {
    /// The entry of the check that found the divergence; `None` if the state is right.
    since: watch::Sender<Option<u64>>,
    /// The last digest checkpoint that was applied.
    mark: Mutex<Option<Mark>>,
    counts: Mutex<StateCheckCounts>,
}

impl Quarantine {
    /// Whether this node is in quarantine.
    pub(crate) fn is_imposed(&self) -> bool {
        self.since.borrow().is_some()
    }

    /// Watches the entry of the check that imposed the quarantine.
    pub(crate) fn watch(&self) -> watch::Receiver<Option<u64>> {
        self.since.subscribe()
    }

    /// The last digest checkpoint in the state of this node.
    pub(crate) fn mark(&self) -> Option<Mark> {
        *self.mark.lock()
    }

    pub(crate) fn set_mark(&self, mark: Option<Mark>) {
        *self.mark.lock() = mark;
    }

    /// A check matched the state of this node.
    pub(crate) fn record_agreement(&self, check_index: u64) {
        let mut counts = self.counts.lock();
        counts.agreed += 1;
        counts.agreed_index = counts.agreed_index.max(check_index);
    }

    /// A check did not match. Returns whether the quarantine is new.
    pub(crate) fn impose(&self, check_index: u64) -> bool {
        self.counts.lock().diverged += 1;
        self.since.send_if_modified(|since| since.is_none() && since.replace(check_index).is_none())
    }

    /// A check did not match on a node that no other node can repair.
    pub(crate) fn record_divergence(&self) {
        self.counts.lock().diverged += 1;
    }

    /// This leader has compared the states, and no majority agreed.
    pub(crate) fn record_no_majority(&self) {
        self.counts.lock().undecided += 1;
    }

    /// The state was replaced. Returns whether this node was in quarantine.
    pub(crate) fn lift(&self) -> bool {
        let was_imposed = self.since.send_if_modified(|since| since.take().is_some());
        if was_imposed {
            self.counts.lock().repaired += 1;
        }
        was_imposed
    }

    pub(crate) fn counts(&self) -> StateCheckCounts {
        *self.counts.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_imposed_once_and_lifted_once() {
        let quarantine = Quarantine::default();
        quarantine.record_agreement(5);
        assert!(!quarantine.is_imposed() && !quarantine.lift());
        assert!(quarantine.impose(9) && !quarantine.impose(12));
        assert_eq!(*quarantine.watch().borrow(), Some(9));
        assert!(quarantine.lift() && !quarantine.lift());
        let counts = quarantine.counts();
        assert_eq!((counts.agreed, counts.agreed_index, counts.diverged, counts.repaired), (1, 5, 2, 1));
    }
}
