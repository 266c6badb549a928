//! Which voters answer while there is no leader, as this node learns from its pre-votes. Without a majority this tells the
//! operator which nodes to restart.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct VoterContacts(Mutex<Contacts>);

#[derive(Default)]
struct Contacts {
    /// The last contact with a leader before the answers in `last`. A newer contact invalidates them.
    leader_contact: Option<Instant>,
    /// The last answer of each voter, or when it was first asked in vain.
    last: BTreeMap<u64, Instant>,
}

impl VoterContacts {
    /// A voter has answered a pre-vote request, or has not.
    pub(super) fn record(&self, leader_contact: Instant, node: u64, has_answered: bool) {
        let mut contacts = self.0.lock();
        if contacts.leader_contact != Some(leader_contact) {
            *contacts = Contacts { leader_contact: Some(leader_contact), last: BTreeMap::new() };
        }
        let now = Instant::now();
        let last = contacts.last.entry(node).or_insert(now);
        if has_answered {
            *last = now;
        }
    }

    /// Time since the last answer of a voter, if it was asked since this contact with a leader.
    pub(super) fn elapsed(&self, leader_contact: Instant, node: u64) -> Option<Duration> {
        let contacts = self.0.lock();
        let last = contacts.last.get(&node).filter(|_| contacts.leader_contact == Some(leader_contact));
        last.map(Instant::elapsed)
    }
}
