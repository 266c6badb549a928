//! The memory of large requests and open transactions. Each user has its own room for each, so its sessions
//! together cannot take the memory of the node, and wait only for each other.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use vaylix_fairness::{Rooms, current};

/// The rooms of all users. A task gets those of its own user.
pub(crate) struct UserRooms {
    pub(crate) requests: Room,
    pub(crate) transactions: Room,
}

impl UserRooms {
    pub(crate) fn new(bytes: u32) -> Self {
        Self { requests: Room::new(bytes), transactions: Room::new(bytes) }
    }
}

/// One kind of room. Clones share it.
#[derive(Clone)]
pub(crate) struct Room {
    size: u32,
    rooms: Arc<Rooms>,
}

/// What a connection has taken of a room. Released when dropped.
#[derive(Debug, Default)]
pub(crate) struct Taken(Vec<OwnedSemaphorePermit>);

impl Room {
    fn new(size: u32) -> Self {
        Self { size, rooms: Arc::new(Rooms::new(size as usize)) }
    }

    pub(crate) fn size(&self) -> u32 {
        self.size
    }

    fn of_user(&self, amount: usize) -> (Arc<Semaphore>, u32) {
        (self.rooms.of(current()), u32::try_from(amount).unwrap_or(u32::MAX).min(self.size))
    }

    /// Adds `amount` to `taken` if the user has that much now.
    pub(crate) fn try_take(&self, amount: usize, taken: &mut Taken) -> bool {
        let (room, amount) = self.of_user(amount);
        room.try_acquire_many_owned(amount).map(|permit| taken.0.push(permit)).is_ok()
    }

    /// Waits until the user has `amount`.
    pub(crate) fn take(&self, amount: usize) -> impl Future<Output = Taken> + use<> {
        let (room, amount) = self.of_user(amount);
        async move { Taken(room.acquire_many_owned(amount).await.into_iter().collect()) }
    }
}

impl Taken {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn release(&mut self) {
        self.0.clear();
    }
}
