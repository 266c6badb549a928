//! Limits concurrent requests, in total and for each owner: one address or user cannot keep out others.
//!
//! A share is a part of what the other owners leave. So two or three owners cannot take all permits either.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;

/// Permits for one kind of request. `K` identifies an owner.
pub struct ShareLimit<K> {
    counts: Arc<Mutex<Counts<K>>>,
    permits_max: usize,
    share_max: usize,
}

struct Counts<K> {
    total: usize,
    /// Without owners that hold none.
    by_owner: HashMap<K, usize>,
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
        let held = counts.by_owner.get(&owner).copied().unwrap_or_default();
        if counts.total >= self.permits_max {
            return Err(Exhausted::Total(self.permits_max));
        }
        let left_by_others = self.permits_max - (counts.total - held);
        let share = left_by_others.saturating_mul(self.share_max).div_ceil(self.permits_max);
        if held >= share {
            return Err(Exhausted::Share(share));
        }
        counts.total += 1;
        counts.by_owner.insert(owner.clone(), held + 1);
        drop(counts);
        Ok(Permit { _held: Box::new(Held { counts: Arc::clone(&self.counts), owner }) })
    }
}

/// A permit of any [`ShareLimit`]. Released when dropped.
pub struct Permit {
    _held: Box<dyn Send + Sync>,
}

struct Held<K: Eq + Hash> {
    counts: Arc<Mutex<Counts<K>>>,
    owner: K,
}

impl<K: Eq + Hash> Drop for Held<K> {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        counts.total -= 1;
        if let Some(held) = counts.by_owner.get_mut(&self.owner) {
            *held -= 1;
            if *held == 0 {
                counts.by_owner.remove(&self.owner);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
