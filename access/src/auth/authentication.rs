//! The first step of a request: which user sends it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use tokio::sync::watch;
use vaylix_consensus::{BoxFuture, Consistency};
use vaylix_proto::request::RequestId;
use vaylix_proto::{ErrorReply, Opcode, Reply, Text, api_token};

use crate::audit::audit_details::AuditDetails;
use crate::auth::identity::Identity;
use crate::auth::lockout::Failures;
use crate::auth::password::Hasher;
use crate::auth::secret::Secret;
use crate::auth::signed_uses::SignedUses;
use crate::auth::token::Tokens;
use crate::errors;
use crate::gateway::Gateway;
use crate::limits::LOGIN_CONFIRMATION_TIMEOUT;
use crate::limits::rate_limit::Buckets;
use crate::request::admission::Login;
use crate::request::listener::{Connection, Listener};
use crate::request::{AuditOperation, AuditedResponse, ClientContext};
use crate::settings::{Administrator, are_default_credentials};
use crate::status::counters::Metric;

/// What decides on logins.
pub(crate) struct Authenticator {
    /// Whether clients must log in.
    pub(crate) requires_login: bool,
    /// Whether the documented default credentials are accepted.
    pub(crate) accepts_default_credentials: bool,
    /// Whether the configured administrator is the documented default.
    pub(crate) has_default_credentials: bool,
    pub(crate) hasher: Hasher,
    pub(crate) failures: Arc<Failures>,
    /// Logins of clients without a lasting connection.
    pub(crate) tokens: Tokens,
    /// The last uses of the tokens of etcd's API.
    pub(crate) signed_uses: SignedUses,
    /// The audit events of logins, by API token.
    pub(crate) token_logins: Buckets,
    /// The API tokens that users create for themselves, by user.
    pub(crate) token_creations: Buckets,
    /// Whether the configured administrator was created, or got the configured password, since the gateway was opened.
    pub(crate) has_applied_administrator: AtomicBool,
    /// The administrator of a cluster that is being rebuilt, while it may still have the password of the archive.
    pub(crate) unsettled_administrator: watch::Sender<Option<Text>>,
}

impl Gateway {
    /// Whether a client could log in with the documented default credentials now.
    ///
    /// # Errors
    /// `SRV-009` when the stored hash is unreadable, `SRV-026` when access records are.
    pub fn accepts_default_credentials(&self) -> BoxFuture<'_, Result<bool, ErrorReply>> {
        Box::pin(async move {
            if !self.0.auth.requires_login || !self.0.auth.accepts_default_credentials {
                return Ok(false);
            }
            let Administrator { user, password, .. } = Administrator::default();
            let Some(hash) = self.policy()?.password_hash(&user).map(str::to_owned) else { return Ok(false) };
            self.0.auth.hasher.verify(password, Some(hash)).await
        })
    }

    /// The context of a client whose certificate, which the listener has verified, names `user`. It gets the identity
    /// of that user if the user may log in now. Failures do not count for the lockout, because certificates cannot be
    /// guessed. A failure is always audited as a login, a success only with `is_new`.
    ///
    /// # Errors
    /// `SRV-008` for an unknown or disabled user, `SRV-004` when the login cannot be audited, `SRV-005` while this node
    /// does not know the users.
    pub fn client_from_certificate<'a>(
        &'a self,
        connection: Connection,
        request: RequestId,
        (user, fingerprint): (&'a str, &'a str),
        is_new: bool,
    ) -> BoxFuture<'a, Result<ClientContext, ErrorReply>> {
        Box::pin(async move {
            let mut client = self.new_client(connection);
            if !self.0.auth.requires_login {
                return Ok(client);
            }
            // The leader may have created the user a moment ago.
            if self.policy()?.identify(user).is_none() {
                self.confirm_rules().await;
            }
            let is_caught_up = self.0.node.is_caught_up();
            let identity = {
                let policy = self.policy()?;
                match policy.identify(user) {
                    _ if !self.0.node.has_current_access_rules() => Err(errors::users_unknown()),
                    Some(identity) => Ok(identity),
                    None if is_caught_up && !policy.users.is_empty() => Err(errors::login_failed()),
                    None => Err(errors::users_unknown()),
                }
            };
            if identity.is_ok() && !is_new {
                client.set_identity(identity.ok());
                return Ok(client);
            }
            let mut context = client.reserve(request, AuditOperation::Command(Opcode::Auth), None).await?;
            let details = [("certificate", fingerprint), ("method", "certificate"), ("username", user)];
            context.set_audit_details(Some(AuditDetails::new("auth", &details)));
            match identity {
                Ok(identity) => {
                    client.set_identity(Some(identity));
                    self.0.recorder.counters.increment(Metric::LoginsSucceeded);
                    context.answer(Ok(Reply::Ok)).complete()?;
                    Ok(client)
                }
                Err(refusal) => {
                    self.0.recorder.counters.increment(Metric::LoginsFailed);
                    tracing::warn!(peer = %connection.peer.ip(), ?user, "login by certificate failed");
                    Ok(context.conclude(Err(refusal))?)
                }
            }
        })
    }

    /// Checks a password, or an API token in its place. On success the client context gets the identity of
    /// that user. On a server without authentication every client is `anonymous`.
    ///
    /// A wrong password and an unknown or disabled user take the same time and get the same answer (`SRV-008`). After
    /// too many of them the answer is `SRV-031` for a while, without hashing; see [`Lockout`](crate::Lockout). Hashing
    /// runs on other threads, a few at a time, so this waits under load.
    pub fn login<'a>(
        &'a self,
        client: &'a mut ClientContext,
        login: Login,
    ) -> BoxFuture<'a, AuditedResponse> {
        Box::pin(async move {
            if let Some(id) = api_token::id_of(&login.password).filter(|_| self.0.auth.requires_login) {
                return self.login_by_token(client, &Text::from(id), login).await;
            }
            let Login { user, password, mut context, is_awaited } = login;
            match self.authenticate(&user, &password, client.connection(), is_awaited).await {
                Ok(identity) => {
                    client.set_identity(Some(identity));
                    context.answer(Ok(Reply::Ok))
                }
                Err(refusal) => {
                    // A password may look like a token, so only now is this a token that was cut off.
                    if api_token::claimed_id(&password).is_some() {
                        context.set_audit_details(Some(self.refused_token_details(&password, Some(&user))));
                    }
                    context.refuse(refusal)
                }
            }
        })
    }

    async fn authenticate(
        &self,
        user: &str,
        password: &str,
        Connection { listener, peer, .. }: Connection,
        is_awaited: bool,
    ) -> Result<Identity, ErrorReply> {
        if !self.0.auth.requires_login {
            return Ok(Identity::anonymous(self.policy()?.revision()));
        }
        if !self.0.node.has_current_access_rules() {
            // A user who could log in before may have been disabled or removed since.
            return Err(errors::users_unknown());
        }
        self.await_administrator(user).await?;
        // A lockout is about one password, and ends when the user gets another one.
        let locked_hash = self.policy()?.password_hash(user).map(str::to_owned);
        let attempt = self.0.auth.failures.attempt(user, locked_hash.as_deref(), peer.ip());
        let mut attempt = attempt.await.map_err(|left| {
            self.0.recorder.counters.increment(Metric::LoginsLocked);
            errors::locked(user, left)
        })?;
        // Determined together with the user lookup: rules that arrive while the password is hashed are too late for
        // this attempt.
        let is_caught_up = self.0.node.is_caught_up();
        let policy = self.policy()?;
        let knows_users = is_caught_up && !policy.users.is_empty();
        let hash = policy.password_hash(user).map(str::to_owned);
        let previous_hash =
            policy.enabled_user(user).and_then(|(_, user)| user.previous_password_hash.clone());
        drop(policy);
        // Refused default credentials count as a wrong password, and take as long.
        let is_acceptable =
            self.0.auth.accepts_default_credentials || !are_default_credentials(user, password);
        let expected = hash.clone().filter(|_| is_acceptable);
        let is_right = self
            .0
            .auth
            .hasher
            .verify_for(user, peer.ip(), Secret::from(password), expected, is_awaited)
            .await?;
        if is_right {
            attempt.release();
        }
        let is_confirmed = self.confirm_rules().await;
        // The rules may have changed in between: the user must still have the hash that was checked.
        let policy = self.policy()?;
        // A connection of the data plane outlasts a new password, so that programs can change theirs without an
        // outage. That does not hold if the password may have been replaced already.
        let is_lasting = is_confirmed && listener == Listener::DataPlane;
        let identity = if is_lasting { policy.identify(user) } else { policy.identify_by_password(user) };
        let identity = identity.filter(|_| policy.password_hash(user) == hash.as_deref());
        match identity {
            Some(identity) if is_right => {
                attempt.succeeded(Instant::now());
                self.0.recorder.counters.increment(Metric::LoginsSucceeded);
                Ok(identity)
            }
            // The password may be the new one, which has only just reached this node.
            _ if !is_right && policy.password_hash(user).is_some_and(|new| Some(new) != hash.as_deref()) => {
                Err(errors::users_unknown())
            }
            _ if hash.is_none() && !knows_users => {
                // This node may not know the user yet, so this does not count as a failure.
                Err(errors::users_unknown())
            }
            _ => {
                // Clients send the default password by themselves when they have none: it is no guess.
                let is_default = are_default_credentials(password, password);
                // Nor is the previous password. A user without one costs the same hash, so the time tells
                // nothing.
                let hasher = &self.0.auth.hasher;
                let is_previous =
                    hasher.verify_for(user, peer.ip(), Secret::from(password), previous_hash, is_awaited);
                let is_guess = !is_default && !is_right && !attempt.excuse(is_previous).await?;
                let has_locked = is_guess && attempt.failed(Instant::now());
                self.0.recorder.counters.increment(Metric::LoginsFailed);
                tracing::warn!(peer = %peer.ip(), locked = has_locked, "login failed");
                Err(errors::login_failed())
            }
        }
    }

    /// Waits briefly for the newest access rules. Returns whether this node has them.
    async fn confirm_rules(&self) -> bool {
        let read = self.0.node.read(Consistency::Linearizable);
        tokio::time::timeout(LOGIN_CONFIRMATION_TIMEOUT, read).await.is_ok_and(|read| read.is_ok())
    }
}
