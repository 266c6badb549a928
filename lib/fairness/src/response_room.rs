//! The memory of responses that their clients have not read yet. A node has one room for all its listeners.
//!
//! **A response is charged to its user for the bytes that it owns, until it has been sent.** It does not own the values
//! that it shares with the store. A user's share is half of what the other users leave of the room.
//!
//! | Memory | Example | Method | Without room |
//! |---|---|---|---|
//! | that the response can do without | a copy of shared values | [`Need::Optional`] | it shares them |
//! | of a page | `RANGE` | [`page_bytes_max`](ResponseRoom::page_bytes_max) | the page is shorter |
//! | of any other read | `LIST` | [`admit`](ResponseRoom::admit) | the read is refused |
//! | of a write | `TXN` | [`reserve`](ResponseRoom::reserve), then [`charge`](ResponseRoom::charge) | the write waits before it begins |
//!
//! So a response never waits for room while it owns much memory, and a write that has happened is always answered.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::by_user::Rooms;
use crate::user::User;

/// A response that owns at most this much needs no room. Each listener limits the number of such responses.
pub const SMALL_RESPONSE_BYTES: usize = 64 * 1024;

/// The size of a page without room. With its envelope it is still a small response.
const PAGE_BYTES_MIN: usize = SMALL_RESPONSE_BYTES - 1024;

/// How long the room of a user counts as scarce after a refusal. Its client retries meanwhile.
const SCARCITY_TIME: Duration = Duration::from_secs(5);

/// The room of a node. Clones share it.
#[derive(Clone)]
pub struct ResponseRoom(Arc<Shared>);

struct Shared {
    size: usize,
    ledger: Mutex<Ledger>,
    released: Notify,
    /// The waiters of each user, by [`Need`]. Only the first of a queue wakes when room is released.
    queues: [Rooms; 2],
}

#[derive(Default)]
struct Ledger {
    total: usize,
    /// A user is removed when it holds nothing.
    accounts: HashMap<User, Account>,
}

#[derive(Default)]
struct Account {
    held: usize,
    refused_at: Option<Instant>,
}

/// How much a response depends on some memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The memory only makes the response faster. It comes from the first half of a share, so that it never causes a
    /// refusal. Small amounts also come from the third quarter.
    Optional,
    /// The response cannot be sent without the memory. It gets at most half of what is left of a share, so that long
    /// responses leave room for shorter ones. While half of a share is left, a response of any size fits.
    Required,
}

/// The unread responses of a user leave no room for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoRoom;

impl std::fmt::Display for NoRoom {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("other clients of this user have not read their responses")
    }
}

/// What a response holds of the room. Released when dropped.
#[derive(Default)]
#[must_use = "the room is released when this is dropped"]
pub struct HeldRoom {
    /// None if it holds nothing.
    owner: Option<(ResponseRoom, User)>,
    bytes: usize,
}

impl ResponseRoom {
    /// A room in which a user who is alone has a share of `share_bytes`.
    #[must_use]
    pub fn new(share_bytes: usize) -> Self {
        Self(Arc::new(Shared {
            size: 2 * share_bytes,
            ledger: Mutex::default(),
            released: Notify::new(),
            queues: [Rooms::new(1), Rooms::new(1)],
        }))
    }

    /// The share of a user who is alone.
    #[must_use]
    pub fn share_bytes(&self) -> usize {
        self.0.size / 2
    }

    /// How many bytes the next page of a user may have. A page has its first key even if that is longer.
    #[must_use]
    pub fn page_bytes_max(&self, user: User) -> usize {
        let (held, share) = self.standing(&self.0.ledger.lock(), user);
        (share / 2).saturating_sub(held).max(PAGE_BYTES_MIN)
    }

    /// The room for the response to a read, which owns `bytes`.
    ///
    /// # Errors
    /// The listener drops the response, and tells the client to retry.
    pub fn admit(&self, user: User, bytes: usize) -> Result<HeldRoom, NoRoom> {
        if bytes <= SMALL_RESPONSE_BYTES {
            return Ok(HeldRoom::default());
        }
        if let Some(held) = self.try_take(user, bytes, Need::Required) {
            return Ok(held);
        }
        if let Some(account) = self.0.ledger.lock().accounts.get_mut(&user) {
            account.refused_at = Some(Instant::now());
        }
        Err(NoRoom)
    }

    /// Waits for the room of a response that is not made yet, and is expected to own `bytes`.
    pub async fn reserve(&self, user: User, bytes: usize) -> HeldRoom {
        if bytes <= SMALL_RESPONSE_BYTES {
            return HeldRoom::default();
        }
        self.take(user, bytes, Need::Required).await
    }

    /// Charges a response that cannot be refused, even beyond the share of its user.
    pub fn charge(&self, user: User, bytes: usize) -> HeldRoom {
        if bytes <= SMALL_RESPONSE_BYTES {
            return HeldRoom::default();
        }
        self.hold(&mut self.0.ledger.lock(), user, bytes)
    }

    /// Takes `bytes`, however few, if the user has them now.
    #[must_use]
    pub fn try_take(&self, user: User, bytes: usize, need: Need) -> Option<HeldRoom> {
        let mut ledger = self.0.ledger.lock();
        let (held, share) = self.standing(&ledger, user);
        let fits = match need {
            Need::Optional if bytes <= SMALL_RESPONSE_BYTES => held + bytes <= share - share / 4,
            Need::Optional => held + bytes <= share / 2,
            Need::Required => held < share && 2 * bytes.min(share / 4) <= share - held,
        };
        fits.then(|| self.hold(&mut ledger, user, bytes))
    }

    /// Waits until the user has `bytes`, however few. Cancel-safe.
    pub async fn take(&self, user: User, bytes: usize, need: Need) -> HeldRoom {
        if let Some(held) = self.try_take(user, bytes, need) {
            return held;
        }

        let queue = self.0.queues[need as usize].of(user);
        let _first = queue.acquire().await.expect("the semaphore is never closed");
        loop {
            // It is created first, so that it misses no release.
            let released = self.0.released.notified();
            if let Some(held) = self.try_take(user, bytes, need) {
                return held;
            }
            released.await;
        }
    }

    /// Whether the unread responses of a user hold up its other clients, or exceed its share.
    #[must_use]
    pub fn is_scarce(&self, user: User) -> bool {
        let has_waiters = self.0.queues[Need::Required as usize].of(user).available_permits() == 0;
        let ledger = self.0.ledger.lock();
        let refused_at = ledger.accounts.get(&user).and_then(|account| account.refused_at);
        let (held, share) = self.standing(&ledger, user);
        has_waiters || held > share || refused_at.is_some_and(|at| at.elapsed() < SCARCITY_TIME)
    }

    /// What a user holds, and its share.
    fn standing(&self, ledger: &Ledger, user: User) -> (usize, usize) {
        let held = ledger.accounts.get(&user).map_or(0, |account| account.held);
        let held_by_others = ledger.total - held;
        (held, self.0.size.saturating_sub(held_by_others) / 2)
    }

    fn hold(&self, ledger: &mut Ledger, user: User, bytes: usize) -> HeldRoom {
        if bytes == 0 {
            return HeldRoom::default();
        }
        ledger.add(user, bytes);
        HeldRoom { owner: Some((self.clone(), user)), bytes }
    }
}

impl Ledger {
    fn add(&mut self, user: User, bytes: usize) {
        self.total += bytes;
        self.accounts.entry(user).or_default().held += bytes;
    }

    fn remove(&mut self, user: User, bytes: usize) {
        self.total -= bytes;
        let account = self.accounts.get_mut(&user).expect("held room keeps its account");
        account.held -= bytes;
        if account.held == 0 {
            self.accounts.remove(&user);
        }
    }
}

impl HeldRoom {
    /// How much it holds.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges the rest of a response that is longer than expected. One that has needed no room stays without.
    pub fn raise_to(&mut self, bytes: usize) {
        if let Some((room, user)) = &self.owner
            && bytes > self.bytes
        {
            room.0.ledger.lock().add(*user, bytes - self.bytes);
            self.bytes = bytes;
        }
    }
}

impl Drop for HeldRoom {
    #[inline]
    fn drop(&mut self) {
        if let Some((room, user)) = &self.owner {
            room.0.ledger.lock().remove(*user, self.bytes);
            room.0.released.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    fn admit_all(room: &ResponseRoom, user: User, bytes: usize) -> Vec<HeldRoom> {
        std::iter::from_fn(|| room.admit(user, bytes).ok()).collect()
    }

    #[test]
    fn long_responses_leave_room_for_shorter_ones_and_for_other_users() {
        let room = ResponseRoom::new(32 * MIB);
        let shop = User::named("shop");
        let long = admit_all(&room, shop, 8 * MIB);
        let shorter = admit_all(&room, shop, MIB);
        let of_other = admit_all(&room, User::named("pay"), MIB);
        assert_eq!([long.len(), shorter.len(), of_other.len()], [3, 7, 15]);
        assert_eq!(room.admit(shop, SMALL_RESPONSE_BYTES).unwrap().bytes(), 0);

        drop((long, shorter, of_other));
        let ledger = room.0.ledger.lock();
        assert!(ledger.total == 0 && ledger.accounts.is_empty());
    }

    #[test]
    fn pages_get_shorter_before_they_cause_a_refusal() {
        let room = ResponseRoom::new(32 * MIB);
        let shop = User::named("shop");
        let mut page = room.try_take(shop, 7 * MIB, Need::Optional).unwrap();
        assert_eq!(room.page_bytes_max(shop), 9 * MIB);

        page.raise_to(16 * MIB);
        assert_eq!(room.page_bytes_max(shop), PAGE_BYTES_MIN);
        assert!(room.try_take(shop, MIB, Need::Optional).is_none());
        assert!(room.try_take(shop, SMALL_RESPONSE_BYTES, Need::Optional).is_some());
        assert!(!room.is_scarce(shop));
        assert!(room.admit(shop, 64 * MIB).is_ok());
    }

    #[test]
    fn the_room_is_scarce_while_a_write_waits_and_after_a_refusal() {
        let room = ResponseRoom::new(32 * MIB);
        let shop = User::named("shop");
        let unread = room.charge(shop, 30 * MIB);
        assert!(!room.is_scarce(shop));

        let mut write = pin!(room.reserve(shop, 30 * MIB));
        assert!(write.as_mut().now_or_never().is_none());
        assert!(room.is_scarce(shop) && !room.is_scarce(User::named("pay")));
        drop(unread);
        let _reserved = write.now_or_never().unwrap();
        assert!(!room.is_scarce(shop));

        assert_eq!(room.admit(shop, 2 * MIB).err(), Some(NoRoom));
        assert!(room.is_scarce(shop));
    }
}
