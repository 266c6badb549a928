//! Limits concurrent requests, in total and for each owner: one address or user cannot keep out others.
//!
//! A share is a part of what the other owners leave. So two or three owners cannot take all permits either.
//!
//! A request keeps its permit until its response has been read. So that slow readers do not keep out the other
//! connections of their owner, each connection can [borrow](ShareLimit::borrow) one such permit.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use crate::places::Place;

/// Permits for one kind of request. `K` identifies an owner.
pub struct ShareLimit<K> {
    counts: Arc<Mutex<Counts<K>>>,
    permits_max: usize,
    share_max: usize,
}

struct Counts<K> {
    total: usize,
    /// An owner is removed when all its counts are zero.
    by_owner: HashMap<K, Owned>,
}

#[derive(Default)]
struct Owned {
    held: usize,
    /// Those of `held` whose responses have begun.
    responding: usize,
    /// Requests with a borrowed permit whose responses have not begun.
    borrowing: usize,
}

/// The limit that a request has met, with its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exhausted {
    /// All permits are taken.
    Total(usize),
    /// The owner holds its whole share.
    Share(usize),
}

impl<K: Clone + Eq + Hash + Send + Sync + 'static> ShareLimit<K> {
    /// `permits_max` permits, of which an owner that is alone may hold `share_max`.
    #[must_use]
    pub fn new(permits_max: usize, share_max: usize) -> Self {
        let counts = Arc::new(Mutex::new(Counts { total: 0, by_owner: HashMap::new() }));
        Self { counts, permits_max, share_max }
    }

    /// A permit for a request of `owner`.
    ///
    /// # Errors
    /// The limit that leaves none.
    pub fn acquire(&self, owner: K) -> Result<Permit, Exhausted> {
        let mut counts = self.counts.lock();
        let held = counts.by_owner.get(&owner).map_or(0, |owned| owned.held);
        if counts.total >= self.permits_max {
            return Err(Exhausted::Total(self.permits_max));
        }
        let left_by_others = self.permits_max - (counts.total - held);
        let share = left_by_others.saturating_mul(self.share_max).div_ceil(self.permits_max);
        if held >= share {
            return Err(Exhausted::Share(share));
        }
        counts.total += 1;
        counts.by_owner.entry(owner.clone()).or_default().held += 1;
        drop(counts);
        Ok(self.permit(owner, None))
    }

    /// A permit for a request that [`acquire`](Self::acquire) has refused, if a permit of the same owner only waits for
    /// its client. No more requests are executed at once than without it, and a connection holds one more response.
    #[must_use]
    pub fn borrow(&self, owner: K, place: &Place) -> Option<Permit> {
        let loan = place.try_loan()?;
        let mut counts = self.counts.lock();
        let owned = counts.by_owner.get_mut(&owner).filter(|owned| owned.borrowing < owned.responding)?;
        owned.borrowing += 1;
        drop(counts);
        Some(self.permit(owner, Some(loan)))
    }

    fn permit(&self, owner: K, loan: Option<OwnedSemaphorePermit>) -> Permit {
        Permit(Box::new(Held { counts: Arc::clone(&self.counts), owner, loan, is_responding: false }))
    }
}

/// A permit of any [`ShareLimit`]. Released when dropped.
pub struct Permit(Box<dyn AnyHeld>);

impl Permit {
    /// Notes that the response has begun. Call it once.
    pub(crate) fn begin_response(&mut self) {
        self.0.begin_response();
    }
}

/// A [`Held`] with any type of owner.
trait AnyHeld: Send + Sync {
    fn begin_response(&mut self);
}

struct Held<K: Eq + Hash> {
    counts: Arc<Mutex<Counts<K>>>,
    owner: K,
    /// Set if the permit is borrowed.
    loan: Option<OwnedSemaphorePermit>,
    is_responding: bool,
}

impl<K: Eq + Hash> Counts<K> {
    fn update(&mut self, owner: &K, change: impl FnOnce(&mut Owned)) {
        let owned = self.by_owner.get_mut(owner).expect("a permit that counts keeps its owner");
        change(owned);
        if owned.held == 0 && owned.borrowing == 0 {
            self.by_owner.remove(owner);
        }
    }
}

impl<K: Eq + Hash + Send + Sync> AnyHeld for Held<K> {
    fn begin_response(&mut self) {
        self.is_responding = true;
        self.counts.lock().update(&self.owner, |owned| match self.loan {
            Some(_) => owned.borrowing -= 1,
            None => owned.responding += 1,
        });
    }
}

impl<K: Eq + Hash> Drop for Held<K> {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        if self.loan.is_none() {
            counts.total -= 1;
            counts.update(&self.owner, |owned| {
                owned.held -= 1;
                owned.responding -= usize::from(self.is_responding);
            });
        } else if !self.is_responding {
            counts.update(&self.owner, |owned| owned.borrowing -= 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::places::Places;

    #[test]
    fn each_connection_can_borrow_one_permit_of_an_unread_response() {
        let limit = ShareLimit::new(2, 1);
        let places = Places::new(2);
        let [one, other] = [1, 2].map(|id| places.enter(id, [127, 0, 0, 1].into()));
        let mut unread = limit.acquire("a").unwrap();
        assert!(limit.borrow("a", &one).is_none(), "the request is still being executed");

        unread.begin_response();
        assert!(limit.borrow("b", &one).is_none(), "the permit is another owner's");
        let mut first = limit.borrow("a", &one).unwrap();
        assert!(limit.borrow("a", &other).is_none(), "the permit is lent");

        first.begin_response();
        assert!(limit.borrow("a", &one).is_none(), "the connection has not read its response");
        let second = limit.borrow("a", &other).unwrap();
        assert!(limit.acquire("b").is_ok(), "other owners lose nothing");

        drop((unread, first, second));
        let counts = limit.counts.lock();
        assert!(counts.total == 0 && counts.by_owner.is_empty());
    }

    #[test]
    fn several_owners_that_take_what_they_can_leave_permits() {
        let limit = ShareLimit::new(64, 48);
        let take_all = |owner| std::iter::from_fn(|| limit.acquire(owner).ok()).collect::<Vec<_>>();
        let held = ["a", "b", "c"].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [48, 12, 3]);
        assert!(limit.acquire("d").is_ok());
    }

    #[test]
    fn permits_are_limited_in_total_and_for_each_owner() {
        let limit = ShareLimit::new(5, 3);
        let first: Vec<_> = (0..3).map(|_| limit.acquire("a").unwrap()).collect();
        assert_eq!(limit.acquire("a").err(), Some(Exhausted::Share(3)));
        let second: Vec<_> = (0..2).map(|_| limit.acquire("b").unwrap()).collect();
        assert_eq!(limit.acquire("c").err(), Some(Exhausted::Total(5)));
        drop(first);
        assert!(limit.acquire("a").is_ok());
        drop(second);
        let counts = limit.counts.lock();
        assert!(counts.total == 0 && counts.by_owner.is_empty());
    }
}
