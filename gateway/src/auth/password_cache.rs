//! Cache of passwords that were right before: they are not hashed again.
//!
//! When a node fails, its clients log in at another one, all at once. Most of them are a few services with many
//! connections each, and every hash takes 20 ms of a core on purpose: the last of a hundred would wait for seconds.
//!
//! An entry contains an HMAC of the stored hash, and an HMAC of that hash with the password that matches it. A user
//! whose password changes gets another hash, so entries need no invalidation. Each new wrong password
//! costs a hash. The key is random, unless the node [shares](super::cache_sharing) its cache.
//!
//! Every login is written to the audit log. To keep clients from pushing older events out of it, the cache accepts in
//! the long run no more logins of a user than could be hashed.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Instant;

use hmac::digest::CtOutput;
use hmac::{Hmac, KeyInit, Mac};
use parking_lot::Mutex;
use sha2::Sha256;
use vaylix_fairness::{Bucket, Rate};
use vaylix_proto::ErrorReply;

use super::secret::Secret;
use crate::errors;

/// How often the cache accepts one user: all connections of a large service at once, then about as often as a core can
/// hash.
const RATE: Rate = Rate { per_second: 50, burst: 5_000 };
/// Most cached passwords, some 200 bytes each.
const COUNT_MAX: usize = 4096;
/// Longest cached password, in bytes: the HMAC of a longer one would delay other requests.
const LEN_MAX: usize = 1024;

const DIGEST_BYTES: usize = 32;
type Digest = [u8; DIGEST_BYTES];

/// The passwords that were right before.
pub(crate) struct PasswordCache(Mutex<State>);

struct State {
    mac: Hmac<Sha256>,
    /// By [`PasswordProof::of_hash`].
    passwords: HashMap<Digest, CachedPassword>,
    /// The keys of `passwords`, the oldest first.
    order: VecDeque<Digest>,
    /// Rises by one with each new entry. It starts at a random value, so that a position from before a restart
    /// matches no entry.
    position: u64,
}

struct CachedPassword {
    of_password: Digest,
    bucket: Bucket,
}

/// The keys of the entries that can still allow a login.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct CurrentHashes(HashSet<Digest>);

/// Proof that a password matches a hash.
pub(crate) struct PasswordProof {
    of_hash: Digest,
    of_password: Digest,
}

impl PasswordCache {
    /// An empty cache with a random HMAC key.
    pub(crate) fn new() -> Result<Self, ErrorReply> {
        let mut key = zeroize::Zeroizing::new([0; 32]);
        let position = getrandom::fill(&mut *key).and_then(|()| getrandom::u64()).map_err(|error| {
            tracing::error!(%error, "cannot read random bytes for the password cache");
            errors::hashing_failed()
        })?;
        Ok(Self(Mutex::new(State::new(&key, position))))
    }

    /// Empties the cache, and uses this key from now on.
    pub(crate) fn set_key(&self, key: &[u8; 32]) {
        let mut state = self.0.lock();
        *state = State::new(key, state.position);
    }

    /// The proof for `password`; `None` if it is too long to be cached.
    pub(crate) fn proof(&self, hash: &str, password: &Secret) -> Option<PasswordProof> {
        let password = password.expose().as_bytes();
        if password.len() > LEN_MAX {
            return None;
        }
        let mac = self.0.lock().mac.clone();
        let of_hash = mac.chain_update(hash);
        // A hash contains no zero byte, so different pairs never give the same input.
        let of_password = of_hash.clone().chain_update([0]).chain_update(password);
        Some(PasswordProof {
            of_hash: of_hash.finalize().into_bytes().into(),
            of_password: of_password.finalize().into_bytes().into(),
        })
    }

    /// Whether `proof` is cached, and the rate limit allows another login.
    pub(crate) fn contains(&self, proof: &PasswordProof, now: Instant) -> bool {
        let in_constant_time = |digest: Digest| CtOutput::<Hmac<Sha256>>::new(digest.into());
        self.0.lock().passwords.get_mut(&proof.of_hash).is_some_and(|cached| {
            in_constant_time(cached.of_password) == in_constant_time(proof.of_password)
                && cached.bucket.take(now)
        })
    }

    pub(crate) fn insert(&self, proof: &PasswordProof, now: Instant) {
        self.0.lock().insert(proof, now);
    }

    /// Removes the entries of all hashes but these.
    pub(crate) fn retain<'a>(&self, hashes: impl Iterator<Item = &'a str>) -> CurrentHashes {
        let mac = self.0.lock().mac.clone();
        let digest = |hash: &str| -> Digest { mac.clone().chain_update(hash).finalize().into_bytes().into() };
        let current: HashSet<Digest> = hashes.map(digest).collect();
        let mut state = self.0.lock();
        state.passwords.retain(|of_hash, _| current.contains(of_hash));
        state.order.retain(|of_hash| current.contains(of_hash));
        CurrentHashes(current)
    }

    /// The current position, and at least the entries that were added since the position `after`. A position that
    /// this cache does not know gets all entries.
    pub(crate) fn export(&self, after: u64) -> (u64, Vec<u8>) {
        let state = self.0.lock();
        let new_count = usize::try_from(state.position.wrapping_sub(after)).unwrap_or(usize::MAX);
        let new = state.order.iter().skip(state.order.len().saturating_sub(new_count));
        let entries = new.flat_map(|of_hash| [*of_hash, state.passwords[of_hash].of_password]).flatten();
        (state.position, entries.collect())
    }

    /// Adds those entries of another node that belong to one of the `current` hashes.
    pub(crate) fn import(&self, entries: &[u8], current: &CurrentHashes, now: Instant) {
        let (digests, _) = entries.as_chunks::<DIGEST_BYTES>();
        let (pairs, _) = digests.as_chunks::<2>();
        let mut state = self.0.lock();
        // Selected first. In a full cache, each insertion would evict an entry that is then inserted again.
        let new: Vec<_> = pairs
            .iter()
            .take(COUNT_MAX)
            .filter(|[of_hash, _]| current.0.contains(of_hash) && !state.passwords.contains_key(of_hash))
            .collect();
        for &[of_hash, of_password] in new {
            state.insert(&PasswordProof { of_hash, of_password }, now);
        }
    }
}

impl State {
    fn new(key: &[u8; 32], position: u64) -> Self {
        let mac = Hmac::new_from_slice(key).expect("any length makes a key");
        Self { mac, passwords: HashMap::new(), order: VecDeque::new(), position }
    }

    fn insert(&mut self, proof: &PasswordProof, now: Instant) {
        if self.passwords.contains_key(&proof.of_hash) {
            return;
        }
        if self.order.len() >= COUNT_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.passwords.remove(&oldest);
        }
        let cached = CachedPassword { of_password: proof.of_password, bucket: Bucket::new(RATE, now) };
        self.passwords.insert(proof.of_hash, cached);
        self.order.push_back(proof.of_hash);
        self.position = self.position.wrapping_add(1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{COUNT_MAX, LEN_MAX, PasswordCache, PasswordProof, RATE};
    use crate::auth::secret::Secret;

    fn proof(cache: &PasswordCache, hash: &str, password: &str) -> PasswordProof {
        cache.proof(hash, &Secret::from(password)).unwrap()
    }

    fn with_key(key: u8) -> PasswordCache {
        let cache = PasswordCache::new().unwrap();
        cache.set_key(&[key; 32]);
        cache
    }

    fn insert(cache: &PasswordCache, hash: &str, password: &str) {
        cache.insert(&proof(cache, hash, password), Instant::now());
    }

    fn contains(cache: &PasswordCache, hash: &str, password: &str) -> bool {
        cache.contains(&proof(cache, hash, password), Instant::now())
    }

    #[test]
    fn a_password_is_cached_for_its_hash_alone() {
        let cache = PasswordCache::new().unwrap();
        assert!(!contains(&cache, "hash", "right"));
        insert(&cache, "hash", "right");
        assert!(contains(&cache, "hash", "right"));
        assert!(!contains(&cache, "hash", "wrong"));
        assert!(!contains(&cache, "other", "right"));
    }

    #[test]
    fn the_cache_limits_how_often_it_accepts_a_user() {
        let cache = PasswordCache::new().unwrap();
        let now = Instant::now();
        let proof = proof(&cache, "hash", "x");
        cache.insert(&proof, now);
        for _ in 0..RATE.burst {
            assert!(cache.contains(&proof, now));
        }
        assert!(!cache.contains(&proof, now));
        cache.insert(&proof, now);
        assert!(!cache.contains(&proof, now), "a hash in between does not change that");
        assert!(cache.contains(&proof, now + Duration::from_secs(1)));
    }

    #[test]
    fn memory_is_bounded() {
        let cache = PasswordCache::new().unwrap();
        for number in 0..=COUNT_MAX {
            insert(&cache, &number.to_string(), "x");
        }
        assert_eq!(cache.0.lock().passwords.len(), COUNT_MAX);
        assert!(contains(&cache, &COUNT_MAX.to_string(), "x") && !contains(&cache, "0", "x"));
        assert!(cache.proof("hash", &Secret::new("x".repeat(LEN_MAX + 1))).is_none());
    }

    #[test]
    fn exported_entries_are_valid_under_the_same_key_only() {
        let [source, peer, stranger] = [1, 1, 2].map(with_key);
        insert(&source, "first", "right");
        let (position, first) = source.export(0);
        assert!(source.export(position).1.is_empty());
        insert(&source, "second", "right");
        let (_, second) = source.export(position);
        assert_eq!(source.export(0).1, [&first[..], &second[..]].concat());

        for cache in [&peer, &stranger] {
            let current = cache.retain(["first", "second"].into_iter());
            cache.import(&second, &current, Instant::now());
            cache.import(&first[..first.len() - 1], &current, Instant::now());
        }
        assert!(contains(&peer, "second", "right") && !contains(&peer, "second", "wrong"));
        assert!(!contains(&peer, "first", "right"), "a truncated entry is ignored");
        assert!(stranger.export(0).1.is_empty());
        assert_eq!(peer.export(position).1, second, "a restarted node does not know earlier positions");
    }

    #[test]
    fn a_replaced_password_is_forgotten_and_not_imported_again() {
        let cache = with_key(1);
        insert(&cache, "replaced", "old");
        let (position, exported) = cache.export(0);
        insert(&cache, "current", "new");
        let current = cache.retain(["current"].into_iter());
        cache.import(&exported, &current, Instant::now());
        assert!(contains(&cache, "current", "new") && !contains(&cache, "replaced", "old"));
        assert_eq!(cache.export(position).1.len(), exported.len(), "one entry is new");
    }

    #[test]
    fn a_full_cache_imports_only_what_it_lacks() {
        let [source, peer] = [1, 1].map(with_key);
        let hashes: Vec<_> = (0..=COUNT_MAX).map(|number| number.to_string()).collect();
        hashes[..COUNT_MAX].iter().for_each(|hash| insert(&source, hash, "x"));
        hashes[1..].iter().for_each(|hash| insert(&peer, hash, "x"));
        let current = peer.retain(hashes.iter().map(String::as_str));
        let (before, _) = peer.export(0);
        peer.import(&source.export(0).1, &current, Instant::now());
        assert_eq!(peer.export(0).0, before.wrapping_add(1));
    }
}
