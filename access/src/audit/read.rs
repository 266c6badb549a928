//! Reads events, also from a log that is being written.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::files;

/// Most bytes of the log to read for one page: matching events may be rare.
const READ_BYTES_MAX: u64 = 64 << 20;
const BUFFER_BYTES: usize = 64 * 1024;

/// An event as written in the log.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct AuditEvent {
    /// 1, 2, 3 … without gaps.
    pub sequence: u64,
    /// Unix milliseconds.
    pub timestamp_ms: u64,
    /// 0 for events of the server itself.
    pub connection_id: u64,
    /// `ip:port`.
    pub peer: Option<String>,
    /// The user of the session when the event was written.
    pub username: Option<String>,
    /// A UUID; all zeros for events of the server itself.
    pub request_id: String,
    /// The command.
    pub opcode: String,
    /// `ok`, `error` or `not_found`.
    pub status: String,
    /// The error code of the response.
    pub error_code: Option<String>,
    /// Whole milliseconds.
    pub latency_ms: u64,
    /// The kind of event.
    pub event_type: String,
    /// Text by name.
    pub details: BTreeMap<String, String>,
    /// The hash of this event; the next event contains it too.
    pub event_hash: String,
}

/// A position in a log: after an event.
#[derive(Clone, Debug)]
pub struct AuditCursor {
    path: PathBuf,
    /// The last event that was read.
    sequence: u64,
    /// Its position in the files, once that is known.
    position: Option<FilePosition>,
}

/// A position in a file.
#[derive(Clone, Copy, Debug)]
struct FilePosition {
    /// The first event of the file: it identifies the file after a rename too.
    first: u64,
    offset: u64,
}

/// A page of events.
#[derive(Clone, Debug, Default)]
pub struct AuditPage {
    /// In the order of the log.
    pub events: Vec<AuditEvent>,
    /// Whether there is more to read now.
    pub more: bool,
}

impl AuditCursor {
    /// A position after event `sequence` of the log whose newest file is `path`; 0 is the beginning.
    #[must_use]
    pub fn after(path: &Path, sequence: u64) -> Self {
        Self { path: path.to_owned(), sequence, position: None }
    }

    /// The position after another event of the same log.
    #[must_use]
    pub fn moved_to(&self, sequence: u64) -> Self {
        Self::after(&self.path, sequence)
    }

    /// The last event that was read, `wanted` or not.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Reads the next events, and returns up to `count_max` of those that are `wanted`. An incomplete last line is left
    /// for a later call. Blocks.
    ///
    /// # Errors
    /// The system's reason, or `InvalidData` for a malformed line. The position stays before that line.
    pub fn next(&mut self, count_max: usize, wanted: impl Fn(&AuditEvent) -> bool) -> io::Result<AuditPage> {
        let mut page = AuditPage::default();
        let mut left = READ_BYTES_MAX;
        while let Some((first, file)) = self.file()? {
            let mut reader = BufReader::with_capacity(BUFFER_BYTES, file);
            let mut offset = match self.position {
                Some(position) if position.first == first => position.offset,
                _ => 0,
            };
            reader.seek(SeekFrom::Start(offset))?;
            let mut line = Vec::new();
            loop {
                if page.events.len() >= count_max || left == 0 {
                    page.more = true;
                    return Ok(page);
                }
                line.clear();
                let length = reader.read_until(b'\n', &mut line)? as u64;
                if line.last() != Some(&b'\n') {
                    break;
                }
                left = left.saturating_sub(length);
                offset += length;
                let event: AuditEvent = serde_json::from_slice(&line)?;
                self.position = Some(FilePosition { first, offset });
                if event.sequence > self.sequence {
                    self.sequence = event.sequence;
                    if wanted(&event) {
                        page.events.push(event);
                    }
                }
            }
            // Continue with the next file if this one has been closed and was read to its end.
            if self.file()?.is_none_or(|(next, _)| next == first) {
                return Ok(page);
            }
        }
        Ok(page)
    }

    /// The file that contains the next event, with its first event; none if there is no later event.
    fn file(&self) -> io::Result<Option<(u64, File)>> {
        let next = self.sequence.saturating_add(1);
        // Closed files first: a file that is closed in between is found there next time, or is still there under its
        // old name.
        let closed = files::closed(&self.path)?;
        let active = match File::open(&self.path) {
            Ok(file) => first_sequence(&file)?.map(|first| (first, file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        if let Some((first, file)) = active
            && (first <= next || closed.is_empty())
        {
            return Ok(Some((first, file)));
        }
        // The last file that begins at or before it; or the oldest file, if earlier ones have been deleted.
        let holder = closed.iter().rev().find(|file| file.first <= next).or(closed.first());
        holder.map(|file| Ok((file.first, File::open(&file.path)?))).transpose()
    }
}

/// The first event of a file; none while it has no complete line.
fn first_sequence(file: &File) -> io::Result<Option<u64>> {
    #[derive(Deserialize)]
    struct Head {
        sequence: u64,
    }
    let mut line = Vec::new();
    BufReader::new(file).read_until(b'\n', &mut line)?;
    if line.last() != Some(&b'\n') {
        return Ok(None);
    }
    Ok(Some(serde_json::from_slice::<Head>(&line)?.sequence))
}
