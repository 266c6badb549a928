//! Determines which states can be restored, and from which snapshot a restore begins.

use super::{READ_BYTES_MAX, RecoveryTarget, unavailable};
use vaylix_settings::timestamp::rfc3339;

use crate::content::Content;
use crate::error::{Result, StorageError};
use crate::keyring::Keyring;
use crate::sequence::Sequence;
use crate::snapshot::{self, Listing, SnapshotFile};
use crate::wal::{ReadOnlyLog, Record, RecordId};

/// The snapshots and the log of a directory, from which states are restored.
pub(crate) struct PitrSource<'a, C> {
    pub(crate) keyring: &'a Keyring,
    pub(crate) content: &'a C,
    pub(crate) listing: &'a Listing,
    pub(crate) log: &'a ReadOnlyLog,
}

/// The range of states that can be restored. Times are in ms since 1970, and `None` when there was no change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryWindow {
    /// The earliest record whose state can be restored.
    pub oldest: Option<u64>,
    /// The earliest time that can be restored: that of the last change in this state, or of the first change after it
    /// when it contains none.
    pub oldest_ms: Option<u64>,
    /// The last record that can be restored.
    pub newest: Option<u64>,
    /// The term of that record. Of several nodes of one cluster, the one with the highest term, and among equals with
    /// the highest record, has everything that was committed, if any of them has.
    pub newest_term: Option<u64>,
    /// The time of the last change in this state; all later times give the same state. If the log is damaged after that
    /// change, 1 ms before it.
    pub newest_ms: Option<u64>,
}

impl<C: Content> PitrSource<'_, C> {
    fn is_complete(&self) -> bool {
        self.log.purged().is_none() && self.log.first_index() == Some(Sequence::FIRST.get())
    }

    /// The snapshot to begin with; `None` for the empty state.
    pub(super) fn base(&self, target: RecoveryTarget) -> Result<Option<SnapshotFile>> {
        let Listing { older, last, .. } = self.listing;
        let mut oldest = None;
        for listed in older.iter().chain(last).rev() {
            let index = index(listed);
            let reached = match target {
                RecoveryTarget::Sequence(wanted) => index <= wanted,
                RecoveryTarget::TimestampMs(wanted) => self.time_ms(listed)? <= wanted,
            };
            if reached {
                return Ok(Some(listed.clone()));
            }
            oldest = Some(listed);
        }
        match (oldest, target) {
            _ if self.is_complete() => Ok(None),
            (Some(oldest), RecoveryTarget::Sequence(wanted)) => {
                let baseline = index(oldest);
                Err(unavailable(format!("sequence {wanted} is older than snapshot baseline {baseline}")))
            }
            (Some(oldest), RecoveryTarget::TimestampMs(wanted)) => {
                let baseline = self.time_ms(oldest)?;
                let detail = format!("timestamp {wanted} is older than snapshot baseline {baseline}");
                Err(self.outside_window(wanted, detail))
            }
            (None, _) => {
                self.refuse_damage()?;
                Err(unavailable("there is neither a snapshot nor a complete log".to_owned()))
            }
        }
    }

    /// The time of the last change in a snapshot; 0 when there is none. Only its content has it: the header has the
    /// later time at which the snapshot was taken.
    fn time_ms(&self, listed: &SnapshotFile) -> Result<u64> {
        Ok(snapshot::read_position(snapshot::open_file(&listed.path, self.keyring)?)?.1)
    }

    /// Fails if the log is damaged, for restores that need more of it than is intact.
    pub(super) fn refuse_damage(&self) -> Result<()> {
        let Some(damage) = &self.log.damage else { return Ok(()) };
        let advice = match self.log.last_id() {
            Some(last) => format!(
                "the log is intact up to entry {}: choose an earlier target, or restore from another \
                 node, a backup or the archive",
                last.index
            ),
            None => "restore from another node, a backup or the archive".to_owned(),
        };
        let again = StorageError::new(damage.code(), damage.message()).advise(advice);
        let again = damage.file().into_iter().fold(again, StorageError::in_file);
        Err(damage.offset().into_iter().fold(again, StorageError::at))
    }

    /// The error for a time before the oldest restorable one.
    pub(super) fn outside_window(&self, wanted_ms: u64, detail: String) -> StorageError {
        let window = match self.window() {
            Ok(window) => window,
            Err(error) => {
                tracing::warn!(%error, "failed to determine the recovery window");
                return unavailable(detail);
            }
        };
        let (Some(oldest), Some(newest)) = (window.oldest_ms, window.newest_ms) else {
            return unavailable(detail);
        };
        let format_time = |ms| rfc3339(ms).map_or_else(|| format!("{ms}"), |date| format!("{ms} ({date})"));
        let refusal = unavailable(format!(
            "{detail}; the oldest restorable time is {}, the newest {}",
            format_time(oldest),
            format_time(newest)
        ));
        match wanted_ms.checked_mul(1000) {
            // Taken as seconds, the time is in the window or in its first second, and it is far too small for a
            // mistyped digit.
            Some(as_seconds) if as_seconds.saturating_add(1000) > oldest && wanted_ms < oldest / 100 => {
                refusal.advise(format!(
                    "timestamps are in milliseconds; read as seconds, this value would be {as_seconds}"
                ))
            }
            _ => refusal,
        }
    }

    /// [`RecoveryWindow::oldest`] and [`RecoveryWindow::oldest_ms`].
    pub(super) fn oldest(&self) -> (Option<u64>, Option<u64>) {
        let Listing { older, last, .. } = self.listing;
        // The log continues the oldest snapshot that covers all purged records, or the empty state.
        let base = match self.log.purged() {
            _ if self.is_complete() => None,
            None => last.as_ref(),
            Some(purged) => older.iter().chain(last).find(|listed| index(listed) >= purged.index),
        };
        let first = if self.is_complete() { self.log.first_index() } else { base.map(index) };
        let oldest_ms = match base.map(|base| self.time_ms(base)) {
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot read the oldest snapshot");
                None
            }
            Some(Ok(time_ms)) if time_ms > 0 => Some(time_ms),
            _ => {
                let from = base.map_or(Sequence::FIRST.get(), |base| index(base) + 1);
                self.first_change(from).unwrap_or_else(|error| {
                    tracing::warn!(code = %error.code(), %error, "cannot read the beginning of the log");
                    None
                })
            }
        };
        (first, oldest_ms)
    }

    /// What can be restored.
    ///
    /// # Errors
    /// For damage at the beginning of a snapshot, and in the parts of the log that are read.
    pub(crate) fn window(&self) -> Result<RecoveryWindow> {
        let (first, oldest_ms) = self.oldest();
        let last = &self.listing.last;
        let covered = last.as_ref().map(index);
        let newest_ms = match self.last_change(covered.unwrap_or(0))? {
            Some(time_ms) => Some(time_ms),
            None => {
                let time_ms = last.as_ref().map(|last| self.time_ms(last)).transpose()?;
                time_ms.filter(|time_ms| *time_ms > 0)
            }
        };
        // Damaged changes may have the same time as the last intact one, so the state at that time is incomplete.
        let newest_ms = newest_ms.map(|last| last - u64::from(self.log.damage.is_some()));
        let newest = self.last_record();
        Ok(RecoveryWindow {
            oldest: first,
            oldest_ms,
            newest: newest.map(|last| last.index),
            newest_term: newest.map(|last| last.term),
            newest_ms,
        })
    }

    /// The last record that can be restored.
    pub(crate) fn last_record(&self) -> Option<RecordId> {
        let of_snapshot = self.listing.last.as_ref().and_then(|last| last.last);
        of_snapshot.into_iter().chain(self.log.last_id()).max_by_key(|last| last.index)
    }

    /// The time of the first change at or after the record `from`. Reads no further than necessary: later records may
    /// be damaged.
    pub(super) fn first_change(&self, mut from: u64) -> Result<Option<u64>> {
        loop {
            let records = self.log.read(from, u64::MAX, 1)?;
            let Some(last) = records.last() else { return Ok(None) };
            from = last.id.index + 1;
            for record in &records {
                if self.is_change(record)? {
                    return Ok(Some(record.time_ms));
                }
            }
        }
    }

    /// The time of the last change after the record `after`. Segments are read from the newest one back.
    fn last_change(&self, after: u64) -> Result<Option<u64>> {
        let mut end = u64::MAX;
        for segment in self.log.segments.iter().rev() {
            let mut next = segment.start.max(after + 1);
            let mut found = None;
            while next < end {
                let records = self.log.read(next, end, READ_BYTES_MAX)?;
                let Some(last) = records.last() else { break };
                next = last.id.index + 1;
                for record in &records {
                    if self.is_change(record)? {
                        found = Some(record.time_ms);
                    }
                }
            }
            if found.is_some() || segment.start <= after {
                return Ok(found);
            }
            end = segment.start;
        }
        Ok(None)
    }

    fn is_change(&self, record: &Record) -> Result<bool> {
        Ok(self.content.batch(record)?.is_some())
    }
}

fn index(listed: &SnapshotFile) -> u64 {
    listed.last.map_or(0, |last| last.index)
}
