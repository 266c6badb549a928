//! Reads that wait for the store, and tell an outage from an object that is lost.
//!
//! A store reports damage in many ways: it refuses a cold object, answers "slow down" for ever, or cuts its
//! answer off. So no error counts by itself. After a failure the reader tries other objects, the *witnesses*.
//! If none can be read, the store is away, and the reader waits. If one can, the object gets a strike, and enough
//! strikes make it damaged.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::error::{Error, Result};
use crate::folder::{BASE, DRILL, Folder, LOG, Object};
use crate::limits::{
    FIRST_ANSWER_WAIT, LOG_ENTRIES_MAX, READ_PAUSE_MAX, RETRIED_AT_ONCE, UNREADABLE_REMEMBERED,
    WITNESS_NAMES_MAX,
};
use crate::location::parse_cluster;

/// The strikes that make an object damaged.
const STRIKES_MAX: u32 = 160;
/// The strikes for a refusal, which no repetition changes.
const STRIKES_OF_REFUSAL: u32 = 80;
/// The strikes for another failure. S3 throttles by folder, so a witness in the same folder says most, and a whole
/// folder that fails says least. With the usual pauses, damage takes 15 s, 50 s and 10 minutes.
const STRIKES_BESIDE_SIBLING: u32 = 20;
const STRIKES_OF_ONLY_OBJECT: u32 = 10;
const STRIKES_OF_WHOLE_FOLDER: u32 = 1;
/// The first pause is this part of the longest.
const FIRST_PAUSE_PART: u32 = 16;

/// How long a reader waits for a store that has answered before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// Not at all: the caller repeats its work.
    None,
    /// For this time without progress, and not after a refusal.
    Limited(Duration),
    /// Until the store answers again.
    Unlimited,
}

/// What the readers of one archive have learnt about its store.
pub(crate) struct Experience {
    pause_max: Duration,
    has_answered: AtomicBool,
    /// The last object that was read, by its folder.
    readable: Mutex<HashMap<String, String>>,
    /// When an object got its last strike, by name. For a while, one more failure is enough.
    unreadable: Mutex<HashMap<String, Instant>>,
}

impl Experience {
    pub(crate) fn with_pause(pause_max: Duration) -> Self {
        Self {
            pause_max,
            has_answered: AtomicBool::new(false),
            readable: Mutex::default(),
            unreadable: Mutex::default(),
        }
    }

    fn record_readable(&self, name: &str) {
        self.has_answered.store(true, Ordering::Relaxed);
        locked(&self.readable).insert(folder_of(name).to_owned(), name.to_owned());
        locked(&self.unreadable).remove(name);
    }

    fn record_unreadable(&self, name: &str) {
        let mut unreadable = locked(&self.unreadable);
        unreadable.retain(|_, since| since.elapsed() < UNREADABLE_REMEMBERED);
        unreadable.entry(name.to_owned()).or_insert_with(Instant::now);
    }

    fn was_unreadable(&self, name: &str) -> bool {
        locked(&self.unreadable).get(name).is_some_and(|since| since.elapsed() < UNREADABLE_REMEMBERED)
    }
}

impl Default for Experience {
    fn default() -> Self {
        Self::with_pause(READ_PAUSE_MAX)
    }
}

/// A panic cannot leave one of these maps half changed.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn folder_of(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// The pauses of one reader between its attempts.
pub(crate) struct Waiting<'a> {
    patience: Patience,
    experience: &'a Experience,
    pause: Duration,
    /// The beginning of the present outage.
    away_since: Option<Instant>,
}

impl<'a> Waiting<'a> {
    pub(crate) fn new(patience: Patience, experience: &'a Experience) -> Self {
        Self { patience, experience, pause: experience.pause_max / FIRST_PAUSE_PART, away_since: None }
    }

    /// Repeats a request that is about no single object, such as a listing.
    pub(crate) fn repeat<T>(mut self, request: impl Fn() -> Result<T>) -> Result<T> {
        loop {
            match request() {
                Err(error) if error.is_of_store() => self.await_store(error)?,
                answer => {
                    self.experience.has_answered.store(true, Ordering::Relaxed);
                    return answer;
                }
            }
        }
    }

    /// Pauses during an outage, or returns its error when the patience has ended.
    fn await_store(&mut self, error: Error) -> Result<()> {
        let is_refusal = !matches!(error, Error::Store(_));
        let limit = match self.patience {
            Patience::None => return Err(error),
            Patience::Limited(_) if is_refusal => return Err(error),
            // More likely the settings are wrong.
            _ if !self.experience.has_answered.load(Ordering::Relaxed) => FIRST_ANSWER_WAIT,
            Patience::Limited(limit) => limit,
            Patience::Unlimited => Duration::MAX,
        };
        if self.away_since.is_none() {
            tracing::warn!(%error, "waiting for the object store");
        }
        if self.away_since.get_or_insert_with(Instant::now).elapsed() >= limit {
            return Err(error);
        }
        self.pause();
        Ok(())
    }

    fn pause(&mut self) {
        std::thread::sleep(self.pause);
        self.pause = (self.pause * 2).min(self.experience.pause_max);
    }
}

/// An object whose last read has failed.
struct Suspect {
    /// Its position among the wanted objects.
    at: usize,
    strikes: u32,
    error: Error,
}

/// The objects that may show that the store works.
struct Witnesses {
    /// In the folder of the suspects.
    siblings: Vec<String>,
    strangers: Vec<String>,
}

impl Folder {
    /// A range of each of these objects, which are of one kind, or what is wrong with the object.
    ///
    /// # Errors
    /// That of the store, when it is away for longer than the patience.
    pub(crate) fn read(&self, wanted: &[(&Object, Range<u64>)]) -> Result<Vec<Result<Vec<u8>>>> {
        let experience = &*self.archive.experience;
        let mut contents: Vec<_> = wanted.iter().map(|_| Ok(Vec::new())).collect();
        // Positions and strikes.
        let mut pending: Vec<(usize, u32)> =
            (0..wanted.len()).filter(|at| !wanted[*at].1.is_empty()).map(|at| (at, 0)).collect();
        let mut at_once = wanted.len().max(1);
        let mut waiting = Waiting::new(self.archive.patience, experience);
        while !pending.is_empty() {
            let mut suspects = Vec::new();
            for chunk in pending.chunks(at_once) {
                let request = |(at, _): &(usize, u32)| (wanted[*at].0.name.clone(), wanted[*at].1.clone());
                let answers = self.archive.store.read(&chunk.iter().map(request).collect::<Vec<_>>());
                for (&(at, strikes), answer) in chunk.iter().zip(answers) {
                    let object = wanted[at].0;
                    match answer {
                        Ok(Some(content)) => {
                            experience.record_readable(&object.name);
                            contents[at] = Ok(content);
                            waiting = Waiting::new(self.archive.patience, experience);
                        }
                        Ok(None) => contents[at] = Err(object.missing()),
                        Err(error) if error.is_of_store() => suspects.push(Suspect { at, strikes, error }),
                        Err(error) => return Err(error),
                    }
                }
            }
            let Some(first) = suspects.first() else { break };
            at_once = RETRIED_AT_ONCE;
            let failing: Vec<&Object> = suspects.iter().map(|suspect| wanted[suspect.at].0).collect();
            let strikes = match self.hear_witnesses(&failing, &first.error) {
                Ok(strikes) => strikes,
                Err(outage) => {
                    waiting.await_store(outage)?;
                    pending = suspects.iter().map(|suspect| (suspect.at, suspect.strikes)).collect();
                    continue;
                }
            };
            waiting.away_since = None;
            pending.clear();
            for Suspect { at, strikes: earlier, error } in suspects {
                let object = wanted[at].0;
                let is_refusal = matches!(error, Error::Denied(_));
                let strikes = earlier + if is_refusal { STRIKES_OF_REFUSAL } else { strikes };
                if strikes >= STRIKES_MAX || experience.was_unreadable(&object.name) {
                    experience.record_unreadable(&object.name);
                    contents[at] =
                        Err(object.damaged(format!("cannot be read, although other objects can ({error})")));
                } else {
                    pending.push((at, strikes));
                }
            }
            if !pending.is_empty() {
                waiting.pause();
            }
        }
        Ok(contents)
    }

    /// The strikes for objects that have just failed with `error`.
    ///
    /// # Errors
    /// If no other object can be read either. It is a refusal only if all were refused.
    fn hear_witnesses(&self, failing: &[&Object], error: &Error) -> Result<u32> {
        let mut outage = error.clone();
        let mut can_read = |name: &String| match self.archive.store.read(&[(name.clone(), 0..1)]).pop() {
            Some(Ok(Some(_))) => {
                self.archive.experience.record_readable(name);
                true
            }
            Some(Err(error @ Error::Store(_))) => {
                outage = error;
                false
            }
            _ => false,
        };
        let known = locked(&self.archive.experience.readable).get(folder_of(&failing[0].name)).cloned();
        let known = known.filter(|name| failing.iter().all(|object| object.name != *name));
        if known.as_ref().is_some_and(&mut can_read) {
            return Ok(STRIKES_BESIDE_SIBLING);
        }
        let Witnesses { siblings, strangers } = self.witnesses(failing)?;
        if siblings.iter().any(&mut can_read) {
            Ok(STRIKES_BESIDE_SIBLING)
        } else if !strangers.iter().any(&mut can_read) && !self.neighbours()?.iter().any(&mut can_read) {
            Err(outage)
        } else if siblings.is_empty() && failing.len() == 1 {
            Ok(STRIKES_OF_ONLY_OBJECT)
        } else {
            Ok(STRIKES_OF_WHOLE_FOLDER)
        }
    }

    /// The last bases of the other clusters. All objects of a cluster that has ended may be cold.
    fn neighbours(&self) -> Result<Vec<String>> {
        let store = &self.archive.store;
        let mut names = Vec::new();
        for other in
            store.folders()?.iter().filter(|name| parse_cluster(name).is_ok_and(|id| id != self.cluster))
        {
            let folder = format!("{other}/{BASE}");
            let last = store.list(&folder, "", WITNESS_NAMES_MAX)?.pop();
            names.extend(last.map(|last| format!("{folder}/{}", last.name)));
        }
        Ok(names)
    }

    /// The first and the last of some objects of each kind: old objects may be cold, and new ones damaged.
    fn witnesses(&self, failing: &[&Object]) -> Result<Witnesses> {
        let mut witnesses = Witnesses { siblings: Vec::new(), strangers: Vec::new() };
        let own_folder = folder_of(&failing[0].name);
        for kind in [BASE, LOG, DRILL] {
            let folder = format!("{}/{kind}", self.cluster);
            let is_near_entry = kind == LOG && [BASE, LOG].iter().any(|kind| own_folder.ends_with(kind));
            let first = if is_near_entry { failing[0].number.saturating_sub(LOG_ENTRIES_MAX) } else { 0 };
            let listed = self.archive.store.list(&folder, &format!("{first:020}"), WITNESS_NAMES_MAX)?;
            let filled = listed.iter().filter(|listed| listed.size_bytes > 0);
            let mut names = filled
                .map(|listed| format!("{folder}/{}", listed.name))
                .filter(|name| failing.iter().all(|object| object.name != *name));
            let group = if folder == own_folder { &mut witnesses.siblings } else { &mut witnesses.strangers };
            group.extend([names.next_back(), names.next(), names.next_back()].into_iter().flatten());
        }
        Ok(witnesses)
    }
}
