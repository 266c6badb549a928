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

mod idle;
mod window;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use vaylix_engine::state::{StateDigest, StateView};
use vaylix_engine::wal::RecordId;
use vaylix_settings::timestamp;

use self::window::Past;
use crate::archiver::{Backoff, Phase, Shared};
use crate::error::{Error, Result};
use crate::folder::{Chain, Folder, LOG, Meta, Object, ObjectHead};
use crate::job::Job;
use crate::limits::{
    BASE_AFTER_BYTES, BASE_AFTER_MS, CHECK_INTERVAL, LOG_BYTES_MAX, LOG_ENTRIES_MAX, OBJECT_COST_BYTES,
    PART_BYTES, PART_BYTES_MIN,
};
use crate::moment::{FUTURE_MS, OFFSET_IGNORED_MS, Setback, clock_offset_ms};
use crate::origin::{missed_writes, origin_of};
use crate::ownership::Ownership;
use crate::restore::is_change;
use crate::shown_time;
use crate::survey::{End, Tail};

/// The archive during one leadership of this node.
pub(crate) struct Uploader {
    shared: Arc<Shared>,
    folder: Folder,
    ownership: Ownership,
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
    /// Whether a flush has found that damage in an object. The next drill is then to fail for it.
    is_unreported: bool,
    /// If that damage is in the log: the last time before it.
    broken_after_ms: Option<u64>,
    /// The log object that ends at `end`.
    last_log: Option<Object>,
    /// The sizes of log objects and of the parts of bases. They shrink when the store refuses them.
    log_bytes_max: usize,
    part_bytes: usize,
    /// The wall clock at the last upload of any leader, and the last time that it went back.
    written_ms: u64,
    setback: Option<Setback>,
    /// The last idle mark, and when the next one is due.
    mark: Option<ObjectHead>,
    mark_due: Instant,
    base_job: Option<Job<Result<u64>>>,
    /// The last base has failed: why, when the next may begin, and the pauses.
    base_failure: Option<(Error, Instant, Backoff)>,
    past: Past,
}

impl Uploader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let folder = shared.archive.folder(shared.node.identity().cluster);
        let now_ms = shared.now_ms();
        shared.published.send_modify(|published| {
            published.status.phase = Phase::Starting;
            published.pending_since_ms = now_ms;
        });
        let ownership = Ownership::new(shared.clone());
        Self {
            conflict: ownership.remembered_conflict(),
            ownership,
            mark_due: Instant::now() + shared.schedule.idle_interval,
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
            is_unreported: false,
            broken_after_ms: None,
            last_log: None,
            log_bytes_max: LOG_BYTES_MAX,
            part_bytes: PART_BYTES,
            written_ms: 0,
            setback: None,
            mark: None,
            base_job: None,
            base_failure: None,
            past: Past::default(),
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
            (self.base_job, self.past.drill_job) = (None, None);
            self.shared.update(|status| (status.base_uploaded_bytes, status.drill_progress) = (None, None));
            self.conflict = Some(Error::Conflict(object.clone()));
            self.ownership.remember_conflict(object);
        }
        self.publish();
        attempt
    }

    fn work(&mut self, is_flush: bool) -> Result<()> {
        self.collect_jobs();
        if is_flush {
            self.refreshed = None;
            if let Some((_, retry_at, _)) = &mut self.base_failure {
                *retry_at = Instant::now();
            }
            // Without a base, the flush waits for the outcome of the next one.
            if !self.is_restorable() {
                self.base_failure = None;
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
            let tail = self.folder.tail(base.last.index)?;
            self.repair_hole(&tail)?;
            self.repair_damage(&tail)?;
        }
        let uploaded = self.probe().and_then(|()| self.upload(is_flush));
        // Also after a failure of the store: only the retention after a drill frees one that is full.
        if uploaded.as_ref().err().is_none_or(Error::is_of_store) {
            let maintained = self.maintain(uploaded.is_err());
            return uploaded.and(maintained);
        }
        uploaded
    }

    fn upload(&mut self, is_flush: bool) -> Result<()> {
        let before = self.end.map(|end| end.index);
        self.upload_log(false)?;
        // In a second pass: while the view for a base is held, writes copy what they change.
        if self.is_base_due(self.shared.node.applied_index(), self.shared.now_ms()) {
            self.upload_log(true)?;
        }
        let is_idle = self.is_restorable() && self.end.map(|end| end.index) == before;
        if is_idle && (is_flush || self.mark_due <= Instant::now()) {
            self.mark_idle()?;
        }
        Ok(())
    }

    fn probe(&mut self) -> Result<()> {
        if !self.is_probed {
            if !self.shared.memory().facts().is_used {
                self.folder.archive.store.create_folder(&self.folder.cluster.to_string())?;
            }
            self.folder.probe()?;
            self.is_probed = true;
        }
        Ok(())
    }

    /// The clocks for the head of an object that is uploaded now.
    fn dated_meta(&mut self) -> Meta {
        let wall_ms = timestamp::now_ms();
        let clock_offset_ms = clock_offset_ms(wall_ms, self.shared.now_ms());
        if wall_ms + OFFSET_IGNORED_MS < self.written_ms {
            let index = self.end.map_or(0, |end| end.index);
            self.setback = Some(Setback { index, wall_ms });
        }
        self.written_ms = wall_ms;
        self.mark_due = Instant::now() + self.shared.schedule.idle_interval;
        Meta { written_ms: Some(wall_ms), clock_offset_ms, setback: self.setback, ..Meta::default() }
    }

    /// What can wait for the upload of the log.
    fn maintain(&mut self, is_behind: bool) -> Result<()> {
        if self.refreshed.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL) {
            self.refresh()?;
        }
        self.read_past()?;
        self.start_drill_if_due(is_behind)
    }

    /// Uploads the rest once more: when all nodes stop, no leader follows.
    pub(crate) fn step_down(mut self) {
        (self.base_job, self.past.drill_job) = (None, None);
        let is_working = self.shared.published.borrow().status.phase == Phase::Archiving;
        if is_working
            && !self.shared.node.is_quarantined()
            && let Err(error) = self.upload_log(false)
        {
            tracing::debug!(%error, "the next leader will archive the remaining entries");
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

    /// Records that the archive lacks no entry before this time, unless it lacks a base.
    fn set_pending_since(&self, time_ms: u64) {
        if self.is_restorable() {
            self.shared.published.send_modify(|published| published.pending_since_ms = time_ms);
        }
    }

    /// Finds the end of the archive, and checks that this cluster has written it.
    fn locate(&mut self) -> Result<()> {
        self.is_located = false;
        self.shared.learn_of_use();
        let mark = self.folder.last_mark()?;
        let bases = self.list_bases()?;
        let base = self.read_newest(&bases)?;
        let tail = self.folder.tail(base.map_or(0, |base| base.number))?;
        let mut last = base.and(self.base()).cloned();
        if let Some(head) = &last {
            self.ownership.require_own(head, &[])?;
        }
        (self.is_tail_damaged, self.last_log) = (false, None);
        for object in tail.last.iter().rev() {
            match self.folder.read_log(object) {
                Ok((head, records)) => {
                    self.ownership.require_own(&head, &records)?;
                    self.last_log = Some(object.clone());
                    last = last.filter(|base| base.last.index >= head.last.index).or(Some(head));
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
        let mut end = None;
        if let Some(last) = &last {
            self.ownership.require_heir(last, mark.as_ref())?;
            self.written_ms = last.meta.written_ms.unwrap_or(0);
            self.setback = last.meta.setback.or(self.setback);
            end = Some(End::of(last));
        }
        // Times from the future come from a start with a wrong clock.
        let now_ms = self.shared.now_ms();
        if let Some(end) = end.as_mut().filter(|end| end.time_ms > now_ms + FUTURE_MS) {
            end.time_ms = self.shared.node.applied_state().map_or(0, |(_, state)| state.time_ms());
        }
        self.mark = mark.filter(|mark| mark.time_ms <= now_ms + FUTURE_MS);
        self.base_bytes = base.map_or(0, |base| base.size_bytes);
        (self.log_objects, self.log_bytes) =
            (tail.after.len() as u64, tail.after.iter().map(|(_, bytes)| bytes).sum());
        (self.end, self.is_located, self.refreshed) = (end, true, Some(Instant::now()));
        self.repair_hole(&tail)
    }

    /// Lists the bases. A directory that has lost the whole folder is more likely a mount that is missing.
    fn list_bases(&self) -> Result<Vec<Object>> {
        let bases = self.folder.bases()?;
        let mut memory = self.shared.memory();
        if bases.is_empty() && memory.facts().is_used {
            self.folder.archive.store.require_folder(&self.folder.cluster.to_string())?;
        }
        memory.change(|facts| facts.is_used |= !bases.is_empty());
        Ok(bases)
    }

    /// Has a base follow if the log after the newest one lacks an object.
    fn repair_hole(&mut self, tail: &Tail) -> Result<()> {
        let Some(base) = self.base().filter(|_| !self.needs_repair) else { return Ok(()) };
        if let Some((time_ms, error)) = self.folder.find_hole(base, tail)? {
            self.repair_after(time_ms, &error);
        }
        Ok(())
    }

    /// The same if one of its last objects is damaged. Only a drill reads all of them.
    fn repair_damage(&mut self, tail: &Tail) -> Result<()> {
        if self.needs_repair {
            return Ok(());
        }
        let Some(base) = self.base() else { return Ok(()) };
        let index = base.last.index;
        let mut time_ms = base.time_ms;
        for object in tail.last.iter().filter(|object| object.number > index) {
            match self.folder.read_log(object) {
                Ok((head, _)) => time_ms = head.time_ms,
                Err(error @ Error::Damaged { .. }) => {
                    self.repair_after(time_ms, &error);
                    self.is_unreported = true;
                    break;
                }
                // An object that cannot be read now is left to the drill.
                Err(error) if error.is_of_object() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Has a base follow, because no restore gets beyond this time.
    fn repair_after(&mut self, time_ms: u64, error: &Error) {
        tracing::error!(%error, after = shown_time(time_ms), "the archive has a gap; uploading a base snapshot");
        (self.needs_repair, self.is_repairing, self.broken_after_ms) = (true, false, Some(time_ms));
        self.shared.update(|status| status.gaps += 1);
    }

    /// Reads the head of the newest of `bases` that is intact, and forgets those that are gone or damaged.
    fn read_newest<'b>(&mut self, bases: &'b [Object]) -> Result<Option<&'b Object>> {
        self.bases.retain(|name, _| bases.binary_search_by(|base| base.name.cmp(name)).is_ok());
        let now = (self.shared.node.applied_index(), self.shared.now_ms());
        self.past.expect(Vec::new());
        for (at, base) in bases.iter().enumerate().rev() {
            match self.folder.head(base) {
                Ok(head) => {
                    self.bases.insert(base.name.clone(), head);
                    let unknown = bases[..at].iter().filter(|older| !self.bases.contains_key(&older.name));
                    self.past.expect(unknown.cloned().collect());
                    return Ok(Some(base));
                }
                // No base that this node takes now would sort after one from the future.
                Err(Error::Damaged { .. }) if (base.number, base.time_ms) > now => {}
                Err(error @ Error::Damaged { .. }) => {
                    tracing::warn!(%error, "the newest base snapshot is damaged");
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
        let bases = self.list_bases()?;
        let is_base_gone = known.as_ref().is_some_and(|name| !bases.iter().any(|base| base.name == *name));
        if is_base_gone || !self.last_log.as_ref().map_or(Ok(true), |object| self.folder.has(object))? {
            tracing::warn!("the archive has lost its newest objects: uploading their entries again");
            self.gap_from_ms = self.end.map(|end| end.time_ms);
            self.locate()?;
            self.shared.wake();
        }
        if let Some((newest, head)) = self.read_newest(&bases)?.zip(self.base())
            && known.as_ref() != Some(&newest.name)
        {
            self.ownership.require_own(head, &[])?;
        }
        self.refreshed = Some(Instant::now());
        Ok(())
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
            tracing::info!(index = last.index, "starting a new log in the archive");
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
            match self.shared.node.read_log(first, last.min(end.index + LOG_ENTRIES_MAX), self.log_bytes_max)
            {
                Ok(Some(records)) if records.first().is_some_and(|record| record.id.index == first) => {
                    records
                }
                Ok(Some(_)) => return Err(Error::Store(format!("the log of this node lacks entry {first}"))),
                Err(error) if error.is_transient() => return Err(Error::Store(error.to_string())),
                lost => {
                    let cause =
                        lost.err().map_or("the log was purged before it was uploaded".into(), |error| {
                            error.to_string()
                        });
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
        let meta = Meta { chain: end.chain, ordinal, digest, ..self.dated_meta() };
        let bytes: usize = records.iter().map(|record| record.body.len()).sum();
        // Before the request, whose answer may be lost.
        self.shared.memory().change(|facts| facts.witness(records[records.len() - 1].id));
        match self.folder.write_log(&records, time_ms, meta) {
            Ok(true) => {
                self.end = Some(End { index, time_ms, ordinal, ..end });
                self.last_log = Some(self.folder.log_object(first, 0));
                self.log_objects += 1;
                self.log_bytes += bytes as u64;
                return Ok(());
            }
            Ok(false) => {}
            Err(error @ Error::TooLarge(_)) if records.len() > 1 => {
                tracing::warn!(%error, "uploading smaller objects");
                self.log_bytes_max = self.log_bytes_max.min(bytes) / 2;
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        self.locate()?;
        match self.end {
            Some(found) if found.index > end.index => {}
            _ if self.is_tail_damaged => {
                self.leave_gap(end, "a damaged object already uses the next object name")
            }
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
            "the archive has a gap, which no restore can cross: {cause}; uploading a base snapshot"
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
            || is_worth_a_base(self.log_objects, self.log_bytes, self.base_bytes)
            || index > base.last.index && now_ms.abs_diff(base.time_ms) >= BASE_AFTER_MS
    }

    fn start_base(&mut self, last: RecordId, time_ms: u64, end: End, state: StateView) -> Result<()> {
        // Two bases of one entry differ in their times. A time from a wrong clock is not handed on.
        let before =
            self.base().filter(|base| base.last.index == last.index || base.time_ms <= time_ms + FUTURE_MS);
        let time_ms = time_ms.max(before.map_or(0, |base| base.time_ms + 1));
        // A cluster that 0.12 has rebuilt has its origin in its bases only.
        let origin = origin_of(&state).or_else(|| self.base().and_then(|base| base.meta.origin.clone()));
        if let (None, Some(origin)) = (self.base(), &origin)
            && let Some(missed) = missed_writes(&self.folder.archive, origin)?
        {
            tracing::warn!("{missed}");
            self.shared.update(|status| status.missed_writes = Some(missed));
        }
        self.shared.memory().change(|facts| facts.witness(last));
        let (is_repair, broken_after_ms) = (self.needs_repair, self.broken_after_ms);
        let meta = Meta {
            chain: end.chain,
            ordinal: end.ordinal,
            origin,
            is_repair,
            is_unreported: self.is_unreported,
            broken_after_ms,
            ..self.dated_meta()
        };
        // Until this base is there, no new write is safe.
        let pause_factor = if self.is_restorable() { 1.0 } else { 0.0 };
        let (shared, folder) = (self.shared.clone(), self.folder.clone());
        let part_bytes = self.part_bytes;
        let job = Job::start("vaylix-base", self.shared.wake.clone(), move |throttle, is_cancelled| {
            let pace = |uploaded| {
                if is_cancelled.load(Ordering::Relaxed) {
                    return Err(io::Error::other("this node is no longer the leader"));
                }
                shared.update(|status| status.base_uploaded_bytes = Some(uploaded));
                throttle.pause_if_busy(pause_factor);
                Ok(())
            };
            let written = folder.write_base((last, time_ms), state, meta, part_bytes, &pace);
            if let Ok(bytes) = written {
                tracing::info!(
                    index = last.index,
                    time = shown_time(time_ms),
                    bytes,
                    "archived a base snapshot"
                );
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
                        self.is_unreported = false;
                    }
                }
                Err(mut error) => {
                    if let Error::TooLarge(problem) = &mut error {
                        self.part_bytes = PART_BYTES_MIN;
                        problem.push_str(
                            ": base snapshots are uploaded in requests of 5 MiB, so raise the gateway's \
                                 request size limit",
                        );
                    }
                    self.base_failure = Some((error, Instant::now() + backoff.next(), backoff));
                }
            }
        }
        self.collect_drill();
    }
}

/// Whether a restore would spend more on this log than on loading a base of this size.
fn is_worth_a_base(log_objects: u64, log_bytes: u64, base_bytes: u64) -> bool {
    log_bytes.max(log_objects * OBJECT_COST_BYTES) > base_bytes.max(BASE_AFTER_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_base_waits_for_more_objects() {
        const OBJECTS_A_DAY: u64 = 86_400;
        let is_due = |objects, base_bytes| is_worth_a_base(objects, objects * 100, base_bytes);
        assert!(!is_due(9_999, 1_000) && is_due(10_000, 1_000));
        assert!(!is_due(39_999, 1 << 30) && is_due(40_000, 1 << 30));
        assert!(!is_due(OBJECTS_A_DAY, 8 << 30), "one write a second adds no base to the daily one");
        assert!(is_worth_a_base(2_000, 9 << 30, 8 << 30), "the log is larger than the base");
    }
}
