//! Restores a state in memory, from the store alone: a base, and then the log, through the engine's own `apply`.
//!
//! Every digest in the objects and every check in the log is compared. A restore never crosses a gap, and never
//! ends before entries that the archive is known to have had: either would look like a success.

use std::ops::ControlFlow;

use vaylix_consensus::RaftContent;
use vaylix_engine::content::Content as _;
use vaylix_engine::op::Op;
use vaylix_engine::progress::{Progress, ProgressTracker};
use vaylix_engine::sequence::Sequence;
use vaylix_engine::state::{Outcome, State, StateView};
use vaylix_engine::wal::Record;
use vaylix_proto::Reply;

use crate::error::{Error, Result};
use crate::folder::{Folder, LOG, Object, ObjectHead};
use crate::limits::{FETCH_BYTES_MAX, FETCH_OBJECTS_MAX, LOG_ENTRIES_MAX, OBJECT_BYTES_MAX};
use crate::shown_time;

/// A restored state.
pub struct Restored {
    /// The state.
    pub state: StateView,
    /// Its last log entry.
    pub index: u64,
    /// The time of its last change, or that of its base if that is later, in milliseconds since 1970.
    pub time_ms: u64,
    /// The last entry of the base that the restore began with.
    pub base_index: u64,
    /// The digests that it has compared.
    pub digests: u64,
    /// Whether the archive ends before the time that was asked for. The cluster was idle then, or did not archive.
    pub ends_early: bool,
}

impl Folder {
    /// The state before the first change after `at_ms`; without that, the newest state.
    ///
    /// # Errors
    /// [`Error::Unavailable`] or [`Error::Broken`] with the times that can be restored; what is wrong with
    /// the newest base, if no base can be read; [`Error::Store`].
    pub fn restore(&self, at_ms: Option<u64>, tracker: &ProgressTracker) -> Result<Restored> {
        let bases = self.bases()?;
        let mut unusable = None;
        for base in bases.iter().rev().filter(|base| at_ms.is_none_or(|at_ms| base.time_ms <= at_ms)) {
            let mut replay = match Replay::begin(self, base, at_ms, tracker) {
                Ok(replay) => replay,
                Err(error) if error.is_of_object() => {
                    tracing::warn!(%error, "cannot use a base: trying an older one");
                    unusable.get_or_insert(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            if let Some(fork_ms) = self.fork_before(base, &bases)? {
                let problem = format!(
                    "two copies of the cluster have archived here, and the newest base may be that of the wrong \
                     one: name a time; those before {} are of the first copy",
                    shown_time(fork_ms)
                );
                match at_ms {
                    None => return Err(Error::Unavailable(problem)),
                    Some(_) => tracing::warn!("{problem}"),
                }
            }
            // An older base would need the same log objects.
            let ended = replay.run(bases.last().unwrap_or(base).number);
            return replay.finish(ended, &bases, unusable);
        }
        Err(unusable.unwrap_or_else(|| match (bases.first(), at_ms) {
            (Some(first), Some(at_ms)) => Error::Unavailable(format!(
                "{} is before the oldest base: the archive can restore from {} on",
                shown_time(at_ms),
                shown_time(first.time_ms)
            )),
            _ => self.without_base(),
        }))
    }

    /// Restores the newest state by the longest way that proves the newest base too: from the base before it,
    /// if the log connects them.
    ///
    /// # Errors
    /// As [`restore`](Self::restore), but for any damage on that way.
    pub fn verify(&self, tracker: &ProgressTracker) -> Result<Restored> {
        let bases = self.bases()?;
        let (newest, older) = bases.split_last().ok_or_else(|| self.without_base())?;
        let head = self
            .check_base(newest, &mut Progress::bytes("checking the base", newest.size_bytes).on(tracker))?;
        let previous =
            older.last().filter(|base| !head.meta.is_repair && head.meta.chain.after <= base.number);
        // The operator may drop an old key when its objects are of no interest any more.
        let previous = previous.filter(|base| !matches!(self.head(base), Err(Error::UnknownKey { .. })));
        let mut replay = Replay::begin(self, previous.unwrap_or(newest), None, tracker)?;
        replay.passes = Some((newest, head));
        let ended = replay.compare_passed_base().and_then(|()| replay.run(newest.number));
        replay.finish(ended, &bases, None)
    }

    /// The time of the first base in the chain of `base`, if the chain before it has a later change. That
    /// happens when a copy of a data directory has purged its log, and so takes the archive for its own.
    fn fork_before(&self, base: &Object, bases: &[Object]) -> Result<Option<u64>> {
        let chain = self.head(base)?.meta.chain;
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

    fn without_base(&self) -> Error {
        Error::Unavailable(format!("{} has no base of the cluster {}", self.archive.location, self.cluster))
    }
}

/// A state on its way along the log.
struct Replay<'a> {
    folder: &'a Folder,
    base: &'a Object,
    tracker: &'a ProgressTracker,
    state: State,
    /// The last applied entry.
    index: u64,
    at_ms: Option<u64>,
    /// The state at `at_ms`, once a later change is found. The replay goes on to the next digest.
    reached: Option<StateView>,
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
        at_ms: Option<u64>,
        tracker: &'a ProgressTracker,
    ) -> Result<Self> {
        let view =
            folder.load_base(base, &mut Progress::bytes("loading the base", base.size_bytes).on(tracker))?;
        let index = view.applied().map_or(0, Sequence::get);
        let state = State::from_root(view);
        state.reader().history().set_bytes_max(0);
        let trusted_ms = base.time_ms;
        Ok(Self {
            folder,
            base,
            tracker,
            state,
            index,
            at_ms,
            reached: None,
            passes: None,
            trusted_ms,
            has_diverged: false,
            digests: 1,
        })
    }

    /// Applies the log until the time is reached or the log ends, which must not be before `last_min`.
    fn run(&mut self, last_min: u64) -> Result<()> {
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
            return Err(Error::Damaged {
                name: self.folder.name(LOG, self.index + 1),
                problem: "is missing".into(),
            });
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
                for (object, content) in batch.iter().zip(self.folder.fetch(batch, OBJECT_BYTES_MAX)?) {
                    is_gap = object.number > self.index + 1;
                    if is_gap || self.apply_object(object, content)?.is_break() {
                        return Ok(ControlFlow::Break(()));
                    }
                    progress.reach((self.index - before).min(total));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(is_gap)
    }

    /// Breaks when a digest has confirmed the way to the wanted time.
    fn apply_object(&mut self, object: &Object, content: Option<Vec<u8>>) -> Result<ControlFlow<()>> {
        let (head, records) = match self.folder.decode_log(object, content) {
            // If it had entries that are needed, the next object shows the gap.
            Err(_) if object.number <= self.index => return Ok(ControlFlow::Continue(())),
            decoded => decoded?,
        };
        for record in &records {
            if record.id.index > self.index {
                self.apply_record(object, record)?;
            }
        }
        if head.last.index != self.index || head.meta.digest.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }
        self.compare(object, &head)?;
        Ok(if self.reached.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    fn apply_record(&mut self, object: &Object, record: &Record) -> Result<()> {
        let at = self.state.applied().map_or(Sequence::FIRST, Sequence::next);
        let batch = RaftContent.batch(record);
        match batch.map_err(|error| object.damaged(format!("is of a later release ({})", error.message())))? {
            // Entries without operations have the time of one node's clock.
            None => self.state.skip(at),
            Some(batch) => {
                if self.reached.is_none() && self.at_ms.is_some_and(|at_ms| record.time_ms > at_ms) {
                    self.reached = Some(self.state.root());
                }
                let outcomes = self.state.apply(at, &batch);
                let has_failed = |(op, outcome): (&Op<'_>, &Outcome)| {
                    matches!(op, Op::Check { .. }) && *outcome == Outcome::Reply(Reply::Bool(false))
                };
                if batch.ops.iter().zip(&outcomes).any(has_failed) {
                    self.has_diverged = true;
                    return Err(
                        object.damaged(format!("leads to a state that the check in entry {at} contradicts"))
                    );
                }
            }
        }
        self.index = at.get();
        self.compare_passed_base()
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
            return Err(object.damaged("has another digest than the state that the log leads to"));
        }
        self.digests += 1;
        self.trusted_ms = self.trusted_ms.max(self.state.time_ms());
        Ok(())
    }

    /// The result of a run. `unusable` is what is wrong with a newer base.
    fn finish(self, ended: Result<()>, bases: &[Object], unusable: Option<Error>) -> Result<Restored> {
        let known_ms =
            if self.has_diverged { self.trusted_ms } else { self.trusted_ms.max(self.state.time_ms()) };
        let is_known = |at_ms| at_ms <= known_ms || bases.iter().any(|base| at_ms <= base.time_ms);
        let ends_early = self.reached.is_none() && !self.at_ms.is_none_or(is_known);
        let state = match (ended, self.reached) {
            (Ok(()), reached) => reached.unwrap_or_else(|| self.state.root()),
            (Err(error), _) if !error.is_of_object() => return Err(error),
            (Err(error), reached)
                if self.at_ms.is_some_and(|at_ms| at_ms <= known_ms)
                    && (reached.is_some() || !self.has_diverged) =>
            {
                tracing::warn!(%error, "the archive is damaged after the restored time");
                reached.unwrap_or_else(|| self.state.root())
            }
            (Err(error), _) => {
                let next = bases.iter().find(|base| base.number > self.index && unusable.is_none());
                let problem = format!(
                    "{}{error}; the archive can restore {} to {}{}",
                    unusable.as_ref().map(|error| format!("{error}; ")).unwrap_or_default(),
                    shown_time(self.base.time_ms),
                    shown_time(known_ms),
                    next.map(|base| format!(", and from {} on", shown_time(base.time_ms)))
                        .unwrap_or_default()
                );
                return Err(Error::Broken { problem, reached_ms: known_ms });
            }
        };
        let (index, time_ms) =
            (state.applied().map_or(0, Sequence::get), state.time_ms().max(self.base.time_ms));
        Ok(Restored {
            state,
            index,
            time_ms,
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

/// How many of these objects are fetched together; at least one.
fn fetched_at_once(objects: &[Object]) -> usize {
    let mut bytes = 0_u64;
    let fitting = objects.iter().take(FETCH_OBJECTS_MAX).take_while(|object| {
        bytes = bytes.saturating_add(object.size_bytes);
        bytes <= FETCH_BYTES_MAX
    });
    fitting.count().max(1)
}
