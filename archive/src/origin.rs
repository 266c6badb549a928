//! What an empty node does before it forms a cluster: it restores, or it makes sure that it should not.

use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use vaylix_consensus::recover::{ARCHIVE_SILENCE_MS, ReadableEnd, Request};
use vaylix_consensus::{ClusterId, RaftContent, offline};
use vaylix_engine::content::Content as _;
use vaylix_engine::op::Op;
use vaylix_engine::progress::ProgressTracker;
use vaylix_engine::state::{ReachedRevision, StateView};
use vaylix_engine::wal::Record;
use vaylix_settings::timestamp::now_ms;

use crate::archiver::Backoff;
use crate::error::{Error, Result};
use crate::fetch::Patience;
use crate::folder::{Archive, Folder, Object, RestoredFrom};
use crate::location::{Location, parse_cluster};
use crate::moment::{Clock, Moment};
use crate::restore::{Depth, Restored};
use crate::shown_time;

/// What to restore.
#[derive(Clone)]
pub struct RestoreRequest {
    /// The archive.
    pub archive: Archive,
    /// `None`: the cluster that has followed all others.
    pub cluster: Option<ClusterId>,
    /// `None`: the newest time.
    pub at: Option<Moment>,
    /// Whether the access rules go back too, instead of coming from the end of the archive.
    pub restores_access: bool,
}

/// How a new cluster begins.
#[derive(Clone)]
pub struct NewCluster {
    /// What it restores.
    pub restore: Option<RestoreRequest>,
    /// Its own archive, if that must have no cluster but the restored one and those that did not follow it.
    pub unused: Option<Archive>,
    /// Gets what was restored.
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
                    tracing::warn!(%error, "this node is empty and will not bootstrap a cluster until the archive is reachable");
                    std::thread::sleep(backoff.next());
                }
                found => return found,
            }
        }
    }

    fn restore(&self, request: &RestoreRequest) -> Result<StateView> {
        require_present(&request.archive)?;
        let archive = request.archive.clone().with_patience(Patience::Unlimited);
        let folder = archive.choose(request.cluster, "--restore-cluster")?;
        let own = self.unused.clone().map(|own| own.with_patience(Patience::Unlimited));
        own.as_ref().map_or(Ok(()), |own| require_no_successor(own, &folder))?;
        let end = if request.restores_access {
            ReadableEnd::default()
        } else {
            folder.held_after(request.at, &self.tracker)?
        };
        let Rebuild { mut restored, raised_later, origin } = folder.rebuild(request.at, &self.tracker)?;
        let access_ms = end.give_access(&mut restored.state);
        if end.is_cut_short {
            tracing::warn!("{}", ReadableEnd::loss(access_ms));
        }
        if own.is_some() && restored.cluster != folder.cluster {
            require_no_repetition(&archive, &restored)?;
        }
        if restored.ends_early {
            tracing::warn!("the archive ends at {}, before --restore-at", shown_time(restored.time_ms));
        }
        if request.at.is_none()
            && request.cluster.is_none()
            && let Some(left) = archive.left_behind(&folder)?
        {
            tracing::warn!(
                "this cluster was itself restored to {}, and lacks the later writes of cluster {}: to \
                 restore those instead, rebuild with --restore-cluster {1}",
                shown_time(left.time_ms),
                left.cluster
            );
        }
        if now_ms().saturating_sub(folder.life()?.last_ms) < ARCHIVE_SILENCE_MS {
            tracing::warn!(
                cluster = %folder.cluster,
                "the original cluster wrote to the archive within the last two minutes: if it is still \
                 running, clients must use only one of the two clusters"
            );
        }
        tracing::warn!(
            "every write after {} is undone, including `key forget`; lease TTLs restart, and maintenance \
             mode reverts to its state at that time",
            shown_time(restored.time_ms)
        );
        for reached in raised_later {
            restored.state.outrun(reached, now_ms());
        }
        // In the state, so that every later leader knows it.
        restored.state.set_origin(encode(&origin).into());
        self.restored_from.get_or_init(|| origin);
        self.tracker.begin("storing the restored state");
        Ok(restored.state)
    }
}

/// A state for a new cluster.
pub(crate) struct Rebuild {
    pub(crate) restored: Restored,
    /// The revisions that the new cluster must exceed.
    pub(crate) raised_later: Vec<ReachedRevision>,
    pub(crate) origin: RestoredFrom,
}

impl Folder {
    /// The first readable end of the [clusters with the latest rules](Archive::access_sources). It is empty
    /// if a restore to `at` gets that end itself. Call it before the restore, so that two whole states are
    /// never in memory together.
    pub(crate) fn held_after(&self, at: Option<Moment>, tracker: &ProgressTracker) -> Result<ReadableEnd> {
        let mut is_cut_short = false;
        for folder in self.later_ends(at)? {
            let cluster = folder.cluster;
            match folder.readable_end(tracker) {
                Ok((end, is_broken)) => {
                    let time = shown_time(end.time_ms);
                    tracing::info!(%cluster, time, "taking the users from the end of this cluster");
                    let held = Some(end.state.held());
                    return Ok(ReadableEnd { held, is_cut_short: is_cut_short || is_broken });
                }
                Err(error) if error.is_of_store() => return Err(error),
                Err(error) => {
                    tracing::warn!(%error, %cluster, "cannot read the latest users: taking earlier ones");
                    is_cut_short = true;
                }
            }
        }
        Ok(ReadableEnd { held: None, is_cut_short })
    }

    /// The cluster and the time that [`held_after`](Self::held_after) will take, as far as a dry run and
    /// the drills can tell.
    pub(crate) fn access_end(&self, at: Option<Moment>) -> Result<Option<(ClusterId, u64)>> {
        for folder in self.later_ends(at)? {
            let read_ms = match folder.replay(None, Depth::DryRun, &ProgressTracker::default()) {
                Ok(end) => end.time_ms,
                Err(Error::Broken { reached_ms, .. }) => reached_ms,
                Err(error) if error.is_of_store() => return Err(error),
                Err(_) => continue,
            };
            let surveyed_ms = folder.survey()?.restorable.last().map_or(read_ms, |range| range.to_ms);
            return Ok(Some((folder.cluster, read_ms.min(surveyed_ms))));
        }
        Ok(None)
    }

    /// The folders whose ends can have later access rules than a restore to `at`, the latest first.
    fn later_ends(&self, at: Option<Moment>) -> Result<Vec<Self>> {
        let successors = self.archive.access_sources(self.cluster)?;
        let clusters = successors.into_iter().chain(at.map(|_| self.cluster));
        Ok(clusters.map(|cluster| self.archive.folder(cluster)).collect())
    }

    /// The newest state that can be restored, and whether later entries are unreadable.
    fn readable_end(&self, tracker: &ProgressTracker) -> Result<(Restored, bool)> {
        match self.restore(None, tracker) {
            Err(Error::Broken { problem, reached_ms }) => {
                tracing::warn!(problem, "taking the last readable entry as the end of the archive");
                let reached = Moment { ms: reached_ms, clock: Some(Clock::Log) };
                Ok((self.restore(Some(reached), tracker)?, true))
            }
            newest => Ok((newest?, false)),
        }
    }

    pub(crate) fn rebuild(&self, at: Option<Moment>, tracker: &ProgressTracker) -> Result<Rebuild> {
        let archive = &self.archive;
        tracing::info!(cluster = %self.cluster, location = %archive.location, "restoring from the archive");
        // Before the restore: what these clusters archive from now on is not in it.
        let followed = archive.followed()?;
        let restored = self.restore_along_origins(at, tracker)?;
        let cluster = restored.cluster;
        tracing::info!(
            %cluster, time = shown_time(restored.time_ms), index = restored.index,
            digest = %restored.state.digest(), keys = restored.state.len(),
            "restored from the archive"
        );

        let mut raised_later = archive.revisions_of_descendants(cluster, tracker)?;
        if at.is_some() && cluster == self.cluster {
            raised_later.extend(self.revisions_after(restored.index, tracker)?);
        }
        let origin = RestoredFrom {
            cluster: cluster.to_string(),
            time_ms: restored.time_ms,
            disk_index: None,
            rebuilt_ms: Some(now_ms()),
            followed,
            is_recovery: false,
            goes_back: false,
            replaced_unused: None,
        };
        Ok(Rebuild { restored, raised_later, origin })
    }
}

/// The origin of a state that was restored from the disk of a node of `cluster`.
#[must_use]
pub fn origin_on_disk(cluster: ClusterId, restored: &offline::Restored) -> Vec<u8> {
    encode(&from_disk(cluster, restored))
}

/// The origin of a state that `vaylix recover` has restored from the files of `cluster`.
#[must_use]
pub fn origin_of_recovery(cluster: ClusterId, restored: &offline::Restored, request: &Request) -> Vec<u8> {
    let from = RestoredFrom {
        is_recovery: true,
        goes_back: request.rejects_later_writes(),
        ..from_disk(cluster, restored)
    };
    encode_with_request(&from, request)
}

pub(crate) fn encode_with_request(from: &RestoredFrom, recovery: &Request) -> Vec<u8> {
    #[derive(Serialize)]
    struct Origin<'a> {
        #[serde(flatten)]
        from: &'a RestoredFrom,
        recovery: &'a Request,
    }

    encode(&Origin { from, recovery })
}

fn from_disk(cluster: ClusterId, restored: &offline::Restored) -> RestoredFrom {
    RestoredFrom {
        cluster: cluster.to_string(),
        time_ms: restored.time_ms,
        disk_index: Some(restored.sequence),
        rebuilt_ms: Some(now_ms()),
        followed: Vec::new(),
        is_recovery: false,
        goes_back: false,
        replaced_unused: None,
    }
}

fn encode(origin: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(origin).expect("encoding into memory succeeds")
}

/// The last write of a cluster that an archive has.
#[derive(Clone, Copy, Debug)]
pub struct LastWrite {
    /// The term of its log entry; 0 if only a base has it.
    pub term: u64,
    /// The index of that entry.
    pub index: u64,
    /// Its time, in milliseconds since 1970.
    pub time_ms: u64,
}

impl Archive {
    /// `None` if the archive has nothing of that cluster.
    ///
    /// # Errors
    /// When the archive cannot be read.
    pub fn last_write(&self, cluster: ClusterId) -> Result<Option<LastWrite>> {
        require_present(self)?;
        let folder = self.folder(cluster);
        let Some(base) = folder.bases()?.pop() else { return Ok(None) };
        // The search below skips objects that it cannot decrypt, so a wrong key would hide later writes.
        folder.head(&base)?;
        last_write_since(&folder, &base).map(Some)
    }

    /// Of the clusters that were restored from `ancestor`, the one with the latest write, and that write.
    ///
    /// # Errors
    /// When the archive cannot be read.
    pub fn last_write_of_descendants(&self, ancestor: ClusterId) -> Result<Option<(ClusterId, LastWrite)>> {
        let mut writes = Vec::new();
        for folder in self.descendants(ancestor)? {
            writes.extend(self.last_write(folder.cluster)?.map(|write| (folder.cluster, write)));
        }
        Ok(writes.into_iter().max_by_key(|(_, write)| write.time_ms))
    }
}

fn last_write_since(folder: &Folder, base: &Object) -> Result<LastWrite> {
    Ok(match folder.last_record(base.number, is_write)? {
        Some((_, record)) => {
            LastWrite { term: record.id.term, index: record.id.index, time_ms: record.time_ms }
        }
        None => LastWrite { term: 0, index: base.number, time_ms: base.time_ms },
    })
}

/// Describes the writes that the archive has, and that a state from the disk of a node lacks. `None` without any, and
/// if the operator has discarded them on purpose.
pub(crate) fn missed_writes(archive: &Archive, origin: &RestoredFrom) -> Result<Option<String>> {
    if origin.goes_back {
        return Ok(None);
    }
    let (Some(restored), Ok(cluster)) = (origin.disk_index, parse_cluster(&origin.cluster)) else {
        return Ok(None);
    };
    let folder = archive.folder(cluster);
    let Some(base) = folder.bases()?.pop() else { return Ok(None) };
    let LastWrite { index, time_ms, .. } = last_write_since(&folder, &base)?;
    Ok((index > restored).then(|| {
        format!(
            "the archive has later writes than the state that this cluster was restored to: the log entries \
             {} to {index}, from {} to {}. `vaylix archive export --cluster {cluster}` exports the affected \
             keys. `vaylix recover --from-archive --cluster {cluster} --at {2}` recovers all of those \
             writes and discards the writes since the restore",
            restored + 1,
            shown_time(origin.time_ms),
            shown_time(time_ms),
        )
    }))
}

/// Whether a log entry has more than what a cluster writes without clients.
fn is_write(record: &Record) -> bool {
    let is_housekeeping = |op: &Op<'_>| matches!(op, Op::Mark | Op::Check { .. } | Op::Sweep { .. });
    matches!(RaftContent.batch(record), Ok(Some(batch)) if !batch.ops.iter().all(is_housekeeping))
}

/// What the cluster with this state was restored from.
pub(crate) fn origin_of(state: &StateView) -> Option<RestoredFrom> {
    #[derive(Deserialize)]
    struct Origin {
        recovery: Request,
    }

    let bytes = state.origin()?;
    let unused = rmp_serde::from_slice(bytes).ok().and_then(|Origin { recovery }| {
        let archive = recovery.archive?;
        archive.unused.or(archive.replaces_unused.then_some(recovery.old))
    });
    Some(RestoredFrom {
        replaced_unused: unused.map(|id| id.to_string()),
        ..rmp_serde::from_slice(bytes).ok()?
    })
}

/// A missing directory is more likely a mistake in its name than a store that comes back.
pub(crate) fn require_present(archive: &Archive) -> Result<()> {
    match &archive.location {
        Location::Directory(path) if !path.is_dir() => {
            Err(Error::Refused(format!("the archive directory does not exist: {}", path.display())))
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
    // The copy is read last, so that a cluster that still archives is not ahead of itself.
    let own_changed_ms = if is_same_location { own.folder(restored.cluster).life()?.changed_ms } else { 0 };
    let life = restored.life()?;
    if own_changed_ms > life.last_ms {
        let location = &own.location;
        return Err(Error::Refused(format!(
            "{location} has later writes from cluster {}: rebuild with --restore-from {location}, or \
             continue with --archive-shared",
            restored.cluster
        )));
    }
    for folder in folders.iter().filter(|folder| folder.cluster != restored.cluster) {
        // A cluster from `pitr restore` of release 0.13 names no origin, and a rehearsal names one.
        let other = folder.life()?;
        let is_later =
            other.has_followed(&life) || other.last_ms > life.last_ms && !life.has_followed(&other);
        if !is_same_location || is_later {
            let (location, other) = (&own.location, folder.cluster);
            return Err(Error::Refused(format!(
                "{location} contains cluster {other}, which may have superseded cluster {}: rebuild it with \
                 --restore-from {location} --restore-cluster {other}, or continue with --archive-shared",
                restored.cluster
            )));
        }
    }
    Ok(())
}

/// A `--restore-at` that is left from an earlier rebuild would undo all that has happened since.
fn require_no_repetition(archive: &Archive, restored: &Restored) -> Result<()> {
    for folder in archive.folders()? {
        let is_same = |origin: RestoredFrom| {
            origin.cluster == restored.cluster.to_string() && origin.time_ms == restored.time_ms
        };
        if folder.life()?.origin.is_some_and(is_same) {
            return Err(Error::Refused(format!(
                "cluster {} was already rebuilt from this point in time and may have later writes: remove \
                 --restore-at to rebuild it, or continue with --archive-shared",
                folder.cluster
            )));
        }
    }
    Ok(())
}

/// Machines that have lost their disks would form an empty cluster, and applications would read no
/// configuration from it.
fn require_unused(archive: &Archive) -> Result<()> {
    require_present(archive)?;
    if archive.folders()?.is_empty() {
        return Ok(());
    }
    Err(Error::Occupied(archive.location.to_string()))
}
