//! The secret that all nodes of a cluster share.

use std::fmt;

use argon2::{Algorithm, Argon2, Params, Version};
use hkdf::Hkdf;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

/// Fewer bytes than this can be guessed.
const BYTES_MIN: usize = 16;
const KEY_LEN: usize = 32;
const FROM_SECRET: &[u8] = b"vaylix peer key v1";
const FOR_TOKENS: &[u8] = b"vaylix etcd token key v1";
const FOR_PASSWORD_CACHE: &[u8] = b"vaylix password cache key v1";
const FOR_TLS: &[u8] = b"vaylix tls authority v1";
const FROM_PASSWORD: &[u8] = b"vaylix peer key from a replication password v1";

/// Memory, passes and lanes of the derivation from a password. Once per start.
const ARGON2_KIB: u32 = 64 * 1024;
const ARGON2_PASSES: u32 = 3;
const ARGON2_LANES: u32 = 1;

/// The key with which nodes authenticate each other. It is derived from the secret, which is not kept. Never shown.
#[derive(Clone)]
pub struct ClusterSecret {
    key: Zeroizing<[u8; KEY_LEN]>,
    /// Secrets that are accepted too, while the cluster changes from one to another.
    others: Vec<Self>,
}

/// The secret is too short to be one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it has {0} bytes; at least {BYTES_MIN} are required, preferably random ones")]
pub struct TooShort(pub usize);

impl ClusterSecret {
    /// From the bytes that the operator gave to every node.
    ///
    /// # Errors
    /// [`TooShort`].
    pub fn new(secret: &[u8]) -> Result<Self, TooShort> {
        if secret.len() < BYTES_MIN {
            return Err(TooShort(secret.len()));
        }
        Ok(Self { key: Self::derive(secret, FROM_SECRET), others: Vec::new() })
    }

    /// From a user and a password, stretched, since a password is easier to guess than a secret.
    ///
    /// # Errors
    /// The error of the derivation, when there is too little memory for it.
    pub fn from_password(user: &str, password: &str) -> Result<Self, argon2::Error> {
        // Every node must derive the same key, so the salt is not random.
        let salt = Sha256::new().chain_update(FROM_PASSWORD).chain_update(user.as_bytes()).finalize();
        let params = Params::new(ARGON2_KIB, ARGON2_PASSES, ARGON2_LANES, Some(KEY_LEN))?;
        let mut key = Zeroizing::new([0; KEY_LEN]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params).hash_password_into(
            password.as_bytes(),
            &salt,
            key.as_mut(),
        )?;
        Ok(Self { key, others: Vec::new() })
    }

    /// The same secret, with which a node proves itself. It accepts nodes with `other` too.
    #[must_use]
    pub fn also_accepting(mut self, other: Self) -> Self {
        self.others.push(other);
        self
    }

    /// This secret, and then the others that are accepted.
    pub fn accepted(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.others)
    }

    /// The key of the authority for automatic certificates, which tells nothing about this one.
    #[must_use]
    pub fn for_tls(&self) -> Zeroizing<[u8; KEY_LEN]> {
        Self::derive(&*self.key, FOR_TLS)
    }

    /// A key for the tokens of etcd's API, which tells nothing about this one.
    #[must_use]
    pub fn for_tokens(&self) -> Zeroizing<[u8; KEY_LEN]> {
        Self::derive(&*self.key, FOR_TOKENS)
    }

    /// A key for the password cache, which tells nothing about this one.
    #[must_use]
    pub fn for_password_cache(&self) -> Zeroizing<[u8; KEY_LEN]> {
        Self::derive(&*self.key, FOR_PASSWORD_CACHE)
    }

    fn derive(secret: &[u8], purpose: &[u8]) -> Zeroizing<[u8; KEY_LEN]> {
        let mut key = Zeroizing::new([0; KEY_LEN]);
        Hkdf::<Sha256>::new(None, secret)
            .expand(purpose, key.as_mut())
            .expect("a key is shorter than what can be derived");
        key
    }

    pub(super) fn key(&self) -> &[u8; KEY_LEN] {
        &self.key
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_has_a_minimum_length_and_is_not_printed() {
        assert_eq!(ClusterSecret::new(b"fifteen bytes..").unwrap_err(), TooShort(15));
        let secret = ClusterSecret::new(b"sixteen bytes...").unwrap();
        assert_eq!(format!("{secret:?}"), "ClusterSecret(..)");
        assert_ne!(secret.key(), ClusterSecret::new(b"sixteen bytes..!").unwrap().key());
        assert_eq!(secret.key(), ClusterSecret::new(b"sixteen bytes...").unwrap().key());
    }

    #[test]
    fn user_and_password_both_count() {
        let key = |user, password| *ClusterSecret::from_password(user, password).unwrap().key();
        let one = key("repl", "secret");
        assert_eq!(one, key("repl", "secret"));
        assert_ne!(one, key("repl", "Secret"));
        assert_ne!(one, key("Repl", "secret"));
    }
}
