//! Takes snapshots and purges the log that they cover.
//!
//! The state is viewed in O(1) and written on a separate thread, so writes continue meanwhile. A snapshot that fails,
//! as on a full disk, costs nothing but the attempt: the log is complete without it.
//!
//! The log can be purged only after a snapshot, which needs space beside the log. The log leaves that space
//! free, and requests a snapshot when it comes near it ([`SnapshotSpace`]).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use vaylix_engine::error::{DiskErrorKind, StorageError};
use vaylix_engine::snapshot::{self, Retention};
use vaylix_engine::wal::{LOG_BYTES_MIN, RecordId, SnapshotSpace, Wal};

use crate::error::{RepairError, SnapshotError};
use crate::host;
use crate::limits::LOG_READ_BYTES_MAX;
use crate::parts::Parts;
use crate::pitr_window::PitrWindow;
use crate::raft::applied_state::{Stored, View};
use crate::raft::sent_snapshots::NeededLog;
use crate::raft::{self, codec};
use crate::throttle::{self, Throttle};

/// How long the background task waits after a failed snapshot.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The interval between attempts to free space while the disk is too full for writes.
const SPACE_RETRY_AFTER: Duration = Duration::from_secs(5);

/// The first pause before a failed snapshot is repeated at the log's request. Writes may be waiting for it.
const BACKOFF_MIN: Duration = Duration::from_millis(100);

/// How long a snapshot waits for the active segment to be closed and for its entries to be applied.
const ROTATION_TIME_MAX: Duration = Duration::from_secs(1);

/// How long to wait for a purge or a seal before checking whether a stuck append blocks it.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a repair waits for openraft. On a full disk, openraft waits for the next snapshot, which waits for the repair.
const REPORT_TIME_MAX: Duration = Duration::from_secs(10);

/// A clean stop takes no snapshot if the log to replay is at most the snapshot size divided by this. The replay slows
/// the next start, but writing the snapshot would delay the stop by more.
const REPLAY_SIZE_DIVISOR: u64 = 2;

/// How long a stop waits for its snapshot. With the wait for requests, that is within the two minutes that the
/// supervisor allows.
const STOP_SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(60);

/// The interval between checks whether the log that is kept for transfers is still needed.
const TRANSFER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a purge keeps of the history before the last snapshot. A lack of space gives it up in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kept {
    /// The configured history, and the log that the receivers of snapshots need.
    All,
    /// The configured history: older snapshots and log, for point-in-time recovery and lagging followers.
    Configured,
    Nothing,
}

pub(crate) struct Snapshots {
    pub(crate) node: Arc<Parts>,
    pub(crate) retained_segments: usize,
    pub(crate) pitr: Retention,
    pub(crate) pitr_window: PitrWindow,
    /// The time between periodic snapshots.
    pub(crate) interval: Option<Duration>,
    /// Allows one snapshot at a time.
    pub(crate) lock: Mutex<()>,
    /// The last record of the snapshot whose purge has kept log for a transfer, until that log is released.
    pub(crate) deferred_purge: watch::Sender<Option<u64>>,
}

impl Snapshots {
    /// Takes a snapshot whenever the log has grown enough, the interval has passed, the disk runs short, or
    /// the last one is encrypted under an older key. Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut ticks = self.interval.map(|period| interval_at(Instant::now() + period, period));
        if let Some(ticks) = &mut ticks {
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        let mut tick = async || match &mut ticks {
            Some(ticks) => ticks.tick().await,
            None => std::future::pending().await,
        };
        // An earlier process may have stopped before it took a snapshot that was due.
        self.node.applied_state.snapshot_due.notify_one();
        loop {
            let was_asked = tokio::select! {
                () = self.node.applied_state.snapshot_due.notified() => true,
                // The last snapshot did not free enough space.
                () = tokio::time::sleep(SPACE_RETRY_AFTER), if self.is_log_space_low() => true,
                _ = tick() => false,
                () = self.node.applied_state.space_request.wait_until_pending() => false,
            };
            if was_asked && !self.is_due() {
                continue;
            }
            let mut backoff = BACKOFF_MIN;
            while let Err(error) = self.take().await {
                let SnapshotError::Storage(error) = error else { return };
                if self.node.dir.is_gone() {
                    return;
                }
                tracing::error!(%error, "snapshot failed; will retry (the log is complete, no data is lost)");
                let failed_at = Instant::now();
                tokio::time::sleep(backoff).await;
                // After a lack of space, the log repeats its request only when there is more.
                if error.trouble() != Some(DiskErrorKind::NoSpace) {
                    backoff = SPACE_RETRY_AFTER.min(2 * backoff);
                }
                while !self.pause().await && failed_at.elapsed() < RETRY_AFTER && !self.is_log_space_low() {}
            }
            if self.is_log_space_low() {
                self.pause().await;
            }
        }
    }

    /// Pauses between two attempts. Returns `true` as soon as the log requests a snapshot.
    async fn pause(&self) -> bool {
        let requested = self.node.applied_state.space_request.wait_until_pending();
        tokio::time::timeout(SPACE_RETRY_AFTER, requested).await.is_ok()
    }

    fn is_due(&self) -> bool {
        if self.is_log_space_low() {
            self.node.applied_state.apply_pause.end("the disk is full");
        }
        self.node.applied_state.is_snapshot_due()
            || self.node.applied_state.is_snapshot_under_older_key()
            || self.is_log_space_low() && self.can_free_space()
    }

    /// Whether a snapshot would let the log purge something.
    fn can_free_space(&self) -> bool {
        self.node.applied_state.log_bytes_since_snapshot() >= LOG_BYTES_MIN
            || self.node.wal.stats().segment_count > 1
            || self.node.wal.stats().size_bytes >= LOG_BYTES_MIN
    }

    /// Whether the disk refuses space for the log, or for the snapshot of the leader that replaces it.
    fn is_log_space_low(&self) -> bool {
        self.node.wal.stats().allocation_failure.is_some() || self.node.applied_state.lacks_snapshot_space()
    }

    /// The space for the next snapshot; `None` if it is not known.
    async fn space(&self) -> Option<SnapshotSpace> {
        let node = self.node.clone();
        // The file system may hang.
        blocking(move || node.wal.snapshot_space(&node.dir)).await.ok()?
    }

    /// Purges the log that was kept for transfers as soon as they have ended or failed. The next snapshot cannot be
    /// relied on for that, because a receiver that keeps failing may have begun another transfer by then. Runs until
    /// the node stops.
    pub(crate) async fn release_transfer_log(self: Arc<Self>) {
        let mut deferred = self.deferred_purge.subscribe();
        while deferred.wait_for(Option::is_some).await.is_ok() {
            tokio::time::sleep(TRANSFER_CHECK_INTERVAL).await;
            let _guard = self.lock.lock().await;
            let Some(last) = *deferred.borrow() else { continue };
            if self.log_for_transfers(last).is_some() || self.node.applied_state.quarantine.is_imposed() {
                continue;
            }

            // A purge fails only if the node is stopping, or has lost its data directory.
            if self.purge(last, Kept::All).await.is_err() {
                return;
            }
        }
    }

    /// Moves the start of the log past damage that was found during a read for a follower. The follower then
    /// gets a snapshot. Runs until the node stops.
    pub(crate) async fn skip_damaged_log(self: Arc<Self>) {
        loop {
            let damaged = self.node.applied_state.damaged_log.wait_for_report().await;
            if let Err(error) = self.skip_damage(damaged).await {
                tracing::warn!(%error, "cannot create a snapshot for a lagging follower yet; will retry");
                tokio::time::sleep(SPACE_RETRY_AFTER).await;
            }
        }
    }

    async fn skip_damage(&self, damaged: u64) -> Result<(), SnapshotError> {
        let covered = || self.node.applied_state.stored_index();
        // openraft purges only what a snapshot covers.
        if covered() < damaged {
            self.take().await?;
        }
        let (wal, covered) = (self.node.wal.clone(), covered());
        let end = blocking(move || find_end_of_damage(&wal, damaged, covered)).await?;
        self.node.applied_state.damaged_log.extend_to(end);
        raft::report_snapshot(&self.node.raft, covered).await?;
        raft::purge(&self.node.raft, end).await
    }

    /// Returns when a snapshot of everything applied before the call is on disk, and the log that it covers is purged
    /// as far as it need not be retained.
    pub(crate) async fn take(&self) -> Result<(), SnapshotError> {
        let _guard = self.lock.lock().await;
        let request = &self.node.applied_state.space_request;
        let before = self.space().await;
        let is_urgent =
            self.is_log_space_low() || request.is_pending() || before.is_some_and(|space| space.is_short());

        let outcome = self.store_and_purge(is_urgent).await;

        if let Err(SnapshotError::Storage(error)) = &outcome
            && error.trouble() == Some(DiskErrorKind::NoSpace)
        {
            let after = self.space().await;
            let usable_bytes = |space: SnapshotSpace| space.usable_bytes();
            request.record_no_space(before.map(usable_bytes), after.map(usable_bytes));
        }
        request.finish();
        outcome
    }

    async fn store_and_purge(&self, is_urgent: bool) -> Result<(), SnapshotError> {
        self.node.dir.ensure_present()?;
        if self.node.applied_state.quarantine.is_imposed() {
            // The state is known to be wrong. The log keeps everything until it is repaired.
            return Ok(());
        }
        if is_urgent {
            self.close_segment().await;
        }
        let Some(view) = self.view().await? else { return Ok(()) };
        let last = view.record_index();
        if self.node.applied_state.is_stored(last) {
            return if self.is_log_space_low() {
                self.purge(last, self.less_than(Kept::All)).await
            } else {
                Ok(())
            };
        }

        let mut kept = Kept::All;
        if self.is_log_space_low() {
            kept = self.free_space(kept).await?;
        }
        let stored = loop {
            match self.store(&view, is_urgent || kept != Kept::All).await {
                // The disk can be too full for the snapshot before the log is short of space.
                Err(error) if error.trouble() == Some(DiskErrorKind::NoSpace) && kept != Kept::Nothing => {
                    tracing::warn!(%error, "no disk space for a snapshot");
                    kept = self.free_space(kept).await?;
                }
                stored => break stored?,
            }
        };
        tracing::info!(index = last, size_bytes = stored.info.size_bytes, "snapshot taken");

        let is_short = async || is_urgent && self.space().await.is_some_and(|space| space.is_short());
        if kept == Kept::All && (self.is_log_space_low() || is_short().await) {
            kept = self.less_than(kept);
        }
        self.purge(last, kept).await?;
        // The log has not tried to allocate again yet, so only a new measurement shows whether that was enough.
        if kept == Kept::Configured && is_short().await {
            self.purge(last, Kept::Nothing).await?;
        }
        Ok(())
    }

    /// Writes a snapshot of everything applied before the call, whatever is on disk. Purges nothing.
    pub(crate) async fn rewrite(&self, is_stored_damaged: bool) -> Result<(), RepairError> {
        let _guard = self.lock.lock().await;
        let applied_state = self.node.applied_state.clone();
        let Some(view) = self.view().await? else {
            let is_quarantined = applied_state.quarantine.is_imposed();
            return Err(if is_quarantined { RepairError::Quarantined } else { RepairError::NotApplied });
        };
        let work = move |throttle: &Throttle| {
            let pause = || throttle.pause_if_busy(applied_state.throttle_factor());
            applied_state.store_again(&view, is_stored_damaged, pause)
        };
        let is_stored = throttle::run("vaylix-snapshot", work).await.map_err(StorageError::from)??;
        if is_stored { Ok(()) } else { Err(RepairError::NotApplied) }
    }

    /// Purges the log up to the record `last`, which the snapshot must cover, whatever should be retained. Also deletes
    /// the older snapshots that the log no longer continues.
    pub(crate) async fn purge_damaged(&self, last: u64) -> Result<(), RepairError> {
        let _guard = self.lock.lock().await;
        let covered = self.node.applied_state.stored_index();
        let reported = tokio::time::timeout(REPORT_TIME_MAX, raft::report_snapshot(&self.node.raft, covered));
        reported.await.map_err(|_elapsed| RepairError::NotPurged)??;
        raft::purge(&self.node.raft, last).await?;
        let wal = self.node.wal.clone();
        let is_purged = |wal: &Wal| wal.purged().is_some_and(|purged| purged.index >= last);
        // If openraft has met the damage itself, it counts these entries as purged, while their files have stayed. A
        // purge of the whole log would race with its next append.
        let is_before_end = |purged: &RecordId| wal.last_id().is_some_and(|end| end.index > purged.index);
        if !is_purged(&wal)
            && let Some(purged) = raft::raft_status::purged(&self.node.raft).filter(is_before_end)
        {
            blocking(move || wal.purge_to(purged)).await??;
        }
        self.retain(self.pitr).await;
        if is_purged(&self.node.wal) { Ok(()) } else { Err(RepairError::NotPurged) }
    }

    /// The state to store; `None` before anything was applied, and while it is known to be wrong.
    async fn view(&self) -> Result<Option<Arc<View>>, SnapshotError> {
        // `view` waits for the entry that is being applied, which must not block the threads that serve
        // clients.
        let applied_state = self.node.applied_state.clone();
        let view = blocking(move || applied_state.view()).await?;
        // A check that the view covers may have failed meanwhile, and no later start would apply that check
        // again.
        Ok(view.filter(|_| !self.node.applied_state.quarantine.is_imposed()).map(Arc::new))
    }

    /// Seals the active segment for an explicit snapshot. A disk that refuses this must not prevent the snapshot,
    /// which may free the space that the log is waiting for.
    pub(crate) async fn seal_segment(&self) -> Result<(), SnapshotError> {
        self.node.dir.ensure_present()?;
        let wal = self.node.wal.clone();
        let mut seal = std::pin::pin!(blocking(move || wal.seal()));
        while !self.node.wal.is_stuck() {
            let Ok(sealed) = tokio::time::timeout(STUCK_CHECK_INTERVAL, &mut seal).await else { continue };
            if let Err(error) = sealed? {
                tracing::warn!(%error, "cannot seal the active segment");
            }
            break;
        }
        Ok(())
    }

    /// Lets the next snapshot cover the whole active segment: the log frees space only by whole segments.
    async fn close_segment(&self) {
        let wal = self.node.wal.clone();
        // A leader with a full disk takes no writes that could outrun the snapshot, and the segment holds the
        // space that it has promised to deletes.
        let is_leader = raft::is_leader(&self.node.raft);
        if wal.is_stuck() || wal.stats().allocation_failure.is_some() && is_leader {
            return;
        }
        let close = async {
            let closed =
                blocking(move || wal.rotate(!is_leader).map(|()| wal.last_before_newest(0))).await??;
            self.node.leadership_state.wait_until_applied(closed.unwrap_or(0)).await;
            Ok::<_, SnapshotError>(())
        };
        match tokio::time::timeout(ROTATION_TIME_MAX, close).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "segment rotation failed; will retry"),
            Err(_elapsed) => tracing::debug!("the snapshot may not cover the last closed segment"),
        }
    }

    /// Returns when the snapshot in progress, if there is one, has succeeded or failed, and has freed the space that it
    /// could.
    pub(crate) async fn wait_until_idle(&self) {
        drop(self.lock.lock().await);
    }

    async fn store(&self, view: &Arc<View>, is_urgent: bool) -> Result<Stored, StorageError> {
        let (applied_state, view) = (self.node.applied_state.clone(), view.clone());
        let work = move |throttle: &Throttle| {
            let factor = || if is_urgent { 0.0 } else { applied_state.throttle_factor() };
            applied_state.store(&view, || throttle.pause_if_busy(factor()))
        };
        throttle::run("vaylix-snapshot", work).await.map_err(|error| {
            // The thread did not start, or panicked, and has not counted this failure.
            self.node.applied_state.count_failed_snapshot();
            StorageError::from(error)
        })?
    }

    /// Gives up the next part of the history, because the next snapshot may need its space. Returns what is still kept.
    async fn free_space(&self, kept: Kept) -> Result<Kept, SnapshotError> {
        let kept = self.less_than(kept);
        if let Some(stored) = self.node.applied_state.stored() {
            self.purge(stored.record_index(), kept).await?;
        }
        Ok(kept)
    }

    /// What to keep if the disk has no space for `kept`.
    fn less_than(&self, kept: Kept) -> Kept {
        let has_transfer_log = kept == Kept::All && self.deferred_purge.borrow().is_some();
        if has_transfer_log { Kept::Configured } else { Kept::Nothing }
    }

    /// Takes the snapshot of a clean stop, but only if the next start gains more by it than the stop loses. Replaying
    /// log is much slower than loading a snapshot, but a snapshot is written whole, however little has changed.
    pub(crate) async fn take_at_shutdown(&self) -> Result<(), SnapshotError> {
        if self.is_replay_short() {
            return Ok(());
        }
        self.node.applied_state.end_throttling();
        let snapshot = async {
            // A snapshot in progress may make a further one needless.
            self.wait_until_idle().await;
            if self.is_replay_short() { Ok(()) } else { self.take().await }
        };
        tokio::time::timeout(STOP_SNAPSHOT_TIME_MAX, snapshot).await.unwrap_or_else(|_elapsed| {
            tracing::warn!(
                "the snapshot takes too long: stopping without it; the next start replays the log"
            );
            Ok(())
        })
    }

    fn is_replay_short(&self) -> bool {
        let log_bytes = self.node.applied_state.log_bytes_since_snapshot();
        self.node
            .applied_state
            .stored()
            .is_some_and(|stored| log_bytes <= stored.info.size_bytes / REPLAY_SIZE_DIVISOR)
    }

    /// Deletes older snapshots, tells openraft of the last one, and purges the log that it covers.
    async fn purge(&self, last: u64, kept: Kept) -> Result<(), SnapshotError> {
        let mut purge = std::pin::pin!(async {
            self.purge_with_openraft(last, kept).await?;
            self.report_purge().await
        });
        loop {
            tokio::select! {
                purged = &mut purge => return purged,
                () = tokio::time::sleep(STUCK_CHECK_INTERVAL) => {}
            }
            self.node.dir.ensure_present()?;
            if let Err(error) = self.purge_without_openraft().await {
                tracing::warn!(%error, "log purge failed; will retry");
            }
        }
    }

    /// Tells openraft about purges that bypassed it. Otherwise it could try to read purged entries once this
    /// node leads.
    async fn report_purge(&self) -> Result<(), SnapshotError> {
        let mut reported = None;
        while let Some(purged) = self.node.wal.purged().filter(|purged| Some(*purged) != reported) {
            raft::report_snapshot(&self.node.raft, purged.index).await?;
            raft::purge(&self.node.raft, purged.index).await?;
            reported = Some(purged);
        }
        Ok(())
    }

    async fn purge_with_openraft(&self, last: u64, kept: Kept) -> Result<(), SnapshotError> {
        let (retention, segments) = if kept == Kept::Nothing {
            tracing::warn!("disk full: deleting point-in-time recovery history");
            (Retention::NONE, 0)
        } else if self.pitr.keeps_any() {
            // Each explicit snapshot seals a segment, which must not shorten the restorable history.
            (self.pitr, self.node.wal.count_by_size(self.retained_segments))
        } else {
            (self.pitr, self.retained_segments)
        };
        // First, because openraft may be waiting for the space that this frees.
        let needed_after = self.retain(retention).await;

        let for_transfers = if kept == Kept::All { self.log_for_transfers(last) } else { None };
        let was_deferred = self.deferred_purge.send_replace(for_transfers.map(|_| last)).is_some();
        if was_deferred && kept != Kept::All {
            tracing::warn!("low disk space: deleting the log that was kept for a snapshot transfer");
        }
        // openraft accepts no view that is older than the last snapshot that it knows, so no transfer could resume.
        if !for_transfers.is_some_and(|needed| needed.is_view_needed) {
            raft::report_snapshot(&self.node.raft, last).await?;
        }

        let Some(needed_after) = needed_after else { return Ok(()) };
        let needed_after = for_transfers.map_or(needed_after, |needed| needed.after.min(needed_after));
        let unretained = match segments {
            0 => last,
            kept => self.node.wal.last_before_newest(kept).unwrap_or(0).min(last),
        };
        let reported = codec::record_index(self.node.raft.metrics().borrow().snapshot);
        let up_to = unretained.min(needed_after).min(reported);
        self.node.applied_state.sent_snapshots.record_purge(up_to);
        raft::purge(&self.node.raft, up_to).await
    }

    /// The log before the record `last` that this leader keeps for the receivers of its snapshots.
    fn log_for_transfers(&self, last: u64) -> Option<NeededLog> {
        let wal = &self.node.wal;
        let purged = wal.purged().map_or(0, |purged| purged.index);
        let needed =
            self.node.applied_state.sent_snapshots.needed_log(purged, |after| wal.segment_bytes(after, last));
        needed.filter(|needed| needed.after < last && raft::is_leader(&self.node.raft))
    }

    /// Purges the log directly while a stuck append blocks openraft. A follower reserves space before it
    /// appends, but some file systems report a full disk only at the sync.
    async fn purge_without_openraft(&self) -> Result<(), SnapshotError> {
        if !self.is_log_space_low() || !self.node.wal.is_stuck() || raft::is_leader(&self.node.raft) {
            return Ok(());
        }
        self.purge_covered().await?;
        // Entries that were applied after the snapshot may keep the last covered segment from being deleted.
        let Some(view) = self.view().await? else { return Ok(()) };
        if self.node.wal.is_stuck() && !self.node.applied_state.is_stored(view.record_index()) {
            self.store(&view, true).await?;
            self.purge_covered().await?;
        }
        Ok(())
    }

    /// Deletes everything that the snapshot on disk covers, while an append waits for the disk.
    async fn purge_covered(&self) -> Result<(), SnapshotError> {
        let stored = self.node.applied_state.stored().and_then(|stored| stored.meta.last_log_id);
        let Some(covered) = stored.map(|id| codec::record_id(&id)) else { return Ok(()) };
        // If the stuck write is not after the snapshot, only openraft may purge here.
        if self.node.wal.last_id().is_none_or(|last| last.index <= covered.index) {
            return Ok(());
        }
        if self.retain(Retention::NONE).await.is_none() {
            return Ok(());
        }
        let wal = self.node.wal.clone();
        Ok(blocking(move || wal.purge_to(covered)).await??)
    }

    /// Deletes the older snapshots that `retention` does not keep. Returns the record after which the
    /// remaining snapshots need the log. `None`: that record is not known, and no log may be purged.
    async fn retain(&self, retention: Retention) -> Option<u64> {
        let node = self.node.clone();
        let now_ms = host::wall_ms();
        let retained_bytes = self.pitr_window.retained_log_bytes;
        let retained = throttle::run("vaylix-snapshot", move |throttle| {
            let listing = snapshot::list(&node.dir)?;
            for error in &listing.unreadable {
                tracing::warn!(%error, "cannot read older snapshot");
            }
            let log_begins_after = node.wal.purged().map_or(0, |purged| purged.index);
            let log_bytes = |after, up_to| node.wal.segment_bytes(after, up_to);
            let pause = || throttle.pause_if_busy(node.applied_state.throttle_factor());
            let is_intact = |path: &_| snapshot::is_intact(path, &node.keyring, pause);
            let kept = snapshot::retain(
                &listing,
                retention,
                now_ms,
                log_begins_after,
                retained_bytes,
                log_bytes,
                is_intact,
            );
            let Some(kept) = kept else { return Ok(None) };
            snapshot::remove_older(&node.dir, &kept.removable)?;
            Ok::<_, StorageError>(Some(kept))
        });
        let kept = retained.await.map_err(StorageError::from).flatten().unwrap_or_else(|error| {
            // The new snapshot is safe. What should have been deleted is deleted after the next one.
            tracing::error!(%error, "failed to delete expired snapshots and segments; will retry");
            None
        })?;
        if let Some(time_ms) = kept.shortened_to_ms {
            self.pitr_window.record_deletion(time_ms);
        }
        Some(kept.log_after)
    }
}

/// The last record at which a read for a follower fails, as it has at the record `damaged`. Such a read takes many
/// records, so the damage itself may be in a later one. The search ends at `covered`.
pub(crate) fn find_end_of_damage(wal: &Wal, damaged: u64, covered: u64) -> u64 {
    let (mut unreadable, mut readable) = (damaged, covered.max(damaged) + 1);
    while readable - unreadable > 1 {
        let middle = unreadable + (readable - unreadable) / 2;
        if wal.read(middle, u64::MAX, LOG_READ_BYTES_MAX).is_ok() {
            readable = middle;
        } else {
            unreadable = middle;
        }
    }
    unreadable
}

/// Runs work that waits for the disk on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, SnapshotError> {
    host::blocking(work).await.map_err(|_cancelled| SnapshotError::Closed)
}
