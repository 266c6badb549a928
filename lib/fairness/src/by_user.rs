//! State that each user has for itself, as long as some task uses it.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::user::User;

/// The least number of entries at which the unused ones are removed.
const SWEEP_AT_MIN: usize = 64;

pub(crate) struct ByUser<T>(Mutex<Entries<T>>);

struct Entries<T> {
    values: HashMap<User, Weak<T>>,
    /// The number of entries at which the unused ones are removed.
    sweep_at: usize,
}

impl<T> ByUser<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Entries { values: HashMap::new(), sweep_at: SWEEP_AT_MIN }))
    }

    pub(crate) fn get_or(&self, user: User, make: impl FnOnce() -> T) -> Arc<T> {
        let mut entries = self.0.lock();
        if let Some(value) = entries.values.get(&user).and_then(Weak::upgrade) {
            return value;
        }
        if entries.values.len() >= entries.sweep_at {
            entries.values.retain(|_, value| value.strong_count() > 0);
            entries.sweep_at = SWEEP_AT_MIN.max(2 * entries.values.len());
        }
        let value = Arc::new(make());
        entries.values.insert(user, Arc::downgrade(&value));
        value
    }
}

/// A semaphore for each user, so that a user who waits for permits delays no other.
///
/// In front of a semaphore that all users share, it makes them take turns: each has only its own permits in
/// the shared queue.
pub struct Rooms {
    permits: usize,
    rooms: ByUser<Semaphore>,
}

impl Rooms {
    /// Rooms with so many permits each.
    #[must_use]
    pub fn new(permits: usize) -> Self {
        Self { permits, rooms: ByUser::new() }
    }

    /// The room of a user. It is never closed.
    #[must_use]
    pub fn of(&self, user: User) -> Arc<Semaphore> {
        self.rooms.get_or(user, || Semaphore::new(self.permits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_has_its_own_room_and_unused_rooms_are_forgotten() {
        let rooms = Rooms::new(2);
        let held = rooms.of(User::named("shop")).try_acquire_many_owned(2).unwrap();
        for number in 0..10 * SWEEP_AT_MIN {
            assert_eq!(rooms.of(User::named(&number.to_string())).available_permits(), 2);
        }
        assert!(rooms.rooms.0.lock().values.len() <= SWEEP_AT_MIN);
        assert_eq!(rooms.of(User::named("shop")).available_permits(), 0);
        drop(held);
        assert_eq!(rooms.of(User::named("shop")).available_permits(), 2);
    }
}
