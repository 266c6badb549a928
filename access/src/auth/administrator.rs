//! The configured administrator: created on the first start, and changed with the configuration.

use std::sync::atomic::Ordering;
use std::time::Duration;

use vaylix_consensus::Node;
use vaylix_proto::ErrorReply;

use crate::audit::{Event, SuppressionKind};
use crate::convert::now_ms;
use crate::gateway::{Gateway, OpenError};
use crate::rbac::access_commands::edit_payload;
use crate::rbac::change;
use crate::rbac::policy::ADMIN_ROLE;
use crate::rbac::record::{self, USER_PREFIX, User};
use crate::settings::Administrator;
use crate::write::{Attempt, Authority, WriteError};

/// Pause before storing the configured administrator is tried again.
const BOOTSTRAP_RETRY_EVERY: Duration = Duration::from_millis(500);

/// Whether this user exists and is no administrator. Opening the gateway reports a record that cannot be read.
#[must_use]
pub fn is_limited_user(node: &Node, user: &str) -> bool {
    let key = format!("{USER_PREFIX}{user}");
    let stored = node.local().reader.system_get(&key).map(|bytes| record::decode::<User>(&key, &bytes));
    matches!(stored, Some(Ok(user)) if !user.roles.contains(ADMIN_ROLE))
}

impl Gateway {
    /// Whether the configured credentials were applied since the gateway was opened, rather than found unchanged.
    #[must_use]
    pub fn is_administrator_created(&self) -> bool {
        self.0.auth.has_applied_administrator.load(Ordering::Relaxed)
    }

    /// Applies the configured administrator as soon as this node leads its cluster, which may never happen.
    pub(crate) async fn bootstrap_when_leader(self, administrator: Administrator) {
        loop {
            self.0.node.wait_until_leader().await;
            match self.bootstrap(&administrator).await {
                Ok(()) if self.0.node.is_leader() => return,
                Ok(()) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to create configured administrator; retrying");
                    tokio::time::sleep(BOOTSTRAP_RETRY_EVERY).await;
                }
            }
        }
    }

    pub(crate) async fn bootstrap(&self, administrator: &Administrator) -> Result<(), OpenError> {
        if !self.0.node.is_leader() || !self.is_bootstrap_due(administrator).await? {
            return Ok(());
        }
        let hash = self.0.auth.hasher.hash(administrator.password.clone()).await?;
        let _lock = self.0.rules.change_lock.lock().await;
        // The administrator may get the name of a dropped user.
        self.end_orphans().await?;
        let user = &administrator.user;
        let payload = |attempt: &Attempt| {
            Ok(edit_payload(&attempt.policy, change::bootstrap(&attempt.policy, user, &hash)?))
        };
        match self.write_payload(Authority::Node, None, payload).await {
            Ok(_) => {}
            Err(WriteError::Refused(refusal)) => return Err(refusal.into()),
            Err(WriteError::Failed(error)) => return Err(error.into()),
        }
        self.0.auth.has_applied_administrator.store(true, Ordering::Relaxed);
        tracing::info!(%user, "configured administrator created or updated");
        let event = Event::runtime(now_ms(), "administrator_configured", &[("target_user", user)]);
        let mut reservation = self.0.recorder.audit.reserve(1).await;
        self.0.recorder.audit.write(event, reservation.as_mut(), SuppressionKind::Command);
        Ok(())
    }

    /// Whether the configured credentials have to be applied.
    async fn is_bootstrap_due(&self, administrator: &Administrator) -> Result<bool, ErrorReply> {
        let Some(applied) = self.policy()?.bootstrap.clone() else { return Ok(true) };
        if !administrator.explicit {
            return Ok(false);
        }
        let is_same = administrator.user == applied.user
            && self.0.auth.hasher.verify(administrator.password.clone(), Some(applied.password_hash)).await?;
        Ok(!is_same)
    }
}
