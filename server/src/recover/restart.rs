//! The server's part in a recovery: it audits the steps, and executes itself again.
//!
//! It does not exit, because that would end a `kubectl exec` in its container, and it may have no supervisor.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use tokio::sync::mpsc;
use vaylix_archive::{origin_of_recovery, shown_time};
use vaylix_consensus::Node;
use vaylix_consensus::recover::{Event, Hooks, Outcome, Request};
use vaylix_engine::{DataDir, replacement};
use vaylix_services::{Services, returning_access};

use super::needs::Needs;
use crate::archive::reader::Reader;
use crate::error::ServerError;
use crate::logging;

/// Events that wait for the audit log.
const EVENTS_MAX: usize = 16;

/// The file of this program. Look it up early: a package upgrade replaces it under a running server.
pub(crate) struct Program(io::Result<PathBuf>);

impl Program {
    pub(crate) fn current() -> Self {
        Self(std::env::current_exe())
    }

    pub(super) fn path(&self) -> Result<PathBuf, String> {
        self.0.as_ref().cloned().map_err(|error| format!("the file of its program is unknown: {error}"))
    }

    /// Replaces this process, with the same arguments and these further variables. Returns only on failure.
    pub(crate) fn execute(self, variables: BTreeMap<String, OsString>) -> ServerError {
        logging::flush();
        let mut arguments = std::env::args_os();
        let name = arguments.next().unwrap_or_default();
        match self.0 {
            Ok(path) => {
                let source = Command::new(&path).arg0(name).args(arguments).envs(variables).exec();
                ServerError::Execute { path, source }
            }
            Err(error) => ServerError::Runtime(error),
        }
    }
}

/// Audits what the start of this node has done.
pub(crate) async fn audit_start(services: &Services, node: &Node) -> Result<(), ServerError> {
    let Some(Outcome { request, failure, .. }) = node.recovery_outcome() else { return Ok(()) };
    if let Some(cause) = failure {
        audit(services, "recovery_abandoned", request, Some(cause)).await;
        return Ok(());
    }

    tracing::warn!(
        old = %request.old, new = %request.new,
        "recovery: the former files of this node are in replaced/ until you run `vaylix recover --clean`"
    );
    audit(services, "cluster_recovered", request, None).await;

    let dir = node.data_dir().clone();
    let forgotten = tokio::task::spawn_blocking(move || replacement::forget_finished(&dir)).await;
    Ok(forgotten.map_err(|error| ServerError::Runtime(error.into()))??)
}

/// What the running node reports of recoveries.
pub(crate) struct Events {
    receiver: mpsc::Receiver<Event>,
}

impl Events {
    pub(crate) fn new(needs: Needs, archive: Reader) -> (Self, Hooks) {
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let check_restart = Arc::new(move |dir: &DataDir| needs.check(dir));
        let hooks = Hooks {
            events,
            origin: origin_of_recovery,
            compare_access: returning_access,
            check_restart,
            archive: Some(Arc::new(archive)),
        };
        (Self { receiver }, hooks)
    }

    /// Audits the events of the running node, and returns when it needs a restart.
    pub(crate) async fn wait_for_restart(&mut self, services: &Services) {
        loop {
            match self.receiver.recv().await {
                Some(Event::Restart) => return,
                Some(Event::Reserved(request)) => audit(services, "recovery_requested", &request, None).await,
                Some(Event::Abandoned(request, cause)) => {
                    audit(services, "recovery_abandoned", &request, Some(&cause)).await;
                }
                Some(Event::Cleaned(folder)) => {
                    services.maintenance.record_event("recovery_cleaned", &[("folder", &folder)]).await;
                }
                // A standalone node has no events.
                None => std::future::pending().await,
            }
        }
    }
}

async fn audit(services: &Services, event_type: &str, request: &Request, cause: Option<&str>) {
    let old = request.old.to_string();
    let new = request.new.to_string();
    let at = request.at_ms.map(shown_time);
    let archived =
        request.archive.as_ref().map(|archive| format!("{}/{}", archive.location, archive.cluster));

    let mut details: Vec<(&str, &str)> = vec![
        ("old_cluster", &old),
        ("new_cluster", &new),
        ("source", &request.source.name),
        ("operator", &request.operator),
    ];
    details.extend(at.as_deref().map(|at| ("at", at)));
    details.extend(request.folder.as_deref().or(archived.as_deref()).map(|from| ("from", from)));
    details.extend(cause.map(|cause| ("cause", cause)));
    details.sort_unstable();
    services.maintenance.record_event(event_type, &details).await;
}
