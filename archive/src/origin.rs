//! What an empty node does before it forms a cluster: it restores, or it makes sure that it should not.

use std::sync::{Arc, OnceLock};

use vaylix_consensus::ClusterId;
use vaylix_engine::progress::ProgressTracker;
use vaylix_engine::state::StateView;
use vaylix_settings::timestamp::now_ms;

use crate::archiver::Backoff;
use crate::error::{Error, Result};
use crate::folder::{Archive, Folder, RestoredFrom};
use crate::location::Location;
use crate::shown_time;

/// A cluster that has archived within this time may still be running.
const RECENT_MS: u64 = 60_000;

/// What to restore.
#[derive(Clone)]
pub struct RestoreRequest {
    /// The archive.
    pub archive: Archive,
    /// `None`: its only cluster.
    pub cluster: Option<ClusterId>,
    /// In milliseconds since 1970; `None`: the newest time.
    pub at_ms: Option<u64>,
}

/// How a new cluster begins.
#[derive(Clone)]
pub struct NewCluster {
    /// What it restores.
    pub restore: Option<RestoreRequest>,
    /// Its own archive, if that must have no cluster but the restored one and those that did not follow it.
    pub unused: Option<Archive>,
    /// Gets what was restored, for the bases of the new cluster.
    pub restored_from: Arc<OnceLock<RestoredFrom>>,
    /// Gets the progress.
    pub tracker: ProgressTracker,
}

impl NewCluster {
    /// The state with which the cluster begins; `None` for the empty one. Blocks until the store answers.
    ///
    /// # Errors
    /// Why no cluster may be formed with these settings.
    pub fn state(&self) -> Result<Option<StateView>> {
        let mut backoff = Backoff::default();
        loop {
            self.tracker.begin("reading the archive");
            let found = match (&self.restore, &self.unused) {
                (Some(request), _) => self.restore(request).map(Some),
                (None, Some(archive)) => require_unused(archive).map(|()| None),
                (None, None) => Ok(None),
            };
            match found {
                Err(error) if error.is_of_store() => {
                    tracing::warn!(%error, "this node is empty, and forms no cluster before the archive answers");
                    std::thread::sleep(backoff.next());
                }
                found => return found,
            }
        }
    }

    fn restore(&self, request: &RestoreRequest) -> Result<StateView> {
        require_present(&request.archive)?;
        let folder = request.archive.choose(request.cluster, "--restore-cluster")?;
        let cluster = folder.cluster;
        self.unused.as_ref().map_or(Ok(()), |own| require_no_successor(own, &folder))?;
        tracing::info!(%cluster, location = %request.archive.location, "restoring from the archive");
        let restored = folder.restore(request.at_ms, &self.tracker)?;
        if restored.ends_early {
            tracing::warn!("the archive ends at {}, before --restore-at", shown_time(restored.time_ms));
        }
        if has_archived_recently(&folder)? {
            tracing::warn!(
                %cluster,
                "the restored cluster has archived within the last minute: if it still runs, clients must use \
                 only one of the two"
            );
        }
        tracing::info!(
            %cluster, time = shown_time(restored.time_ms), index = restored.index,
            digest = %restored.state.digest(), keys = restored.state.len(),
            "restored from the archive"
        );
        tracing::warn!(
            "everything after {} is undone, also revocations of passwords, tokens and grants; leases begin \
             their TTL again; maintenance mode is as it was then",
            shown_time(restored.time_ms)
        );
        let origin = RestoredFrom { cluster: cluster.to_string(), time_ms: restored.time_ms };
        self.restored_from.get_or_init(|| origin);
        self.tracker.begin("storing the restored state");
        Ok(restored.state)
    }
}

fn has_archived_recently(folder: &Folder) -> Result<bool> {
    Ok(now_ms().saturating_sub(folder.modified_ms()?) < RECENT_MS)
}

/// A missing directory is more likely a mistake in its name than a store that comes back.
fn require_present(archive: &Archive) -> Result<()> {
    match &archive.location {
        Location::Directory(path) if !path.is_dir() => {
            Err(Error::Refused(format!("the directory of the archive does not exist: {}", path.display())))
        }
        _ => Ok(()),
    }
}

/// Settings that are left from the last rebuild would bring back the cluster before that.
fn require_no_successor(own: &Archive, restored: &Folder) -> Result<()> {
    require_present(own)?;
    let folders = own.folders()?;
    // By its content: two texts can name one location.
    let is_same_location = folders.iter().any(|folder| folder.cluster == restored.cluster);
    for folder in folders.iter().filter(|folder| folder.cluster != restored.cluster) {
        let origin = folder.heads(&folder.bases()?)?.into_iter().find_map(|head| head.ok()?.meta.origin);
        let names_it = origin.is_some_and(|origin| origin.cluster == restored.cluster.to_string());
        // A cluster from `pitr restore` names no origin.
        if !is_same_location || names_it || folder.modified_ms()? > restored.modified_ms()? {
            let (location, other) = (&own.location, folder.cluster);
            return Err(Error::Refused(format!(
                "{location} has the cluster {other}, which may have followed the cluster {}: rebuild it with \
                 --restore-from {location} --restore-cluster {other}, or go on with --archive-shared",
                restored.cluster
            )));
        }
    }
    Ok(())
}

/// Machines that have lost their disks would form an empty cluster, and applications would read no
/// configuration from it.
fn require_unused(archive: &Archive) -> Result<()> {
    require_present(archive)?;
    let Some(other) = archive.folders()?.pop() else { return Ok(()) };
    let location = &archive.location;
    Err(Error::Refused(format!(
        "this node is empty, and {location} has the archive of the cluster {}: rebuild that cluster with \
         --restore-from {location}, or form an empty one beside it with --archive-shared",
        other.cluster
    )))
}
