//! Executes changes of users, roles and grants.

use std::sync::Arc;

use arc_swap::Guard;
use vaylix_consensus::{Payload, ProposeError};
use vaylix_engine::FeatureLevel;
use vaylix_engine::op::SystemChange;
use vaylix_policy::record::{
    self, ISSUER_PREFIX, ROLE_PREFIX, Role, TOKEN_LIMIT_KEY, TOKEN_PREFIX, USER_PREFIX, User,
};
use vaylix_proto::ErrorReply;
use vaylix_proto::permission::{Permission, Permissions};

use crate::core::execute::proposal_error;
use crate::core::leases::{self, lost_grants};
use crate::core::{Attempt, Authority, Draft, Gateway, Policy, errors};

/// The new content of one system record.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Edit {
    pub(crate) key: String,
    /// The record's new bytes; none removes it.
    pub(crate) record: Option<Vec<u8>>,
}

impl Edit {
    pub(crate) fn into_change(self) -> SystemChange<'static> {
        let key = self.key.into();
        match self.record {
            Some(record) => SystemChange::Put { key, value: record.into() },
            None => SystemChange::Delete { key },
        }
    }

    /// Whether the record uses a feature that nodes below feature level 4 do not understand.
    pub(crate) fn needs_level_4(&self) -> bool {
        let Self { key, record: Some(bytes) } = self else { return false };
        let lacks_password = |user: User| user.password_hash.is_empty();
        let is_new =
            |name: &str| Permission::parse(name).is_some_and(|own| !Permissions::OF_ADMIN.contains(own));
        let has_new_permission = |role: Role| role.grants.iter().any(|(name, _)| is_new(name));
        key.starts_with(TOKEN_PREFIX)
            || key.starts_with(ROLE_PREFIX) && record::decode(key, bytes).is_ok_and(has_new_permission)
            || key.starts_with(USER_PREFIX) && record::decode(key, bytes).is_ok_and(lacks_password)
    }
}

impl Gateway {
    /// Changes the access rules by the edits that `plan` makes from them. They are in force on all connections of this
    /// node when this returns.
    pub(crate) async fn edit_rules<T>(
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
        // Before `end_orphans`, because only this step keeps the values that other users have written.
        if let Err(error) = lost_grants::end_leases(self, Some(replaced)).await {
            tracing::warn!(%error, "permissions changed; the leader will revoke leases whose owner lost the write permission");
        }
        if drops_user && let Err(error) = leases::end_orphans(self).await {
            tracing::warn!(%error, "the user was dropped; the leader will revoke its remaining leases");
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
            leases::end_orphans(self).await.map_err(proposal_error)?;
        }
        Ok((!edits.is_empty()).then(|| Draft::Propose(edit_payload(policy, edits))))
    }

    /// Refuses records that not all nodes of the cluster may understand.
    pub(crate) fn check_feature_level(&self, edits: &[Edit]) -> Result<(), ErrorReply> {
        // Trust rules and people cannot exist without an issuer.
        let is_of_identity = |edit: &Edit| edit.key.starts_with(ISSUER_PREFIX) || edit.key == TOKEN_LIMIT_KEY;
        if edits.iter().any(is_of_identity) {
            return self.check_level(FeatureLevel::IDENTITY);
        }
        self.check_level(FeatureLevel::TOKENS)
            .or_else(|refusal| if edits.iter().any(Edit::needs_level_4) { Err(refusal) } else { Ok(()) })
    }

    /// Fails with `SRV-104` below this feature level.
    pub(crate) fn check_level(&self, needed: FeatureLevel) -> Result<(), ErrorReply> {
        let current = self.reader.feature_level();
        if current < needed {
            return Err(proposal_error(ProposeError::FeatureNotActive { needed, current }));
        }
        Ok(())
    }

    /// The access rules. Fails on a server without authentication.
    pub(crate) fn policy_with_users(&self) -> Result<Guard<Arc<Policy>>, ErrorReply> {
        if self.auth.requires_login { self.policy() } else { Err(errors::without_users()) }
    }
}

/// The payload of edits that were made from `policy`.
pub(crate) fn edit_payload(policy: &Policy, edits: Vec<Edit>) -> Payload {
    let changes = edits.into_iter().map(Edit::into_change).collect();
    Payload::System { expect_revision: policy.revision(), changes }
}
