//! Finds the newest state that damaged files still hold. This does not need the memory of the state.

use std::ops::ControlFlow;

use super::{PitrSource, READ_BYTES_MAX, Sources, unavailable};
use crate::content::Content;
use crate::error::{Result, StorageError};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::snapshot::{self, Head};
use crate::wal::{ReadOnlyLog, Record, RecordId};

/// How far a [restore](super::rebuild) gets.
#[derive(Debug, Default)]
pub struct Readable {
    /// The last record that can be restored.
    pub last: Option<RecordId>,
    /// See [`RecoveryWindow::oldest_ms`](super::RecoveryWindow::oldest_ms).
    pub oldest_ms: Option<u64>,
    /// See [`RecoveryWindow::newest_ms`](super::RecoveryWindow::newest_ms).
    pub newest_ms: Option<u64>,
    /// The head of the snapshot with which that restore begins.
    pub head: Option<Head>,
    /// Why the files may have had records after `last`. Damage that loses nothing is only logged.
    pub damage: Option<StorageError>,
}

/// Reads the newest intact snapshot, and the log from there up to its first damage. `visit` gets those records.
///
/// # Errors
/// When the headers cannot be read for another reason than [damage](StorageError::is_damage), such as I/O.
pub fn readable(
    dir: &DataDir,
    keyring: &Keyring,
    content: &impl Content,
    visit: &mut dyn FnMut(&Record),
) -> Result<Readable> {
    let mut sources = Sources::open(dir, keyring)?;
    let mut found = loop {
        match read_last_snapshot(&sources, keyring, content) {
            Ok(found) => break found,
            Err(error) => sources.skip(dir, keyring, error)?,
        }
    };
    let Sources { listing, mut log, skipped } = sources;
    found.oldest_ms = PitrSource { keyring, content, listing: &listing, log: &log }.oldest().1;

    let in_log = read_log(&log, content, &mut found, visit).err();
    found.damage = in_log.or(log.damage.take());
    let index = |record: Option<RecordId>| record.map_or(0, |record| record.index);
    if found.damage.is_none() && index(found.last) < index(end_of(dir, keyring, &log)?) {
        let gap = || unavailable(format!("the log does not continue after entry {}", index(found.last)));
        found.damage = Some(skipped.unwrap_or_else(gap));
    }

    // Lost changes may have the same time as the last intact one.
    found.newest_ms = found.newest_ms.map(|last| last - u64::from(found.damage.is_some()));
    Ok(found)
}

/// The last record that the headers name, whether or not it can be restored.
///
/// # Errors
/// As [`readable`].
pub fn stored_end(dir: &DataDir, keyring: &Keyring) -> Result<Option<RecordId>> {
    end_of(dir, keyring, &Sources::open(dir, keyring)?.log)
}

/// The index and the time of the first change that a restore to `time_ms` leaves out. Reads one segment of the log,
/// and the beginning of each later one.
///
/// # Errors
/// For damage in those parts.
pub fn first_change_after(
    dir: &DataDir,
    keyring: &Keyring,
    content: &impl Content,
    time_ms: u64,
) -> Result<Option<(u64, u64)>> {
    let Sources { listing, log, .. } = Sources::open(dir, keyring)?;
    let source = PitrSource { keyring, content, listing: &listing, log: &log };

    let mut next = 1;
    for segment in log.segments.iter().rev() {
        if source.first_change(segment.start)?.is_some_and(|first_ms| first_ms <= time_ms) {
            next = segment.start;
            break;
        }
    }

    let mut reader = PieceReader::new(&log);
    loop {
        let records = reader.read(next, u64::MAX)?;
        let Some(last) = records.last() else { return Ok(None) };
        next = last.id.index + 1;
        for record in records.iter().filter(|record| record.time_ms > time_ms) {
            if content.batch(record)?.is_some() {
                return Ok(Some((record.id.index, record.time_ms)));
            }
        }
    }
}

pub(super) fn end_of(dir: &DataDir, keyring: &Keyring, log: &ReadOnlyLog) -> Result<Option<RecordId>> {
    let named = snapshot::last_named(dir, Some(keyring))?;
    Ok(named.into_iter().chain(log.last_id()).max_by_key(|last| last.index))
}

fn read_last_snapshot(sources: &Sources, keyring: &Keyring, content: &impl Content) -> Result<Readable> {
    let Some(listed) = &sources.listing.last else { return Ok(Readable::default()) };
    let open = || snapshot::open_file(&listed.path, keyring);

    let reader = open()?;
    let head = reader.head();
    content.check_head(&head).map_err(|error| error.in_file(&listed.path).at(0))?;
    snapshot::check_state(reader, &mut |_| ControlFlow::Continue(()))?;

    let (_, time_ms) = snapshot::read_position(open()?)?;
    let newest_ms = Some(time_ms).filter(|time_ms| *time_ms > 0);
    Ok(Readable { last: listed.last, newest_ms, head: Some(head), ..Readable::default() })
}

/// Advances `found` along the log. An error ends it early.
fn read_log(
    log: &ReadOnlyLog,
    content: &impl Content,
    found: &mut Readable,
    visit: &mut dyn FnMut(&Record),
) -> Result<()> {
    let mut reader = PieceReader::new(log);
    loop {
        let next = found.last.map_or(0, |last| last.index) + 1;
        let records = reader.read(next, u64::MAX)?;
        if records.first().is_none_or(|first| first.id.index != next) {
            return Ok(());
        }

        for record in &records {
            if content.batch(record)?.is_some() {
                found.newest_ms = Some(record.time_ms);
            }
            found.last = Some(record.id);
            visit(record);
        }
    }
}

/// Reads a log in pieces, and fails only at a record that is itself unreadable.
pub(super) struct PieceReader<'a> {
    log: &'a ReadOnlyLog,
    /// Halved after each failed read. At 0, records are read singly.
    bytes_max: usize,
}

impl<'a> PieceReader<'a> {
    pub(super) fn new(log: &'a ReadOnlyLog) -> Self {
        Self { log, bytes_max: READ_BYTES_MAX }
    }

    pub(super) fn read(&mut self, from: u64, to_exclusive: u64) -> Result<Vec<Record>> {
        while self.bytes_max > 0 {
            match self.log.read(from, to_exclusive, self.bytes_max) {
                Ok(records) => return Ok(records),
                Err(_) => self.bytes_max /= 2,
            }
        }
        self.log.read(from, to_exclusive.min(from + 1), 0)
    }
}
