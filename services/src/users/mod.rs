//! Users, roles, API tokens and sessions, as administrators list and change them. The gateway enforces them.

pub(crate) mod administrator;
pub(crate) mod backup;
pub(crate) mod change;
pub(crate) mod credentials;
pub(crate) mod limit;
pub(crate) mod returning;
pub(crate) mod show;
pub(crate) mod views;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::Guard;
use vaylix_fairness::{Buckets, Rate};
use vaylix_gateway::for_services::{
    Attempt, Authority, AuthorizedCommand, Operation, lost_grants, password, session,
};
use vaylix_gateway::{
    CallFuture, Caller, Gateway, LostKeys, RequestContext, Secret, SessionChoice, SessionView, errors,
};
use vaylix_proto::{Command, ErrorReply, OperationKind, Reply, Text, api_token};

use self::change::policy_after;

/// How fast a user without `user_admin` may create API tokens.
const TOKEN_CREATIONS: Rate = Rate { per_second: 1, burst: 64 };

/// Lists and changes users, roles, API tokens and sessions.
#[derive(Clone)]
pub struct Users {
    gateway: Gateway,
    /// Limits how fast each user creates API tokens for itself.
    token_creations: Arc<Buckets>,
    /// Whether this process has created the configured administrator, or has set its password.
    has_applied_administrator: Arc<AtomicBool>,
}

impl Users {
    pub(crate) fn new(gateway: Gateway) -> Self {
        let token_creations = Arc::new(Buckets::new(TOKEN_CREATIONS));
        Self { gateway, token_creations, has_applied_administrator: Arc::default() }
    }

    /// The connections, streams and tokens, by id.
    pub fn sessions<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, Vec<SessionView>> {
        caller.operate(Operation::new(OperationKind::ListSessions), |gateway| async {
            Ok(session::list(gateway))
        })
    }

    /// Makes these sessions log in again, and returns their number.
    pub fn end_sessions<'a>(
        &'a self,
        caller: &'a mut Caller,
        choice: SessionChoice,
    ) -> CallFuture<'a, usize> {
        caller.operate(choice.operation(), |gateway| async move { Ok(session::end(gateway, &choice)) })
    }

    /// The keys that this revocation of `role`, or of one of its grants, would delete. It needs `role_admin`.
    pub fn keys_lost_by<'a>(
        &'a self,
        caller: &'a mut Caller,
        role: Text,
        command: Command,
    ) -> CallFuture<'a, LostKeys> {
        Box::pin(async move {
            let before = caller.query(Command::ShowGrantsForRole { role }, |gateway, _| {
                Ok(Guard::into_inner(gateway.policy_with_users()?))
            });
            let before = before.await?;
            let after = policy_after(&command, &before, caller.logged_in()?.rights())?;
            let root = self.gateway.root().await?;
            Ok(self.gateway.long_reads.run(move || lost_grants::keys(root, before, after)).await?)
        })
    }

    /// Executes a change of users, roles or grants.
    pub(crate) async fn change(
        &self,
        mut authorized: AuthorizedCommand,
        context: &mut RequestContext,
    ) -> Result<Reply, ErrorReply> {
        self.gateway.policy_with_users()?;
        let password_hash = self.new_password_hash(&authorized).await?;
        let command = authorized.command.clone();
        let plan = |attempt: &Attempt| {
            let edits =
                change::plan(&command, &password_hash, &attempt.policy, attempt.identity()?.rights())?;
            Ok((edits.is_empty(), edits))
        };
        let is_unchanged = self.gateway.edit_rules(Authority::Command(&mut authorized), plan).await?;

        // The audit log must not tell whether two passwords are equal.
        if is_unchanged && password_hash.is_empty() {
            context.mark_unchanged();
        }
        Ok(Reply::Ok)
    }

    /// The hash of the password that the command sets; empty for commands that set none. The cheap refusals
    /// come first, so that a command that cannot succeed costs no hashing.
    async fn new_password_hash(&self, authorized: &AuthorizedCommand) -> Result<String, ErrorReply> {
        let (Command::CreateUser { password, .. } | Command::AlterUserPassword { password, .. }) =
            &authorized.command
        else {
            return Ok(String::new());
        };
        check_password(password)?;
        self.gateway.view(true).await?;
        if let Some(identity) = &authorized.identity {
            change::plan(
                &authorized.command,
                "not hashed yet",
                &*self.gateway.policy_with_users()?,
                identity.rights(),
            )?;
        }
        let actor = authorized.identity.as_ref().map(|identity| identity.user().clone());
        let _place = self.gateway.auth.hasher.queue_change(actor.unwrap_or_default()).await?;
        // A repeated change must not displace the previous password.
        if let Command::AlterUserPassword { user, .. } = &authorized.command {
            let present = self.gateway.policy()?.password_hash(user).map(str::to_owned);
            if let Some(hash) = present
                && self.gateway.auth.hasher.verify(Secret::from(&**password), Some(hash.clone())).await?
            {
                return Ok(hash);
            }
        }
        self.gateway.auth.hasher.hash(Secret::from(&**password)).await
    }
}

fn check_password(password: &str) -> Result<(), ErrorReply> {
    if api_token::id_of(password).is_some() {
        return Err(errors::token_as_password());
    }
    match password::weakness(password) {
        Some(missing) => Err(errors::weak_password(missing)),
        None => Ok(()),
    }
}
