//! The tokens of etcd's API. Clients spread their calls, so a token is stateless and valid on every node.
//!
//! A token is `vxe_USER_REVISION_END_MAC`: the user in hexadecimal digits, the access revision and the end of
//! the login, and a MAC of these and of the user's creation and password hash. So a new password ends the
//! token. The hash has a secret salt, so a token does not help to guess the cluster secret, from which the
//! key comes. No backup has that key.
//!
//! `END` is an hour after the login, and release 0.12 accepts the token until then. Later releases count
//! their own TTL from the login, or from the [last use](super::signed_uses) that the node has seen.

use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use vaylix_consensus::BoxFuture;
use vaylix_gateway::convert::{hex, millis};
use vaylix_gateway::for_services::{Mac, require_same_credential, split, unhex};
use vaylix_gateway::{CallFuture, Caller, ClientContext, Connection, TokenKey, errors};
use vaylix_policy::{Identity, Policy, Proof};
use vaylix_proto::request::RequestId;
use vaylix_proto::{Credential, ErrorReply};

use super::Etcd;

const PREFIX: &str = "vxe_";

/// `vxj_USER_JWT` keeps the user of a login with a JWT, in hexadecimal digits: the JWT alone may stand for another.
const JWT_PREFIX: &str = "vxj_";

/// The time from a login to the `END` in its token.
const LIFETIME: Duration = Duration::from_secs(60 * 60);

impl Etcd {
    /// Logs in, and returns a token for later calls; none if the server has no logins. If the password is an
    /// API token or a JWT, that token is returned, and keeps its own lifetime.
    pub fn sign_in<'a>(
        &'a self,
        caller: &'a mut Caller,
        key: &'a TokenKey,
        user: &'a str,
        password: &'a str,
    ) -> CallFuture<'a, Option<String>> {
        Box::pin(async move {
            if !self.gateway.requires_login() {
                return Ok(None);
            }
            caller.log_in(user, password).await?;
            let login = caller.logged_in()?;
            match login.proof() {
                Proof::Token { .. } => return Ok(Some(password.to_owned())),
                Proof::Jwt(_) => {
                    return Ok(Some(format!("{JWT_PREFIX}{}_{password}", hex(login.user().as_bytes()))));
                }
                Proof::Lasting | Proof::Password(_) => {}
            }
            let policy = self.gateway.policy()?;
            require_same_credential(&self.gateway, login, &policy)?;
            let end_ms = u128::from(self.gateway.now_ms()) + LIFETIME.as_millis();
            let claims = format!("{PREFIX}{}_{}_{end_ms}", hex(user.as_bytes()), policy.revision());
            let message = signed_message(&policy, user, &claims).ok_or_else(errors::login_failed)?;
            Ok(Some(format!("{claims}_{}", hex(&key.sign(&message).into_bytes()))))
        })
    }

    /// The context of a client with a token of [`Self::sign_in`], or with any bearer token.
    ///
    /// # Errors
    /// `SRV-007` for an invalid or expired token, `SRV-005` when this node cannot tell.
    pub fn client_from_signed<'a>(
        &'a self,
        connection: Connection,
        request: RequestId,
        key: &'a TokenKey,
        token: &'a str,
        last: &'a LastToken,
    ) -> BoxFuture<'a, Result<ClientContext, ErrorReply>> {
        Box::pin(async move {
            let mut client = self.gateway.new_client(connection);
            if !self.gateway.requires_login() {
                return Ok(client);
            }
            if let Some((user, jwt)) = token.strip_prefix(JWT_PREFIX).and_then(|rest| rest.split_once('_'))
                && let Some(user) = unhex(user).and_then(|bytes| String::from_utf8(bytes).ok())
                && Box::pin(self.gateway.identify_by_jwt(&mut client, request, Some(&user), jwt)).await?
            {
                return Ok(client);
            }
            if !token.starts_with(PREFIX) {
                return self.gateway.client_from_bearer(connection, request, &Credential::parse(token)).await;
            }
            let refuse = || {
                self.gateway.refuse_token(
                    connection,
                    request,
                    &Credential::parse(token),
                    errors::token_expired(),
                )
            };
            let (claims, mac) = split(token).ok_or_else(refuse)?;
            let is_current = self.gateway.node.has_current_access_rules();
            let (identity, login_ms) = match last.find(claims, &mac, self.gateway.policy()?.revision()) {
                Some(found) if is_current => found,
                _ => {
                    let verified = Box::pin(self.verify_token(key, claims, mac)).await?.ok_or_else(refuse)?;
                    let found = (verified.identity.clone(), verified.login_ms);
                    *last.0.lock() = Some(verified);
                    found
                }
            };
            let user = identity.user();
            let (now_ms, ttl_ms) = (self.gateway.now_ms(), millis(self.gateway.limits().etcd_token_ttl));
            let holds = !self.gateway.sessions.were_ended_after(user, login_ms)
                && self.signed_uses.extend(user, login_ms, now_ms, ttl_ms);
            if !holds {
                return Err(refuse());
            }
            client.set_identity(Some(identity));
            Ok(client)
        })
    }

    /// None unless a node has signed these claims for a user who still has that password.
    async fn verify_token(
        &self,
        key: &TokenKey,
        claims: &str,
        mac: Mac,
    ) -> Result<Option<Verified>, ErrorReply> {
        let Some(Claims { user, access_revision, end_ms }) = Claims::of(claims) else { return Ok(None) };
        // Another node may have signed the token under rules that this node does not have yet.
        let is_behind = self.gateway.policy()?.revision() < access_revision
            || !self.gateway.node.has_current_access_rules();
        if is_behind && self.gateway.view(true).await.is_err() {
            return Err(errors::users_unknown());
        }
        let policy = self.gateway.policy()?;
        if !signed_message(&policy, &user, claims).is_some_and(|message| key.verify(&message, &mac)) {
            return Ok(None);
        }
        let login_ms = end_ms.saturating_sub(millis(LIFETIME));
        let identity = policy.identify_by_password(&user);
        Ok(identity.map(|identity| Verified { claims: claims.to_owned(), mac, identity, login_ms }))
    }
}

/// The last token that was verified for a connection. A client sends the same one with each call.
#[derive(Default)]
pub struct LastToken(Mutex<Option<Verified>>);

impl fmt::Debug for LastToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LastToken(..)")
    }
}

struct Verified {
    claims: String,
    mac: Mac,
    identity: Identity,
    login_ms: u64,
}

impl LastToken {
    /// The login and its time, if this token was verified under the access rules of this revision.
    fn find(&self, claims: &str, mac: &Mac, access_revision: u64) -> Option<(Identity, u64)> {
        let guard = self.0.lock();
        let last = guard.as_ref()?;
        let is_same =
            last.identity.revision() == access_revision && last.claims == claims && last.mac == *mac;
        is_same.then(|| (last.identity.clone(), last.login_ms))
    }
}

/// What the MAC of a token covers; none if the user cannot log in with a password.
fn signed_message(policy: &Policy, user: &str, claims: &str) -> Option<String> {
    let created_revision = policy.enabled_user(user)?.1.created_revision;
    Some(format!("{claims} {created_revision} {}", policy.password_hash(user)?))
}

struct Claims {
    user: String,
    access_revision: u64,
    end_ms: u64,
}

impl Claims {
    fn of(text: &str) -> Option<Self> {
        let mut fields = text.strip_prefix(PREFIX)?.split('_');
        Some(Self {
            user: String::from_utf8(unhex(fields.next()?)?).ok()?,
            access_revision: fields.next()?.parse().ok()?,
            end_ms: fields.next()?.parse().ok()?,
        })
    }
}
