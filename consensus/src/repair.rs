//! Repairs the files of a running node from its memory.
//!
//! Verification records its findings here, and a repair replaces the files that they name. A node that cannot start has
//! no memory to repair from, and [rejoins](crate::raft::cluster::recovery) instead.
//!
//! | Damaged | Repair |
//! |---|---|
//! | the keyring, the vote | written again |
//! | the snapshot, the manifest | a new snapshot |
//! | the purge marker | written again, with a new segment |
//! | a segment | a new segment, then a snapshot that covers the damaged one |
//! | an older snapshot | none: a restore skips it, and retention removes it |
//!
//! A start does not read the records of a covered segment, so such a segment stays until its retention ends: a purge would
//! end point-in-time recovery to the times before the damage, and no other node need have that history. Only damage that
//! would stop the start, such as that of a header, is purged.
//!
//! A file whose read fails may be intact, so nothing is deleted for that. If the device has failed, the files that memory
//! can replace are written again, and the snapshot that could not be read is kept among the older ones.
//!
//! # Why it is safe
//! - **No promise changes.** The vote is written as it is, under the lock of all its writes. Only applied entries leave
//!   the log, and only after a snapshot with them is durable. The node keeps its id, and Raft notices nothing.
//! - **Memory is what the node serves from.** The files were checked when it read them, and the members compare their
//!   states. A quarantined state is never written, and a snapshot never replaces a newer one.
//! - **A crash at any point is harmless.** Each step is one that a key rotation or a snapshot takes too, and replaces one
//!   file atomically. The damaged file stays until its replacement is durable. So the next start finds either intact
//!   files, or damage that it would have found without the repair.
//! - **A repair is not trusted.** The findings stay until a verification no longer has them. Only that verification
//!   reports the repair.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use vaylix_engine::layout::Contents;
use vaylix_engine::scrub::{Scrubbed, Watch};
use vaylix_engine::{DataDir, StorageError, snapshot};

use crate::error::{RepairError, SnapshotError};
use crate::host;
use crate::parts::Parts;
use crate::raft::offline::RaftContent;
use crate::readiness::{self, Obstacle};
use crate::snapshots::{Snapshots, blocking};
use crate::status::RepairStatus;

/// How often a caller should repair and verify again before it gives up. One round is not always enough: a regular
/// snapshot may move a damaged one among the older snapshots, between the verification and the repair.
pub const REPAIR_ROUNDS_MAX: usize = 3;

/// How long a repair waits until the entries of a damaged segment are applied.
const APPLY_TIME_MAX: Duration = Duration::from_secs(10);
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often a node looks whether the operator has removed `damaged/`.
const SET_ASIDE_POLL_INTERVAL: Duration = Duration::from_secs(2);

const REPAIR_ADVICE: &str =
    "the node repairs this by itself, so do not restart it before another verification finds nothing";
const SEGMENT_ADVICE: &str = "the current data is intact, but a point-in-time restore cannot pass this segment; it \
     stays until its retention ends";
const SNAPSHOT_ADVICE: &str = "the current data is intact, and a point-in-time restore skips this file: move it out of \
     the directory to clear this finding";

/// A completed repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// How the node was repaired.
    pub method: RepairMethod,
    /// The finding: its code, its message and the file.
    pub cause: String,
}

/// How a node was repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairMethod {
    /// The running node has replaced the file.
    Memory,
    /// The node has set its files aside, and gets the data from the leader.
    Rejoin,
}

impl RepairMethod {
    /// The name of the method in logs and audit events.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Rejoin => "rejoin",
        }
    }
}

/// Is told of each repair. It must not block, or call the node.
pub type RepairListener = Box<dyn Fn(&Repair) + Send>;

/// The findings and the repairs of a node.
#[derive(Default)]
pub(crate) struct Repairs(Mutex<State>);

#[derive(Default)]
struct State {
    has_findings: bool,
    /// The number of findings that affect only point-in-time recovery.
    history_findings: u64,
    /// The findings that a repair can fix.
    due: Vec<Damage>,
    /// Those that were repaired since the last complete verification.
    unconfirmed: Vec<Damage>,
    last_ms: Option<u64>,
    has_files_set_aside: bool,
    listener: Option<RepairListener>,
    /// The last repair before there was a listener: that of the start.
    unreported: Option<Repair>,
}

#[derive(Clone)]
struct Damage {
    file: DamagedFile,
    cause: String,
}

#[derive(Clone, PartialEq, Eq)]
enum DamagedFile {
    Keyring,
    Vote,
    /// The last snapshot or its manifest. Unless `snapshot.bin` itself is corrupt, it is kept for restores.
    Snapshot {
        is_corrupt: bool,
    },
    PurgeMarker,
    Segment {
        start: u64,
        is_to_be_purged: bool,
    },
}

impl Repairs {
    pub(crate) fn status(&self) -> RepairStatus {
        let state = self.0.lock();
        RepairStatus {
            has_findings: state.has_findings,
            history_findings: state.history_findings,
            is_due: !state.due.is_empty(),
            last_ms: state.last_ms,
            has_files_set_aside: state.has_files_set_aside,
        }
    }

    pub(crate) fn set_listener(&self, listener: RepairListener) {
        let mut state = self.0.lock();
        if let Some(repair) = state.unreported.take() {
            listener(&repair);
        }
        state.listener = Some(listener);
    }

    /// The start has found files in `damaged/`. Each start reports the repair while the node `is_empty`, because a crash
    /// may have come before the last report.
    pub(crate) fn note_files_set_aside(&self, dir: &DataDir, cause: String, is_empty: bool) {
        self.0.lock().has_files_set_aside = true;
        tracing::warn!(
            directory = %dir.damaged().display(),
            "this node has set its earlier files aside: check the disk, and remove that directory once the node \
             is ready"
        );
        if is_empty {
            self.report(Repair { method: RepairMethod::Rejoin, cause });
        }
    }

    fn report(&self, repair: Repair) {
        tracing::warn!(method = repair.method.name(), cause = repair.cause, "storage repaired");
        let mut state = self.0.lock();
        state.last_ms = Some(host::wall_ms());
        match &state.listener {
            Some(listener) => listener(&repair),
            None => state.unreported = Some(repair),
        }
    }
}

/// Verifies all files of the node, and records the findings. Blocks.
pub(crate) fn scrub(node: &Parts, watch: &mut dyn Watch) -> ControlFlow<(), Scrubbed> {
    let mut recorder = Recorder { node, watch, has_findings: false, history_findings: 0, due: Vec::new() };
    let scrubbed =
        vaylix_engine::scrub::scrub(&node.dir, &node.keyring, &node.wal, &RaftContent, &mut recorder);
    let Recorder { has_findings, history_findings, due, .. } = recorder;
    let repairs = &node.applied_state.repairs;
    let mut state = repairs.0.lock();
    // Only a complete verification shows that an earlier finding is gone.
    if scrubbed.is_break() {
        if !due.is_empty() {
            state.due = due;
        }
        return scrubbed;
    }
    let mut repaired = std::mem::take(&mut state.unconfirmed);
    repaired.retain(|damage| due.iter().all(|found| found.file != damage.file));
    state.has_findings = has_findings;
    state.history_findings = history_findings;
    state.due = due;
    drop(state);
    for Damage { cause, .. } in repaired {
        repairs.report(Repair { method: RepairMethod::Memory, cause });
    }
    scrubbed
}

/// Passes a verification on to its watcher, and keeps the findings.
struct Recorder<'a> {
    node: &'a Parts,
    watch: &'a mut dyn Watch,
    has_findings: bool,
    history_findings: u64,
    due: Vec<Damage>,
}

impl Watch for Recorder<'_> {
    fn begin(&mut self, total_bytes: u64) {
        self.watch.begin(total_bytes);
    }

    fn advance(&mut self, bytes: u64) -> ControlFlow<()> {
        self.watch.advance(bytes)
    }

    fn found(&mut self, finding: StorageError) {
        let remedy = remedy(self.node, &finding);
        if matches!(remedy, Remedy::KeepHistory { .. }) {
            self.history_findings += 1;
        } else {
            self.has_findings = true;
            self.node.applied_state.repairs.0.lock().has_findings = true;
        }
        let finding = match remedy {
            Remedy::Repair(file) => {
                self.due.push(Damage { file, cause: finding.summary() });
                finding.advise(REPAIR_ADVICE)
            }
            Remedy::KeepHistory { advice } => finding.advise_unless_io(advice),
            Remedy::Operator => finding,
        };
        self.watch.found(finding);
    }
}

/// What happens about a finding.
enum Remedy {
    Repair(DamagedFile),
    /// Nothing: no start reads the damage, and a purge might cost the only copy of the history before it.
    KeepHistory {
        advice: &'static str,
    },
    Operator,
}

fn remedy(node: &Parts, finding: &StorageError) -> Remedy {
    let dir = &node.dir;
    let Some(path) = finding.file() else { return Remedy::Operator };
    if dir.is_gone() {
        return Remedy::Operator;
    }
    if path.starts_with(dir.older_snapshots()) {
        // A crash can leave the last snapshot among the older ones.
        if snapshot::is_snapshot_name(path) && !dir.snapshot().exists() {
            return Remedy::Repair(DamagedFile::Snapshot { is_corrupt: false });
        }
        return Remedy::KeepHistory { advice: SNAPSHOT_ADVICE };
    }
    // Memory has all that these files should hold.
    let replaceable = [
        (dir.keyring(), DamagedFile::Keyring),
        (dir.vote(), DamagedFile::Vote),
        (dir.snapshot(), DamagedFile::Snapshot { is_corrupt: !finding.is_io() }),
        (dir.manifest(), DamagedFile::Snapshot { is_corrupt: false }),
        (dir.wal_origin(), DamagedFile::PurgeMarker),
    ];
    if let Some((_, file)) = replaceable.into_iter().find(|(known, _)| known == path) {
        // A new file avoids a bad sector, but does not help with permissions and limits.
        let can_help = !finding.is_io() || finding.is_of_device();
        return if can_help { Remedy::Repair(file) } else { Remedy::Operator };
    }
    let Some(segment) = node.wal.damaged_segment(finding) else { return Remedy::Operator };
    let is_to_be_purged = !segment.can_be_skipped;
    if !is_to_be_purged && segment.closed_end.is_some_and(|end| end <= node.applied_state.stored_index()) {
        return Remedy::KeepHistory { advice: SEGMENT_ADVICE };
    }
    // The log holds history, which is deleted only if it is certainly damaged.
    if !finding.is_damage() && !has_fault!(node.leadership_state, ReadErrorIsDamage) {
        return Remedy::Operator;
    }
    Remedy::Repair(DamagedFile::Segment { start: segment.start, is_to_be_purged })
}

/// Repairs what the last verification has found. One failure does not keep the other files from their repair.
pub(crate) async fn repair(snapshots: &Snapshots) -> Result<(), RepairError> {
    let due = snapshots.node.applied_state.repairs.0.lock().due.clone();
    let mut outcome = Ok(());
    // In the order of the verification, so the snapshot is intact before any log is purged.
    for damage in due {
        let repaired = repair_one(snapshots, damage.file.clone()).await;
        if repaired.is_ok() {
            snapshots.node.applied_state.repairs.0.lock().unconfirmed.push(damage);
        } else if matches!(damage.file, DamagedFile::Snapshot { .. }) {
            return repaired;
        }
        outcome = outcome.and(repaired);
    }
    outcome
}

/// Checks the snapshot on disk, and replaces it if it is damaged.
pub(crate) async fn ensure_intact_snapshot(snapshots: &Snapshots) -> Result<(), SnapshotError> {
    let check = || {
        let node = snapshots.node.clone();
        blocking(move || snapshot::check_last(&node.dir, &node.keyring))
    };
    let Err(finding) = check().await? else { return Ok(()) };
    let Remedy::Repair(file) = remedy(&snapshots.node, &finding) else { return Err(finding.into()) };
    let cause = finding.summary();
    tracing::error!(code = %finding.code(), cause, "the snapshot has failed its verification");
    match repair_one(snapshots, file).await {
        Ok(()) => {}
        Err(RepairError::Failed(error)) => return Err(error),
        Err(obstacle) => {
            return Err(finding.advise(format!("cannot replace the file now: {obstacle}")).into());
        }
    }
    check().await??;
    snapshots.node.applied_state.repairs.report(Repair { method: RepairMethod::Memory, cause });
    Ok(())
}

async fn repair_one(snapshots: &Snapshots, file: DamagedFile) -> Result<(), RepairError> {
    let node = snapshots.node.clone();
    match file {
        DamagedFile::Keyring => blocking(move || node.keyring.rewrite(&node.dir)).await??,
        DamagedFile::Vote => blocking(move || node.log_store.reencrypt_vote()).await??,
        DamagedFile::Snapshot { .. } if has_fault!(node.leadership_state, RepairWithoutSnapshot) => {}
        DamagedFile::Snapshot { is_corrupt } => snapshots.rewrite(is_corrupt).await?,
        DamagedFile::PurgeMarker => blocking(move || node.wal.renew()).await??,
        DamagedFile::Segment { start, is_to_be_purged } => {
            replace_segment(snapshots, start, is_to_be_purged).await?;
        }
    }
    Ok(())
}

/// Makes the segment that begins with the record `start` needless.
async fn replace_segment(
    snapshots: &Snapshots,
    start: u64,
    is_to_be_purged: bool,
) -> Result<(), RepairError> {
    let node = &snapshots.node;
    let wal = node.wal.clone();
    blocking(move || wal.renew()).await??;
    let deadline = Instant::now() + APPLY_TIME_MAX;
    let last = loop {
        // Looked up each time, because a new leader may replace the entries that are not committed.
        let Some(last) = node.wal.last_in_segment(start) else { return Ok(()) };
        if last <= node.applied_state.applied_record_index() {
            break last;
        }
        if Instant::now() >= deadline {
            return Err(RepairError::NotApplied);
        }
        sleep(APPLY_POLL_INTERVAL).await;
    };
    if node.applied_state.stored_index() < last {
        snapshots.rewrite(false).await?;
    }
    if is_to_be_purged {
        snapshots.purge_damaged(last).await?;
        tracing::warn!(index = last, "deleted the damaged log: this node cannot restore to an earlier entry");
    }
    Ok(())
}

/// Returns when the operator has removed `damaged/`. Until then, names that directory whenever the disk fills up.
pub(crate) async fn watch_files_set_aside(node: Arc<Parts>) {
    let repairs = &node.applied_state.repairs;
    let mut was_full = false;
    while repairs.status().has_files_set_aside {
        let is_full = readiness::obstacle(&node.wal.stats(), &node.applied_state) == Some(Obstacle::DiskFull);
        if is_full && !was_full {
            tracing::error!(
                directory = %node.dir.damaged().display(),
                "disk full: the files that this node has set aside take up space. Move that directory to another \
                 disk, or remove it if the other voters are ready"
            );
        }
        was_full = is_full;
        sleep(SET_ASIDE_POLL_INTERVAL).await;
        let dir = node.dir.clone();
        // After an error, the next look decides.
        if let Ok(Ok(false)) =
            host::blocking(move || Contents::read(dir.root()).map(|found| found.has_damaged())).await
        {
            repairs.0.lock().has_files_set_aside = false;
        }
    }
}
