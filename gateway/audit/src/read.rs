//! Reads events, also from a log that is being written.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Deserialize;
use vaylix_proto::Code;

use super::search::{Head, Search, Span};
use super::{files, kept};

/// Most bytes of the log to read for one page: matching events may be rare, and other readers wait meanwhile.
const READ_BYTES_MAX: usize = 4 << 20;
/// Bytes of lines at which a page is full.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// How often a reader looks for a file while the writer deletes old ones.
const OPEN_ATTEMPTS_MAX: usize = 8;
const BUFFER_BYTES: usize = 64 * 1024;
/// A shorter part of a file is searched line by line.
const BISECTED_BYTES_MIN: u64 = 4096;

/// An event as written in the log.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct AuditEvent {
    /// 1, 2, 3 … Only an event that reports a [`Gap`](super::Gap) skips numbers.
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
    /// The command or operation; `RUNTIME`, `RATE_LIMIT` or `DECODE` if there was none.
    pub opcode: String,
    /// `ok`, `error` or `not_found`.
    pub status: String,
    /// The error code of the response.
    pub error_code: Option<String>,
    /// Whole milliseconds.
    pub latency_ms: u64,
    /// One of the types in `docs/reference/audit-events.md`.
    pub event_type: String,
    /// Depends on the event type. A value is truncated after 1024 bytes.
    pub details: BTreeMap<String, String>,
    /// The hash of this event; the next event contains it too.
    pub event_hash: String,
}

/// Whether a request with this error code may have taken effect. Its event is no refusal.
#[must_use]
pub fn may_have_executed(error_code: &str) -> bool {
    matches!(
        Code::from_code(error_code),
        Some(Code::ReplicationAcknowledgementTimeout | Code::ReplicationAcknowledgementUnavailable)
    )
}

/// A position in a log: after an event.
#[derive(Clone, Debug)]
pub struct AuditCursor {
    path: PathBuf,
    /// The last event that was read.
    sequence: u64,
    /// The time of the last event read, in unix milliseconds; 0 before the first.
    time_ms: u64,
    has_kept: bool,
    complete_since_ms: u64,
    search: Search,
    /// As they were when the cursor was made. The times of events never change.
    spans: Arc<[Span]>,
}

/// A page of events.
#[derive(Clone, Debug, Default)]
pub struct AuditPage {
    /// In the order of the log.
    pub events: Vec<AuditEvent>,
    /// The total length of the lines of `events`.
    pub bytes: usize,
    /// Whether there is more to read now.
    pub more: bool,
    /// The length of all lines read for this page, including those that the filter dropped.
    read_bytes: usize,
}

impl AuditCursor {
    /// A position after event `sequence` of the log whose newest file is `path`; 0 is the beginning.
    #[must_use]
    pub fn after(path: &Path, sequence: u64) -> Self {
        Self {
            path: path.to_owned(),
            sequence,
            time_ms: 0,
            has_kept: false,
            complete_since_ms: 0,
            search: Search::default(),
            spans: Arc::default(),
        }
    }

    pub(super) fn with_spans(self, spans: Arc<[Span]>) -> Self {
        Self { spans, ..self }
    }

    /// Lets the cursor pass events that `search` excludes without parsing them.
    #[must_use]
    pub fn with_search(self, search: Search) -> Self {
        Self { search, ..self }
    }

    /// Makes the cursor also read the events that were kept from deleted files.
    #[must_use]
    pub fn with_kept(self) -> Self {
        Self { has_kept: true, ..self }
    }

    /// The position after another event of the same log, in the same search.
    #[must_use]
    pub fn moved_to(&self, sequence: u64) -> Self {
        Self::after(&self.path, sequence).with_spans(Arc::clone(&self.spans)).with_search(self.search.clone())
    }

    /// The last event that was read, `wanted` or not.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// The time of the last event read, in unix milliseconds; 0 before the first.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The time of the oldest file, in unix milliseconds, if this cursor has begun before it; else 0.
    #[must_use]
    pub fn complete_since_ms(&self) -> u64 {
        self.complete_since_ms
    }

    /// Reads the next events, and returns up to `count_max` of those that are `wanted`. An incomplete last line is left
    /// for a later call. Blocks.
    ///
    /// # Errors
    /// The system's reason, or `InvalidData` for a malformed line. The position stays before that line.
    pub fn next(&mut self, count_max: usize, wanted: impl Fn(&AuditEvent) -> bool) -> io::Result<AuditPage> {
        let mut page = AuditPage::default();
        let mut next = self.sequence.saturating_add(1);
        while let Some(OpenFile { first, file, successor }) = self.file(next)? {
            let has_gap = self.sequence.saturating_add(1) < first;
            if has_gap {
                self.complete_since_ms = first_event(&file)?.map_or(0, |event| event.timestamp_ms);
            }
            if self.has_kept
                && has_gap
                && let Some(kept) = kept::open(&self.path)?
            {
                self.skip_older_events(1);
                self.read(kept, first, &mut page, count_max, &wanted)?;
            }
            if page.more {
                break;
            }
            self.skip_older_events(first);
            if successor.is_none_or(|successor| self.sequence.saturating_add(1) < successor) {
                self.read(file, u64::MAX, &mut page, count_max, &wanted)?;
            }
            // Continue with the next file if this one has been closed and was read to its end. A gap may lie between.
            next = self.sequence.saturating_add(1).max(successor.unwrap_or(first));
            if page.more || self.file(next)?.is_none_or(|following| following.first == first) {
                break;
            }
        }
        Ok(page)
    }

    /// Passes the longest span that has event `first` and is too old for the search.
    fn skip_older_events(&mut self, first: u64) {
        let spans = self.spans.iter().filter(|span| span.previous < first && first <= span.last.sequence);
        let excluded = spans.filter(|span| self.search.excludes_time(span.newest_ms));
        let last = excluded.map(|span| span.last).max_by_key(|last| last.sequence);
        if let Some(last) = last
            && last.sequence > self.sequence
        {
            self.pass(&last);
        }
    }

    fn pass(&mut self, head: &Head) {
        self.sequence = head.sequence;
        self.time_ms = head.timestamp_ms;
    }

    /// Adds the next events of a file to a page, up to the one before `end`.
    fn read(
        &mut self,
        file: File,
        end: u64,
        page: &mut AuditPage,
        count_max: usize,
        wanted: &impl Fn(&AuditEvent) -> bool,
    ) -> io::Result<()> {
        let offset = offset_before(&file, self.sequence)?;
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, file);
        reader.seek(SeekFrom::Start(offset))?;
        let mut line = Vec::new();
        loop {
            if page.events.len() >= count_max
                || page.bytes >= PAGE_BYTES_MAX
                || page.read_bytes >= READ_BYTES_MAX
            {
                page.more = true;
                return Ok(());
            }
            line.clear();
            page.read_bytes += reader.read_until(b'\n', &mut line)?;
            if line.last() != Some(&b'\n') {
                return Ok(());
            }
            let (head, event) = match self.parse(&line) {
                // `end` is set only for the kept events. They are not verified, and have gaps anyway.
                Err(error) if end < u64::MAX => {
                    tracing::warn!(%error, after = self.sequence, "skipped a damaged line in the retained audit events");
                    continue;
                }
                parsed => parsed?,
            };
            if head.sequence >= end {
                return Ok(());
            }
            if head.sequence > self.sequence {
                self.pass(&head);
                if let Some(event) = event
                    && wanted(&event)
                {
                    page.bytes += line.len();
                    page.events.push(event);
                }
            }
        }
    }

    /// The head of a line, and its event unless the search excludes it.
    fn parse(&self, line: &[u8]) -> serde_json::Result<(Head, Option<AuditEvent>)> {
        if let Some(head) = self.search.excluded(line) {
            return Ok((head, None));
        }
        let event: AuditEvent = serde_json::from_slice(line)?;
        Ok((Head { sequence: event.sequence, timestamp_ms: event.timestamp_ms }, Some(event)))
    }

    /// The file in which to look for the event `next`; none if the log has no event.
    fn file(&self, next: u64) -> io::Result<Option<OpenFile>> {
        for _ in 1..OPEN_ATTEMPTS_MAX {
            match self.find_file(next) {
                // The writer has deleted the oldest file since it was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                found => return found,
            }
        }
        self.find_file(next)
    }

    fn find_file(&self, next: u64) -> io::Result<Option<OpenFile>> {
        let active = match File::open(&self.path) {
            Ok(file) => first_event(&file)?.map(|first| (first.sequence, file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        // The list comes second, so that it has every file before the active one, also during a rotation.
        let closed = files::closed(&self.path)?;
        let active_first = active.as_ref().map(|(first, _)| *first);
        if let Some((first, file)) = active
            && (first <= next || closed.is_empty())
        {
            return Ok(Some(OpenFile { first, file, successor: None }));
        }
        // The last file that begins at or before `next`, or else the oldest file that is not deleted.
        let holder = closed.iter().rev().find(|file| file.first <= next).or(closed.first());
        let Some(holder) = holder else { return Ok(None) };
        let mut firsts = closed.iter().map(|file| file.first).chain(active_first);
        let successor = firsts.find(|first| *first > holder.first);
        Ok(Some(OpenFile { first: holder.first, file: File::open(&holder.path)?, successor }))
    }
}

struct OpenFile {
    /// The sequence number of its first event.
    first: u64,
    file: File,
    /// The first event of the next file, if that existed before this one was opened.
    successor: Option<u64>,
}

/// The first event of a file; none while it has no complete line.
fn first_event(mut file: &File) -> io::Result<Option<Head>> {
    file.rewind()?;
    let mut line = Vec::new();
    BufReader::new(file).read_until(b'\n', &mut line)?;
    if line.last() != Some(&b'\n') {
        return Ok(None);
    }
    Ok(Some(serde_json::from_slice(&line)?))
}

/// The start of a line shortly before the first event after `sequence`, found by bisection.
fn offset_before(file: &File, sequence: u64) -> io::Result<u64> {
    let mut reader = BufReader::new(file);
    let mut low = 0;
    let mut high = file.metadata()?.len();
    let mut line = Vec::new();
    while high.saturating_sub(low) > BISECTED_BYTES_MIN {
        let middle = low + (high - low) / 2;
        reader.seek(SeekFrom::Start(middle))?;
        let start = middle + reader.skip_until(b'\n')? as u64;
        line.clear();
        reader.read_until(b'\n', &mut line)?;
        // The reader reports a malformed line when it gets there.
        if serde_json::from_slice::<Head>(&line).is_ok_and(|head| head.sequence <= sequence) {
            low = start;
        } else {
            high = middle;
        }
    }
    Ok(low)
}
