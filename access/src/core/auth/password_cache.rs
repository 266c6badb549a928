//! Cache of passwords that were right before: they are not hashed again.
//!
//! When a node fails, its clients log in at another one, all at once. Most of them are a few services with many
//! connections each, and every hash takes 20 ms of a core on purpose: the last of a hundred would wait for seconds.
//!
//! The cache contains an HMAC of the password under a key that only this process has, together with the hash that the
//! password matches. A user whose password changes gets another hash, so entries need no invalidation. Wrong passwords
//! are not cached: each guess costs a hash.
//!
//! Every login is written to the audit log. To keep clients from pushing older events out of it, the cache accepts in
//! the long run no more logins of a user than could be hashed.

use std::collections::HashMap;
use std::time::Instant;

use hmac::digest::CtOutput;
use hmac::{Hmac, KeyInit, Mac};
use parking_lot::Mutex;
use sha2::Sha256;
use vaylix_proto::ErrorReply;

use super::secret::Secret;
use crate::core::errors;
use crate::core::limits::rate_limit::{Bucket, Rate};

/// How often the cache accepts one user: all connections of a large service at once, then about as often as a core can
/// hash.
const RATE: Rate = Rate { per_second: 50, burst: 5_000 };
/// Most cached passwords, some 300 bytes each.
const COUNT_MAX: usize = 4096;
/// Longest cached password, in bytes: the HMAC of a longer one would delay other requests.
const LEN_MAX: usize = 1024;

/// The passwords that were right since the process started.
pub(crate) struct PasswordCache {
    mac: Hmac<Sha256>,
    /// By the hash that the password matches.
    passwords: Mutex<HashMap<String, CachedPassword>>,
}

struct CachedPassword {
    proof: PasswordProof,
    bucket: Bucket,
}

/// Proof that a password matches a hash. Comparing two takes constant time.
pub(crate) struct PasswordProof(CtOutput<Hmac<Sha256>>);

impl PasswordCache {
    /// An empty cache with a random HMAC key.
    pub(crate) fn new() -> Result<Self, ErrorReply> {
        let mut key = zeroize::Zeroizing::new([0; 32]);
        getrandom::fill(&mut *key).map_err(|error| {
            tracing::error!(%error, "cannot read random bytes for the password cache");
            errors::hashing_failed()
        })?;
        let mac = Hmac::new_from_slice(&*key).expect("any length makes a key");
        Ok(Self { mac, passwords: Mutex::default() })
    }

    /// The proof for `password`; `None` if it is too long to be cached.
    pub(crate) fn proof(&self, hash: &str, password: &Secret) -> Option<PasswordProof> {
        let password = password.expose().as_bytes();
        // A hash contains no zero byte, so different pairs never give the same input.
        let parts = [hash.as_bytes(), &[0], password];
        let mac = || parts.into_iter().fold(self.mac.clone(), |mac, part| mac.chain_update(part));
        (password.len() <= LEN_MAX).then(|| PasswordProof(mac().finalize()))
    }

    /// Whether `proof` is cached for `hash`, and the rate limit allows another login.
    pub(crate) fn contains(&self, hash: &str, proof: &PasswordProof, now: Instant) -> bool {
        let mut passwords = self.passwords.lock();
        passwords
            .get_mut(hash)
            .is_some_and(|passwords| passwords.proof.0 == proof.0 && passwords.bucket.take(now))
    }

    pub(crate) fn insert(&self, hash: String, proof: PasswordProof, now: Instant) {
        let mut passwords = self.passwords.lock();
        if passwords.contains_key(&hash) {
            return;
        }
        if passwords.len() >= COUNT_MAX
            && let Some(another) = passwords.keys().next().cloned()
        {
            passwords.remove(&another);
        }
        passwords.insert(hash, CachedPassword { proof, bucket: Bucket::new(RATE, now) });
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{COUNT_MAX, LEN_MAX, PasswordCache, PasswordProof, RATE};
    use crate::core::auth::secret::Secret;

    fn proof(cache: &PasswordCache, hash: &str, password: &str) -> PasswordProof {
        cache.proof(hash, &Secret::from(password)).unwrap()
    }

    #[test]
    fn a_password_is_cached_for_its_hash_alone() {
        let cache = PasswordCache::new().unwrap();
        let proof = |hash: &str, password: &str| proof(&cache, hash, password);
        let now = Instant::now();
        assert!(!cache.contains("hash", &proof("hash", "right"), now));
        cache.insert("hash".to_owned(), proof("hash", "right"), now);
        assert!(cache.contains("hash", &proof("hash", "right"), now));
        assert!(!cache.contains("hash", &proof("hash", "wrong"), now));
        assert!(!cache.contains("other", &proof("other", "right"), now));
        assert!(!cache.contains("hash", &proof("other", "right"), now), "the proof covers the hash");
        assert!(!PasswordCache::new().unwrap().contains("hash", &proof("hash", "right"), now));
    }

    #[test]
    fn the_cache_limits_how_often_it_accepts_a_user() {
        let cache = PasswordCache::new().unwrap();
        let now = Instant::now();
        let insert = || cache.insert("hash".to_owned(), proof(&cache, "hash", "x"), now);
        let contains = |now| cache.contains("hash", &proof(&cache, "hash", "x"), now);
        insert();
        for _ in 0..RATE.burst {
            assert!(contains(now));
        }
        assert!(!contains(now));
        insert();
        assert!(!contains(now), "a hash in between does not change that");
        assert!(contains(now + Duration::from_secs(1)));
    }

    #[test]
    fn memory_is_bounded() {
        let cache = PasswordCache::new().unwrap();
        let now = Instant::now();
        for number in 0..=COUNT_MAX {
            let hash = number.to_string();
            let proof = proof(&cache, &hash, "x");
            cache.insert(hash, proof, now);
        }
        assert_eq!(cache.passwords.lock().len(), COUNT_MAX);
        let last = COUNT_MAX.to_string();
        assert!(cache.contains(&last, &proof(&cache, &last, "x"), now));
        assert!(cache.proof("hash", &Secret::new("x".repeat(LEN_MAX + 1))).is_none());
    }
}
