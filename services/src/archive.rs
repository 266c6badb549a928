//! The operations on the continuous archive.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use vaylix_archive::{Archiver, Error};
use vaylix_consensus::ClusterId;
use vaylix_engine::op::KeyWrite;
use vaylix_gateway::convert::{now_ms, rfc3339};
use vaylix_gateway::for_services::{CancelOnDrop, ConcurrencyLimit, Operation, read_error, size_limits};
use vaylix_gateway::{CallError, CallFuture, Caller, errors};
use vaylix_proto::{Code, ErrorReply, OperationKind};

use crate::configuration::check_reads_prefix;

pub use vaylix_archive::{Drill, DrillOutcome, Phase, Range, Schedule, Status};

/// The archive as one node knows it.
#[derive(Clone, Debug)]
pub struct ArchiveReport {
    /// Where the archive is stored.
    pub location: String,
    /// The intervals of uploads and drills, and the retention.
    pub schedule: Schedule,
    /// The archiver's progress, with the time ranges that can be restored.
    pub status: Status,
}

/// Reads the keys under a prefix from the archive. It blocks, and must bound its own memory.
pub type PrefixReader =
    Arc<dyn Fn(&PrefixChoice<'_>) -> Result<Vec<KeyWrite<'static>>, ErrorReply> + Send + Sync>;

/// Selects the keys that a [`PrefixReader`] reads.
#[derive(Debug)]
pub struct PrefixChoice<'a> {
    /// The cluster of this node.
    pub cluster: ClusterId,
    /// The literal prefix of the keys.
    pub prefix: &'a str,
    /// The point in time to read, in unix milliseconds.
    pub time_ms: u64,
    /// Set when the client has gone.
    pub is_cancelled: &'a AtomicBool,
}

/// Returns why the archive keeps this node from bootstrapping a cluster, while it does.
pub type BootstrapObstacle = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// Shows, flushes, drills and reads the continuous archive.
pub struct Archive {
    /// Empty on a server without an archive.
    archiver: OnceLock<(Archiver, PrefixReader)>,
    bootstrap_obstacle: OnceLock<BootstrapObstacle>,
    /// Each read restores the whole state in a child process.
    reads: ConcurrencyLimit,
}

impl Archive {
    pub(crate) fn new() -> Self {
        Self {
            archiver: OnceLock::new(),
            bootstrap_obstacle: OnceLock::new(),
            reads: ConcurrencyLimit::new(1),
        }
    }

    /// Attaches the archiver of this node. Only the first call has an effect.
    pub fn set_archiver(&self, archiver: Archiver, reader: PrefixReader) {
        self.archiver.get_or_init(|| (archiver, reader));
    }

    /// Sets the source of [`bootstrap_obstacle`](Self::bootstrap_obstacle). Only the first call has an effect.
    pub fn set_bootstrap_obstacle(&self, obstacle: BootstrapObstacle) {
        self.bootstrap_obstacle.get_or_init(|| obstacle);
    }

    /// Why the archive keeps this node from bootstrapping a cluster, in words for a client without a login.
    #[must_use]
    pub fn bootstrap_obstacle(&self) -> Option<String> {
        self.bootstrap_obstacle.get()?()
    }

    /// The archive, for metrics; `None` if the server has none.
    #[must_use]
    pub fn report(&self) -> Option<ArchiveReport> {
        let (archiver, _) = self.archiver.get()?;
        let location = archiver.location().to_string();
        Some(ArchiveReport { location, schedule: archiver.schedule(), status: archiver.status() })
    }

    /// A number that changes while the log or a base is being uploaded.
    #[must_use]
    pub fn progress(&self) -> u64 {
        let Some(ArchiveReport { status, .. }) = self.report() else { return 0 };
        status.archived_index + status.base_uploaded_bytes.unwrap_or(0)
    }

    fn archiver(&self) -> Result<&(Archiver, PrefixReader), ErrorReply> {
        let message = "feature is not active: the leader was started without --archive";
        self.archiver.get().ok_or_else(|| ErrorReply::new(Code::FeatureNotActive, message))
    }

    /// Authorizes the caller, and returns the [report](Self::report).
    pub fn show<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, Option<ArchiveReport>> {
        caller.operate(Operation::new(OperationKind::ShowArchive), |_| async { Ok(self.report()) })
    }

    /// Waits until the archive can restore every acknowledged write. Returns the last restorable log index.
    pub fn flush<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, u64> {
        let operation = Operation::audited(OperationKind::FlushArchive, "archive_flush", &[]);
        caller.operate(operation, |_| async { self.archiver()?.0.flush().await.map_err(refusal) })
    }

    /// Requests a drill, and returns the time of the request in unix milliseconds.
    pub fn start_drill<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, u64> {
        let operation = Operation::audited(OperationKind::StartDrill, "archive_drill", &[]);
        caller.operate(operation, |_| async { self.archiver()?.0.request_drill().map_err(refusal) })
    }

    /// The keys that were under a prefix at a time, without those that had a lease.
    pub fn read<'a>(
        &'a self,
        caller: &'a mut Caller,
        prefix: String,
        time_ms: u64,
    ) -> CallFuture<'a, Vec<KeyWrite<'static>>> {
        let details = [("prefix", &*prefix), ("time", &rfc3339(time_ms))];
        let operation = Operation::audited(OperationKind::ReadArchive, "archive_read", &details);
        let may_read = caller.logged_in().and_then(|identity| check_reads_prefix(identity, &prefix));
        caller.operate(operation, move |gateway| async move {
            may_read?;
            size_limits::check_entry(&prefix, &[], gateway.limits())?;
            if time_ms > now_ms() {
                return Err(errors::invalid("the time is in the future").into());
            }
            let (archiver, reader) = self.archiver()?;
            if archiver.status().restorable.last().is_none_or(|newest| newest.to_ms <= time_ms) {
                archiver.flush().await.map_err(refusal)?;
            }
            let reader = Arc::clone(reader);
            let cluster = gateway.node.identity().cluster;
            let cancel_on_drop = CancelOnDrop::default();
            let is_cancelled = cancel_on_drop.flag();
            let choose = move || {
                reader(&PrefixChoice { cluster, prefix: &prefix, time_ms, is_cancelled: &is_cancelled })
            };
            Ok(self.reads.spawn("archive-read", move |_| choose()).await??)
        })
    }
}

fn refusal(error: Error) -> CallError {
    match error {
        Error::Leadership(error) => read_error(error).into(),
        error => ErrorReply::new(error.code(), error.to_string()).into(),
    }
}
