//! The time that an operator asks for, and the two clocks by which it can be read.
//!
//! Entries have the time of the log, which follows a corrected wall clock only slowly. Objects also have the
//! difference to the wall clock of their leader. No object tells which of the two was right. So a restore is
//! refused where they lead to different states, unless the operator names the clock.

use serde::{Deserialize, Serialize};
pub use vaylix_consensus::recover::Clock;

use crate::error::Error;
use crate::shown_time;

/// Clocks that differ by no more than this agree.
pub(crate) const OFFSET_IGNORED_MS: u64 = 1_000;
/// A time that is further ahead comes from a wrong clock.
pub(crate) const FUTURE_MS: u64 = 60_000;

/// The wall clock minus the time of the log; 0 if they agree.
pub(crate) fn clock_offset_ms(wall_ms: u64, log_ms: u64) -> i64 {
    let offset_ms = wall_ms.checked_signed_diff(log_ms).unwrap_or(0);
    if offset_ms.unsigned_abs() > OFFSET_IGNORED_MS { offset_ms } else { 0 }
}

/// A time to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// In milliseconds since 1970.
    pub ms: u64,
    /// `None`: both clocks must lead to the same state.
    pub clock: Option<Clock>,
}

impl Moment {
    /// A time of the log with this offset, by the clock that selects the state.
    pub(crate) fn read(self, time_ms: u64, offset_ms: i64) -> u64 {
        if self.clock == Some(Clock::Wall) { time_ms.saturating_add_signed(offset_ms) } else { time_ms }
    }

    /// Whether the operator has named no clock, and the two put such a time on different sides of this moment.
    pub(crate) fn is_disputed(self, time_ms: u64, offset_ms: i64) -> bool {
        self.clock.is_none() && (time_ms > self.ms) != (time_ms.saturating_add_signed(offset_ms) > self.ms)
    }

    /// The refusal for a moment at which the wall clock was `offset_ms` ahead of the log.
    pub(crate) fn dispute(self, offset_ms: i64) -> Error {
        let side = if offset_ms > 0 { "ahead of" } else { "behind" };
        Error::Unavailable(format!(
            "around {} the leader's wall clock was {} s {side} the log timestamps, and the two clocks lead \
             to different states: select the correct clock, wall or log, with --clock, or with the setting \
             restore-clock",
            shown_time(self.ms),
            offset_ms.unsigned_abs() / 1000,
        ))
    }
}

/// The wall clock of the leader went back, so some of its times occur twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Setback {
    /// The last entry that was archived before.
    pub(crate) index: u64,
    /// The wall clock afterwards.
    pub(crate) wall_ms: u64,
}

impl Setback {
    /// The refusal for a moment that this setback has made ambiguous.
    pub(crate) fn dispute(self, at: Moment) -> Error {
        Error::Unavailable(format!(
            "the leader's wall clock was set back to {}, so {} is ambiguous. Select a clock with \
             --clock, or with the setting restore-clock: log if the wall clock was correct before the \
             change, or wall if it was correct afterwards and reached that time again",
            shown_time(self.wall_ms),
            shown_time(at.ms),
        ))
    }
}
