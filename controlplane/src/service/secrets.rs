//! Masks the values of secrets in a response, or has it audited that the client sees them.

use vaylix_services::{Caller, ManagedPrefixes, Shown, keys};

use crate::error::Result;

/// The secrets of one response.
pub(super) struct Secrets {
    prefixes: ManagedPrefixes,
    /// The keys whose values the client gets; none if it has not asked for them.
    revealed: Option<Vec<String>>,
}

impl Secrets {
    /// Call it after the read, so that the rules are at least as new as the values.
    pub(super) fn new(caller: &Caller, reveals: bool) -> Result<Self> {
        Ok(Self { prefixes: caller.gateway().managed_prefixes()?, revealed: reveals.then(Vec::new) })
    }

    /// For a key and its values in the response: whether it is a secret, and whether the values are masked.
    pub(super) fn judge(&mut self, key: &[u8], values: &[&[u8]]) -> (bool, bool) {
        let is_secret = self.is_secret(key, values);
        (is_secret, is_secret && !self.reveal(key))
    }

    /// Whether one of these values of a key is a secret.
    pub(super) fn is_secret(&self, key: &[u8], values: &[&[u8]]) -> bool {
        values.iter().any(|value| self.prefixes.masks(key, value))
    }

    /// Notes a secret for the audit. Returns false if the client has not asked for secrets.
    pub(super) fn reveal(&mut self, key: &[u8]) -> bool {
        let Some(revealed) = &mut self.revealed else { return false };
        revealed.push(Shown(key).to_string());
        true
    }

    /// Whether a key is a secret whatever its value.
    pub(super) fn has_secret_name(&self, key: &[u8]) -> bool {
        self.prefixes.is_secret(key)
    }

    /// Audits the revealed keys, if there are any.
    ///
    /// # Errors
    /// When the audit log cannot be written: the response must not be sent then.
    pub(super) async fn audit(self, caller: &mut Caller) -> Result<()> {
        let mut keys: Vec<&str> = self.revealed.iter().flatten().map(String::as_str).collect();
        keys.sort_unstable();
        keys.dedup();
        if !keys.is_empty() {
            keys::reveal(caller, "key", &keys).await?;
        }
        Ok(())
    }
}
