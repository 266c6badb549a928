//! The memory of large messages and open transactions. Each user has its own room for each, so its sessions
//! together cannot take the memory of the node, and wait only for each other.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use vaylix_fairness::{Rooms, current};

use super::limits::{COPIED_ANSWERS_WAITING_MAX, LONG_ANSWER_BYTES};

/// The rooms of all users. A task gets those of its own user.
pub(crate) struct UserRooms {
    pub(crate) requests: Room,
    pub(crate) answers: AnswerRooms,
    pub(crate) transactions: Room,
    /// Answers that wait for room, and share no memory with the keys.
    pub(crate) waiting_copies: Room,
}

impl UserRooms {
    pub(crate) fn new(bytes: u32) -> Self {
        Self {
            requests: Room::new(bytes),
            answers: AnswerRooms { short: Room::new(bytes), long: Room::new(bytes) },
            transactions: Room::new(bytes),
            waiting_copies: Room::new(COPIED_ANSWERS_WAITING_MAX),
        }
    }
}

/// The rooms for answers, by their length.
#[derive(Clone)]
pub(crate) struct AnswerRooms {
    pub(crate) short: Room,
    pub(crate) long: Room,
}

impl AnswerRooms {
    pub(crate) fn for_len(&self, len: usize) -> &Room {
        if len > LONG_ANSWER_BYTES { &self.long } else { &self.short }
    }
}

/// One kind of room. Clones share it.
#[derive(Clone)]
pub(crate) struct Room {
    size: u32,
    rooms: Arc<Rooms>,
    /// Each session that waits for the room holds one permit.
    waiters: Arc<Rooms>,
}

/// What a connection has taken of a room. Released when dropped.
#[derive(Debug, Default)]
pub(crate) struct Taken(Vec<OwnedSemaphorePermit>);

impl Room {
    fn new(size: u32) -> Self {
        Self {
            size,
            rooms: Arc::new(Rooms::new(size as usize)),
            waiters: Arc::new(Rooms::new(Semaphore::MAX_PERMITS)),
        }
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
        let waiting = self.waiters.of(current()).try_acquire_owned();
        async move {
            let _waiting = waiting;
            Taken(room.acquire_many_owned(amount).await.into_iter().collect())
        }
    }

    /// Whether `taken` has some of this room, and a session of the user waits for the room.
    pub(crate) fn is_wanted(&self, taken: &Taken) -> bool {
        let room = self.rooms.of(current());
        taken.0.iter().any(|permit| Arc::ptr_eq(permit.semaphore(), &room))
            && self.waiters.of(current()).available_permits() < Semaphore::MAX_PERMITS
    }

    /// Whether the user has less than `amount` left. It has nothing left while one of its sessions waits.
    pub(crate) fn lacks(&self, amount: usize) -> bool {
        self.rooms.of(current()).available_permits() < amount
    }
}

impl Taken {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn amount(&self) -> usize {
        self.0.iter().map(OwnedSemaphorePermit::num_permits).sum()
    }

    pub(crate) fn add(&mut self, more: Self) {
        self.0.extend(more.0);
    }

    pub(crate) fn release(&mut self) {
        self.0.clear();
    }
}
