//! Queues in front of the password hashes, so that a flood of one client delays the others by a few hashes.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use vaylix_proto::{ErrorReply, Text};

use crate::errors;

/// Whose hashes a queue has.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Source {
    /// The logins with one name from one address.
    UserAt(Text, IpAddr),
    /// The logins from one address.
    Address(IpAddr),
    /// The logins with one name.
    User(Text),
    /// The passwords that one user sets.
    Changes(Text),
}

/// A queue for each source that has a hash in progress. Each lets `width` of them pass at a time.
pub(super) struct HashQueues {
    width: usize,
    queues: Mutex<HashMap<Source, Queue>>,
}

struct Queue {
    slots: Arc<Semaphore>,
    /// The hashes that wait for a slot or hold one.
    count: usize,
}

/// A hash counts in its queue until this is dropped.
pub(super) struct Place<'a> {
    queues: &'a HashQueues,
    source: Source,
    slot: Option<OwnedSemaphorePermit>,
}

impl HashQueues {
    pub(super) fn new(width: usize) -> Self {
        Self { width, queues: Mutex::default() }
    }

    /// Waits behind the earlier hashes of a source.
    pub(super) async fn pass(&self, source: Source) -> Result<Place<'_>, ErrorReply> {
        let slots = {
            let mut queues = self.queues.lock();
            let new = || Queue { slots: Arc::new(Semaphore::new(self.width)), count: 0 };
            let queue = queues.entry(source.clone()).or_insert_with(new);
            queue.count += 1;
            Arc::clone(&queue.slots)
        };
        let mut place = Place { queues: self, source, slot: None };
        place.slot = Some(slots.acquire_owned().await.map_err(|_| errors::closed())?);
        Ok(place)
    }

    #[cfg(test)]
    pub(super) fn count(&self, is_wanted: impl Fn(&Source) -> bool) -> usize {
        self.queues.lock().iter().filter(|(source, _)| is_wanted(source)).map(|(_, queue)| queue.count).sum()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.queues.lock().is_empty()
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        // Released before the queue can be removed.
        self.slot = None;
        let mut queues = self.queues.queues.lock();
        match queues.get_mut(&self.source) {
            Some(queue) if queue.count > 1 => queue.count -= 1,
            _ => drop(queues.remove(&self.source)),
        }
    }
}
