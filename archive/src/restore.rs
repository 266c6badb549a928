//! Restores a state in memory, from the store alone: a base, and then the log, through the engine's own `apply`.
//!
//! Every digest in the objects and every check in the log is compared. A restore never crosses a gap, and never
//! ends before entries that the archive is known to have had: either would look like a success.

use std::ops::ControlFlow;

use vaylix_consensus::{ClusterId, RaftContent};
use vaylix_engine::content::Content as _;
use vaylix_engine::op::Op;
use vaylix_engine::progress::{Progress, ProgressTracker};
use vaylix_engine::read_ahead;
use vaylix_engine::sequence::Sequence;
use vaylix_engine::state::{Outcome, State, StateView, UsedKeys};
use vaylix_engine::wal::Record;
use vaylix_proto::Reply;

use crate::error::{Error, Result};
use crate::folder::{Chain, Folder, LOG, Object, ObjectHead, fetched_at_once};
use crate::inspection::Inspection;
use crate::limits::{LOG_ENTRIES_MAX, OBJECT_BYTES_MAX};
use crate::moment::{Clock, Moment, Setback};
use crate::shown_time;

/// A dry run reads at most about this many log objects.
const DRY_RUN_OBJECTS_MAX: usize = 32;

/// How much of a restore is done.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    Full,
    /// Makes the same choices, but reads only the head of the base and the log objects near the wanted time. Whatever
    /// fails here fails in a full restore too. The resulting state is empty.
    DryRun,
}

/// Which keys a drill holds in memory. Either way, it reads all keys and compares the digests of the whole state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held {
    /// All of them.
    AllKeys,
    /// Those that the log after the newest base uses. [`Restored::state`] lacks the others.
    UsedKeys,
}

/// A restored state.
pub struct Restored {
    /// The cluster that had the state.
    pub cluster: ClusterId,
    /// The state.
    pub state: StateView,
    /// Its last log entry.
    pub index: u64,
    /// The time of its last change, or that of its base if that is later, in milliseconds since 1970.
    pub time_ms: u64,
    /// The time of the log that was asked for, by which keys have expired; without one, that of the last change.
    pub expiry_ms: u64,
    /// The last entry of the base that the restore began with.
    pub base_index: u64,
    /// The digests that it has compared.
    pub digests: u64,
    /// Whether the archive ends before the time that was asked for.
    pub ends_early: bool,
}

/// What a drill has found.
pub struct Verification {
    /// The newest state.
    pub newest: Result<Restored>,
    /// The objects before the newest base; `None` if the store has failed.
    pub inspection: Option<Inspection>,
}

impl Folder {
    /// The state before the first change after `at`; without that, the newest state.
    ///
    /// # Errors
    /// [`Error::Unavailable`] or [`Error::Broken`] with the times that can be restored; what is wrong with
    /// the newest base, if no base can be read; that of the store.
    pub fn restore(&self, at: Option<Moment>, tracker: &ProgressTracker) -> Result<Restored> {
        self.replay(at, Depth::Full, tracker)
    }

    pub(crate) fn replay(
        &self,
        at: Option<Moment>,
        depth: Depth,
        tracker: &ProgressTracker,
    ) -> Result<Restored> {
        let bases = self.bases()?;
        let newest = bases.last().ok_or_else(|| self.without_base())?;
        let mut target = Target { at, depth, setbacks: Vec::new(), mark: self.last_mark()? };
        let mut times: Vec<u64> = bases.iter().map(|base| base.time_ms).collect();
        if let Some(at) = at {
            let heads = self.heads(&bases)?;
            for (time_ms, head) in times.iter_mut().zip(&heads) {
                *time_ms = at.read(*time_ms, head.as_ref().map_or(0, |head| head.meta.clock_offset_ms));
            }
            let last = self.last_head(newest.number)?;
            target.setbacks =
                heads.iter().flatten().chain(&last).filter_map(|head| head.meta.setback).collect();
            target.setbacks.retain(|setback| setback.wall_ms <= at.ms);
        }
        let mut unusable = None;
        for (base, _) in bases.iter().zip(&times).rev().filter(|(_, ms)| at.is_none_or(|at| **ms <= at.ms)) {
            let mut replay = match Replay::begin(self, base, &target, None, tracker) {
                Ok(replay) => replay,
                Err(error) if error.is_of_object() => {
                    tracing::warn!(%error, "cannot use a base snapshot: trying an older one");
                    unusable.get_or_insert(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            if let Some(fork_ms) = self.fork_before(replay.chain, &bases)? {
                let problem = format!(
                    "two copies of the cluster have written to this archive, and the newest base snapshot \
                     may belong to the wrong one: specify a restore time; times before {} belong to the \
                     first copy",
                    shown_time(fork_ms)
                );
                match at {
                    None => return Err(Error::Unavailable(problem)),
                    Some(_) => tracing::warn!("{problem}"),
                }
            }
            if depth == Depth::DryRun {
                let last = bases.iter().zip(&times).rfind(|(_, ms)| at.is_none_or(|at| **ms <= at.ms));
                let next = bases.iter().find(|next| last.is_some_and(|(last, _)| next.number > last.number));
                replay.skip_ahead(next.map_or(u64::MAX, |next| next.number))?;
            }
            // An older base would need the same log objects.
            let ended = replay.run(newest.number);
            return replay.finish(ended, &bases, unusable);
        }
        Err(unusable.unwrap_or_else(|| {
            Error::Unavailable(format!(
                "{} is before the oldest base snapshot: the archive can restore from {} onwards",
                shown_time(at.map_or(0, |at| at.ms)),
                shown_time(times[0])
            ))
        }))
    }

    /// Inspects the objects before the newest base, from where the last drill has ended. Then restores the newest
    /// state by the longest way that proves the newest base too: from the base before it, if the log connects them.
    /// With [`Held::UsedKeys`], it begins at the newest base, because a shorter log uses fewer keys.
    #[must_use]
    pub fn verify(&self, held: Held, tracker: &ProgressTracker) -> Verification {
        let inspect = || {
            let earlier = self.drills(u64::MAX)?.ledger.inspection;
            loop {
                let bases = self.bases()?;
                let inspection = self.inspect(&bases, &earlier, tracker)?;
                // The retention of the leader may have deleted objects meanwhile.
                if inspection.damage.is_empty() || self.bases()?.first() == bases.first() {
                    return Ok((inspection, bases));
                }
            }
        };
        match inspect() {
            Ok((mut inspection, bases)) => {
                let newest = self.verify_newest(&bases, held, &mut inspection, tracker);
                Verification { newest, inspection: Some(inspection) }
            }
            Err(error) => Verification { newest: Err(error), inspection: None },
        }
    }

    fn verify_newest(
        &self,
        bases: &[Object],
        held: Held,
        inspection: &mut Inspection,
        tracker: &ProgressTracker,
    ) -> Result<Restored> {
        let (newest, older) = bases.split_last().ok_or_else(|| self.without_base())?;
        let mut progress = Progress::bytes("checking the base snapshot", newest.size_bytes).on(tracker);
        let head = self.check_base(newest, &mut progress).inspect_err(|error| {
            if error.is_of_object() {
                inspection.add_lost_base(newest, error);
            }
        })?;
        if held == Held::UsedKeys {
            return self.verify_used_keys(newest, bases, tracker);
        }
        let is_connected = |base: &&Object| {
            let is_whole = inspection.damage_of(&base.name).is_none();
            is_whole && !head.meta.is_repair && head.meta.chain.after <= base.number
        };
        let first = older.last().filter(is_connected).unwrap_or(newest);
        let target = Target { at: None, depth: Depth::Full, setbacks: Vec::new(), mark: self.last_mark()? };
        let mut replay = Replay::begin(self, first, &target, None, tracker)?;
        replay.passes = Some((newest, head));
        let ended = replay.compare_passed_base().and_then(|()| replay.run(newest.number));
        replay.finish(ended, bases, None)
    }

    /// Reads the log after `base` twice: to learn which keys it uses, and to apply it to those keys.
    fn verify_used_keys(
        &self,
        base: &Object,
        bases: &[Object],
        tracker: &ProgressTracker,
    ) -> Result<Restored> {
        let mark = self.last_mark()?;
        let target = Target { at: None, depth: Depth::DryRun, setbacks: Vec::new(), mark: mark.clone() };
        let mut survey = Replay::begin(self, base, &target, None, tracker)?;
        survey.used = Some(UsedKeys::default());
        let ended = survey.run(base.number);
        let used = survey.used.take();
        let last_index = survey.index;
        survey.finish(ended, bases, None)?;

        let target = Target { at: None, depth: Depth::Full, setbacks: Vec::new(), mark };
        let mut replay = Replay::begin(self, base, &target, used.as_ref(), tracker)?;
        drop(used);
        replay.last_index = last_index;
        let ended = replay.run(base.number);
        // A failed drill marks a gap in the archive, so only a restore of all keys may decide that.
        if let Err(error) = &ended
            && replay.has_diverged
        {
            return Err(Error::Refused(format!(
                "{error}, in a drill that lacked the memory for all keys: run `vaylix archive verify` on \
                 another machine"
            )));
        }
        replay.finish(ended, bases, None)
    }

    /// The time of the first base of `chain`, if the chain before it has a later change. That happens when a copy
    /// of a data directory has purged its log, and 0.12 takes the archive for its own.
    fn fork_before(&self, chain: Chain, bases: &[Object]) -> Result<Option<u64>> {
        let (earlier, own) = bases.split_at(bases.partition_point(|base| base.number < chain.after));
        let Some((earlier, first)) = earlier.last().zip(own.first()) else { return Ok(None) };
        let mut last = None;
        self.list(LOG, earlier.number + 1, |page| {
            let is_end = page.last().is_some_and(|object| object.number > chain.after);
            last = page.into_iter().rfind(|object| object.number <= chain.after).or(last.take());
            Ok(if is_end { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        let records = match last.map(|object| self.read_log(&object)) {
            Some(Ok((_, records))) => records,
            Some(Err(error)) if !error.is_of_object() => return Err(error),
            _ => return Ok(None),
        };
        let is_later = |record: &Record| {
            record.id.index <= first.number && record.time_ms > first.time_ms && is_change(record)
        };
        Ok(records.iter().any(is_later).then_some(first.time_ms))
    }

    pub(crate) fn without_base(&self) -> Error {
        Error::Unavailable(format!(
            "{} has no base snapshot of cluster {}",
            self.archive.location, self.cluster
        ))
    }
}

/// Where a replay is to end.
struct Target {
    at: Option<Moment>,
    depth: Depth,
    /// The times that the wall clock went back to before `at`.
    setbacks: Vec<Setback>,
    /// The last idle mark. It is read before the log is listed, so the log has its entry.
    mark: Option<ObjectHead>,
}

impl Target {
    /// A time of the log with this offset, by the clock that selects the state.
    fn read(&self, time_ms: u64, offset_ms: i64) -> u64 {
        self.at.map_or(time_ms, |at| at.read(time_ms, offset_ms))
    }

    /// The offset, if the two clocks disagree about such a time.
    fn dispute(&self, time_ms: u64, offset_ms: i64) -> Option<i64> {
        self.at.is_some_and(|at| at.is_disputed(time_ms, offset_ms)).then_some(offset_ms)
    }

    /// A setback after this entry: the wall clock has shown the wanted time once more.
    fn setback_after(&self, index: u64) -> Option<&Setback> {
        self.setbacks.iter().find(|setback| setback.index >= index)
    }

    /// Whether the mark shows that no change up to the wanted time follows the entry `index`.
    fn is_idle_after(&self, index: u64) -> bool {
        let (Some(at), Some(mark)) = (self.at, &self.mark) else { return false };
        let offset_ms = mark.meta.clock_offset_ms;
        mark.last.index <= index
            && (at.ms <= at.read(mark.time_ms, offset_ms) || at.is_disputed(mark.time_ms, offset_ms))
    }
}

/// A state on its way along the log. Its times are by the clock of its target.
struct Replay<'a> {
    folder: &'a Folder,
    base: &'a Object,
    chain: Chain,
    base_ms: u64,
    tracker: &'a ProgressTracker,
    state: State,
    /// The last applied entry.
    index: u64,
    /// No object after this entry is applied. A partial state lacks the keys for later uploads.
    last_index: u64,
    /// If set, a dry run collects the keys that the log uses.
    used: Option<UsedKeys>,
    /// The time of the last applied change, or that of the base.
    changed_ms: u64,
    target: &'a Target,
    /// The offset of the wall clock at the last change before the target.
    offset_ms: i64,
    /// That offset, if the two clocks disagree about a change beside the target.
    dispute: Option<i64>,
    /// A setback after the first change beyond the target.
    setback: Option<Setback>,
    /// The state at the target and its time, once a later change is found. The replay goes on to the next digest.
    reached: Option<(StateView, u64)>,
    /// A later base, which the state must equal when it gets there.
    passes: Option<(&'a Object, ObjectHead)>,
    /// The latest time before any state that a digest contradicts.
    trusted_ms: u64,
    has_diverged: bool,
    digests: u64,
}

impl<'a> Replay<'a> {
    fn begin(
        folder: &'a Folder,
        base: &'a Object,
        target: &'a Target,
        used: Option<&UsedKeys>,
        tracker: &'a ProgressTracker,
    ) -> Result<Self> {
        let (view, head) = match target.depth {
            Depth::Full => {
                let mut progress = Progress::bytes("loading the base snapshot", base.size_bytes).on(tracker);
                folder.load_base(base, used, &mut progress)?
            }
            Depth::DryRun => (StateView::default(), folder.head(base)?),
        };
        let index = view.applied().map_or(head.last.index, Sequence::get);
        let state = State::from_root(view);
        state.reader().history().set_bytes_max(0);
        let offset_ms = head.meta.clock_offset_ms;
        let base_ms = target.read(base.time_ms, offset_ms);
        Ok(Self {
            folder,
            base,
            chain: head.meta.chain,
            base_ms,
            tracker,
            state,
            index,
            last_index: u64::MAX,
            used: None,
            changed_ms: base_ms,
            target,
            offset_ms,
            dispute: target.dispute(base.time_ms, offset_ms),
            setback: None,
            reached: None,
            passes: None,
            trusted_ms: base_ms,
            has_diverged: false,
            digests: 1,
        })
    }

    /// Moves a dry run close to the first log object that is unreadable or after the target, at most to the entry `last`.
    fn skip_ahead(&mut self, last: u64) -> Result<()> {
        let mut objects = Vec::new();
        self.folder.list(LOG, self.index + 1, |page| {
            let is_end = page.last().is_some_and(|object| object.number > last);
            objects.extend(page.into_iter().filter(|object| object.number <= last));
            Ok(if is_end { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;

        let mut rest = &objects[..];
        while rest.len() > DRY_RUN_OBJECTS_MAX {
            let (first_half, second_half) = rest.split_at(rest.len() / 2);
            let head = self.folder.heads(&second_half[..1])?.into_iter().flatten().next();
            let time_ms = head.map(|head| self.target.read(head.time_ms, head.meta.clock_offset_ms));
            rest = first_half;
            if let Some(time_ms) = time_ms.filter(|time_ms| self.target.at.is_none_or(|at| *time_ms <= at.ms))
            {
                rest = second_half;
                self.index = second_half[0].number - 1;
                self.changed_ms = time_ms;
                self.dispute = None;
            }
        }
        Ok(())
    }

    /// Applies the log until the time is reached or the log ends, which must not be before the entry `newest_base`,
    /// nor before that of the idle mark.
    fn run(&mut self, newest_base: u64) -> Result<()> {
        let last_min = newest_base.max(self.target.mark.as_ref().map_or(0, |mark| mark.last.index));
        let mut is_gap = self.apply_log(self.index.saturating_sub(LOG_ENTRIES_MAX))?;
        // A listing can miss an object that is created meanwhile, and have the next one.
        while is_gap {
            let before = self.index;
            is_gap = self.apply_log(before + 1)?;
            if self.index == before {
                break;
            }
        }
        if is_gap || self.reached.is_none() && self.index < last_min {
            return Err(self.folder.log_object(self.index + 1, 0).missing());
        }
        Ok(())
    }

    /// Applies the log objects from the name `first` on. Returns whether it has stopped at a gap.
    fn apply_log(&mut self, first: u64) -> Result<bool> {
        let mut is_gap = false;
        self.folder.list(LOG, first, |page| {
            let start = page.iter().rposition(|object| object.number <= self.index + 1).unwrap_or(0);
            let (mut rest, before) = (&page[start..], self.index);
            let total = rest.last().map_or(0, |last| last.number.saturating_sub(before));
            let mut progress = Progress::entries("applying the log", total).on(self.tracker);
            while !rest.is_empty() {
                let (batch, later) = rest.split_at(fetched_at_once(rest));
                rest = later;
                let folder = self.folder;
                let fetched = batch.iter().zip(folder.fetch(batch, OBJECT_BYTES_MAX)?);
                let decoded = fetched.map(|(object, content)| (object, folder.decode_log(object, content)));
                let applied = read_ahead("archive-read", decoded, |decoded| {
                    for (object, log) in decoded {
                        if object.number > self.last_index {
                            return Ok(ControlFlow::Break(()));
                        }
                        is_gap = object.number > self.index + 1;
                        if is_gap || self.apply_object(object, log)?.is_break() {
                            return Ok(ControlFlow::Break(()));
                        }
                        progress.reach((self.index - before).min(total));
                    }
                    Ok::<_, Error>(ControlFlow::Continue(()))
                });
                if applied
                    .map_err(|error| Error::Store(format!("cannot start a thread: {error}")))??
                    .is_break()
                {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(is_gap)
    }

    /// Breaks when a digest has confirmed the way to the wanted time.
    fn apply_object(
        &mut self,
        object: &Object,
        log: Result<(ObjectHead, Vec<Record>)>,
    ) -> Result<ControlFlow<()>> {
        let (head, records) = match log {
            // If it had entries that are needed, the next object shows the gap.
            Err(_) if object.number <= self.index => return Ok(ControlFlow::Continue(())),
            decoded => decoded?,
        };
        for record in &records {
            if record.id.index > self.index {
                self.apply_record(object, record, head.meta.clock_offset_ms)?;
            }
        }
        if self.target.depth == Depth::Full {
            if head.last.index != self.index || head.meta.digest.is_empty() {
                return Ok(ControlFlow::Continue(()));
            }
            self.compare(object, &head)?;
        }
        Ok(if self.reached.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    fn apply_record(&mut self, object: &Object, record: &Record, offset_ms: i64) -> Result<()> {
        if self.target.depth == Depth::DryRun {
            if let Ok(Some(batch)) = RaftContent.batch(record) {
                if let Some(used) = &mut self.used {
                    used.add(&batch);
                }
                self.meet_change(record, offset_ms);
            }
            self.index = record.id.index;
            return Ok(());
        }

        let at = self.state.applied().map_or(Sequence::FIRST, Sequence::next);
        let batch = RaftContent.batch(record);
        match batch.map_err(|error| {
            object.damaged(format!("was written by a newer release ({})", error.message()))
        })? {
            // Entries without operations have the time of one node's clock.
            None => self.state.skip(at),
            Some(batch) => {
                self.meet_change(record, offset_ms);
                let outcomes = self.state.apply(at, &batch);
                let has_failed = |(op, outcome): (&Op<'_>, &Outcome)| {
                    matches!(op, Op::Check { .. }) && *outcome == Outcome::Reply(Reply::Bool(false))
                };
                if batch.ops.iter().zip(&outcomes).any(has_failed) {
                    self.has_diverged = true;
                    return Err(
                        object.damaged(format!("produces a state that fails the digest check in entry {at}"))
                    );
                }
            }
        }
        self.index = at.get();
        self.compare_passed_base()
    }

    /// Keeps the state if this change is the first one after the target.
    fn meet_change(&mut self, record: &Record, offset_ms: i64) {
        let time_ms = self.target.read(record.time_ms, offset_ms);
        if let Some(at) = self.target.at
            && self.reached.is_none()
        {
            let dispute = self.target.dispute(record.time_ms, offset_ms);
            if time_ms <= at.ms {
                self.dispute = dispute;
                self.offset_ms = offset_ms;
            } else {
                let setback = self.target.setback_after(record.id.index).copied();
                self.setback = self.setback.or(setback);
                // Of a time that the wall clock has shown twice, the later one counts.
                if at.clock == Some(Clock::Wall) && setback.is_some() {
                    return;
                }
                self.reached = Some((self.state.root(), self.changed_ms));
                self.dispute = self.dispute.or(dispute);
            }
        }
        self.changed_ms = self.changed_ms.max(time_ms);
    }

    fn compare_passed_base(&mut self) -> Result<()> {
        match self.passes.take_if(|(base, _)| base.number == self.index) {
            Some((base, head)) => self.compare(base, &head),
            None => Ok(()),
        }
    }

    fn compare(&mut self, object: &Object, head: &ObjectHead) -> Result<()> {
        if head.contradicts(self.state.root().digest()) {
            self.has_diverged = true;
            return Err(object.damaged("has a digest that does not match the state replayed from the log"));
        }
        self.digests += 1;
        self.trusted_ms = self.changed_ms;
        Ok(())
    }

    /// The result of a run. `unusable` is what is wrong with a newer base.
    fn finish(self, ended: Result<()>, bases: &[Object], unusable: Option<Error>) -> Result<Restored> {
        let known_ms = if self.has_diverged { self.trusted_ms } else { self.changed_ms };
        let at = self.target.at;
        match ended {
            Ok(()) => {}
            Err(error) if !error.is_of_object() => return Err(error),
            Err(error)
                if at.is_some_and(|at| at.ms <= known_ms)
                    && (self.reached.is_some() || !self.has_diverged) =>
            {
                tracing::warn!(%error, "the archive is damaged after the restored time");
            }
            Err(error) => {
                let next = bases.iter().find(|base| base.number > self.index && unusable.is_none());
                let problem = format!(
                    "{}{error}; the archive can restore {} to {}{}",
                    unusable.as_ref().map(|error| format!("{error}; ")).unwrap_or_default(),
                    shown_time(self.base_ms),
                    shown_time(known_ms),
                    next.map(|base| format!(", and from {} onwards", shown_time(base.time_ms)))
                        .unwrap_or_default()
                );
                return Err(Error::Broken { problem, reached_ms: known_ms });
            }
        }
        let newest_ms = self.target.read(bases.last().map_or(0, |base| base.time_ms), self.offset_ms);
        let is_known = |at: Moment| at.ms <= known_ms.max(newest_ms) || self.target.is_idle_after(self.index);
        let ends_early = self.reached.is_none() && !at.is_none_or(is_known);
        if let Some((at, setback)) = at.zip(self.setback)
            && (at.clock.is_none() || at.clock == Some(Clock::Wall) && ends_early)
        {
            return Err(setback.dispute(at));
        }
        if let Some((at, offset_ms)) = at.zip(self.dispute) {
            return Err(at.dispute(offset_ms));
        }
        let (state, time_ms) = self.reached.unwrap_or_else(|| (self.state.root(), self.changed_ms));
        Ok(Restored {
            cluster: self.folder.cluster,
            index: state.applied().map_or(0, Sequence::get),
            state,
            time_ms,
            // The way back from the clock of the target.
            expiry_ms: at.map_or(time_ms, |at| at.read(at.ms, self.offset_ms.saturating_neg())),
            base_index: self.base.number,
            digests: self.digests,
            ends_early,
        })
    }
}

/// Whether an entry has operations, and so a time of the log.
pub(crate) fn is_change(record: &Record) -> bool {
    matches!(RaftContent.batch(record), Ok(Some(_)))
}
