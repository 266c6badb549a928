//! Signs the stateless tokens that every node accepts: those of the etcd API, and the tickets for flag events.

use std::fmt;

use hmac::digest::CtOutput;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use vaylix_proto::ErrorReply;
use zeroize::Zeroizing;

use crate::errors;

/// A MAC that is compared in constant time.
pub type Mac = CtOutput<Hmac<Sha256>>;

/// The key of the tokens: the same on all nodes of a cluster. Never shown.
#[derive(Clone)]
pub struct TokenKey {
    key: Zeroizing<[u8; 32]>,
    /// Other nodes sign with these while the cluster changes its secret.
    others: Vec<Self>,
}

impl TokenKey {
    /// A key that all nodes derive alike, and the others that are accepted.
    #[must_use]
    pub fn shared(key: Zeroizing<[u8; 32]>, others: Vec<Zeroizing<[u8; 32]>>) -> Self {
        Self { key, others: others.into_iter().map(|key| Self::shared(key, Vec::new())).collect() }
    }

    /// A key for a standalone node. Its clients log in again after a restart.
    ///
    /// # Errors
    /// `SRV-009` when the system has no random numbers.
    pub fn random() -> Result<Self, ErrorReply> {
        let mut key = Zeroizing::new([0; 32]);
        getrandom::fill(key.as_mut()).map_err(|_| errors::hashing_failed())?;
        Ok(Self::shared(key, Vec::new()))
    }

    /// Each kind of token must begin its messages with its own prefix.
    pub fn sign(&self, message: &str) -> Mac {
        let hmac = Hmac::<Sha256>::new_from_slice(&*self.key).expect("HMAC accepts keys of any length");
        hmac.chain_update(message).finalize()
    }

    /// Whether this key, or another that it accepts, has signed the message.
    pub fn verify(&self, message: &str, mac: &Mac) -> bool {
        std::iter::once(self).chain(&self.others).any(|key| key.sign(message) == *mac)
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(..)")
    }
}

/// The claims of a token, and their MAC.
pub fn split(token: &str) -> Option<(&str, Mac)> {
    let (claims, mac) = token.rsplit_once('_')?;
    Some((claims, CtOutput::new(unhex(mac)?.as_slice().try_into().ok()?)))
}

/// Decodes hexadecimal digits of either case.
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    base16ct::mixed::decode_vec(text).ok()
}
