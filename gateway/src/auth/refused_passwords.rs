//! The wrong passwords that this node has refused: a retry is neither hashed nor counted for the lockout again.
//!
//! An entry is a keyed hash of the user's name, the user's stored hash, and the password. It says that this password
//! does not match this hash, which stays true, so entries need no invalidation: a user who is created, dropped,
//! disabled or given a password has another hash. A name without a user is treated alike, so the time of a refusal
//! does not reveal whether the user exists.
//!
//! The client's address is no part of an entry. Otherwise one outdated password on many hosts would look like an
//! attack on the name. A fast refusal therefore tells a client that someone has tried the same password, but each
//! miss counts as a guess.

use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};

use parking_lot::Mutex;

use super::argon::DECOY;

/// The most entries, about 50 bytes each. Each has cost a password hash, and one that is evicted only counts once more.
const COUNT_MAX: usize = 65_536;

type Digest = [u64; 2];

#[derive(Default)]
pub(crate) struct RefusedPasswords {
    hashers: [RandomState; 2],
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    digests: HashSet<Digest>,
    /// The entries of `digests`, the oldest first.
    order: VecDeque<Digest>,
}

impl RefusedPasswords {
    /// Whether `password` was refused while the user had this hash. `hash` is `None` if no password lets the user in.
    pub(super) fn contains(&self, user: &str, hash: Option<&str>, password: &str) -> bool {
        let digest = self.digest(user, hash, password);
        self.state.lock().digests.contains(&digest)
    }

    /// Remembers that `password` does not match the hash. Returns whether that is new.
    pub(super) fn insert(&self, user: &str, hash: Option<&str>, password: &str) -> bool {
        let digest = self.digest(user, hash, password);
        let mut state = self.state.lock();
        if !state.digests.insert(digest) {
            return false;
        }

        if state.order.len() == COUNT_MAX
            && let Some(oldest) = state.order.pop_front()
        {
            state.digests.remove(&oldest);
        }
        state.order.push_back(digest);
        true
    }

    fn digest(&self, user: &str, hash: Option<&str>, password: &str) -> Digest {
        let hash = hash.unwrap_or(&DECOY);
        self.hashers.each_ref().map(|hasher| hasher.hash_one((user, hash, password)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_refused_for_one_user_and_one_hash() {
        let refused = RefusedPasswords::default();
        assert!(refused.insert("ann", Some("first"), "wrong"));
        assert!(!refused.insert("ann", Some("first"), "wrong"));
        assert!(refused.contains("ann", Some("first"), "wrong"));

        assert!(!refused.contains("ann", Some("first"), "other"));
        assert!(!refused.contains("ann", Some("second"), "wrong"));
        assert!(!refused.contains("ann", None, "wrong"));

        // Names without a user must not share entries, which would tell them from the others.
        assert!(refused.insert("ghost", None, "wrong"));
        assert!(!refused.contains("phantom", None, "wrong"));
    }

    #[test]
    fn the_oldest_entry_is_evicted() {
        let refused = RefusedPasswords::default();
        for number in 0..=COUNT_MAX {
            refused.insert("ann", None, &number.to_string());
        }
        assert!(!refused.contains("ann", None, "0"));
        assert!(refused.contains("ann", None, "1"));

        let state = refused.state.lock();
        assert_eq!([state.digests.len(), state.order.len()], [COUNT_MAX; 2]);
    }
}
