//! The tokens of etcd's API. Its clients spread their calls, so a token holds on every node, and none stores
//! it.
//!
//! A token is `vxe_USER_REVISION_END_MAC`: the user in hexadecimal digits, the access revision and the end of
//! the login, and a MAC of these and of the user's creation and password hash. So a new password ends the
//! token. The hash has a secret salt, so a token does not help to guess the cluster secret, from which the
//! key comes. No backup has that key.

use std::fmt;
use std::time::Duration;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use vaylix_consensus::BoxFuture;
use vaylix_proto::{ErrorReply, api_token};
use zeroize::Zeroizing;

use crate::convert::{hex, millis};
use crate::errors;
use crate::gateway::Gateway;
use crate::rbac::policy::Policy;
use crate::request::ClientContext;
use crate::request::caller::{CallFuture, Caller};
use crate::request::listener::Connection;
use crate::status::counters::Metric;

const PREFIX: &str = "vxe_";

/// How long a token holds.
pub(super) const LIFETIME: Duration = Duration::from_secs(60 * 60);

/// The key of the tokens: the same on all nodes of a cluster. Never shown.
#[derive(Clone)]
pub struct TokenKey(Zeroizing<[u8; 32]>);

impl TokenKey {
    /// A key that all nodes derive alike.
    #[must_use]
    pub fn shared(key: Zeroizing<[u8; 32]>) -> Self {
        Self(key)
    }

    /// A key for a standalone node. Its clients log in again after a restart.
    ///
    /// # Errors
    /// `SRV-009` when the system has no random numbers.
    pub fn random() -> Result<Self, ErrorReply> {
        let mut key = Zeroizing::new([0; 32]);
        getrandom::fill(key.as_mut()).map_err(|_| errors::hashing_failed())?;
        Ok(Self(key))
    }

    /// The MAC of the claims about this user; none if it cannot log in with a password.
    fn mac(&self, policy: &Policy, user: &str, claims: &str) -> Option<Hmac<Sha256>> {
        let created_revision = policy.enabled_user(user)?.1.created_revision;
        let signed = format!("{claims} {created_revision} {}", policy.password_hash(user)?);
        Some(Hmac::new_from_slice(&*self.0).ok()?.chain_update(signed))
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(..)")
    }
}

impl Caller {
    /// Logs in, and returns a token for later calls. An API token is its own, and so lasts as long as it
    /// does. None if the server has no logins.
    pub fn sign_in<'a>(
        &'a mut self,
        key: &'a TokenKey,
        user: &'a str,
        password: &'a str,
    ) -> CallFuture<'a, Option<String>> {
        Box::pin(async move {
            if !self.gateway.0.auth.requires_login {
                return Ok(None);
            }
            let before = self.gateway.policy()?.password_hash(user).map(str::to_owned);
            self.log_in(user, password).await?;
            if api_token::id_of(password).is_some() {
                return Ok(Some(password.to_owned()));
            }
            let policy = self.gateway.policy()?;
            // The token must not outlive the password that was checked.
            if policy.password_hash(user) != before.as_deref() {
                return Err(errors::contended().into());
            }
            let end_ms = u128::from(self.gateway.0.node.local().now_ms) + LIFETIME.as_millis();
            let claims = format!("{PREFIX}{}_{}_{end_ms}", hex(user.as_bytes()), policy.revision());
            let mac = key.mac(&policy, user, &claims).ok_or_else(errors::login_failed)?;
            Ok(Some(format!("{claims}_{}", hex(&mac.finalize().into_bytes()))))
        })
    }
}

impl Gateway {
    /// Whether clients have to log in.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.0.auth.requires_login
    }

    /// The context of a client with a token of [`Caller::sign_in`], or with any bearer token.
    ///
    /// # Errors
    /// `SRV-007` for a token that does not hold, `SRV-005` when this node cannot tell.
    pub fn client_from_signed<'a>(
        &'a self,
        connection: Connection,
        key: &'a TokenKey,
        token: &'a str,
    ) -> BoxFuture<'a, Result<ClientContext, ErrorReply>> {
        Box::pin(async move {
            let mut client = self.new_client(connection);
            if !self.0.auth.requires_login {
                return Ok(client);
            }
            if !token.starts_with(PREFIX) {
                return self.client_from_bearer(connection, token).await;
            }
            let refuse = || {
                self.counters().increment(Metric::LoginsFailed);
                errors::token_expired()
            };
            let Parts { claims, user, access_revision, end_ms, mac } = Parts::of(token).ok_or_else(refuse)?;
            // Another node may have signed it under rules that this one does not have yet.
            let is_behind =
                self.policy()?.revision() < access_revision || !self.0.node.has_current_access_rules();
            if is_behind && self.view(true).await.is_err() {
                return Err(errors::users_unknown());
            }
            let policy = self.policy()?;
            let is_signed =
                key.mac(&policy, &user, claims).is_some_and(|expected| expected.verify_slice(&mac).is_ok());
            let login_ms = end_ms.saturating_sub(millis(LIFETIME));
            let has_ended =
                self.0.node.local().now_ms >= end_ms || self.0.sessions.were_ended_after(&user, login_ms);
            if !is_signed || has_ended {
                return Err(refuse());
            }
            client.set_identity(Some(policy.identify_by_password(&user).ok_or_else(refuse)?));
            Ok(client)
        })
    }
}

/// What a token claims.
struct Parts<'t> {
    /// All but the MAC.
    claims: &'t str,
    user: String,
    access_revision: u64,
    end_ms: u64,
    mac: Vec<u8>,
}

impl<'t> Parts<'t> {
    fn of(token: &'t str) -> Option<Self> {
        let (claims, mac) = token.rsplit_once('_')?;
        let mut fields = claims.strip_prefix(PREFIX)?.split('_');
        Some(Self {
            claims,
            user: String::from_utf8(unhex(fields.next()?)?).ok()?,
            access_revision: fields.next()?.parse().ok()?,
            end_ms: fields.next()?.parse().ok()?,
            mac: unhex(mac)?,
        })
    }
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}
