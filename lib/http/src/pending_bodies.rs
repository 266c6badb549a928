//! Requests whose bodies have not arrived yet. Their number is limited, but a new one always gets a slot: it evicts the
//! oldest one of the address that has the most. Bodies are sent right after their heads, so a client that sends none
//! cannot keep out others.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::sync::oneshot;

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
    address: IpAddr,
    /// Dropping it evicts the request.
    _hold: oneshot::Sender<()>,
}

impl PendingBodies {
    /// Slots for `slots_max` requests.
    #[must_use]
    pub fn new(slots_max: usize) -> Self {
        Self { waiting: Mutex::default(), slots_max }
    }

    /// Waits for the body of a request from `address`. None if the request was evicted.
    pub async fn wait<T>(&self, address: IpAddr, body: impl Future<Output = T>) -> Option<T> {
        let (slot, evicted) = self.acquire(address);
        let arrived = tokio::select! {
            biased;
            arrived = body => Some(arrived),
            _ = evicted => None,
        };
        drop(slot);
        arrived
    }

    /// A slot for a new request, and a receiver that is notified when it is evicted.
    fn acquire(&self, address: IpAddr) -> (Slot<'_>, oneshot::Receiver<()>) {
        let (hold, evicted) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        if waiting.slots.len() >= self.slots_max {
            waiting.evict_one();
        }
        let number = waiting.next;
        waiting.next += 1;
        waiting.slots.insert(number, Waiter { address, _hold: hold });
        drop(waiting);
        (Slot { bodies: self, number }, evicted)
    }
}

impl Waiting {
    /// Evicts the oldest request of the address that has the most.
    fn evict_one(&mut self) {
        let mut shares = HashMap::new();
        for waiter in self.slots.values() {
            *shares.entry(waiter.address).or_insert(0) += 1;
        }
        let most = shares.values().max().copied();
        let oldest = self.slots.iter().find(|(_, waiter)| shares.get(&waiter.address).copied() == most);
        if let Some(oldest) = oldest.map(|(number, _)| *number) {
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
        let acquire = |peer: &str| bodies.acquire(peer.parse().unwrap());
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
        let peer = "192.0.2.1".parse().unwrap();
        let (missing, sent) =
            tokio::join!(bodies.wait(peer, pending::<()>()), bodies.wait(peer, ready("body")));
        assert_eq!((missing, sent), (None, Some("body")));
    }
}
