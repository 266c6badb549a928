//! What the leader does: uploads the log and bases, and starts drills.
//!
//! # Why leaders need no lease
//! Only committed entries are uploaded, and those are equal on all nodes. Each log object is named by the entry
//! after its predecessor, and is created only if that name is free. So two leaders compete for one name. The
//! loser, like a new leader, reads the last object, compares it with its own log, and continues behind it. A
//! request whose answer was lost ends in the same way.
//!
//! # Gaps
//! The node purges its log whatever the archive has. If entries are gone before their upload, or a damaged
//! object has taken the next name, the leader begins a new [`Chain`] at its present state, and uploads a base
//! beside it. Bases are taken where a log object ends.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use vaylix_consensus::{Consistency, ReadError};

use vaylix_engine::state::{StateDigest, StateView};
use vaylix_engine::wal::{Record, RecordId};
use vaylix_settings::timestamp::millis;

use crate::archiver::{Backoff, DrillContext, Phase, Shared, Status, Verdict};
use crate::error::{Error, Result, one_line};
use crate::folder::{Chain, Drill, DrillOutcome, Folder, LOG, Meta, Object, ObjectHead};
use crate::job::Job;
use crate::limits::{
    BASE_AFTER_BYTES, BASE_AFTER_MS, BASE_AFTER_OBJECTS, CHECK_INTERVAL, DRILL_RETRY_MS, LOG_BYTES_MAX,
    LOG_ENTRIES_MAX,
};
use crate::restore::is_change;
use crate::shown_time;
use crate::survey::{End, Tail, restorable};

/// The file in the data directory that remembers a conflict: the location, and in a second line the object.
/// Once the node has purged its log, it could not find the conflict again, and would upload a base.
const CONFLICT_FILE: &str = "archive.conflict";

/// The archive during one leadership of this node.
pub(crate) struct Uploader {
    shared: Arc<Shared>,
    folder: Folder,
    conflict: Option<Error>,
    is_probed: bool,
    /// Whether `end` is what the store has.
    is_located: bool,
    /// `None`: a new chain begins.
    end: Option<End>,
    /// The last restorable time before that chain.
    gap_from_ms: Option<u64>,
    /// Whether the last log object was damaged when the end was located.
    is_tail_damaged: bool,
    /// The bases that can be read, by name.
    bases: BTreeMap<String, ObjectHead>,
    /// When the bases were last listed; `None`: that is due.
    refreshed: Option<Instant>,
    /// The size of the newest base, and the log since then. Sizes found in the store are compressed ones.
    base_bytes: u64,
    log_objects: u64,
    log_bytes: u64,
    /// Whether damage was found that no base follows yet, and whether the running base began after that.
    needs_repair: bool,
    is_repairing: bool,
    /// If that damage is in the log: the last time before it.
    broken_after_ms: Option<u64>,
    /// The name of the log object that ends at `end`.
    last_log: Option<String>,
    base_job: Option<Job<Result<u64>>>,
    /// The last base has failed: why, when the next may begin, and the pauses.
    base_failure: Option<(Error, Instant, Backoff)>,
    /// Whether the status has the drills of earlier leaders.
    knows_drills: bool,
    drill_job: Option<Job<Drill>>,
}

impl Uploader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let folder = shared.archive.folder(shared.node.identity().cluster);
        let now_ms = shared.now_ms();
        shared.published.send_modify(|published| {
            published.status.phase = Phase::Starting;
            published.pending_since_ms = now_ms;
        });
        Self {
            conflict: remembered_conflict(&shared),
            shared,
            folder,
            is_probed: false,
            is_located: false,
            end: None,
            gap_from_ms: None,
            is_tail_damaged: false,
            bases: BTreeMap::new(),
            refreshed: None,
            base_bytes: 0,
            log_objects: 0,
            log_bytes: 0,
            needs_repair: false,
            is_repairing: false,
            broken_after_ms: None,
            last_log: None,
            base_job: None,
            base_failure: None,
            knows_drills: false,
            drill_job: None,
        }
    }

    /// Uploads what is applied, and starts what is due. A flush also checks that the newest base and the log
    /// after it are still there.
    pub(crate) fn attempt(&mut self, is_flush: bool) -> Result<()> {
        if let Some(conflict) = &self.conflict {
            return Err(conflict.clone());
        }
        let attempt = self.work(is_flush);
        if let Err(Error::Conflict(object)) = &attempt {
            (self.base_job, self.drill_job) = (None, None);
            self.shared.update(|status| (status.base_uploaded_bytes, status.drill_progress) = (None, None));
            self.conflict = Some(Error::Conflict(object.clone()));
            let content = format!("{}\n{object}\n", self.folder.archive.location);
            if let Err(error) = std::fs::write(conflict_file(&self.shared), content) {
                tracing::warn!(%error, "cannot write {CONFLICT_FILE}: the next start forgets the conflict");
            }
        }
        self.publish();
        attempt
    }

    fn work(&mut self, is_flush: bool) -> Result<()> {
        self.collect_jobs();
        if is_flush {
            self.refreshed = None;
            if self.base_failure.take().is_some() {
                self.log_objects = BASE_AFTER_OBJECTS;
            }
        }
        if !self.is_located {
            self.locate()?;
        }
        // Whether a base is due depends on those in the store. Only a flush and a job wait for them.
        if self.refreshed.is_none() {
            self.refresh()?;
        }
        if is_flush && let Some(base) = self.base() {
            self.repair_hole(&self.folder.tail(base.last.index)?)?;
        }
        let uploaded = self.probe().and_then(|()| self.upload());
        // Also after a failure of the store: only the retention after a drill frees one that is full.
        if uploaded.as_ref().err().is_none_or(Error::is_of_store) {
            return uploaded.and(self.maintain());
        }
        uploaded
    }

    fn upload(&mut self) -> Result<()> {
        self.upload_log(false)?;
        // In a second pass: while the view for a base is held, writes copy what they change.
        let is_due = self.is_base_due(self.shared.node.applied_index(), self.shared.now_ms());
        if is_due { self.upload_log(true) } else { Ok(()) }
    }

    fn probe(&mut self) -> Result<()> {
        if !self.is_probed {
            self.folder.probe()?;
            self.is_probed = true;
        }
        Ok(())
    }

    /// What can wait for the upload of the log.
    fn maintain(&mut self) -> Result<()> {
        if !self.knows_drills || self.refreshed.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL) {
            self.refresh()?;
        }
        if !self.knows_drills {
            let (last_drill, drill_passed_ms) = self.folder.drills()?;
            let has_failed = last_drill.as_ref().filter(|drill| drill.outcome == DrillOutcome::Failed);
            if let Some(drill) =
                has_failed.filter(|drill| self.base().is_some_and(|base| base.time_ms < drill.ended_ms))
            {
                (self.needs_repair, self.broken_after_ms) = (true, drill.broken_after_ms);
                self.shared.wake();
            }
            self.shared
                .update(|status| *status = Status { last_drill, drill_passed_ms, ..std::mem::take(status) });
            self.knows_drills = true;
        }
        self.start_drill_if_due()
    }

    /// Uploads the rest once more: when all nodes stop, no leader follows.
    pub(crate) fn step_down(mut self) {
        (self.base_job, self.drill_job) = (None, None);
        let is_working = self.shared.published.borrow().status.phase == Phase::Archiving;
        if is_working
            && !self.shared.node.is_quarantined()
            && let Err(error) = self.upload_log(false)
        {
            tracing::debug!(%error, "the next leader archives the rest");
        }
    }

    /// Whether the end of the log can be restored.
    pub(crate) fn is_restorable(&self) -> bool {
        self.has_base_in_chain() && !self.needs_repair
    }

    fn has_base_in_chain(&self) -> bool {
        self.end.zip(self.base()).is_some_and(|(end, base)| end.chain.after <= base.last.index)
    }

    pub(crate) fn base_error(&self) -> Option<Error> {
        self.base_failure.as_ref().map(|(error, ..)| error.clone())
    }

    fn base(&self) -> Option<&ObjectHead> {
        self.bases.values().next_back()
    }

    fn publish(&self) {
        let heads: Vec<_> = self.bases.values().cloned().collect();
        let archived = self.end.filter(|_| self.is_restorable() && self.conflict.is_none());
        self.shared.update(|status| {
            status.archived_index = archived.map_or(0, |end| end.index);
            if let Some(end) = self.end {
                status.restorable = restorable(&heads, end);
            }
        });
    }

    /// Records that the archive lacks no entry before this time, unless it lacks a base.
    fn set_pending_since(&self, time_ms: u64) {
        if self.is_restorable() {
            self.shared.published.send_modify(|published| published.pending_since_ms = time_ms);
        }
    }

    /// Finds the end of the archive, and checks that this cluster has written it.
    fn locate(&mut self) -> Result<()> {
        self.is_located = false;
        let bases = self.folder.bases()?;
        let base = self.read_newest(&bases)?;
        let tail = self.folder.tail(base.map_or(0, |base| base.number))?;
        let mut end = None;
        if let Some((base, head)) = base.zip(self.base()) {
            self.require_own(base, head, &[])?;
            end = Some(End::of(head));
        }
        (self.is_tail_damaged, self.last_log) = (false, None);
        for object in tail.last.iter().rev() {
            match self.folder.read_log(object) {
                Ok((head, records)) => {
                    self.require_own(object, &head, &records)?;
                    self.last_log = Some(object.name.clone());
                    end = end.filter(|base| base.index >= head.last.index).or(Some(End::of(&head)));
                    break;
                }
                Err(error)
                    if error.is_of_object() && base.is_some_and(|base| object.number <= base.number) =>
                {
                    break;
                }
                Err(error @ Error::Damaged { .. }) => {
                    tracing::warn!(%error, "the end of the archive is damaged");
                    self.is_tail_damaged = true;
                }
                Err(error) => return Err(error),
            }
        }
        self.base_bytes = base.map_or(0, |base| base.size_bytes);
        (self.log_objects, self.log_bytes) =
            (tail.after.len() as u64, tail.after.iter().map(|(_, bytes)| bytes).sum());
        (self.end, self.is_located, self.refreshed) = (end, true, Some(Instant::now()));
        self.repair_hole(&tail)
    }

    /// Has a base follow if the log after the newest one lacks an object.
    fn repair_hole(&mut self, tail: &Tail) -> Result<()> {
        let Some(base) = self.base().filter(|_| !self.needs_repair) else { return Ok(()) };
        if let Some((time_ms, error)) = self.folder.find_hole(base, tail)? {
            tracing::error!(%error, after = shown_time(time_ms), "the archive has a gap; uploading a base");
            (self.needs_repair, self.is_repairing, self.broken_after_ms) = (true, false, Some(time_ms));
            self.shared.update(|status| status.gaps += 1);
        }
        Ok(())
    }

    /// Reads the head of the newest of `bases` that is intact, and forgets those that are gone or damaged.
    fn read_newest<'b>(&mut self, bases: &'b [Object]) -> Result<Option<&'b Object>> {
        self.bases.retain(|name, _| bases.binary_search_by(|base| base.name.cmp(name)).is_ok());
        let now = (self.shared.node.applied_index(), self.shared.now_ms());
        for base in bases.iter().rev() {
            match self.folder.head(base) {
                Ok(head) => {
                    self.bases.insert(base.name.clone(), head);
                    return Ok(Some(base));
                }
                // No base that this node takes now would sort after one from the future.
                Err(Error::Damaged { .. }) if (base.number, base.time_ms) > now => {}
                Err(error @ Error::Damaged { .. }) => {
                    tracing::warn!(%error, "the newest base is damaged");
                    self.bases.remove(&base.name);
                    self.needs_repair |= self.base_job.is_none();
                }
                // With an unknown key, too: objects under the key of this node alone could not be restored.
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Learns the bases that the store has now.
    fn refresh(&mut self) -> Result<()> {
        let known = self.base().map(|base| base.meta.name.clone());
        let mut bases = self.folder.bases()?;
        let is_base_gone = known.as_ref().is_some_and(|name| !bases.iter().any(|base| base.name == *name));
        if is_base_gone || !self.last_log.as_ref().map_or(Ok(true), |name| self.folder.has(name))? {
            tracing::warn!("the newest objects have been deleted from the archive: uploading what they had");
            self.gap_from_ms = self.end.map(|end| end.time_ms);
            self.locate()?;
            self.shared.wake();
        }
        if let Some((newest, head)) = self.read_newest(&bases)?.zip(self.base())
            && known.as_ref() != Some(&newest.name)
        {
            self.require_own(newest, head, &[])?;
        }
        bases.retain(|base| !self.bases.contains_key(&base.name));
        // An older base that cannot be read is not among the restorable times.
        let heads = self.folder.heads(&bases)?.into_iter().flatten();
        self.bases.extend(heads.map(|head| (head.meta.name.clone(), head)));
        self.refreshed = Some(Instant::now());
        Ok(())
    }

    /// Checks that an object with this head and these entries is of the log of this cluster.
    fn require_own(&self, object: &Object, head: &ObjectHead, records: &[Record]) -> Result<()> {
        let (node, last) = (&self.shared.node, head.last);
        if last.index > node.applied_index() {
            // A later leader may have written it. If this node still leads, it has all committed entries.
            drop(self.shared.runtime.block_on(node.read(Consistency::Linearizable))?);
            if !node.is_leader() {
                return Err(ReadError::NotLeader { leader: node.leader() }.into());
            }
        }
        // What this node has purged or cannot read, it cannot compare.
        let own =
            |from: u64| node.read_log(from, last.index, LOG_BYTES_MAX).ok().flatten().unwrap_or_default();
        // Not the times: entries without operations have that of each node's clock.
        let differ = |(own, archived): (&Record, &Record)| own.id != archived.id || own.body != archived.body;
        let own_last = own(last.index);
        let is_foreign = last.index > node.applied_index()
            || own_last.iter().any(|own| own.id != last)
            || node
                .applied_state()
                .is_some_and(|(own, state)| own.index == last.index && head.contradicts(state.digest()))
            || own_last.iter().zip(records.last()).any(differ)
            || records.first().is_some_and(|first| own(first.id.index).iter().zip(records).any(differ));
        if is_foreign { Err(Error::Conflict(object.name.clone())) } else { Ok(()) }
    }

    /// Uploads the log up to the present state, and then may start a base of that state.
    fn upload_log(&mut self, starts_base: bool) -> Result<()> {
        let began_ms = self.shared.now_ms();
        let Some((last, state)) = self.shared.node.applied_state() else { return Ok(()) };
        let (digest, time_ms) = (state.digest(), self.shared.now_ms().max(state.time_ms()));
        if self.end.is_none() {
            let gap_from_ms = self.gap_from_ms.take();
            self.end = Some(End {
                index: last.index,
                time_ms,
                chain: Chain { after: last.index, gap_from_ms },
                ordinal: 0,
            });
            tracing::info!(index = last.index, "the archived log begins here");
            self.shared.update(|status| status.gaps += u64::from(gap_from_ms.is_some()));
        }
        let state = starts_base.then_some(state);
        while let Some(end) = self.end.filter(|end| end.index < last.index) {
            self.upload_object(end, last.index, digest)?;
            self.publish();
        }
        let Some(end) = self.end else { return Ok(()) };
        self.set_pending_since(began_ms);
        match state.filter(|_| end.index == last.index) {
            Some(state) => self.start_base(last, time_ms, end, state),
            None => Ok(()),
        }
    }

    /// Uploads the next object of the log that ends with the entry `last` and this digest.
    fn upload_object(&mut self, end: End, last: u64, digest: StateDigest) -> Result<()> {
        let first = end.index + 1;
        let records =
            match self.shared.node.read_log(first, last.min(end.index + LOG_ENTRIES_MAX), LOG_BYTES_MAX) {
                Ok(Some(records)) if records.first().is_some_and(|record| record.id.index == first) => {
                    records
                }
                Ok(Some(_)) => return Err(Error::Store(format!("the log of this node lacks entry {first}"))),
                Err(error) if error.is_transient() => return Err(Error::Store(error.to_string())),
                lost => {
                    let cause = lost
                        .err()
                        .map_or("the log was purged before its upload".into(), |error| error.to_string());
                    self.leave_gap(end, &cause);
                    return Ok(());
                }
            };
        self.set_pending_since(records[0].time_ms);
        let index = end.index + records.len() as u64;
        let changed = records.iter().rfind(|record| is_change(record));
        let time_ms = changed.map_or(0, |record| record.time_ms).max(end.time_ms);
        let digest = if index == last { digest.as_bytes().to_vec() } else { Vec::new() };
        let ordinal = end.ordinal + 1;
        if self.folder.write_log(
            &records,
            time_ms,
            Meta { chain: end.chain, ordinal, digest, ..Meta::default() },
        )? {
            self.end = Some(End { index, time_ms, ordinal, ..end });
            self.last_log = Some(self.folder.name(LOG, first));
            self.log_objects += 1;
            self.log_bytes += records.iter().map(|record| record.body.len() as u64).sum::<u64>();
            return Ok(());
        }
        self.locate()?;
        match self.end {
            Some(found) if found.index > end.index => {}
            _ if self.is_tail_damaged => self.leave_gap(end, "a damaged object has taken the next name"),
            _ => {
                return Err(Error::Store(format!(
                    "another writer is creating {}",
                    self.folder.name(LOG, first)
                )));
            }
        }
        Ok(())
    }

    /// Has the next attempt, at once, begin a new chain.
    fn leave_gap(&mut self, end: End, cause: &str) {
        let from_ms = if self.has_base_in_chain() { Some(end.time_ms) } else { end.chain.gap_from_ms };
        tracing::error!(
            after = from_ms.map(shown_time),
            "the archive has a gap, which no restore can cross: {cause}; uploading a base"
        );
        (self.end, self.gap_from_ms) = (None, from_ms);
        self.shared.wake();
    }

    fn is_base_due(&self, index: u64, now_ms: u64) -> bool {
        if self.base_job.is_some() {
            return false;
        }
        if let Some((_, retry_at, _)) = &self.base_failure {
            return *retry_at <= Instant::now();
        }
        let Some(base) = self.base().filter(|_| self.is_restorable()) else { return true };
        self.needs_repair
            || base.key != self.folder.archive.keys[0].id()
            || self.log_objects >= BASE_AFTER_OBJECTS
            || self.log_bytes > BASE_AFTER_BYTES.max(self.base_bytes)
            || index > base.last.index && now_ms.saturating_sub(base.time_ms) >= BASE_AFTER_MS
    }

    fn start_base(&mut self, last: RecordId, time_ms: u64, end: End, state: StateView) -> Result<()> {
        // Two bases of one entry differ in their times.
        let time_ms = time_ms.max(self.base().map_or(0, |base| base.time_ms + 1));
        let origin = self.shared.restored_from.get().or_else(|| self.base()?.meta.origin.as_ref()).cloned();
        let (is_repair, broken_after_ms) = (self.needs_repair, self.broken_after_ms);
        let meta = Meta {
            chain: end.chain,
            ordinal: end.ordinal,
            origin,
            is_repair,
            broken_after_ms,
            ..Meta::default()
        };
        // Until this base is there, no new write is safe.
        let pause_factor = if self.is_restorable() { 1.0 } else { 0.0 };
        let (shared, folder) = (self.shared.clone(), self.folder.clone());
        let job = Job::start("vaylix-base", self.shared.wake.clone(), move |throttle, is_cancelled| {
            let pace = |uploaded| {
                if is_cancelled.load(Ordering::Relaxed) {
                    return Err(io::Error::other("this node does not lead any more"));
                }
                shared.update(|status| status.base_uploaded_bytes = Some(uploaded));
                throttle.pause_if_busy(pause_factor);
                Ok(())
            };
            let written = folder.write_base((last, time_ms), state, meta, &pace);
            if let Ok(bytes) = written {
                tracing::info!(index = last.index, time = shown_time(time_ms), bytes, "archived a base");
            }
            written
        });
        (self.base_job, self.is_repairing) = (Some(job?), self.needs_repair);
        (self.log_objects, self.log_bytes) = (0, 0);
        Ok(())
    }

    fn collect_jobs(&mut self) {
        if let Some(written) = Job::collect(&mut self.base_job) {
            self.shared.update(|status| status.base_uploaded_bytes = None);
            let mut backoff = self.base_failure.take().map(|(.., backoff)| backoff).unwrap_or_default();
            match written.flatten() {
                Ok(bytes) => {
                    (self.base_bytes, self.refreshed) = (bytes, None);
                    if self.is_repairing {
                        (self.needs_repair, self.broken_after_ms) = (false, None);
                    }
                }
                Err(error) => self.base_failure = Some((error, Instant::now() + backoff.next(), backoff)),
            }
        }
        if let Some(drill) = Job::collect(&mut self.drill_job) {
            let ended_ms = self.shared.now_ms();
            let drill =
                drill.unwrap_or_else(|error| result_of(Verdict::Skipped(error.to_string()), ended_ms, 0));
            if drill.outcome == DrillOutcome::Failed {
                (self.needs_repair, self.is_repairing) = (true, false);
                self.broken_after_ms = drill.broken_after_ms.or(self.broken_after_ms);
            }
            // Retention may have deleted bases.
            self.refreshed = None;
            self.shared.update(|status| {
                if drill.outcome == DrillOutcome::Passed {
                    status.drill_passed_ms = Some(drill.ended_ms);
                }
                status.gaps += u64::from(drill.broken_after_ms.is_some());
                (status.last_drill, status.drill_progress) = (Some(drill), None);
            });
        }
    }

    fn start_drill_if_due(&mut self) -> Result<()> {
        let awaits_base = self.base_job.is_some() || !self.is_restorable() && self.base_failure.is_none();
        if self.drill_job.is_some() || awaits_base || self.base().is_none() {
            return Ok(());
        }
        let (now_ms, interval_ms) = (self.shared.now_ms(), self.shared.schedule.drill_interval.map(millis));
        let is_due = self.shared.published.send_if_modified(|published| {
            let is_scheduled = interval_ms.is_some_and(|interval_ms| match &published.status.last_drill {
                None => true,
                Some(last) => {
                    let retry_ms =
                        if last.outcome == DrillOutcome::Passed { u64::MAX } else { DRILL_RETRY_MS };
                    now_ms.saturating_sub(last.ended_ms) >= interval_ms.min(retry_ms)
                }
            });
            let is_due = std::mem::take(&mut published.is_drill_requested) || is_scheduled;
            if is_due {
                published.status.drill_progress = Some("starting".to_owned());
            }
            is_due
        });
        if is_due {
            let (shared, folder) = (self.shared.clone(), self.folder.clone());
            let archived = self.end.filter(|_| self.has_base_in_chain()).map_or(0, |end| end.index);
            let job = Job::start("vaylix-drill", self.shared.wake.clone(), move |_, is_cancelled| {
                let report = &|line: &str| {
                    if !is_cancelled.load(Ordering::Relaxed) {
                        shared.update(|status| status.drill_progress = Some(one_line(line)));
                    }
                };
                drill(
                    &shared,
                    &folder,
                    archived,
                    &DrillContext { cluster: folder.cluster, report, is_cancelled },
                )
            });
            self.drill_job =
                Some(job.inspect_err(|_| self.shared.update(|status| status.drill_progress = None))?);
        }
        Ok(())
    }
}

/// Runs a drill, which must get to the entry `archived`, and archives its result. After a pass, deletes what is
/// older than the retention.
fn drill(shared: &Shared, folder: &Folder, archived: u64, context: &DrillContext<'_>) -> Drill {
    let begun = Instant::now();
    let verdict = match (shared.driller)(context) {
        Verdict::Passed { index, .. } if index < archived => Verdict::Failed {
            reason: format!(
                "the archive ends with entry {index}, but the leader has uploaded entry {archived}"
            ),
            broken_after_ms: None,
        },
        verdict => verdict,
    };
    let drill = result_of(verdict.clone(), shared.now_ms(), millis(begun.elapsed()));
    if context.is_cancelled.load(Ordering::Relaxed) {
        return drill;
    }
    let Drill { duration_ms, keys, reason, .. } = &drill;
    match drill.outcome {
        DrillOutcome::Passed => tracing::info!(duration_ms, keys, "the drill has restored the archive"),
        DrillOutcome::Failed => tracing::error!(%reason, "the drill has failed; uploading a base"),
        DrillOutcome::Skipped => tracing::warn!(%reason, "the drill was skipped"),
    }
    if let Err(error) = folder.write_drill(&drill) {
        tracing::warn!(%error, "cannot archive the result of the drill");
    }
    if let (Verdict::Passed { base_index, .. }, Some(keep)) = (verdict, shared.schedule.keep) {
        (context.report)("deleting old objects");
        match folder.expire(drill.ended_ms.saturating_sub(millis(keep)), base_index) {
            Ok(0) => {}
            Ok(objects) => tracing::info!(objects, "deleted what is older than --archive-keep-days"),
            Err(error) => {
                tracing::warn!(%error, "cannot delete old objects; will retry after the next drill")
            }
        }
    }
    drill
}

fn result_of(verdict: Verdict, ended_ms: u64, duration_ms: u64) -> Drill {
    let (outcome, keys, reason, broken_after_ms) = match verdict {
        Verdict::Passed { keys, .. } => (DrillOutcome::Passed, keys, String::new(), None),
        Verdict::Failed { reason, broken_after_ms } => {
            (DrillOutcome::Failed, 0, one_line(&reason), broken_after_ms)
        }
        Verdict::Skipped(reason) => (DrillOutcome::Skipped, 0, one_line(&reason), None),
    };
    Drill { outcome, ended_ms, duration_ms, keys, reason, broken_after_ms }
}

fn conflict_file(shared: &Shared) -> PathBuf {
    shared.node.data_dir().root().join(CONFLICT_FILE)
}

/// The conflict that this node has found at the same location earlier.
fn remembered_conflict(shared: &Shared) -> Option<Error> {
    let content = std::fs::read_to_string(conflict_file(shared)).ok()?;
    let object = content.strip_prefix(&format!("{}\n", shared.archive.location))?;
    Some(Error::Conflict(one_line(object)))
}
