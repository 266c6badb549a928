//! The server's part in a recovery: it audits the steps, and executes itself again.
//!
//! It does not exit, because that would end a `kubectl exec` in its container, and it may have no supervisor.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use tokio::sync::mpsc;
use vaylix_access::Access;
use vaylix_access::audit::{self, VerifyError};
use vaylix_archive::shown_time;
use vaylix_consensus::recover::{Event, Hooks, Outcome, Request, RestartCheck};
use vaylix_engine::{BackupDir, DataDir, replacement};

use crate::error::ServerError;
use crate::logging;
use crate::options::Options;

/// Events that wait for the audit log.
const EVENTS_MAX: usize = 16;

/// The file of this program. Look it up early: a package upgrade replaces it under a running server.
pub(crate) struct Program(io::Result<PathBuf>);

impl Program {
    pub(crate) fn current() -> Self {
        Self(std::env::current_exe())
    }

    /// Replaces this process, with the same arguments and these further variables. Returns only on failure.
    pub(crate) fn execute(self, variables: BTreeMap<String, OsString>) -> ServerError {
        logging::flush();
        let mut arguments = std::env::args_os();
        let name = arguments.next().unwrap_or_default();
        ServerError::Runtime(match self.0 {
            Ok(path) => Command::new(path).arg0(name).args(arguments).envs(variables).exec(),
            Err(error) => error,
        })
    }
}

/// A file of the settings that a second start could not read, because it is a pipe or was deleted.
pub(crate) fn single_use_file(options: &Options) -> Option<&Path> {
    let store = &options.archive.store;
    let single = [&options.config, &options.kek_file, &options.password_file, &options.tls_key];
    let files =
        single.into_iter().flatten().chain(&options.cluster_secret_file).chain(&store.archive_key_file);
    files.map(PathBuf::as_path).find(|file| !file.is_file())
}

/// Repeats the checks that a start makes before it reads the Raft files.
pub(crate) fn check_of(backups: PathBuf, audit_log: PathBuf) -> RestartCheck {
    Arc::new(move |dir| {
        BackupDir::check(&backups, dir).map_err(|error| error.to_string())?;

        audit::check_reopen(&audit_log).map_err(|error| match error {
            VerifyError::Broken { .. } => {
                format!(
                    "{error} (to start a new log, move {}* aside, and restart the node)",
                    audit_log.display()
                )
            }
            error => error.to_string(),
        })
    })
}

/// What the node reports of recoveries.
pub(crate) struct Events {
    outcome: Option<Outcome>,
    receiver: mpsc::Receiver<Event>,
}

impl Events {
    pub(crate) fn new(outcome: Option<Outcome>, check_restart: RestartCheck) -> (Self, Hooks) {
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        (Self { outcome: outcome.clone(), receiver }, Hooks { events, outcome, check_restart })
    }

    /// Audits what this start has done.
    pub(crate) async fn audit_start(&self, access: &Access, dir: &DataDir) -> Result<(), ServerError> {
        let Some(Outcome { request, failure, .. }) = &self.outcome else { return Ok(()) };
        if let Some(cause) = failure {
            audit(access, "recovery_abandoned", request, Some(cause)).await;
            return Ok(());
        }

        tracing::warn!(
            old = %request.old, new = %request.new,
            "recovery: the files of the old cluster are in replaced/ until you run `vaylix recover --clean`"
        );
        audit(access, "cluster_recovered", request, None).await;

        let dir = dir.clone();
        let forgotten = tokio::task::spawn_blocking(move || replacement::forget_finished(&dir)).await;
        Ok(forgotten.map_err(|error| ServerError::Runtime(error.into()))??)
    }

    /// Audits the events of the running node, and returns when it needs a restart.
    pub(crate) async fn wait_for_restart(&mut self, access: &Access) {
        loop {
            match self.receiver.recv().await {
                Some(Event::Restart) => return,
                Some(Event::Reserved(request)) => audit(access, "recovery_requested", &request, None).await,
                Some(Event::Abandoned(request, cause)) => {
                    audit(access, "recovery_abandoned", &request, Some(&cause)).await;
                }
                Some(Event::Cleaned(folder)) => {
                    access.maintenance.record_event("recovery_cleaned", &[("folder", &folder)]).await;
                }
                // A standalone node has no events.
                None => std::future::pending().await,
            }
        }
    }
}

async fn audit(access: &Access, event_type: &str, request: &Request, cause: Option<&str>) {
    let old = request.old.to_string();
    let new = request.new.to_string();
    let at = request.at_ms.map(shown_time);

    let mut details: Vec<(&str, &str)> = vec![
        ("old_cluster", &old),
        ("new_cluster", &new),
        ("source", &request.source.name),
        ("operator", &request.operator),
    ];
    details.extend(at.as_deref().map(|at| ("at", at)));
    details.extend(request.folder.as_deref().map(|folder| ("from", folder)));
    details.extend(cause.map(|cause| ("cause", cause)));
    details.sort_unstable();
    access.maintenance.record_event(event_type, &details).await;
}
