//! Judges operations by the revisions in their answers, also those on several keys.
//!
//! Every change of the store has a revision, so there is nothing to search for. The changes are applied in the order of their
//! revisions, and each operation must have seen the state at its place in that order:
//!
//! - A change is at the revision in its answer, which no other operation has.
//! - A write that changed nothing is directly behind the revision in its answer.
//! - A read is behind the revision in its answer, but it may have seen later changes: it gets the first place that explains it.
//!
//! The order must agree with real time: an operation that returned before another was invoked comes before it.
//!
//! An operation without an answer may have taken any revision. Its keys are not judged.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// An operation with an answer.
#[derive(Clone, Debug)]
pub struct Step {
    /// When it was invoked, on any clock that all clients share.
    pub invoked: u64,
    /// When its answer arrived.
    pub returned: u64,
    /// The revision in the answer.
    pub revision: u64,
    /// Whether it is a read, which may have seen later changes too.
    pub is_read: bool,
    /// What it found before it changed anything.
    pub saw: Vec<(String, Saw)>,
    /// What it wrote; `None` for a deleted key.
    pub wrote: Vec<(String, Option<i64>)>,
}

/// What an operation found out about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Saw {
    /// Its value; `None` if it did not exist.
    Value(Option<i64>),
    /// Whether it existed.
    Exists(bool),
    /// Whether it was last modified at this revision; 0 stands for a missing key.
    Modified(u64, bool),
}

/// What operations recorded.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    /// Operations with an answer.
    pub steps: Vec<Step>,
    /// Keys that operations without an answer may have changed.
    pub uncertain: BTreeSet<String>,
}

/// The result.
#[derive(Debug)]
pub struct Judgement {
    /// How many operations there are.
    pub steps: usize,
    /// How many keys were judged.
    pub keys: usize,
    /// What no order explains.
    pub faults: Vec<String>,
}

/// The revision of a key's last change up to some revision, and its value since then.
type Held = (u64, Option<i64>);

impl Replay {
    /// Adds what another client recorded.
    pub fn merge(&mut self, other: Self) {
        self.steps.extend(other.steps);
        self.uncertain.extend(other.uncertain);
    }

    /// Judges all operations. All keys were missing at first.
    #[must_use]
    pub fn judge(&self) -> Judgement {
        let mut faults = Vec::new();
        let changes = self.changes(&mut faults);
        let timeline = Timeline { changes, uncertain: &self.uncertain };

        let mut by_invocation: Vec<usize> = (0..self.steps.len()).collect();
        by_invocation.sort_by_key(|at| self.steps[*at].invoked);
        let mut by_return = by_invocation.clone();
        by_return.sort_by_key(|at| self.steps[*at].returned);
        let mut returned = by_return.into_iter().peekable();
        let mut places = vec![Place::default(); self.steps.len()];
        // Everything that has returned is here or earlier.
        let mut floor = Place::default();
        for at in by_invocation {
            let step = &self.steps[at];
            while let Some(earlier) = returned.next_if(|earlier| self.steps[*earlier].returned < step.invoked)
            {
                floor = floor.max(places[earlier]);
            }
            match timeline.place(step, floor) {
                Ok(place) => places[at] = place,
                Err(reason) => faults.push(format!("{reason}: {step:?}")),
            }
        }
        Judgement { steps: self.steps.len(), keys: timeline.changes.len(), faults }
    }

    /// The changes of each key by revision. Each revision belongs to one operation.
    fn changes(&self, faults: &mut Vec<String>) -> BTreeMap<&str, BTreeMap<u64, Option<i64>>> {
        let mut changes: BTreeMap<&str, BTreeMap<u64, Option<i64>>> = BTreeMap::new();
        let mut taken = BTreeMap::new();
        for step in self.steps.iter().filter(|step| !step.wrote.is_empty()) {
            if let Some(other) = taken.insert(step.revision, step) {
                faults.push(format!("two changes have one revision: {other:?}, {step:?}"));
            }
            for (key, value) in &step.wrote {
                changes.entry(key).or_default().insert(step.revision, *value);
            }
        }
        changes
    }
}

/// A place in the order: at a revision, or directly behind it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    revision: u64,
    is_behind: bool,
}

struct Timeline<'a> {
    changes: BTreeMap<&'a str, BTreeMap<u64, Option<i64>>>,
    uncertain: &'a BTreeSet<String>,
}

impl Timeline<'_> {
    /// The place of an operation; an error if it has none behind `floor`.
    fn place(&self, step: &Step, floor: Place) -> Result<Place, &'static str> {
        if !step.wrote.is_empty() {
            let place = Place { revision: step.revision, is_behind: false };
            if place <= floor {
                return Err("a change has a revision that had passed before");
            }
            let before = step.revision.saturating_sub(1);
            return if self.explains(step, before) { Ok(place) } else { Err("a change saw another state") };
        }
        let mut revision = step.revision;
        if step.is_read {
            revision = revision.max(floor.revision);
            while !self.explains(step, revision) {
                revision = self.next_change(step, revision).ok_or("no state explains a read")?;
            }
        } else if !self.explains(step, revision) {
            return Err("a write without effect saw another state");
        }
        let place = Place { revision, is_behind: true };
        if place < floor { Err("a write without effect saw a state that had passed") } else { Ok(place) }
    }

    /// Whether the operation saw the state at this revision.
    fn explains(&self, step: &Step, revision: u64) -> bool {
        step.saw.iter().filter(|(key, _)| !self.uncertain.contains(key)).all(|(key, saw)| {
            let (modified, value) = self.held(key, revision);
            match *saw {
                Saw::Value(found) => found == value,
                Saw::Exists(exists) => exists == value.is_some(),
                Saw::Modified(expected, holds) => {
                    let modified = if value.is_some() { modified } else { 0 };
                    (modified == expected) == holds
                }
            }
        })
    }

    fn held(&self, key: &str, revision: u64) -> Held {
        let last = self.changes.get(key).and_then(|changes| changes.range(..=revision).next_back());
        last.map_or((0, None), |(revision, value)| (*revision, *value))
    }

    /// The next revision at which a key of the operation changes.
    fn next_change(&self, step: &Step, revision: u64) -> Option<u64> {
        let next = |(key, _): &(String, Saw)| {
            let changes = self.changes.get(key.as_str())?;
            changes.range(revision + 1..).next().map(|(revision, _)| *revision)
        };
        step.saw.iter().filter_map(next).min()
    }
}

impl Judgement {
    /// Whether an order explains all operations.
    #[must_use]
    pub fn is_right(&self) -> bool {
        self.faults.is_empty()
    }
}

impl fmt::Display for Judgement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { steps, keys, faults } = self;
        writeln!(f, "{steps} operations on {keys} keys replayed by revision: {} violations", faults.len())?;
        faults.iter().take(10).try_for_each(|fault| writeln!(f, "  {fault}"))
    }
}
