//! Finds damage before the newest base.
//!
//! A *section* is a base with the log up to the next base. Every inspection reads the heads of all bases, and
//! counts the objects of all sections. It reads whole sections too: those that are new, doubtful or known to be
//! damaged, and a share of the others in turn. It authenticates their objects, and applies no entry.

use std::ops::ControlFlow;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use vaylix_engine::progress::{Progress, ProgressTracker};

use crate::error::{Error, Result, one_line};
use crate::folder::{Folder, LOG, Object, ObjectHead, fetched_at_once};
use crate::limits::{INSPECTED_BYTES_MIN, INSPECTED_OBJECTS_MIN, INSPECTIONS_FOR_ALL, OBJECT_BYTES_MAX};
use crate::restore::is_change;

/// What inspections have found, and where the next one goes on. Bases are named as in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inspection {
    /// The base of the newest section that has been read.
    newest_read: String,
    /// The base of the last section that was read in its turn.
    turn: String,
    /// Oldest first.
    pub(crate) damage: Vec<Damage>,
    /// The first damage that was not known before.
    pub(crate) news: Option<String>,
}

/// What is wrong with one section.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Damage {
    pub(crate) base: String,
    /// Whether no restore can begin with that base.
    pub(crate) is_base_lost: bool,
    /// If the log is broken: the last time before that.
    pub(crate) broken_after_ms: Option<u64>,
    /// The first problem, for people.
    pub(crate) problem: String,
}

impl Inspection {
    /// As one word, for the way from the process of a drill to its server.
    #[must_use]
    pub fn to_word(&self) -> String {
        BASE64_STANDARD.encode(rmp_serde::to_vec_named(self).expect("encoding into memory succeeds"))
    }

    /// Reads [`to_word`](Self::to_word).
    #[must_use]
    pub fn from_word(word: &str) -> Option<Self> {
        rmp_serde::from_slice(&BASE64_STANDARD.decode(word).ok()?).ok()
    }

    /// Damage that no earlier drill has reported.
    #[must_use]
    pub fn news(&self) -> Option<Error> {
        self.news
            .as_ref()
            .map(|problem| Error::Unavailable(format!("before the newest base snapshot, {problem}")))
    }

    /// All known damage, oldest first.
    pub fn problems(&self) -> impl Iterator<Item = &str> {
        self.damage.iter().map(|damage| &*damage.problem)
    }

    pub(crate) fn damage_of(&self, base: &str) -> Option<&Damage> {
        self.damage.iter().find(|damage| damage.base == base)
    }

    /// Records that the newest base is damaged.
    pub(crate) fn add_lost_base(&mut self, base: &Object, error: &Error) {
        let problem = one_line(&error.to_string());
        self.damage.push(Damage {
            base: base.name.clone(),
            is_base_lost: true,
            broken_after_ms: None,
            problem,
        });
    }
}

/// The first entry and the size of a log object. There may be millions.
#[derive(Clone, Copy)]
struct Listed {
    first: u64,
    size_bytes: u64,
}

/// A base, and the log up to the next one.
struct Section<'a> {
    base: &'a Object,
    head: &'a Result<ObjectHead>,
    next: &'a Object,
    next_head: Option<&'a ObjectHead>,
    /// The object that has the last entry of the base.
    before: Option<Listed>,
    log: &'a [Listed],
}

impl Section<'_> {
    /// Whether both heads can be read, and the log has as many objects as they say.
    fn is_complete(&self) -> bool {
        let (Ok(head), Some(next)) = (self.head, self.next_head) else { return false };
        head.meta.chain == next.meta.chain && head.meta.ordinal + self.log.len() as u64 == next.meta.ordinal
    }

    fn size_bytes(&self) -> u64 {
        self.base.size_bytes + self.log.iter().map(|object| object.size_bytes).sum::<u64>()
    }
}

impl Folder {
    /// Inspects the sections between these bases, which are all that the folder has.
    pub(crate) fn inspect(
        &self,
        bases: &[Object],
        earlier: &Inspection,
        tracker: &ProgressTracker,
    ) -> Result<Inspection> {
        let heads = self.heads(bases)?;
        let log = self.log_until(bases.last().map_or(0, |newest| newest.number))?;
        let sections = sections(bases, &heads, &log);
        let mut inspection = Inspection {
            newest_read: sections.last().map(|section| section.base.name.clone()).unwrap_or_default(),
            ..Inspection::default()
        };
        let mut is_due: Vec<bool> = sections
            .iter()
            .map(|section| {
                section.base.name > earlier.newest_read
                    || section.base.name == inspection.newest_read
                    || !section.is_complete()
                    || earlier.damage_of(&section.base.name).is_some()
            })
            .collect();
        inspection.turn = take_turn(&sections, &earlier.turn, &mut is_due);

        let due = || sections.iter().zip(&is_due).filter(|(_, is_due)| **is_due);
        let total_bytes = due().map(|(section, _)| section.size_bytes()).sum();
        let mut progress = Progress::bytes("reading older objects", total_bytes).on(tracker);
        // The time of the last base with which a restore can begin.
        let mut whole_ms = 0;
        for (section, is_due) in sections.iter().zip(&is_due) {
            if !is_due {
                whole_ms = section.base.time_ms;
                continue;
            }
            let base_error = match self.check_base(
                section.base,
                &mut Progress::bytes("reading a base snapshot", section.base.size_bytes),
            ) {
                Err(error) if !error.is_of_object() => return Err(error),
                checked => checked.err(),
            };
            if base_error.is_none() {
                whole_ms = section.base.time_ms;
            }
            let broken = self.find_break(section, whole_ms)?;
            progress.advance(section.size_bytes());
            let Some(error) = base_error.as_ref().or(broken.as_ref().map(|(_, error)| error)) else {
                continue;
            };
            let damage = Damage {
                base: section.base.name.clone(),
                is_base_lost: base_error.is_some(),
                broken_after_ms: broken.as_ref().map(|(time_ms, _)| *time_ms),
                problem: one_line(&error.to_string()),
            };
            if is_news(section, &damage, earlier) {
                inspection.news.get_or_insert_with(|| damage.problem.clone());
            }
            inspection.damage.push(damage);
        }
        Ok(inspection)
    }

    /// The log objects that begin at or before the entry `last`.
    fn log_until(&self, last: u64) -> Result<Vec<Listed>> {
        let mut log = Vec::new();
        self.list(LOG, 0, |page| {
            let is_end = page.last().is_some_and(|object| object.number > last);
            let within = page.iter().take_while(|object| object.number <= last);
            log.extend(within.map(|object| Listed { first: object.number, size_bytes: object.size_bytes }));
            Ok(if is_end { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(log)
    }

    /// If the log of a section restores less than its heads say: the last time that it restores, which is at
    /// least `time_ms`, and why.
    fn find_break(&self, section: &Section<'_>, mut time_ms: u64) -> Result<Option<(u64, Error)>> {
        let mut index = section.base.number;
        let listed = section.before.iter().chain(section.log);
        let objects: Vec<_> = listed.map(|listed| self.log_object(listed.first, listed.size_bytes)).collect();
        let mut rest = &objects[..];
        let mut problem = None;
        'log: while !rest.is_empty() {
            let (batch, later) = rest.split_at(fetched_at_once(rest));
            rest = later;
            for (object, content) in batch.iter().zip(self.fetch(batch, OBJECT_BYTES_MAX)?) {
                if object.number > index + 1 {
                    break 'log;
                }
                match self.decode_log(object, content) {
                    Ok((head, records)) => {
                        index = index.max(head.last.index);
                        let changed = records.iter().rfind(|record| is_change(record));
                        time_ms = time_ms.max(changed.map_or(0, |record| record.time_ms));
                    }
                    // If it had entries that are needed, the next object shows the gap.
                    Err(_) if object.number <= index => {}
                    Err(error) => {
                        problem = Some(error);
                        break 'log;
                    }
                }
            }
        }
        // A gap that the leader has left is in the head of the next base already.
        let is_announced = section.next_head.map(|next| next.meta.chain).is_some_and(|chain| {
            chain.after > section.base.number && chain.gap_from_ms.is_none_or(|from_ms| from_ms <= time_ms)
        });
        if index >= section.next.number || is_announced {
            return Ok(None);
        }
        Ok(Some((time_ms, problem.unwrap_or_else(|| self.log_object(index + 1, 0).missing()))))
    }
}

fn sections<'a>(bases: &'a [Object], heads: &'a [Result<ObjectHead>], log: &'a [Listed]) -> Vec<Section<'a>> {
    let end_of = |base: &Object| log.partition_point(|object| object.first <= base.number);
    let pairs = bases.windows(2).zip(heads.windows(2));
    pairs
        .map(|(bases, heads)| Section {
            base: &bases[0],
            head: &heads[0],
            next: &bases[1],
            next_head: heads[1].as_ref().ok(),
            before: log[..end_of(&bases[0])].last().copied(),
            log: &log[end_of(&bases[0])..end_of(&bases[1])],
        })
        .collect()
}

/// Makes the share of sections due that follows the base `turn`. Returns the base of the last one.
fn take_turn(sections: &[Section<'_>], turn: &str, is_due: &mut [bool]) -> String {
    let share = sections.len().div_ceil(INSPECTIONS_FOR_ALL);
    let first = sections.partition_point(|section| *section.base.name <= *turn);
    let mut last = String::new();
    let mut objects = 0;
    let mut bytes = 0;
    for (taken, at) in (first..sections.len()).chain(0..first).enumerate() {
        objects += sections[at].log.len();
        bytes += sections[at].size_bytes();
        if taken >= share && (objects > INSPECTED_OBJECTS_MIN || bytes > INSPECTED_BYTES_MIN) {
            break;
        }
        is_due[at] = true;
        last.clone_from(&sections[at].base.name);
    }
    last
}

/// Whether the leader has yet to report this damage to the operator.
fn is_news(section: &Section<'_>, damage: &Damage, earlier: &Inspection) -> bool {
    match earlier.damage_of(&damage.base) {
        Some(known) => {
            let reach = |damage: &Damage| damage.broken_after_ms.unwrap_or(u64::MAX);
            let is_repaired = section.next_head.is_some_and(|next| next.meta.is_repair);
            damage.is_base_lost && !known.is_base_lost || reach(damage) < reach(known) && !is_repaired
        }
        // The leader has uploaded the next base because of damage here.
        None => {
            section.base.name <= earlier.newest_read
                || !section.next_head.is_some_and(|next| next.meta.is_repair && !next.meta.is_unreported)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_read_all_of_a_large_archive_and_a_small_one_at_once() {
        for (size_bytes, turns) in [(INSPECTED_BYTES_MIN, INSPECTIONS_FOR_ALL), (1, 1)] {
            let base = |number| Object {
                name: format!("{number:03}"),
                number,
                time_ms: 0,
                size_bytes,
                modified_ms: 0,
            };
            let bases: Vec<_> = (0..=100).map(base).collect();
            let heads: Vec<_> = bases.iter().map(|base| Err(base.missing())).collect();
            let sections = sections(&bases, &heads, &[]);
            let mut is_read = vec![false; sections.len()];
            let mut turn = "041".to_owned();
            for _ in 0..turns {
                assert!(is_read.contains(&false));
                turn = take_turn(&sections, &turn, &mut is_read);
            }
            assert!(!is_read.contains(&false));
        }
    }
}
