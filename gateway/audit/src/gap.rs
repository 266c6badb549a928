//! Events that another program has taken out of the log, usually logrotate.
//!
//! The next event after them has the type `audit_gap`. Its sequence number and its previous hash continue the missing
//! events, so no number is used twice, and the files that logrotate keeps form one chain with the new file. Its
//! details `after_sequence` and `after_hash` name the last event before the gap. Only this event may follow another
//! one than its predecessor, so nothing else can be removed unnoticed.
//!
//! A start learns of missing events from the record of the head, which lacks those that a crash left unsynced.

use std::fmt;

use vaylix_settings::timestamp::now_ms;

use super::chain::{ChainHead, Line};
use super::event::Event;
use super::read::AuditEvent;

const EVENT_TYPE: &str = "audit_gap";
const AFTER_SEQUENCE: &str = "after_sequence";
const AFTER_HASH: &str = "after_hash";

/// Consecutive events that are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The sequence number of the first one.
    pub first: u64,
    /// The sequence number of the last one.
    pub last: u64,
}

impl Gap {
    /// The events behind `after`, up to `last`; none if there are none.
    pub(super) fn between(after: u64, last: u64) -> Option<Self> {
        (after < last).then(|| Self { first: after + 1, last })
    }

    /// The gap that an event reports.
    #[must_use]
    pub fn of(event: &AuditEvent) -> Option<Self> {
        Self::reported(&event.event_type, event.sequence, event.details.get(AFTER_SEQUENCE)?)
    }

    fn reported(event_type: &str, sequence: u64, after_sequence: &str) -> Option<Self> {
        if event_type != EVENT_TYPE {
            return None;
        }
        Self::between(after_sequence.parse().ok()?, sequence.checked_sub(1)?)
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

/// The event that reports a gap behind the event `after`.
pub(super) fn event(after: &ChainHead, gap: Gap) -> Event {
    let sequence = after.sequence.to_string();
    let missing = gap.to_string();
    let details = [(AFTER_HASH, &*after.hash), (AFTER_SEQUENCE, &sequence), ("missing", &missing)];
    Event::runtime(now_ms(), EVENT_TYPE, &details)
}

/// The gap that a line reports, if it begins behind `head`.
pub(super) fn after(head: &ChainHead, line: &Line<'_>) -> Option<Gap> {
    let gap = Gap::reported(&line.event_type, line.sequence, line.details.get(AFTER_SEQUENCE)?)?;
    let is_behind_head = gap.first - 1 == head.sequence && *line.details.get(AFTER_HASH)? == head.hash;
    is_behind_head.then_some(gap)
}
