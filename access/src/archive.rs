//! The operations on the continuous archive.

use vaylix_archive::{Archiver, Error};
pub use vaylix_archive::{Drill, DrillOutcome, Phase, Range, Schedule, Status};
use vaylix_proto::{Code, ErrorReply, OperationKind};

use crate::execute::read_error;
use crate::gateway::Gateway;
use crate::request::admin_operation::Operation;
use crate::request::caller::{CallError, CallFuture, Caller};

/// The archive as one node knows it.
#[derive(Clone, Debug)]
pub struct ArchiveReport {
    /// Its location.
    pub location: String,
    /// When the leader does what.
    pub schedule: Schedule,
    /// Its status.
    pub status: Status,
}

impl Gateway {
    /// Gives the gateway the archive of its node. Only the first call has an effect.
    pub fn set_archiver(&self, archiver: Archiver) {
        self.0.archiver.get_or_init(|| archiver);
    }

    /// The archive, for metrics; `None` if the server has none.
    #[must_use]
    pub fn archive_report(&self) -> Option<ArchiveReport> {
        let archiver = self.0.archiver.get()?;
        let location = archiver.location().to_string();
        Some(ArchiveReport { location, schedule: archiver.schedule(), status: archiver.status() })
    }

    fn archiver(&self) -> Result<&Archiver, ErrorReply> {
        let message = "feature is not active: the leader was started without --archive";
        self.0.archiver.get().ok_or_else(|| ErrorReply::new(Code::FeatureNotActive, message))
    }
}

impl Caller {
    /// The archive; `None` if the server has none.
    pub fn archive(&mut self) -> CallFuture<'_, Option<ArchiveReport>> {
        self.operate(Operation::new(OperationKind::ShowArchive), |gateway| async {
            Ok(gateway.archive_report())
        })
    }

    /// Returns when the archive can restore every acknowledged write, with the last entry that it can restore.
    pub fn flush_archive(&mut self) -> CallFuture<'_, u64> {
        let operation = Operation::new(OperationKind::FlushArchive).event("archive_flush", &[]);
        self.operate(operation, |gateway| async { gateway.archiver()?.flush().await.map_err(refusal) })
    }

    /// Requests a drill, and returns the time of the request.
    pub fn start_drill(&mut self) -> CallFuture<'_, u64> {
        let operation = Operation::new(OperationKind::StartDrill).event("archive_drill", &[]);
        self.operate(operation, |gateway| async { gateway.archiver()?.request_drill().map_err(refusal) })
    }
}

fn refusal(error: Error) -> CallError {
    match error {
        Error::Leadership(error) => read_error(error).into(),
        error => ErrorReply::new(error.code(), error.to_string()).into(),
    }
}
