//! The gateway: the one way for clients to a node.
//!
//! A request takes four steps, each in a module of its own: [`authentication`](crate::auth::authentication)
//! knows who sends it, [`authorization`](crate::request::authorization) refuses it or returns it as
//! authorized, [`execute`](crate::execute) executes only what was authorized, and
//! [`recorder`](crate::request::recorder) takes its audit events and metrics when it is answered.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use vaylix_archive::Archiver;
use vaylix_consensus::{BoxFuture, MemberRelease, Node, ProposeError, host};
use vaylix_engine::BackupDir;
use vaylix_engine::state::Reader;
use vaylix_fairness::Rooms;
use vaylix_proto::{ErrorReply, api_token};

use crate::audit;
use crate::auth::authentication::Authenticator;
use crate::auth::identity::Identity;
use crate::auth::lockout::Failures;
use crate::auth::password::Hasher;
use crate::auth::session::Sessions;
use crate::auth::signed_uses::SignedUses;
use crate::auth::token::Tokens;
use crate::errors;
use crate::etcd::locks::LockScans;
use crate::etcd::monitoring::MetricsWriter;
use crate::execute::scrub::ScrubSummary;
use crate::flags::sets::FlagSets;
use crate::forwarding;
use crate::limits::concurrency_limit::WorkLimits;
use crate::limits::memory::Memory;
use crate::limits::rate_limit::Buckets;
use crate::limits::{TOKEN_CREATIONS, TOKEN_LOGIN_EVENTS, fill};
use crate::request::ClientContext;
use crate::request::authorization::AccessRules;
use crate::request::listener::Connection;
use crate::request::recorder::Recorder;
use crate::settings::{Administrator, Authentication, Limits, Settings};
use crate::status::counters::Counters;
use crate::status::server_info::ServerInfo;
use crate::status::tls::Tls;
use crate::watch::Hub;

/// Interval at which a node of a new cluster checks whether it leads and all members answer.
const SETTLE_INTERVAL: Duration = Duration::from_millis(100);

/// The only access to a node for clients. Cloning gives another handle.
#[derive(Clone)]
pub struct Gateway(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) node: Node,
    /// Reads the state of the node.
    pub(crate) reader: Reader,
    pub(crate) limits: Limits,
    pub(crate) server_info: ServerInfo,
    pub(crate) auth: Authenticator,
    pub(crate) rules: AccessRules,
    pub(crate) work: WorkLimits,
    /// The requests of each user that are on their way to the leader.
    pub(crate) forwarded: Rooms,
    pub(crate) recorder: Arc<Recorder>,
    /// The memory limit of the process.
    pub(crate) memory: Memory,
    /// The directory of backup files.
    pub(crate) backups: BackupDir,
    /// Time of the newest known backup, in unix milliseconds; 0 if there is none.
    pub(crate) last_backup_ms: AtomicU64,
    /// The archive, if the server has one.
    pub(crate) archiver: OnceLock<(Archiver, crate::archive::PrefixReader)>,
    /// Writes the metrics with etcd's names, if the server has that listener.
    pub(crate) etcd_metrics: OnceLock<MetricsWriter>,
    /// The result of the last verification that was completed.
    pub(crate) last_verified: Mutex<Option<ScrubSummary>>,
    pub(crate) tls: Tls,
    /// The connections to the data plane.
    pub(crate) sessions: Sessions,
    pub(crate) watches: Hub,
    pub(crate) lock_scans: LockScans,
    pub(crate) flags: FlagSets,
    /// Whether the node is drained.
    pub(crate) draining: AtomicBool,
    /// Tasks that end when the gateway is closed.
    tasks: Mutex<Vec<AbortHandle>>,
}

/// Why the gateway cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The access records cannot be understood, or a password cannot be hashed.
    #[error(transparent)]
    Refused(#[from] ErrorReply),
    /// The audit log does not verify, or cannot be written.
    #[error(transparent)]
    Audit(#[from] audit::VerifyError),
    /// The configured administrator could not be made durable.
    #[error("failed to store the configured administrator: {0}")]
    Node(#[from] ProposeError),
}

impl Gateway {
    /// Opens the gateway to `node`.
    ///
    /// If login is required and this node leads, the configured administrator is applied: on the first start, and later
    /// only when explicitly configured credentials differ from the last applied ones. The named user is then created or
    /// gets that password, holds the role `admin` and is enabled. No other user is changed, and a password changed by
    /// ALTER USER stays until the configuration changes.
    ///
    /// # Errors
    /// `SRV-028` when the audit log does not verify, `SRV-004` when it cannot be written, `SRV-026` when access records
    /// are unreadable, `SRV-009` when hashing fails, or why the administrator could not be stored.
    pub fn open(node: Node, settings: Settings) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            let audit = settings.audit.clone();
            let audit = host::blocking(move || audit::Log::open(audit));
            let audit = audit.await.map_err(|_| errors::closed())??;
            Self::open_with(node, settings, audit).await
        })
    }

    /// As [`open`](Self::open), with an audit log that is already open.
    pub(crate) async fn open_with(
        node: Node,
        settings: Settings,
        audit: audit::Log,
    ) -> Result<Self, OpenError> {
        let Settings { authentication, lockout, limits, backups, report, memory_limit_bytes, .. } = settings;
        let (administrator, accepts_well_known) = match authentication {
            Authentication::Required { administrator, accepts_well_known } => {
                (Some(administrator), accepts_well_known)
            }
            Authentication::Disabled => (None, true),
        };
        // Clients read the same variables as the server. A token must not make its user an administrator.
        if administrator.as_ref().is_some_and(|given| api_token::id_of(given.password.expose()).is_some()) {
            return Err(errors::token_as_password().into());
        }
        let is_clustered = node.rpc_handler().is_some();
        let recorder = Arc::new(Recorder { is_clustered, ..Recorder::new(audit) });
        if administrator.is_some() {
            let recorder = Arc::clone(&recorder);
            let load = move || recorder.token_uses.load(&recorder.audit.settings().path);
            host::blocking(load).await.map_err(|_| errors::closed())?;
        }
        let memory = Memory::new(memory_limit_bytes);
        let gateway = Self(Arc::new(Inner {
            limits,
            server_info: report,
            auth: Authenticator {
                requires_login: administrator.is_some(),
                accepts_default_credentials: accepts_well_known,
                has_default_credentials: administrator.as_ref().is_some_and(Administrator::is_default),
                hasher: Hasher::new(memory.limit_bytes())?,
                failures: Failures::new(lockout),
                tokens: Tokens::default(),
                signed_uses: SignedUses::default(),
                token_logins: Buckets::new(TOKEN_LOGIN_EVENTS),
                token_creations: Buckets::new(TOKEN_CREATIONS),
                has_applied_administrator: AtomicBool::new(false),
                unsettled_administrator: tokio::sync::watch::Sender::new(None),
            },
            rules: AccessRules::default(),
            work: WorkLimits::default(),
            forwarded: Rooms::new(forwarding::PLACES_PER_USER),
            recorder,
            memory,
            lock_scans: LockScans::default(),
            backups,
            last_backup_ms: AtomicU64::new(0),
            archiver: OnceLock::new(),
            etcd_metrics: OnceLock::new(),
            last_verified: Mutex::default(),
            tls: Tls::default(),
            sessions: Sessions::default(),
            watches: Hub::default(),
            flags: FlagSets::default(),
            draining: AtomicBool::new(false),
            tasks: Mutex::default(),
            reader: node.local().reader,
            node,
        }));
        // The node outlives the gateway, and must not keep the audit log open.
        let recorder = Arc::downgrade(&gateway.0.recorder);
        let is_failing = move || recorder.upgrade().is_some_and(|recorder| recorder.audit.is_failing());
        gateway.0.node.set_audit_check(Box::new(is_failing));
        gateway.watch_memory();
        gateway.find_last_backup();
        gateway.reload_policy()?;
        let Inner { node, recorder, memory, .. } = &*gateway.0;
        if let Some(members) = node.changed_members(None).await {
            gateway.spawn(gateway.clone().watch_quarantine());
            gateway.spawn(audit::membership::watch(node.clone(), recorder.audit.clone(), members));
            gateway.spawn(fill::share(node.clone(), Arc::clone(&memory.fills)));
        }
        gateway.spawn(gateway.clone().serve_watches());
        if administrator.is_some() {
            gateway.spawn(gateway.clone().watch_orphans());
            gateway.spawn(gateway.clone().keep_token_uses());
        }
        match administrator {
            Some(administrator) if gateway.0.node.rpc_handler().is_some() => {
                let is_changed = gateway.is_administrator_changed(&administrator).await?;
                if is_changed && !gateway.0.node.is_initialized() {
                    gateway.0.auth.unsettled_administrator.send_replace(Some(administrator.user.clone()));
                }
                gateway.spawn(gateway.clone().settle_administrator(administrator, is_changed));
            }
            Some(administrator) => gateway.bootstrap(&administrator).await?,
            // With logins, storing the administrator settles the feature level.
            None if gateway.0.node.rpc_handler().is_some() => {
                gateway.spawn(gateway.clone().settle_feature_level())
            }
            None => {
                if let Err(error) = gateway.0.node.settle_feature_level().await {
                    tracing::warn!(%error, "cannot write to the new log: watches are refused until the first write");
                }
            }
        }
        Ok(gateway)
    }

    /// Writes the rest of the audit log and closes it. Call it when the server handles no more requests.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.0.tasks.lock().drain(..).for_each(|task| task.abort());
            if self.0.auth.requires_login {
                self.save_token_uses().await;
            }
            let audit = self.0.recorder.audit.clone();
            if let Err(error) = host::blocking(move || audit.close()).await {
                tracing::error!(%error, "failed to close audit log");
            }
        })
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.tasks.lock().push(tokio::spawn(task).abort_handle());
    }

    /// The size limits in force.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.0.limits
    }

    /// The releases of the members of the cluster.
    pub fn releases(&self) -> BoxFuture<'_, Vec<MemberRelease>> {
        self.0.node.releases()
    }

    /// The addresses of the data planes of all members, and whether this node's has TLS.
    #[must_use]
    pub fn data_plane(&self) -> (Vec<String>, bool) {
        let members = self.members(&self.0.node.status());
        (members.into_iter().map(|member| member.address).collect(), self.0.server_info.tls)
    }

    /// The revision of the state. What is read afterwards is at least as new.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.reader.revision()
    }

    /// The feature level that this node has applied.
    #[must_use]
    pub fn feature_level(&self) -> vaylix_engine::FeatureLevel {
        self.0.reader.feature_level()
    }

    /// Whether this node can serve clients: it has caught up since its start, and is neither removed nor quarantined.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.0.node.is_caught_up()
    }

    /// Refuses to answer for a cluster that has removed this node.
    ///
    /// # Errors
    /// `SRV-005`, on which every client tries the next node.
    pub fn check_membership(&self) -> Result<(), ErrorReply> {
        if self.0.node.is_removed() { Err(errors::removed()) } else { Ok(()) }
    }

    /// The id of the cluster; all zero while this node has not joined one.
    #[must_use]
    pub fn cluster_id(&self) -> [u8; 16] {
        self.0.node.identity().cluster.to_bytes()
    }

    /// The metrics of this server.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.0.recorder.counters
    }

    /// The context of a new client. It has no identity yet, or is `anonymous` on a server without authentication.
    #[must_use]
    pub fn new_client(&self, connection: Connection) -> ClientContext {
        let identity =
            (!self.0.auth.requires_login).then(|| Identity::anonymous(self.0.rules.policy.load().revision()));
        ClientContext::new(Arc::clone(&self.0.recorder), connection, identity)
    }

    /// What a login of this user would be now; none if there is no such user, or it is disabled.
    #[must_use]
    pub fn identify(&self, user: &str) -> Option<Identity> {
        self.policy().ok()?.identify(user)
    }

    /// Another context of the same connection and login.
    #[must_use]
    pub fn same_client(&self, client: &ClientContext) -> ClientContext {
        ClientContext::new(Arc::clone(&self.0.recorder), client.connection(), client.identity().cloned())
    }

    /// The context of a new client on a lasting connection: it is listed among the sessions until it is
    /// dropped.
    #[must_use]
    pub fn session(&self, connection: Connection) -> ClientContext {
        let client = self.new_client(connection);
        self.0.sessions.add(&client);
        client
    }

    /// Returns when a new cluster has its feature level, which watches need before the first write.
    async fn settle_feature_level(self) {
        loop {
            match self.0.node.settle_feature_level().await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "cannot settle the feature level; will retry"),
            }
            tokio::time::sleep(SETTLE_INTERVAL).await;
        }
    }

    /// Writes an audit event when the state of this node diverges, and when it has been repaired. Never returns.
    async fn watch_quarantine(self) {
        let mut is_quarantined = false;
        loop {
            self.0.node.quarantine_changed(is_quarantined).await;
            is_quarantined = !is_quarantined;
            let event_type = if is_quarantined { "state_diverged" } else { "state_relearned" };
            let index = self.0.node.status().applied_index.to_string();
            self.0.recorder.audit.record(event_type, &[("applied_index", &index)]);
        }
    }
}
