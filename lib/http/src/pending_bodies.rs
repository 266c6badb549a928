//! Requests whose bodies have not arrived yet. Their number is limited, but a new one always gets a slot: it
//! evicts the oldest one of the user or address that has the most. Bodies are sent right after their heads, so
//! a client that sends none cannot keep out others.

use std::collections::BTreeMap;
use std::future::Future;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use vaylix_fairness::{User, oldest_of_most_frequent};

/// Slots for requests that wait for their bodies.
pub struct PendingBodies {
    waiting: Mutex<Waiting>,
    slots_max: usize,
}

#[derive(Default)]
struct Waiting {
    /// In the order of their arrival.
    slots: BTreeMap<u64, Waiter>,
    next: u64,
}

struct Waiter {
    sender: User,
    /// Dropping it evicts the request.
    _hold: oneshot::Sender<()>,
}

impl PendingBodies {
    /// Slots for `slots_max` requests.
    #[must_use]
    pub fn new(slots_max: usize) -> Self {
        Self { waiting: Mutex::default(), slots_max }
    }

    /// Waits for the body of a request from `sender`. None if the request was evicted.
    pub async fn wait<T>(&self, sender: User, body: impl Future<Output = T>) -> Option<T> {
        let (slot, evicted) = self.acquire(sender);
        let arrived = tokio::select! {
            biased;
            arrived = body => Some(arrived),
            _ = evicted => None,
        };
        drop(slot);
        arrived
    }

    /// A slot for a new request, and a receiver that is notified when it is evicted.
    fn acquire(&self, sender: User) -> (Slot<'_>, oneshot::Receiver<()>) {
        let (hold, evicted) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        if waiting.slots.len() >= self.slots_max {
            waiting.evict_one();
        }
        let number = waiting.next;
        waiting.next += 1;
        waiting.slots.insert(number, Waiter { sender, _hold: hold });
        drop(waiting);
        (Slot { bodies: self, number }, evicted)
    }
}

impl Waiting {
    fn evict_one(&mut self) {
        let waiters = self.slots.iter().map(|(number, waiter)| (*number, waiter.sender));
        if let Some(oldest) = oldest_of_most_frequent(waiters) {
            self.slots.remove(&oldest);
        }
    }
}

/// An occupied slot. Released when dropped.
struct Slot<'a> {
    bodies: &'a PendingBodies,
    number: u64,
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        // It may have been evicted already.
        self.bodies.waiting.lock().slots.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[test]
    fn a_new_request_evicts_one_of_the_address_that_has_the_most() {
        let bodies = PendingBodies::new(3);
        let acquire = |peer: &str| bodies.acquire(User::at(peer.parse().unwrap()));
        let mut connections: Vec<_> =
            ["192.0.2.1", "192.0.2.2", "192.0.2.2"].into_iter().map(acquire).collect();
        let mut evicted = |newest| {
            connections.push(acquire(newest));
            let is_evicted = |evicted: &mut oneshot::Receiver<()>| {
                evicted.try_recv() == Err(oneshot::error::TryRecvError::Closed)
            };
            connections.iter_mut().map(|(_, evicted)| is_evicted(evicted)).collect::<Vec<_>>()
        };
        assert_eq!(evicted("192.0.2.2"), [false, true, false, false]);
        assert_eq!(evicted("192.0.2.3"), [false, true, true, false, false]);
        // Of several addresses that have the most, the oldest request is evicted.
        assert_eq!(evicted("192.0.2.4"), [true, true, true, false, false, false]);
        drop(connections);
        assert!(bodies.waiting.lock().slots.is_empty());
    }

    #[tokio::test]
    async fn a_body_that_arrives_is_returned_and_a_missing_one_evicted() {
        let bodies = PendingBodies::new(1);
        let peer = User::named("shop");
        let (missing, sent) =
            tokio::join!(bodies.wait(peer, pending::<()>()), bodies.wait(peer, ready("body")));
        assert_eq!((missing, sent), (None, Some("body")));
    }
}
