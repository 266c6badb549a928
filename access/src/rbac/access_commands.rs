//! Executes changes of users, roles and grants.

use std::sync::Arc;

use arc_swap::Guard;
use vaylix_consensus::ProposeError;
use vaylix_proto::{Command, ErrorReply, Reply};

use crate::auth::password;
use crate::auth::secret::Secret;
use crate::errors;
use crate::execute::proposal_error;
use crate::gateway::Gateway;
use crate::limits::ADMISSIONS_MAX;
use crate::rbac::change::{self, Edit};
use crate::rbac::policy::Policy;
use crate::rbac::record::{self, MAINTENANCE_KEY, Maintenance};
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
            let (revision, edits) = {
                let policy = self.policy()?;
                (policy.revision(), plan(&policy, &authorized)?)
            };
            if revision != authorized.revision {
                continue;
            }
            if edits.is_empty() {
                return Ok(Reply::Ok);
            }
            // A new user must not get the leases of an earlier one of that name.
            if matches!(authorized.command, Command::CreateUser { .. }) {
                self.end_orphans().await.map_err(proposal_error)?;
            }
            match self.propose_edits(revision, edits).await {
                Err(ProposeError::Stale) => continue,
                answer => answer.map_err(proposal_error)?,
            }
            if matches!(authorized.command, Command::DropUser { .. })
                && let Err(error) = self.end_orphans().await
            {
                tracing::warn!(%error, "the user is dropped; the leader will end its remaining leases");
            }
            return Ok(Reply::Ok);
        }
        Err(errors::contended())
    }

    /// The hash of the password that the command sets; empty for commands that set none. The cheap refusals
    /// come first, so that a command that cannot succeed costs no hashing.
    async fn new_password_hash(&self, authorized: &AuthorizedCommand) -> Result<String, ErrorReply> {
        let (Command::CreateUser { password, .. } | Command::AlterUserPassword { password, .. }) =
            &authorized.command
        else {
            return Ok(String::new());
        };
        if let Some(missing) = password::weakness(password) {
            return Err(errors::weak_password(missing));
        }
        if let Some(identity) = &authorized.identity {
            change::plan(&authorized.command, "", &*self.policy_with_users()?, identity.rights())?;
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
