//! A log opened read-only, in a directory that no server uses: for offline tools.

use std::collections::VecDeque;
use std::path::PathBuf;

use uuid::Uuid;

use super::log::Log;
use super::record::{Record, RecordId};
use super::recovery::{self, LiveSegment, RecoveryMode, RecoveryPlan, TornTail};
use super::scan;
use crate::disk::file_len;
use crate::error::{Result, StorageError};
use crate::keyring::Keyring;
use crate::layout::DataDir;

/// A read-only log. What recovery would repair is left unchanged and ignored.
pub struct ReadOnlyLog {
    log: Log,
    /// The segments in use, in the order of the log.
    pub(crate) segments: Vec<SegmentInfo>,
    /// Obsolete segments, which the next start removes: a purge or truncation was interrupted. They are not read.
    pub(crate) left_over: Vec<PathBuf>,
    /// The beginning of an incomplete write, which the next start cuts off.
    pub(crate) torn_tail: Option<TornTail>,
    /// The damage after the last record. There may have been more records.
    pub(crate) damage: Option<StorageError>,
}

/// A segment of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Its file.
    pub path: PathBuf,
    /// The index of the first record, or of the next one while there is none.
    pub start: u64,
    /// The last record of a closed segment; `None` for the active one.
    pub sealed_end: Option<u64>,
    /// The length of its file.
    pub size_bytes: u64,
    /// The storage key under which it is encrypted.
    pub key_id: Uuid,
}

impl ReadOnlyLog {
    /// Opens the log of the directory. Reads and verifies all segments except closed ones wholly at or below the record
    /// `covered`: with 0 the whole log, with `u64::MAX` only what is needed to find its end. `visit` is called for
    /// every record that is read; file and offset are added to its error.
    ///
    /// # Errors
    /// As [`Wal::open`](super::Wal::open).
    pub fn open(
        dir: &DataDir,
        keyring: &Keyring,
        covered: u64,
        visit: &mut dyn FnMut(&Record) -> Result<()>,
    ) -> Result<Self> {
        Self::of(recovery::examine(dir, keyring, covered, RecoveryMode::Strict, visit)?)
    }

    /// The same with only what is needed to find the end of the log, but when the newest segment is damaged or missing,
    /// the log ends before that.
    ///
    /// # Errors
    /// As [`Wal::open`](super::Wal::open), for every other segment.
    pub fn open_up_to_damage(dir: &DataDir, keyring: &Keyring) -> Result<Self> {
        Self::of(recovery::examine(dir, keyring, u64::MAX, RecoveryMode::UpToDamage, &mut |_| Ok(()))?)
    }

    /// The same, but despite damage in any other file of the log. The log then begins after the record `base`, and ends
    /// before the first gap.
    pub(crate) fn open_readable(dir: &DataDir, keyring: &Keyring, base: Option<RecordId>) -> Result<Self> {
        match Self::open_up_to_damage(dir, keyring) {
            Err(error) if error.is_damage() => Self::of(recovery::examine_after(dir, keyring, base, error)?),
            opened => opened,
        }
    }

    fn of(plan: RecoveryPlan) -> Result<Self> {
        let RecoveryPlan { classified, recovery, damage, .. } = plan;
        let mut kept = VecDeque::new();
        let mut segments = Vec::new();
        for live in classified.live {
            let LiveSegment { found, key, scanned } = &live;
            if let Some(last) = scanned.last.filter(|_| scanned.frame_positions.is_empty())
                && let Err(error) = scan::check_end(&found.path, key, last)
            {
                tracing::warn!(code = %error.code(), %error, "old WAL segment is damaged");
            }
            segments.push(SegmentInfo {
                size_bytes: file_len(&found.path)?,
                path: found.path.clone(),
                start: found.header.start,
                sealed_end: found.name.end(),
                key_id: found.header.key_id,
            });
            if scanned.last.is_some() {
                kept.push_back(live.into_segment());
            }
        }
        Ok(Self {
            log: Log::new(recovery.purged, recovery.last, kept, 0),
            segments,
            left_over: classified.obsolete.into_iter().map(|obsolete| obsolete.path).collect(),
            torn_tail: recovery.torn_tail,
            damage,
        })
    }

    /// Reads the records from `from` to before `to_exclusive`, up to about `bytes_max` of bodies, but at least one
    /// if there is one. Purged records and those after the end are left out.
    ///
    /// # Errors
    /// `ENG-007`, `ENG-008` or `ENG-014` when a segment is damaged, `ENG-002` for I/O.
    pub fn read(&self, from: u64, to_exclusive: u64, bytes_max: usize) -> Result<Vec<Record>> {
        Log::read_pieces(|| &self.log, from, to_exclusive, bytes_max)
    }

    /// The oldest record that can be read; `None` when there is none.
    #[must_use]
    pub fn first_index(&self) -> Option<u64> {
        self.log.first()
    }

    /// The last record, or the last purged one when there is none; `None` when the log was always empty.
    #[must_use]
    pub fn last_id(&self) -> Option<RecordId> {
        self.log.last
    }

    /// The last purged record.
    #[must_use]
    pub fn purged(&self) -> Option<RecordId> {
        self.log.purged
    }
}
