//! Tokens that stand for a login for a while, for clients without a lasting connection.
//!
//! A token is 32 random bytes. Only its digest is kept, in memory, on the node that issued it: a restart ends all of
//! them. The permissions of its bearer are determined for every request, by the current rules. It ends early when its
//! user is removed or disabled, or gets another password. That of a login by an [API token](super::api_token)
//! ends with that token instead of the password.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use vaylix_policy::{Proof, Validity};
use vaylix_proto::{Credential, ErrorReply};

use super::session::SessionView;
use super::{api_token, jwt};
use crate::convert::{hex, unix_ms};
use crate::{ClientContext, Gateway, Identity, Policy, errors};

/// How long a token is good for.
pub const TOKEN_LIFE: Duration = Duration::from_secs(15 * 60);

/// How long after its login a renewable token expires for good.
pub const RENEWALS_TIME_MAX: Duration = Duration::from_secs(12 * 3600);

/// Most tokens at once. Beyond that no token is issued until one expires.
const TOKENS_MAX: usize = 4096;
/// Most tokens of one user. A further token replaces the one that expires first.
const TOKENS_PER_USER_MAX: usize = 64;
const TOKEN_BYTES: usize = 32;
/// Bytes of a token's digest that identify it in lists.
const ID_BYTES: usize = 6;

type TokenDigest = [u8; 32];

#[derive(Default)]
pub(crate) struct Tokens(Mutex<HashMap<TokenDigest, TokenRecord>>);

struct TokenRecord {
    identity: Identity,
    /// The address from which the user logged in.
    peer: SocketAddr,
    /// The hash of the user's password; none on a server without authentication.
    password_hash: Option<String>,
    ends_at: Instant,
    issued: SystemTime,
    /// The latest expiry that renewals can reach; none if the token is not renewable.
    renewable_until: Option<Instant>,
}

impl TokenRecord {
    fn view(&self, digest: &TokenDigest) -> SessionView {
        SessionView {
            id: format!("token-{}", hex(&digest[..ID_BYTES])),
            user: Some(self.identity.user().to_string()),
            token: self.identity.token_id().map(ToString::to_string),
            peer: self.peer,
            since_ms: unix_ms(self.issued),
            ends_at_ms: Some(self.ends_at_ms()),
            watches: 0,
        }
    }

    fn ends_at_ms(&self) -> u64 {
        unix_ms(SystemTime::now() + self.ends_at.saturating_duration_since(Instant::now()))
    }
}

impl Tokens {
    /// The tokens that have not expired.
    pub(crate) fn views(&self) -> Vec<SessionView> {
        let now = Instant::now();
        let tokens = self.0.lock();
        tokens
            .iter()
            .filter(|(_, record)| record.ends_at > now)
            .map(|(digest, record)| record.view(digest))
            .collect()
    }

    /// Ends the selected tokens, and returns their number.
    pub(crate) fn end_matching(&self, is_selected: impl Fn(&SessionView) -> bool) -> usize {
        let mut tokens = self.0.lock();
        let before = tokens.len();
        tokens.retain(|digest, record| !is_selected(&record.view(digest)));
        before - tokens.len()
    }
}

/// A token that was issued, in the form it is shown in. Has no `Debug`: it is a secret.
pub struct Token {
    /// 64 hexadecimal digits.
    pub text: String,
    /// When it expires, in unix milliseconds.
    pub ends_at_ms: u64,
}

impl Gateway {
    /// Issues a token for the user of `client`. Its bearer can extend a `renewable` one.
    ///
    /// # Errors
    /// `SRV-007` before a login, `SRV-012` when too many tokens are in force or the credential has just changed,
    /// `SRV-009` when the system has no randomness.
    pub fn issue_token(&self, client: &ClientContext, renewable: bool) -> Result<Token, ErrorReply> {
        let identity = client.identity().cloned().ok_or_else(errors::login_required)?;
        let policy = self.policy()?;
        require_same_credential(self, &identity, &policy)?;
        let password_hash = policy.password_hash(identity.user()).map(str::to_owned);
        drop(policy);
        let mut random = [0; TOKEN_BYTES];
        getrandom::fill(&mut random).map_err(|_| errors::hashing_failed())?;
        let text = hex(&random);
        let now = Instant::now();
        let mut tokens = self.auth.tokens.0.lock();
        if tokens.len() >= TOKENS_MAX {
            tokens.retain(|_, record| record.ends_at > now);
        }
        let own = tokens.iter().filter(|(_, record)| record.identity.user() == identity.user());
        if own.clone().count() >= TOKENS_PER_USER_MAX
            && let Some(oldest) = own.min_by_key(|(_, record)| record.ends_at).map(|(digest, _)| *digest)
        {
            tokens.remove(&oldest);
        }
        if tokens.len() >= TOKENS_MAX {
            return Err(errors::too_many_tokens());
        }
        let record = TokenRecord {
            identity,
            peer: client.peer(),
            password_hash,
            ends_at: now + TOKEN_LIFE,
            issued: SystemTime::now(),
            renewable_until: renewable.then(|| now + RENEWALS_TIME_MAX),
        };
        let ends_at_ms = record.ends_at_ms();
        tokens.insert(digest_of(&text), record);
        Ok(Token { text, ends_at_ms })
    }

    /// Extends a token to the life time of a new one, and returns when it expires then, in unix milliseconds.
    ///
    /// # Errors
    /// `SRV-007` when it is not valid, or cannot be extended any further; `SRV-030` for one that is not renewable.
    pub fn renew_token(&self, token: &Credential) -> Result<u64, ErrorReply> {
        self.check_token(token)?;
        let token = match token {
            Credential::ApiToken { .. } | Credential::Jwt(_) => return Err(errors::not_renewable()),
            Credential::MalformedApiToken(text) | Credential::Opaque(text) => text,
        };
        let now = Instant::now();
        let mut tokens = self.auth.tokens.0.lock();
        let record = tokens.get_mut(&digest_of(token)).ok_or_else(errors::token_expired)?;
        let renewable_until = record.renewable_until.ok_or_else(errors::not_renewable)?;
        record.ends_at = renewed_until(now, renewable_until).ok_or_else(errors::token_expired)?;
        Ok(record.ends_at_ms())
    }

    /// When a token expires, in unix milliseconds; none if it is not valid, or never does.
    #[must_use]
    pub fn token_ends_at_ms(&self, token: &Credential) -> Option<u64> {
        let token = match token {
            Credential::ApiToken { .. } | Credential::Jwt(_) => {
                return self.check_token(token).ok()?.expires_at_ms();
            }
            Credential::MalformedApiToken(text) | Credential::Opaque(text) => text,
        };
        let tokens = self.auth.tokens.0.lock();
        let record = tokens.get(&digest_of(token)).filter(|record| record.ends_at > Instant::now());
        record.map(TokenRecord::ends_at_ms)
    }

    /// Checks that a token or an API token is still valid, or a JWT by the rules of this node.
    ///
    /// # Errors
    /// `SRV-007` when it is not.
    pub fn check_token(&self, token: &Credential) -> Result<Identity, ErrorReply> {
        match token {
            Credential::ApiToken { id, text } => {
                api_token::identity(self, id, text)?.ok_or_else(errors::api_token_invalid)
            }
            Credential::Jwt(text) => jwt::known_login(self, text).ok_or_else(errors::token_expired),
            Credential::MalformedApiToken(text) | Credential::Opaque(text) => {
                identity(self, text)?.ok_or_else(errors::token_expired)
            }
        }
    }

    /// Ends a token. Does nothing if it is not valid.
    pub fn end_token(&self, token: &str) {
        self.auth.tokens.0.lock().remove(&digest_of(token));
    }
}

/// Refuses a token for a login whose credential has changed since it was checked. A token must not outlive it.
pub fn require_same_credential(
    gateway: &Gateway,
    login: &Identity,
    policy: &Policy,
) -> Result<(), ErrorReply> {
    let is_same = match login.proof() {
        // This proof does not say which password was checked.
        Proof::Lasting => login.revision() == policy.revision(),
        Proof::Password(_) | Proof::Token { .. } | Proof::Jwt(_) => {
            gateway.validate(policy, login).is_valid()
        }
    };
    if is_same { Ok(()) } else { Err(errors::contended()) }
}

/// The identity of the token's user, if the token is valid.
pub(super) fn identity(gateway: &Gateway, token: &str) -> Result<Option<Identity>, ErrorReply> {
    let policy = gateway.policy()?;
    let mut tokens = gateway.auth.tokens.0.lock();
    let digest = digest_of(token);
    let identity = tokens.get(&digest).and_then(|record| identity_of(gateway, record, &policy));
    if identity.is_none() {
        tokens.remove(&digest);
    }
    Ok(identity)
}

fn identity_of(gateway: &Gateway, record: &TokenRecord, policy: &Policy) -> Option<Identity> {
    let login = &record.identity;

    // Unlike a data plane connection, a login token always ends with its password.
    let is_by_password = login.credential_id().is_none();
    if is_by_password && policy.password_hash(login.user()) != record.password_hash.as_deref() {
        return None;
    }
    if record.ends_at <= Instant::now() {
        return None;
    }

    match gateway.validate(policy, login) {
        Validity::Current => Some(login.clone()),
        Validity::Renewed(renewed) => Some(renewed),
        Validity::Expired | Validity::Revoked => None,
    }
}

/// Removes invalid tokens, which would otherwise stay until their next use.
pub(super) fn drop_ended(gateway: &Gateway) {
    let mut tokens = gateway.auth.tokens.0.lock();
    // Read under the lock, so that no token is newer than these rules.
    if let Ok(policy) = gateway.policy() {
        tokens.retain(|_, record| identity_of(gateway, record, &policy).is_some());
    }
}

/// When a token expires that is renewed now and cannot last beyond `renewable_until`; none if that has passed.
fn renewed_until(now: Instant, renewable_until: Instant) -> Option<Instant> {
    (now < renewable_until).then(|| (now + TOKEN_LIFE).min(renewable_until))
}

/// Tokens are found by their digest, so the time of a lookup reveals nothing about the valid ones.
fn digest_of(token: &str) -> TokenDigest {
    Sha256::digest(token.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_end_some_time_after_the_login() {
        let login = Instant::now();
        let renewable_until = login + RENEWALS_TIME_MAX;
        assert_eq!(renewed_until(login, renewable_until), Some(login + TOKEN_LIFE));
        let late = renewable_until - TOKEN_LIFE / 3;
        assert_eq!(renewed_until(late, renewable_until), Some(renewable_until), "no further");
        assert_eq!(renewed_until(renewable_until, renewable_until), None);
    }
}
