//! What is known about each closed file, so that a start need not verify its lines, and a search can skip it.
//!
//! A record describes the bytes that were written or verified, never those that are found on disk later. So a file with
//! the checksum of its record verifies. The index can always be rebuilt from the files.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::chain::ChainHead;
use super::files;
use super::search::{Head, SPAN_BYTES, Span};

const BUFFER_BYTES: usize = 256 * 1024;

/// A closed file whose lines lead from one event of the chain to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The last event before the file.
    pub(super) previous: ChainHead,
    pub(super) last: ChainHead,
    pub(super) content: Content,
}

/// The lines of a file so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Content {
    pub(super) checksum: Checksum,
    /// The latest time of any event, in unix milliseconds. It is after `last_ms` if the clock has stepped back.
    pub(super) newest_ms: u64,
    /// The time of the last event.
    pub(super) last_ms: u64,
}

impl Content {
    pub(super) fn add_event(&mut self, line: &[u8], timestamp_ms: u64) {
        self.checksum.add(line);
        self.newest_ms = self.newest_ms.max(timestamp_ms);
        self.last_ms = timestamp_ms;
    }

    /// The span of these lines, which lead from event `previous` to event `last`.
    pub(super) fn span(&self, previous: u64, last: u64) -> Span {
        Span {
            previous,
            last: Head { sequence: last, timestamp_ms: self.last_ms },
            newest_ms: self.newest_ms,
        }
    }

    /// Whether the file has grown enough for one more span.
    pub(super) fn has_outgrown(&self, spans: &[Span]) -> bool {
        self.checksum.bytes / SPAN_BYTES > spans.len() as u64
    }
}

/// The length and the CRC-32 of some bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checksum {
    pub(super) bytes: u64,
    crc32: u32,
}

impl Checksum {
    pub(super) fn of_file(path: &Path) -> io::Result<Self> {
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, File::open(path)?);
        let mut checksum = Self::default();
        loop {
            let piece = reader.fill_buf()?;
            if piece.is_empty() {
                return Ok(checksum);
            }
            checksum.add(piece);
            let len = piece.len();
            reader.consume(len);
        }
    }

    pub(super) fn add(&mut self, bytes: &[u8]) {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc32);
        hasher.update(bytes);
        self.crc32 = hasher.finalize();
        self.bytes += bytes.len() as u64;
    }
}

/// The content of `<name>.index`.
#[derive(Serialize, Deserialize)]
struct Stored {
    /// Of `records` as compact JSON: a damaged time would hide events from searches.
    crc32: u32,
    records: Vec<Record>,
}

/// The records of the log at `path`. An index that is missing, unreadable or damaged has none.
pub(super) fn read(path: &Path) -> Vec<Record> {
    try_read(path).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::debug!(target: "server.audit", %error, "ignoring the index of the audit log");
        }
        Vec::new()
    })
}

fn try_read(path: &Path) -> io::Result<Vec<Record>> {
    let stored: Stored = serde_json::from_slice(&fs::read(files::index_path(path))?)?;
    if stored.crc32 != crc32_of(&stored.records)? {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch"));
    }
    Ok(stored.records)
}

/// Replaces the records of the log at `path`.
pub(super) fn write(path: &Path, records: &[Record]) -> io::Result<()> {
    let stored = Stored { crc32: crc32_of(records)?, records: records.to_vec() };
    files::replace(&files::index_path(path), |file| file.write_all(&serde_json::to_vec(&stored)?))
}

fn crc32_of(records: &[Record]) -> io::Result<u32> {
    Ok(crc32fast::hash(&serde_json::to_vec(records)?))
}
