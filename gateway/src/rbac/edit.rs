//! Executes changes of users, roles and grants.

use std::sync::Arc;

use arc_swap::Guard;
use vaylix_consensus::Payload;
use vaylix_engine::op::SystemChange;
use vaylix_policy::record::USER_PREFIX;
use vaylix_proto::ErrorReply;

use crate::execute::proposal_error;
use crate::leases::{self, lost_grants};
use crate::{Attempt, Authority, Draft, Gateway, Policy, errors};

/// The new content of one system record.
#[derive(Clone, PartialEq, Eq)]
pub struct Edit {
    /// The key of the system record.
    pub key: String,
    /// The record's new bytes; none removes it.
    pub record: Option<Vec<u8>>,
}

impl Edit {
    /// The edit as a part of a log entry.
    pub fn into_change(self) -> SystemChange<'static> {
        let key = self.key.into();
        match self.record {
            Some(record) => SystemChange::Put { key, value: record.into() },
            None => SystemChange::Delete { key },
        }
    }
}

impl Gateway {
    /// Changes the access rules by the edits that `plan` makes from them. They are in force on all connections of this
    /// node when this returns.
    pub async fn edit_rules<T>(
        &self,
        authority: Authority<'_>,
        plan: impl Fn(&Attempt) -> Result<(T, Vec<Edit>), ErrorReply>,
    ) -> Result<T, ErrorReply> {
        let _lock = self.rules.change_lock.lock().await;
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
        // Before `end_orphans`, because only this step keeps the values that other users have written, and the
        // locks after a restore.
        if let Err(error) = lost_grants::end_leases(self, Some(replaced)).await {
            tracing::warn!(%error, "permissions changed; the leader will revoke leases whose owner lost the write permission");
        } else if drops_user && let Err(error) = leases::end_orphans(self).await {
            tracing::warn!(%error, "the user was dropped; the leader will revoke its remaining leases");
        }
        Ok(result)
    }

    async fn draft_edits(
        &self,
        policy: &Policy,
        edits: Vec<Edit>,
    ) -> Result<Option<Draft<'static>>, ErrorReply> {
        let creates_user = edits.iter().any(|edit| {
            edit.key.strip_prefix(USER_PREFIX).is_some_and(|name| !policy.users.contains_key(name))
        });
        // A new user must not get the leases of an earlier one of that name.
        if creates_user {
            leases::end_orphans(self).await.map_err(proposal_error)?;
        }
        Ok((!edits.is_empty()).then(|| Draft::Propose(edit_payload(policy, edits))))
    }

    /// The access rules. Fails on a server without authentication.
    pub fn policy_with_users(&self) -> Result<Guard<Arc<Policy>>, ErrorReply> {
        if self.auth.requires_login { self.policy() } else { Err(errors::without_users()) }
    }
}

/// The payload of edits that were made from `policy`.
pub fn edit_payload(policy: &Policy, edits: Vec<Edit>) -> Payload {
    let changes = edits.into_iter().map(Edit::into_change).collect();
    Payload::System { expect_revision: policy.revision(), changes }
}
