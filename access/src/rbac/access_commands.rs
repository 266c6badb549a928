//! Executes changes of users, roles and grants.

use std::sync::Arc;

use arc_swap::Guard;
use vaylix_consensus::{Payload, ProposeError};
use vaylix_engine::FeatureLevel;
use vaylix_proto::{Command, ErrorReply, Reply, api_token};

use crate::auth::password;
use crate::auth::secret::Secret;
use crate::errors;
use crate::execute::proposal_error;
use crate::gateway::Gateway;
use crate::rbac::change::{self, Edit};
use crate::rbac::policy::Policy;
use crate::rbac::record::{self, MAINTENANCE_KEY, Maintenance, USER_PREFIX};
use crate::request::admission::AuthorizedCommand;
use crate::write::{Attempt, Authority, Draft};

impl Gateway {
    /// Executes a change of users, roles or grants.
    ///
    /// # Errors
    /// The reason why the change is invalid, or why it did not become durable.
    pub(crate) async fn change(&self, mut authorized: AuthorizedCommand) -> Result<Reply, ErrorReply> {
        self.policy_with_users()?;
        let password_hash = self.new_password_hash(&authorized).await?;
        let command = authorized.command.clone();
        self.edit_rules(Authority::Command(&mut authorized), |attempt| {
            Ok((
                Reply::Ok,
                change::plan(&command, &password_hash, &attempt.policy, attempt.identity()?.rights())?,
            ))
        })
        .await
    }

    /// MAINTENANCE ON and OFF: a change of the access rules, so no command that was authorized before it is applied
    /// after it. Does nothing if the mode is already set.
    pub(crate) async fn set_maintenance(
        &self,
        mut authorized: AuthorizedCommand,
        enabled: bool,
    ) -> Result<Reply, ErrorReply> {
        self.edit_rules(Authority::Command(&mut authorized), |attempt| {
            if attempt.policy.in_maintenance() == enabled {
                return Ok((Reply::Ok, Vec::new()));
            }
            let record = record::encode(&Maintenance { enabled })?;
            Ok((Reply::Ok, vec![Edit { key: MAINTENANCE_KEY.to_owned(), record: Some(record) }]))
        })
        .await
    }

    /// Changes the access rules by the edits that `plan` makes from them. They are in force on all connections of this
    /// node when this returns.
    pub(crate) async fn edit_rules<T>(
        &self,
        authority: Authority<'_>,
        plan: impl Fn(&Attempt) -> Result<(T, Vec<Edit>), ErrorReply>,
    ) -> Result<T, ErrorReply> {
        let _lock = self.0.rules.change_lock.lock().await;
        let draft = |attempt: Attempt| {
            let planned = plan(&attempt);
            async move {
                let (result, edits) = planned?;
                let drops_user =
                    edits.iter().any(|edit| edit.key.starts_with(USER_PREFIX) && edit.record.is_none());
                let draft = self.draft_edits(&attempt.policy, edits).await?;
                Ok(((result, drops_user, attempt.policy), draft))
            }
        };
        let ((result, drops_user, replaced), _) = self.write(authority, None, draft).await?;
        // First, because it keeps the values that other users have written.
        if let Err(error) = self.end_leases_without_grant(Some(replaced)).await {
            tracing::warn!(%error, "the rules have changed; the leader will end the leases that lack a grant");
        }
        if drops_user && let Err(error) = self.end_orphans().await {
            tracing::warn!(%error, "the user is dropped; the leader will end its remaining leases");
        }
        Ok(result)
    }

    async fn draft_edits(
        &self,
        policy: &Policy,
        edits: Vec<Edit>,
    ) -> Result<Option<Draft<'static>>, ErrorReply> {
        self.check_feature_level(&edits)?;
        let creates_user = edits.iter().any(|edit| {
            edit.key.strip_prefix(USER_PREFIX).is_some_and(|name| !policy.users.contains_key(name))
        });
        // A new user must not get the leases of an earlier one of that name.
        if creates_user {
            self.end_orphans().await.map_err(proposal_error)?;
        }
        Ok((!edits.is_empty()).then(|| Draft::Propose(edit_payload(policy, edits))))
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
        self.view(true).await?;
        if let Some(identity) = &authorized.identity {
            change::plan(
                &authorized.command,
                "not hashed yet",
                &*self.policy_with_users()?,
                identity.rights(),
            )?;
        }
        let actor = authorized.identity.as_ref().map(|identity| identity.user().clone());
        let _place = self.0.auth.hasher.queue_change(actor.unwrap_or_default()).await?;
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

/// The payload of edits that were made from `policy`.
pub(crate) fn edit_payload(policy: &Policy, edits: Vec<Edit>) -> Payload {
    let changes = edits.into_iter().map(Edit::into_change).collect();
    Payload::System { expect_revision: policy.revision(), changes }
}
