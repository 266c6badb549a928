//! Executes changes of users, roles and grants.

use std::sync::Arc;

use arc_swap::Guard;
use vaylix_consensus::ProposeError;
use vaylix_engine::FeatureLevel;
use vaylix_proto::{Command, ErrorReply, Reply, api_token};

use crate::auth::password;
use crate::auth::secret::Secret;
use crate::errors;
use crate::execute::proposal_error;
use crate::gateway::Gateway;
use crate::limits::ADMISSIONS_MAX;
use crate::rbac::change::{self, Edit};
use crate::rbac::policy::Policy;
use crate::rbac::record::{self, MAINTENANCE_KEY, Maintenance, USER_PREFIX};
use crate::request::admission::AuthorizedCommand;

impl Gateway {
    /// Executes a change of users, roles or grants.
    ///
    /// # Errors
    /// The reason why the change is invalid, or why it did not become durable.
    pub(crate) async fn change(&self, authorized: AuthorizedCommand) -> Result<Reply, ErrorReply> {
        self.policy_with_users()?;
        let password_hash = self.new_password_hash(&authorized).await?;
        self.edit_rules(authorized, |policy, AuthorizedCommand { command, identity, .. }| {
            let identity = identity.as_ref().ok_or_else(errors::login_required)?;
            change::plan(command, &password_hash, policy, identity.rights())
        })
        .await
    }

    /// MAINTENANCE ON and OFF: a change of the access rules, so no command that was authorized before it is applied
    /// after it. Does nothing if the mode is already set.
    pub(crate) async fn set_maintenance(
        &self,
        authorized: AuthorizedCommand,
        enabled: bool,
    ) -> Result<Reply, ErrorReply> {
        self.edit_rules(authorized, |policy, _| {
            if policy.in_maintenance() == enabled {
                return Ok(Vec::new());
            }
            let record = record::encode(&Maintenance { enabled })?;
            Ok(vec![Edit { key: MAINTENANCE_KEY.to_owned(), record: Some(record) }])
        })
        .await
    }

    /// Changes the access rules by the edits that `plan` makes from them. They are in force on all connections of this
    /// node when this returns.
    async fn edit_rules(
        &self,
        mut authorized: AuthorizedCommand,
        plan: impl Fn(&Policy, &AuthorizedCommand) -> Result<Vec<Edit>, ErrorReply>,
    ) -> Result<Reply, ErrorReply> {
        let _lock = self.0.rules.change_lock.lock().await;
        for _ in 0..ADMISSIONS_MAX {
            self.reauthorize(&mut authorized)?;
            let policy = Guard::into_inner(self.policy()?);
            if policy.revision() == authorized.revision
                && self.commit_edits(&policy, plan(&policy, &authorized)?).await?
            {
                return Ok(Reply::Ok);
            }
        }
        Err(errors::contended())
    }

    /// Commits edits that were made from `policy`; false if the rules have changed since. The caller holds
    /// the lock for changes.
    pub(super) async fn commit_edits(&self, policy: &Policy, edits: Vec<Edit>) -> Result<bool, ErrorReply> {
        if edits.is_empty() {
            return Ok(true);
        }
        self.check_feature_level(&edits)?;
        let creates_user = edits.iter().any(|edit| {
            edit.key.strip_prefix(USER_PREFIX).is_some_and(|name| !policy.users.contains_key(name))
        });
        let drops_user = edits.iter().any(|edit| edit.key.starts_with(USER_PREFIX) && edit.record.is_none());
        // A new user must not get the leases of an earlier one of that name.
        if creates_user {
            self.end_orphans().await.map_err(proposal_error)?;
        }
        match self.propose_edits(policy.revision(), edits).await {
            Err(ProposeError::Stale) => return Ok(false),
            answer => answer.map_err(proposal_error)?,
        }
        if drops_user && let Err(error) = self.end_orphans().await {
            tracing::warn!(%error, "the user is dropped; the leader will end its remaining leases");
        }
        Ok(true)
    }

    /// Refuses records that not all nodes of the cluster may understand.
    pub(crate) fn check_feature_level(&self, edits: &[Edit]) -> Result<(), ErrorReply> {
        let (needed, current) = (FeatureLevel::TOKENS, self.0.reader.feature_level());
        if current < needed && edits.iter().any(Edit::needs_level_4) {
            return Err(proposal_error(ProposeError::FeatureNotActive { needed, current }));
        }
        Ok(())
    }

    /// The hash of the password that the command sets; empty for commands that set none. The cheap refusals
    /// come first, so that a command that cannot succeed costs no hashing.
    async fn new_password_hash(&self, authorized: &AuthorizedCommand) -> Result<String, ErrorReply> {
        let (Command::CreateUser { password, .. } | Command::AlterUserPassword { password, .. }) =
            &authorized.command
        else {
            return Ok(String::new());
        };
        if api_token::id_of(password).is_some() {
            return Err(errors::token_as_password());
        }
        if let Some(missing) = password::weakness(password) {
            return Err(errors::weak_password(missing));
        }
        if let Some(identity) = &authorized.identity {
            change::plan(
                &authorized.command,
                "not hashed yet",
                &*self.policy_with_users()?,
                identity.rights(),
            )?;
        }
        // A repeated change must not displace the previous password.
        if let Command::AlterUserPassword { user, .. } = &authorized.command {
            let present = self.policy()?.password_hash(user).map(str::to_owned);
            if let Some(hash) = present
                && self.0.auth.hasher.verify(Secret::from(&**password), Some(hash.clone())).await?
            {
                return Ok(hash);
            }
        }
        self.0.auth.hasher.hash(Secret::from(&**password)).await
    }

    /// The access rules, on a server with authentication.
    ///
    /// # Errors
    /// `SRV-016` without authentication.
    pub(crate) fn policy_with_users(&self) -> Result<Guard<Arc<Policy>>, ErrorReply> {
        if self.0.auth.requires_login { self.policy() } else { Err(errors::without_users()) }
    }
}
