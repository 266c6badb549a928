//! Credentials for applications: creates, lists and revokes API tokens, and makes users without a password.

use vaylix_proto::{Command, ErrorReply, OperationKind, Permission, Reply, Text};

use crate::auth::api_token;
use crate::auth::identity::Identity;
use crate::auth::secret::Secret;
use crate::errors;
use crate::gateway::Gateway;
use crate::limits::size_limits;
use crate::rbac::change::PolicyUpdate;
use crate::rbac::record::Token;
use crate::request::admin_operation::Operation;
use crate::request::caller::{CallFuture, Caller};
use crate::status::entries::comma_list;
use crate::write::{Attempt, Authority};

/// An API token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenView {
    /// Its id.
    pub id: String,
    /// The user whose rights it has.
    pub user: String,
    /// What its creator calls it.
    pub name: String,
    /// When it was created, in unix milliseconds.
    pub created_at_ms: u64,
    /// When it expires, in unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// Whether that time has come, by the time of the log.
    pub has_expired: bool,
    /// In a list: its last use on this node, in unix milliseconds; none if the node knows of none.
    pub last_used_at_ms: Option<u64>,
}

/// What a client wants of a new API token.
#[derive(Clone, Debug)]
pub struct TokenRequest {
    /// The user whose rights it has.
    pub user: Text,
    /// What its creator calls it; may be empty.
    pub name: String,
    /// How long it is valid, in milliseconds; none for ever.
    pub ttl_ms: Option<u64>,
}

/// A new API token. Has no `Debug`: it is a secret.
pub struct NewToken {
    /// What lists show of it.
    pub view: TokenView,
    /// What clients send. No node keeps it.
    pub text: Secret,
}

impl TokenView {
    fn of(id: &str, token: &Token, now_ms: u64) -> Self {
        Self {
            id: id.to_owned(),
            user: token.user.clone(),
            name: token.name.clone(),
            created_at_ms: token.created_at_ms,
            expires_at_ms: token.expires_at_ms,
            has_expired: token.has_expired(now_ms),
            last_used_at_ms: None,
        }
    }
}

impl Caller {
    /// Creates an API token.
    pub fn create_token(&mut self, request: TokenRequest) -> CallFuture<'_, NewToken> {
        Box::pin(async move {
            let (id, record, new) = self.gateway.new_token(&request)?;
            let details = [("name", &*request.name), ("target_token", &id), ("target_user", &request.user)];
            let operation = Operation::new(OperationKind::CreateToken).event("token_create", &details);
            let operation = operation.of_user(Some(request.user));
            let context = self.authorize_operation(&operation).await?;
            let created = async {
                self.check_token_rate()?;
                self.change_rules(&operation, |update, actor| {
                    check_not_by_token(actor)?;
                    update.add_token(&id, record.clone(), actor.rights())
                })
                .await
            };
            let created = context.conclude(created.await);
            self.or_leader(created).await.map(|()| new)
        })
    }

    /// Creates a user without a password, a role of the same name with these permissions and patterns, and an
    /// API token: all or nothing.
    pub fn create_application(
        &mut self,
        request: TokenRequest,
        grants: Vec<(Text, Text)>,
    ) -> CallFuture<'_, NewToken> {
        Box::pin(async move {
            let (id, record, new) = self.gateway.new_token(&request)?;
            let name = request.user;
            let listed =
                comma_list(grants.iter().map(|(permission, pattern)| format!("{permission} on {pattern}")));
            let details =
                [("grants", &*listed), ("role", &name), ("target_token", &id), ("target_user", &name)];
            let operation =
                Operation::new(OperationKind::CreateApplication).event("rbac_create_application", &details);
            let grant =
                |(permission, pattern)| Command::GrantPermission { permission, pattern, role: name.clone() };
            let mut commands = vec![
                Command::CreateUser { user: name.clone(), password: Text::new() },
                Command::CreateRole { role: name.clone() },
                Command::GrantRole { role: name.clone(), user: name.clone() },
            ];
            commands.extend(grants.into_iter().map(grant));
            let limits = self.gateway.limits().clone();
            let created = self.operate_on_rules(operation, |update, actor| {
                if !actor.rights().allow_everywhere(Permission::RoleAdmin.into()) {
                    return Err(errors::denied());
                }
                check_not_by_token(actor)?;
                for command in &commands {
                    size_limits::check(command, &limits)?;
                    update.execute(command, "", actor.rights())?;
                }
                update.add_token(&id, record.clone(), actor.rights())
            });
            created.await.map(|()| new)
        })
    }

    /// Revokes an API token, and returns it; none if there is no such token.
    pub fn revoke_token(&mut self, id: String) -> CallFuture<'_, Option<TokenView>> {
        Box::pin(async move {
            let user = self.gateway.policy()?.tokens.get(&*id).map(|token| Text::from(&*token.user));
            let details = [("target_token", &*id), ("target_user", user.as_deref().unwrap_or_default())];
            let operation = Operation::new(OperationKind::RevokeToken).event("token_revoke", &details);
            let operation = operation.of_user(user);
            let context = self.authorize_operation(&operation).await?;
            let removed = self.change_rules(&operation, |update, actor| {
                // The thief of a token could otherwise revoke its replacement.
                let is_other = actor.token_id().is_some_and(|own| *own != *id);
                if is_other && !actor.rights().allow_everywhere(Permission::UserAdmin.into()) {
                    return Err(errors::denied());
                }
                // Such a token is in a page, and each visitor could end the flags of all others.
                if actor.token_id().is_some() && actor.rights().only_evaluate() {
                    return Err(errors::denied());
                }
                update.remove_token(&id, actor.rights())
            });
            let removed = removed.await;
            let reply = if matches!(removed, Ok(None)) { Reply::NotFound } else { Reply::Ok };
            let removed = self.or_leader(context.conclude_as(reply, removed.map_err(Into::into))).await?;
            Ok(removed.map(|token| TokenView::of(&id, &token, self.gateway.0.node.local().now_ms)))
        })
    }

    /// The API tokens of a user, by id. Without one: those of all users, or without `user_admin` the caller's
    /// own.
    pub fn tokens(&mut self, user: Option<Text>) -> CallFuture<'_, Vec<TokenView>> {
        let user = user.or_else(|| self.without_user_admin().map(|own| own.user().clone()));
        self.operate(Operation::new(OperationKind::ListTokens).of_user(user.clone()), |gateway| async move {
            let (policy, now_ms) = (gateway.policy_with_users()?, gateway.0.node.local().now_ms);
            if let Some(unknown) = user.as_ref().filter(|user| !policy.users.contains_key(*user)) {
                return Err(errors::no_such_user(unknown).into());
            }
            let is_wanted = |token: &Token| user.as_ref().is_none_or(|user| *user == token.user);
            let tokens = policy.tokens.iter().filter(|(_, token)| is_wanted(token));
            let view = |(id, token): (&Text, &Token)| {
                let last_ms = gateway.0.recorder.token_uses.last_ms(id);
                // An idle connection learns of the expiry only with its next request.
                let last_used_at_ms = last_ms.map(|at_ms| at_ms.min(token.expires_at_ms.unwrap_or(u64::MAX)));
                TokenView { last_used_at_ms, ..TokenView::of(id, token, now_ms) }
            };
            Ok(tokens.map(view).collect())
        })
    }

    /// Creates a user who logs in with API tokens or certificates only.
    pub fn create_user_without_password(&mut self, user: Text) -> CallFuture<'_, ()> {
        let operation = Operation::new(OperationKind::CreateUser)
            .event("rbac_create_user", &[("password", "none"), ("target_user", &user)]);
        let command = Command::CreateUser { user, password: Text::new() };
        self.operate_on_rules(operation, move |update, actor| update.execute(&command, "", actor.rights()))
    }

    /// Makes such a user of one with a password.
    pub fn remove_password(&mut self, user: Text) -> CallFuture<'_, ()> {
        let operation = Operation::new(OperationKind::RemovePassword)
            .event("rbac_alter_user_password", &[("password", "none"), ("target_user", &user)]);
        let command = Command::AlterUserPassword { user, password: Text::new() };
        self.operate_on_rules(operation, move |update, actor| {
            check_not_by_token(actor)?;
            update.execute(&command, "", actor.rights())
        })
    }

    /// Has an operation authorized, changes the access rules, and has it audited.
    fn operate_on_rules<'a>(
        &'a mut self,
        operation: Operation,
        change: impl Fn(&mut PolicyUpdate<'_>, &Identity) -> Result<(), ErrorReply> + Send + Sync + 'a,
    ) -> CallFuture<'a, ()> {
        Box::pin(async move {
            let context = self.authorize_operation(&operation).await?;
            let changed = context.conclude(self.change_rules(&operation, change).await);
            self.or_leader(changed).await
        })
    }

    /// Changes the access rules in one step, for an operation that those rules allow.
    pub(crate) async fn change_rules<T>(
        &mut self,
        operation: &Operation,
        change: impl Fn(&mut PolicyUpdate<'_>, &Identity) -> Result<T, ErrorReply>,
    ) -> Result<T, ErrorReply> {
        let gateway = &self.gateway;
        let plan = |attempt: &Attempt| {
            drop(gateway.policy_with_users()?);
            let mut update = PolicyUpdate::new(&attempt.policy);
            let result = change(&mut update, attempt.identity()?)?;
            Ok((result, update.edits()?))
        };
        gateway.edit_rules(Authority::Operation(&mut self.client, operation), plan).await
    }

    /// Each change of the rules has all writes in flight authorized again. So users who need no permission
    /// for it create tokens at a limited rate.
    fn check_token_rate(&self) -> Result<(), ErrorReply> {
        let creations = &self.gateway.0.auth.token_creations;
        let is_allowed = self.without_user_admin().is_none_or(|own| creations.take(own.user()));
        if is_allowed { Ok(()) } else { Err(errors::tokens_too_fast()) }
    }

    /// The identity of a caller who manages no other users.
    fn without_user_admin(&self) -> Option<&Identity> {
        self.client.identity().filter(|own| !own.rights().allow_everywhere(Permission::UserAdmin.into()))
    }
}

impl Gateway {
    /// The id and the record of a new token, and what its creator gets.
    fn new_token(&self, request: &TokenRequest) -> Result<(Text, Token, NewToken), ErrorReply> {
        let (id, text) = api_token::generate()?;
        let now_ms = self.0.node.local().now_ms;
        let record = Token {
            user: request.user.to_string(),
            name: request.name.clone(),
            sha256: api_token::digest(text.expose()),
            created_at_ms: now_ms,
            expires_at_ms: request.ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms)),
        };
        let view = TokenView::of(&id, &record, now_ms);
        Ok((id, record, NewToken { view, text }))
    }
}

/// Refuses a login by an API token: a thief could otherwise keep the access after the revocation.
pub(crate) fn check_not_by_token(actor: &Identity) -> Result<(), ErrorReply> {
    if actor.token_id().is_some() { Err(errors::by_token()) } else { Ok(()) }
}
