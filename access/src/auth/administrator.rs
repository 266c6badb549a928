//! The configured administrator: created on the first start, and changed with the configuration.
//!
//! In a cluster, a node applies its pair of user and password only if the operator has changed it on that node. It
//! keeps the pair that is not news to it in its data directory: the one with which it has joined, or that it has last
//! seen in force. So neither a new node nor a forgotten one replaces the password.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use vaylix_consensus::{Node, host};
use vaylix_engine::{FeatureLevel, StorageError};
use vaylix_proto::{ErrorReply, Text};

use crate::audit::{Event, SuppressionKind};
use crate::convert::now_ms;
use crate::errors;
use crate::gateway::{Gateway, OpenError};
use crate::rbac::access_commands::edit_payload;
use crate::rbac::change;
use crate::rbac::policy::ADMIN_ROLE;
use crate::rbac::record::{self, Bootstrap, USER_PREFIX, User};
use crate::settings::Administrator;
use crate::write::{Attempt, Authority, WriteError};

/// How often a node looks whether its administrator is in force, or can be stored.
const BOOTSTRAP_RETRY_EVERY: Duration = Duration::from_millis(500);
/// How long a rebuilt node holds back the logins of its administrator at most. The leader may have another pair.
const UNSETTLED_TIME_MAX: Duration = Duration::from_secs(20);
/// How long one of these logins waits.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(5);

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

    /// Whether the configured pair is news to this node of a cluster. Call it before other nodes can reach it.
    pub(crate) async fn is_administrator_changed(
        &self,
        administrator: &Administrator,
    ) -> Result<bool, OpenError> {
        if !administrator.explicit {
            return Ok(false);
        }
        let dir = self.0.node.data_dir().clone();
        let stored = host::blocking(move || dir.known_administrator()).await.map_err(|_| errors::closed())?;
        let stored = stored.map_err(storage_failure)?;
        // The node of an earlier release has no record. It applies its pair anyway until the upgrade is finalized.
        let is_upgraded = stored.is_none()
            && self.0.node.is_initialized()
            && self.feature_level() < FeatureLevel::REMEMBERED_ADMINISTRATOR;
        if self.0.node.is_newcomer() || is_upgraded {
            let password_hash = self.0.auth.hasher.hash(administrator.password.clone()).await?;
            self.remember(&Bootstrap { user: administrator.user.to_string(), password_hash }).await?;
            return Ok(false);
        }
        let Some(stored) = stored else { return Ok(true) };
        let known = record::decode("administrator.bin", &stored)?;
        Ok(!self.is_pair_of(administrator, &known).await?)
    }

    /// Delays the login of a user whose restored password is about to be replaced: that password may have leaked.
    ///
    /// # Errors
    /// If the client has to try again.
    pub(super) async fn await_administrator(&self, user: &str) -> Result<(), ErrorReply> {
        let mut unsettled = self.0.auth.unsettled_administrator.subscribe();
        let is_free = |name: &Option<Text>| name.as_deref() != Some(user);
        let wait = if self.policy()?.users.is_empty() { Duration::ZERO } else { LOGIN_WAIT_MAX };
        let is_settled = timeout(wait, unsettled.wait_for(is_free)).await.is_ok();
        if is_settled { Ok(()) } else { Err(errors::users_unknown()) }
    }

    /// Waits until the configured pair is in force, or has no effect. This node applies it when it leads, which may
    /// never happen.
    pub(crate) async fn settle_administrator(self, administrator: Administrator, is_changed: bool) {
        let mut differing = None;
        let mut differs_since = None;
        loop {
            let settled = self.try_to_settle(&administrator, is_changed, &mut differing).await;
            let is_overdue = differing.is_some()
                && differs_since.get_or_insert_with(Instant::now).elapsed() > UNSETTLED_TIME_MAX;
            // A leader that cannot store the pair, as on a full disk, must not lock its administrator out.
            if is_overdue || !matches!(settled, Ok(false)) {
                self.0.auth.unsettled_administrator.send_replace(None);
            }
            match settled {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "failed to create configured administrator; retrying"),
            }
            let was_leader = self.0.node.is_leader();
            tokio::select! {
                () = self.0.node.wait_until_leader(), if !was_leader => {}
                () = tokio::time::sleep(BOOTSTRAP_RETRY_EVERY) => {}
            }
        }
    }

    /// Whether nothing is left to do. `differing` is the last record of the cluster that had another pair.
    async fn try_to_settle(
        &self,
        administrator: &Administrator,
        is_changed: bool,
        differing: &mut Option<Bootstrap>,
    ) -> Result<bool, OpenError> {
        let node = &self.0.node;
        if !node.is_leader() && !node.is_caught_up() {
            return Ok(false);
        }
        // Before the upgrade is finalized, release 0.12 may have run again, and have applied another pair.
        let is_changed = is_changed
            || administrator.explicit && self.feature_level() < FeatureLevel::REMEMBERED_ADMINISTRATOR;
        if is_changed || self.policy()?.bootstrap.is_none() {
            self.bootstrap(administrator).await?;
        }
        let Some(applied) = self.policy()?.bootstrap.clone() else { return Ok(false) };
        if !administrator.explicit {
            return Ok(true);
        }
        if is_changed && differing.as_ref() == Some(&applied) {
            return Ok(false);
        }
        if self.is_administrator_created() || self.is_pair_of(administrator, &applied).await? {
            if is_changed {
                self.remember(&applied).await?;
            }
            return Ok(true);
        }
        if !is_changed {
            tracing::warn!(
                "the administrator's name or password in the settings of this node is not that of the cluster, and has \
                 no effect: give this node the pair of the others, or set a new one on all nodes"
            );
        }
        *differing = Some(applied);
        Ok(!is_changed)
    }

    async fn remember(&self, pair: &Bootstrap) -> Result<(), ErrorReply> {
        let dir = self.0.node.data_dir().clone();
        let bytes = record::encode(pair)?;
        let written = host::blocking(move || dir.set_known_administrator(&bytes)).await;
        written.map_err(|_| errors::closed())?.map_err(storage_failure)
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
        Ok(!self.is_pair_of(administrator, &applied).await?)
    }

    async fn is_pair_of(&self, administrator: &Administrator, pair: &Bootstrap) -> Result<bool, ErrorReply> {
        let hash = Some(pair.password_hash.clone());
        Ok(administrator.user == pair.user
            && self.0.auth.hasher.verify(administrator.password.clone(), hash).await?)
    }
}

fn storage_failure(error: StorageError) -> ErrorReply {
    ErrorReply::new(error.code(), error.to_string())
}
