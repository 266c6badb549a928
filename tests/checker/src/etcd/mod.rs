//! Judges calls and watches of etcd's API, beside native calls on the same keys.
//!
//! A client of that API does not repeat a write, so some writes have no answer. The events of one watch of
//! all keys, the *log*, say which of them took effect. The log is not trusted: each of its revisions must be
//! the work of one call, and each acknowledged change must be in it. Then [`Replay`] judges all calls, and
//! every watch must have got the events that follow from the calls, with each [`Guarantee`].

mod watch;

use std::collections::BTreeMap;
use std::fmt;

pub use self::watch::{Guarantee, Response, Selection, Watch};
use crate::replay::{self, Replay, Saw, Step};

/// A key that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its value.
    pub value: i64,
    /// The revision at which it began to exist.
    pub created: u64,
    /// The revision of its last change.
    pub modified: u64,
    /// The number of its values since `created`.
    pub version: u64,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Its revision.
    pub revision: u64,
    /// The key.
    pub key: String,
    /// The key afterwards; `None` if it is deleted.
    pub entry: Option<Entry>,
    /// The key before; `None` if it was missing, or the watch has not asked.
    pub previous: Option<Entry>,
}

/// A write without an answer. It may take effect at any time after its invocation, or never.
#[derive(Clone, Debug)]
pub struct Unanswered {
    /// When it was invoked.
    pub invoked: u64,
    /// What it must find to take effect.
    pub needs: Vec<(String, Saw)>,
    /// What it writes then; `None` deletes a key.
    pub writes: Vec<(String, Option<i64>)>,
}

/// What all clients recorded. All keys were missing at first.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// The calls with an answer.
    pub steps: Vec<Step>,
    /// The writes without one.
    pub unanswered: Vec<Unanswered>,
    /// The events of a watch of all keys, from the first revision to the last.
    pub log: Vec<Event>,
    /// What watches got.
    pub watches: Vec<Watch>,
}

/// The result.
#[derive(Debug)]
pub struct Judgement {
    /// The judgement of the calls. Its faults include differences between the calls and the log.
    pub calls: replay::Judgement,
    /// How many writes without an answer took effect.
    pub unanswered_applied: usize,
    /// The first violation of each watch that has one.
    pub violations: Vec<(Guarantee, String)>,
}

/// The values that one revision gives to keys; `None` deletes one.
type Effect<'a> = BTreeMap<&'a str, Option<i64>>;

impl Record {
    /// Judges all calls and watches.
    #[must_use]
    pub fn judge(&self) -> Judgement {
        let mut logged: BTreeMap<u64, Effect<'_>> = BTreeMap::new();
        for Event { revision, key, entry, .. } in &self.log {
            logged.entry(*revision).or_default().insert(key, entry.map(|entry| entry.value));
        }
        let changes = self.steps.iter().filter(|step| !step.wrote.is_empty());
        let mut acknowledged: BTreeMap<u64, &Step> = changes.map(|step| (step.revision, step)).collect();
        // Of equal writes, the earliest one fits wherever a later one does.
        let mut unanswered: Vec<&Unanswered> = self.unanswered.iter().collect();
        unanswered.sort_by_key(|write| write.invoked);

        let (mut model, mut faults) = (Model::default(), Vec::new());
        let mut replay = Replay { steps: self.steps.clone(), ..Replay::default() };
        for (revision, effect) in logged {
            if let Some(step) = acknowledged.remove(&revision) {
                if model.effect(&step.wrote) != effect {
                    faults.push(format!("the log has {effect:?} for {step:?}"));
                }
            } else if let Some(at) = unanswered.iter().position(|write| model.effect(&write.writes) == effect)
            {
                let Unanswered { invoked, needs: saw, writes: wrote } = unanswered.remove(at).clone();
                replay.steps.push(Step { invoked, returned: u64::MAX, revision, is_read: false, saw, wrote });
            } else {
                faults.push(format!("no call explains revision {revision} of the log: {effect:?}"));
            }
            model.apply(revision, &effect);
        }
        faults.extend(acknowledged.values().map(|step| format!("the log lacks {step:?}")));

        let mut calls = replay.judge();
        calls.faults.splice(..0, faults);
        Judgement {
            calls,
            unanswered_applied: self.unanswered.len() - unanswered.len(),
            violations: self.watches.iter().filter_map(|watch| watch.judge(&model.events).err()).collect(),
        }
    }
}

/// A store without faults.
#[derive(Default)]
struct Model {
    entries: BTreeMap<String, Entry>,
    events: Vec<Event>,
}

impl Model {
    /// What these writes would change: the deletion of a missing key is no change.
    fn effect<'a>(&self, writes: &'a [(String, Option<i64>)]) -> Effect<'a> {
        let changes = writes.iter().filter(|(key, value)| value.is_some() || self.entries.contains_key(key));
        changes.map(|(key, value)| (key.as_str(), *value)).collect()
    }

    fn apply(&mut self, revision: u64, effect: &Effect<'_>) {
        for (&key, value) in effect {
            let previous = self.entries.remove(key);
            let (created, version) = previous.map_or((revision, 1), |old| (old.created, old.version + 1));
            let entry = value.map(|value| Entry { value, created, modified: revision, version });
            self.entries.extend(entry.map(|entry| (key.to_owned(), entry)));
            self.events.push(Event { revision, key: key.to_owned(), entry, previous });
        }
    }
}

impl Judgement {
    /// Whether the calls are linearizable and all watches have their guarantees.
    #[must_use]
    pub fn is_right(&self) -> bool {
        self.calls.is_right() && self.violations.is_empty()
    }
}

impl fmt::Display for Judgement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { calls, unanswered_applied, violations } = self;
        write!(f, "{calls}")?;
        writeln!(f, "{unanswered_applied} of them had no answer; {} watches are wrong", violations.len())?;
        violations.iter().try_for_each(|(guarantee, text)| writeln!(f, "  {guarantee:?}: {text}"))
    }
}
