//! Credentials for applications: creates, lists and revokes API tokens, and makes users without a password.

use std::collections::BTreeSet;

use vaylix_engine::dump::identity::Target;
use vaylix_gateway::for_services::{
    Attempt, Authority, Operation, api_token, comma_list, lost_grants, size_limits,
};
use vaylix_gateway::{CallFuture, Caller, Secret, errors};
use vaylix_policy::record::Token;
use vaylix_policy::{Grant, Identity, Policy, check_not_by_token};
use vaylix_proto::{Command, ErrorReply, OperationKind, Permission, Reply, Text};

use super::change::PolicyUpdate;
use super::{Users, check_password};

/// Marks the audit event of a new user who accepts the certificates of a dropped one.
const OLD_CERTIFICATES_DETAIL: (&str, &str) = ("old_certificates", "accepted");

/// An API token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenView {
    /// The public part of the token, by which it is listed and revoked.
    pub id: String,
    /// The user whose rights the token has.
    pub user: String,
    /// A label from the token's creator; may be empty.
    pub name: String,
    /// The time of creation, in unix milliseconds.
    pub created_at_ms: u64,
    /// The expiry, in unix milliseconds; none if the token never expires.
    pub expires_at_ms: Option<u64>,
    /// Whether the expiry has passed, by the time of the log.
    pub has_expired: bool,
    /// Whether a single sign-on created the token.
    pub is_login: bool,
    /// The last use that this node knows, in unix milliseconds. Only lists set this field.
    pub last_used_at_ms: Option<u64>,
}

/// What a client wants of a new API token.
#[derive(Clone, Debug)]
pub struct TokenRequest {
    /// The user whose rights the token gets.
    pub user: Text,
    /// A label for the token; may be empty.
    pub name: String,
    /// The lifetime, in milliseconds; none for no expiry.
    pub ttl_ms: Option<u64>,
}

/// A new API token. Has no `Debug`: it is a secret.
pub struct NewToken {
    /// The token without its secret, as lists show it.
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
            is_login: token.is_login,
            last_used_at_ms: None,
        }
    }
}

impl Users {
    /// Creates an API token. A caller who logged in with an API token is refused.
    pub fn create_token<'a>(
        &'a self,
        caller: &'a mut Caller,
        request: TokenRequest,
    ) -> CallFuture<'a, NewToken> {
        Box::pin(async move {
            let (id, record, new) = self.new_token(&request)?;
            let details = [("name", &*request.name), ("target_token", &id), ("target_user", &request.user)];
            let operation = Operation::audited(OperationKind::CreateToken, "token_create", &details);
            let operation = operation.of_user(Some(request.user));
            let context = caller.authorize_operation(&operation).await?;
            let created = async {
                self.check_token_rate(caller)?;
                change_rules(caller, &operation, |update, actor| {
                    check_not_by_token(actor)?;
                    update.add_token(&id, record.clone(), actor.rights())
                })
                .await
            };
            let created = context.conclude(created.await);
            caller.or_leader(created).await.map(|()| new)
        })
    }

    /// Creates a user without a password, a role of the same name with these permissions and patterns, and an
    /// API token if `with_token`: all or nothing. It reuses the role of a dropped application with the same grants.
    pub fn create_application<'a>(
        &'a self,
        caller: &'a mut Caller,
        request: TokenRequest,
        grants: Vec<(Text, Text)>,
        with_token: bool,
        accepts_old_certificates: bool,
    ) -> CallFuture<'a, Option<NewToken>> {
        Box::pin(async move {
            let (id, record, new) = self.new_token(&request)?;
            let name = request.user;
            let listed =
                comma_list(grants.iter().map(|(permission, pattern)| format!("{permission} on {pattern}")));
            let mut details = vec![("grants", &*listed), ("role", &name), ("target_user", &name)];
            details.extend(with_token.then_some(("target_token", &*id)));
            details.extend(accepts_old_certificates.then_some(OLD_CERTIFICATES_DETAIL));
            let operation =
                Operation::audited(OperationKind::CreateApplication, "rbac_create_application", &details);
            let grant =
                |(permission, pattern)| Command::GrantPermission { permission, pattern, role: name.clone() };
            let mut commands = vec![
                Command::CreateUser { user: name.clone(), password: Text::new() },
                Command::CreateRole { role: name.clone() },
                Command::GrantRole { role: name.clone(), user: name.clone() },
            ];
            commands.extend(grants.iter().cloned().map(grant));
            let limits = self.gateway.limits().clone();
            let created = operate_on_rules(caller, operation, |update, actor| {
                if !actor.rights().allow_everywhere(Permission::RoleAdmin.into()) {
                    return Err(errors::denied());
                }

                let reuses_role = is_unused_role(update.policy, &name, &grants);
                for command in &commands {
                    if reuses_role && matches!(command, Command::CreateRole { .. }) {
                        continue;
                    }
                    size_limits::check(command, &limits)?;
                    update.execute(command, "", actor.rights())?;
                }
                if accepts_old_certificates {
                    update.next.accept_old_certificates(&name);
                }

                // Checked last, so that a token that repeats the request learns that the application exists.
                if with_token {
                    check_not_by_token(actor)?;
                    update.add_token(&id, record.clone(), actor.rights())?;
                }
                Ok(())
            });
            created.await.map(|()| with_token.then_some(new))
        })
    }

    /// Revokes an API token, and returns it; none if there is no such token.
    pub fn revoke_token<'a>(
        &'a self,
        caller: &'a mut Caller,
        id: String,
    ) -> CallFuture<'a, Option<TokenView>> {
        Box::pin(async move {
            let user = self.gateway.policy()?.tokens.get(&*id).map(|token| Text::from(&*token.user));
            let details = [("target_token", &*id), ("target_user", user.as_deref().unwrap_or_default())];
            let operation = Operation::audited(OperationKind::RevokeToken, "token_revoke", &details);
            let operation = operation.of_user(user);
            let context = caller.authorize_operation(&operation).await?;
            let removed = change_rules(caller, &operation, |update, actor| {
                // The thief of a token could otherwise revoke its replacement.
                let is_other = actor.is_restricted() && actor.credential_id() != Some(&*id);
                if is_other && !actor.rights().allow_everywhere(Permission::UserAdmin.into()) {
                    return Err(errors::denied());
                }
                // An evaluate-only token is public in web pages: any visitor could revoke it for all.
                if actor.is_restricted() && actor.rights().only_evaluate() {
                    return Err(errors::denied());
                }
                update.remove_token(&id, actor.rights())
            });
            let removed = removed.await;
            let reply = if matches!(removed, Ok(None)) { Reply::NotFound } else { Reply::Ok };
            let removed = caller.or_leader(context.conclude_as(reply, removed.map_err(Into::into))).await?;
            Ok(removed.map(|token| TokenView::of(&id, &token, self.gateway.now_ms())))
        })
    }

    /// A user's API tokens, by id. Without `user`: all tokens for a `user_admin`, otherwise the caller's own.
    pub fn tokens<'a>(
        &'a self,
        caller: &'a mut Caller,
        user: Option<Text>,
    ) -> CallFuture<'a, Vec<TokenView>> {
        let user = user.or_else(|| without_user_admin(caller).map(|own| own.user().clone()));
        caller.operate(
            Operation::new(OperationKind::ListTokens).of_user(user.clone()),
            |gateway| async move {
                let (policy, now_ms) = (gateway.policy_with_users()?, gateway.now_ms());
                if let Some(unknown) = user.as_ref().filter(|user| !policy.users.contains_key(*user)) {
                    return Err(errors::no_such_user(unknown).into());
                }
                let is_wanted = |token: &Token| user.as_ref().is_none_or(|user| *user == token.user);
                let tokens = policy.tokens.iter().filter(|(_, token)| is_wanted(token));
                let view = |(id, token): (&Text, &Token)| {
                    let last_ms = gateway.recorder.token_uses.last_ms(id);
                    // An idle connection learns of the expiry only with its next request.
                    let last_used_at_ms =
                        last_ms.map(|at_ms| at_ms.min(token.expires_at_ms.unwrap_or(u64::MAX)));
                    TokenView { last_used_at_ms, ..TokenView::of(id, token, now_ms) }
                };
                Ok(tokens.map(view).collect())
            },
        )
    }

    /// Creates a user with options that the data plane's command lacks. Without a password, the user logs in
    /// with API tokens or certificates only.
    pub fn create<'a>(
        &'a self,
        caller: &'a mut Caller,
        user: Text,
        password: Option<Text>,
        accepts_old_certificates: bool,
    ) -> CallFuture<'a, ()> {
        Box::pin(async move {
            let mut details = Vec::from_iter(accepts_old_certificates.then_some(OLD_CERTIFICATES_DETAIL));
            details.extend(password.is_none().then_some(("password", "none")));
            details.push(("target_user", &user));
            let operation = Operation::audited(OperationKind::CreateUser, "rbac_create_user", &details);
            let context = caller.authorize_operation(&operation).await?;

            let command =
                Command::CreateUser { user: user.clone(), password: password.clone().unwrap_or_default() };
            let created = async {
                let mut password_hash = String::new();
                if let Some(password) = &password {
                    size_limits::check(&command, self.gateway.limits())?;
                    check_password(password)?;
                    let hasher = &self.gateway.auth.hasher;
                    let actor = caller.logged_in()?.user().clone();
                    let _place = hasher.queue_change(actor).await?;
                    password_hash = hasher.hash(Secret::from(&**password)).await?;
                }
                change_rules(caller, &operation, |update, actor| {
                    update.execute(&command, &password_hash, actor.rights())?;
                    if accepts_old_certificates {
                        update.next.accept_old_certificates(&user);
                    }
                    Ok(())
                })
                .await
            };
            let created = context.conclude(Box::pin(created).await);
            caller.or_leader(created).await
        })
    }

    /// Removes a user's password. The user then logs in with API tokens or certificates only.
    pub fn remove_password<'a>(&'a self, caller: &'a mut Caller, user: Text) -> CallFuture<'a, ()> {
        let operation = Operation::audited(
            OperationKind::RemovePassword,
            "rbac_alter_user_password",
            &[("password", "none"), ("target_user", &user)],
        );
        let command = Command::AlterUserPassword { user, password: Text::new() };
        operate_on_rules(caller, operation, move |update, actor| {
            check_not_by_token(actor)?;
            update.execute(&command, "", actor.rights())
        })
    }

    /// Limits the rate of users without `user_admin`: each rule change reauthorizes all writes in flight.
    fn check_token_rate(&self, caller: &Caller) -> Result<(), ErrorReply> {
        let creations = &self.token_creations;
        let is_allowed = without_user_admin(caller).is_none_or(|own| creations.take(own.user()));
        if is_allowed { Ok(()) } else { Err(errors::tokens_too_fast()) }
    }

    /// The id and the record of a new token, and what its creator gets.
    fn new_token(&self, request: &TokenRequest) -> Result<(Text, Token, NewToken), ErrorReply> {
        let (id, text) = api_token::generate()?;
        let now_ms = self.gateway.now_ms();
        let record = Token {
            user: request.user.to_string(),
            name: request.name.clone(),
            sha256: api_token::digest(text.expose()),
            created_at_ms: now_ms,
            expires_at_ms: request.ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms)),
            is_login: false,
        };
        let view = TokenView::of(&id, &record, now_ms);
        Ok((id, record, NewToken { view, text }))
    }
}

/// Whether a role has exactly these permissions and patterns, and neither a user nor a trust rule refers to it.
fn is_unused_role(policy: &Policy, role: &Text, grants: &[(Text, Text)]) -> bool {
    let Some(present) = policy.roles.get(role) else { return false };
    let parse = |(permission, pattern): &(Text, Text)| {
        Some(Grant::new(Permission::parse(permission)?, pattern.clone()))
    };
    let requested: Option<BTreeSet<Grant>> = grants.iter().map(parse).collect();

    let is_held = policy.users.values().any(|user| user.roles.contains(&**role));
    let target = Target::Role(role.to_string());
    let is_trusted = policy.trust_rules.values().any(|rule| rule.target == target);

    requested.as_ref() == Some(present) && !is_held && !is_trusted
}

/// Authorizes an operation, changes the access rules, and audits the result.
fn operate_on_rules<'a>(
    caller: &'a mut Caller,
    operation: Operation,
    change: impl Fn(&mut PolicyUpdate<'_>, &Identity) -> Result<(), ErrorReply> + Send + Sync + 'a,
) -> CallFuture<'a, ()> {
    Box::pin(async move {
        let context = caller.authorize_operation(&operation).await?;
        let changed = context.conclude(change_rules(caller, &operation, change).await);
        caller.or_leader(changed).await
    })
}

/// Changes the access rules in one step, for an operation that those rules allow.
pub(crate) async fn change_rules<T>(
    caller: &mut Caller,
    operation: &Operation,
    change: impl Fn(&mut PolicyUpdate<'_>, &Identity) -> Result<T, ErrorReply>,
) -> Result<T, ErrorReply> {
    let gateway = &caller.gateway;
    let plan = |attempt: &Attempt| {
        drop(gateway.policy_with_users()?);
        let mut update = PolicyUpdate::new(&attempt.policy);
        let result = change(&mut update, attempt.identity()?)?;
        let mut edits = update.edits()?;
        if update.is_restore && !edits.is_empty() {
            edits.extend(lost_grants::restore_mark(gateway, &attempt.policy));
        }
        Ok((result, edits))
    };
    gateway.edit_rules(Authority::Operation(&mut caller.client, operation), plan).await
}

/// The identity of a caller who manages no other users.
fn without_user_admin(caller: &Caller) -> Option<&Identity> {
    caller.client.identity().filter(|own| !own.rights().allow_everywhere(Permission::UserAdmin.into()))
}
