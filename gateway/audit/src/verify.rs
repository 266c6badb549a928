//! Verifies the chain from its first line to its last.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use serde::de::IgnoredAny;
use vaylix_proto::Code;

use super::chain::ChainHead;
use super::files::{self, Anchor, ClosedFile};
use super::gap::Gap;
use super::index::{self, Checksum, Content, Record};
use super::search::Span;

/// Longest line to read, in bytes; written lines are far shorter.
const LINE_BYTES_MAX: usize = 1024 * 1024;
/// How often to read a log that a server is writing, until its files stay the same.
const READS_MAX: usize = 5;
/// The most reads while the chain seems broken. A rotation during a read also makes it seem so.
const FAILED_READS_MAX: usize = 100;
const BUFFER_BYTES: usize = 256 * 1024;

/// Summary of an intact log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Files, the one being written included.
    pub files: usize,
    /// The events in all files of the chain.
    pub events: u64,
    /// Sequence number of the first event that is left; none in an empty log.
    pub first_sequence: Option<u64>,
    /// Sequence number of the last event.
    pub last_sequence: u64,
    /// Hash of the last event: kept elsewhere, it shows later whether anything up to it was changed.
    pub last_hash: String,
    /// An unfinished last line.
    pub torn: Option<IncompleteLine>,
    /// Events that another program has removed, in order.
    pub gaps: Vec<Gap>,
}

/// An incomplete last line, as a crash leaves it behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncompleteLine {
    /// The line number, counted from 1.
    pub line: u64,
    /// Bytes from the start of the file.
    pub offset: u64,
    /// The length of the line. Opening the log truncates that much.
    pub bytes: u64,
}

/// Why a log does not verify, or cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// A line does not continue the chain (`SRV-028`).
    #[error(
        "audit log hash chain verification failed: {prefix}line {line}: {reason}",
        prefix = file_prefix(file.as_deref())
    )]
    Broken {
        /// The closed file, when it is not the one being written.
        file: Option<PathBuf>,
        /// The line, counted from 1.
        line: u64,
        /// The check that the line has failed.
        reason: String,
    },
    /// Events are missing (`SRV-028`). That does not prevent a start.
    #[error(
        "audit log hash chain verification failed: another program, such as logrotate, has removed the events {}; \
         the other events are intact",
        list(gaps)
    )]
    Incomplete {
        /// In order.
        gaps: Vec<Gap>,
    },
    /// There is no file of a log at all (`SRV-004`).
    #[error("filesystem I/O failed: there is no audit log {path}, and no rotated audit file", path = path.display())]
    Missing {
        /// Where the newest file would be.
        path: PathBuf,
    },
    /// A file cannot be read or written (`SRV-004`).
    #[error("filesystem I/O failed: {path}: {source}", path = path.display())]
    Io {
        /// The file that failed, or else the configured path of the log.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
}

impl VerifyError {
    /// The stable code.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Broken { .. } | Self::Incomplete { .. } => Code::AuditChainVerificationFailure,
            Self::Missing { .. } | Self::Io { .. } => Code::ServerFilesystemIoFailure,
        }
    }
}

fn list(gaps: &[Gap]) -> String {
    gaps.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn file_prefix(file: Option<&Path>) -> String {
    file.map_or_else(String::new, |file| format!("{}: ", file.display()))
}

/// The files whose lines are verified.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// The active file, and closed files that the index does not have with their checksum and their place in the chain.
    Unindexed,
}

/// The result of reading a whole log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chain {
    /// The last event.
    pub(super) head: ChainHead,
    /// The last event before the active file.
    pub(super) before_active: ChainHead,
    /// A later event than `head` that the log has had.
    pub(super) lost_head: Option<ChainHead>,
    /// The closed files to keep, oldest first.
    pub(super) closed: Vec<(ClosedFile, Record)>,
    /// Closed files whose deletion was interrupted.
    pub(super) obsolete: Vec<ClosedFile>,
    /// The file being written.
    pub(super) active: Part,
    /// This and the next two fields cover only the files whose lines were verified.
    events: u64,
    first: Option<u64>,
    gaps: Vec<Gap>,
}

/// Verifies the audit log whose newest file is `path`, with its closed files, without changing anything.
///
/// # Errors
/// The first line that does not continue the chain, or the file that cannot be read; [`VerifyError::Missing`] when
/// there is no file.
pub fn verify(path: &Path) -> Result<Summary, VerifyError> {
    let missing = || VerifyError::Missing { path: path.to_owned() };
    let chain = match read_stable(path) {
        // The directory does not exist.
        Err(VerifyError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            return Err(missing());
        }
        chain => chain?,
    };
    let has_active = path.try_exists().unwrap_or(true);
    if !has_active && chain.closed.is_empty() {
        return Err(missing());
    }
    let mut gaps = chain.gaps;
    gaps.extend(chain.lost_head.and_then(|lost| Gap::between(chain.head.sequence, lost.sequence)));
    Ok(Summary {
        gaps,
        files: chain.closed.len() + usize::from(has_active),
        events: chain.events,
        first_sequence: chain.first,
        last_sequence: chain.head.sequence,
        last_hash: chain.head.hash,
        torn: chain.active.torn,
    })
}

/// Checks that the server which is writing this log could open it again. It reads the chain only once, so that it
/// ends on a busy server, and therefore misses a broken chain if the files rotate meanwhile.
///
/// # Errors
/// As [`verify`], except that the log may be missing. Also if it is not writable.
pub fn check_reopen(path: &Path) -> Result<(), VerifyError> {
    let failed = |source| VerifyError::Io { path: path.to_owned(), source };
    match OpenOptions::new().read(true).append(true).open(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    if !vaylix_files::directory_of(path).try_exists().map_err(failed)? {
        return Ok(());
    }

    let before = files::closed(path).map_err(failed)?;
    let chain = read(path, Scope::Unindexed);
    let has_rotated = files::closed(path).map_err(failed)? != before;
    if has_rotated { Ok(()) } else { chain.map(drop) }
}

/// Reads the whole chain, and retries if a server has rotated the files meanwhile: the read is then
/// inconsistent.
fn read_stable(path: &Path) -> Result<Chain, VerifyError> {
    let names = || files::closed(path).map_err(|source| VerifyError::Io { path: path.to_owned(), source });
    for reads in 1..=FAILED_READS_MAX {
        let before = names()?;
        let chain = read(path, Scope::All);
        if names()? == before || chain.is_ok() && reads >= READS_MAX {
            return chain;
        }
    }
    let source =
        io::Error::other("the server is rotating audit files faster than they can be read: try again");
    Err(VerifyError::Io { path: path.to_owned(), source })
}

/// Reads the whole chain. Fails as [`verify`] does, except that a log without any file counts as empty.
pub(super) fn read(path: &Path, scope: Scope) -> Result<Chain, VerifyError> {
    // Read first, so that a running server has written this event before its file is read.
    let recorded_head = files::read_head(path);
    let anchor_path = files::anchor_path(path);
    let anchor = files::read_anchor(path).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            let reason = format!("malformed audit log anchor: {error}");
            VerifyError::Broken { file: Some(anchor_path.clone()), line: 1, reason }
        }
        _ => VerifyError::Io { path: anchor_path.clone(), source: error },
    })?;
    let mut chain = match anchor {
        None => read_after(path, scope, ChainHead::genesis()),
        Some(Anchor { last, before_gap: None }) => read_after(path, scope, last),
        // The missing events may have been put back. Or release 0.14 has continued behind them, in a new file.
        Some(Anchor { last, before_gap: Some(before_gap) }) => match read_after(path, scope, before_gap) {
            Err(VerifyError::Broken { line: 1, .. }) => read_after(path, scope, last),
            chain => chain,
        },
    }?;
    chain.lost_head = recorded_head.filter(|recorded| recorded.sequence > chain.head.sequence);
    Ok(chain)
}

/// Reads the events behind `head`.
fn read_after(path: &Path, scope: Scope, head: ChainHead) -> Result<Chain, VerifyError> {
    let closed = files::closed(path).map_err(|source| VerifyError::Io { path: path.to_owned(), source })?;
    let (obsolete, closed): (Vec<ClosedFile>, Vec<ClosedFile>) =
        closed.into_iter().partition(|file| file.first <= head.sequence);
    let mut chain = Chain {
        before_active: head.clone(),
        head,
        lost_head: None,
        closed: Vec::new(),
        obsolete,
        active: Part::default(),
        events: 0,
        first: None,
        gaps: Vec::new(),
    };
    let index = index::read(path);
    for file in closed {
        let indexed = index.iter().find(|record| record.previous == chain.head);
        let record = match indexed {
            Some(record) if scope == Scope::Unindexed && is_unchanged(&file, record)? => record.clone(),
            _ => chain.verify_closed(&file)?,
        };
        if indexed.is_some_and(|other| other.content.checksum == record.content.checksum && *other != record)
        {
            // A start would believe that record, and a search could miss events.
            let reason = format!("wrong record of {}; delete the index", file.path.display());
            return Err(VerifyError::Broken { file: Some(files::index_path(path)), line: 1, reason });
        }
        chain.head = record.last.clone();
        chain.closed.push((file, record));
    }
    chain.before_active = chain.head.clone();
    let part = match read_file(path, &mut chain.head, None) {
        Err(VerifyError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Part::default(),
        part => part?,
    };
    chain.count(&part);
    chain.active = part;
    Ok(chain)
}

fn is_unchanged(file: &ClosedFile, record: &Record) -> Result<bool, VerifyError> {
    let failed = |source| VerifyError::Io { path: file.path.clone(), source };
    Ok(Checksum::of_file(&file.path).map_err(failed)? == record.content.checksum)
}

impl Chain {
    /// Whether the files are still those that were read. Lines are only appended, and files only closed.
    pub(super) fn is_current(&self, path: &Path) -> io::Result<bool> {
        let read = self.obsolete.iter().chain(self.closed.iter().map(|(file, _)| file));
        let torn = self.active.torn.as_ref().map_or(0, |torn| torn.bytes);
        let len = match std::fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            found => found?.len(),
        };
        Ok(files::closed(path)?.iter().eq(read) && len == self.active.content.checksum.bytes + torn)
    }

    /// Verifies and counts the lines of the closed file that follows the head.
    fn verify_closed(&mut self, file: &ClosedFile) -> Result<Record, VerifyError> {
        let mut last = self.head.clone();
        let part = read_file(&file.path, &mut last, Some(&file.path))?;
        if let Some(torn) = &part.torn {
            // Files are closed at the end of a line, and synced before the next one is begun.
            let reason = "incomplete line".to_owned();
            return Err(VerifyError::Broken { file: Some(file.path.clone()), line: torn.line, reason });
        }
        self.count(&part);
        Ok(Record { previous: self.head.clone(), last, content: part.content })
    }

    fn count(&mut self, part: &Part) {
        self.events += part.events;
        self.first = self.first.or(part.first);
        self.gaps.extend(&part.gaps);
    }
}

/// The result of reading one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Part {
    events: u64,
    gaps: Vec<Gap>,
    /// Sequence number of its first event; none when it is empty or missing.
    pub(super) first: Option<u64>,
    /// Its complete lines.
    pub(super) content: Content,
    /// Ever longer beginnings of the file.
    pub(super) spans: Vec<Span>,
    /// Whether the last complete line lacks its line feed.
    pub(super) lacks_feed: bool,
    pub(super) torn: Option<IncompleteLine>,
}

fn read_file(path: &Path, head: &mut ChainHead, name: Option<&Path>) -> Result<Part, VerifyError> {
    let io = |source| VerifyError::Io { path: path.to_owned(), source };
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, File::open(path).map_err(io)?);
    let previous = head.sequence;
    let mut part = Part::default();
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        if !read_line(&mut reader, &mut line).map_err(io)? {
            break;
        }
        let is_complete = line.pop_if(|last| *last == b'\n').is_some();
        let broken = |reason| VerifyError::Broken { file: name.map(Path::to_owned), line: number, reason };
        if line.len() >= LINE_BYTES_MAX {
            return Err(broken(format!("longer than {LINE_BYTES_MAX} bytes")));
        }
        if !is_complete && serde_json::from_slice::<IgnoredAny>(&line).is_err() {
            let offset = part.content.checksum.bytes;
            part.torn = Some(IncompleteLine { line: number, offset, bytes: line.len() as u64 });
            break;
        }
        let link = head.verify_next(&line).map_err(broken)?;
        part.gaps.extend(link.gap);
        part.first.get_or_insert(head.sequence);
        part.events += 1;
        if is_complete {
            line.push(b'\n');
        }
        part.content.add_event(&line, link.timestamp_ms);
        if part.content.has_outgrown(&part.spans) {
            part.spans.push(part.content.span(previous, head.sequence));
        }
        part.lacks_feed = !is_complete;
    }
    Ok(part)
}

/// Reads up to and including the next line feed, but at most to the end or to the length limit. False at the end.
fn read_line(reader: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    let limit = LINE_BYTES_MAX as u64 + 1;
    Ok(io::Read::take(reader, limit).read_until(b'\n', line)? > 0)
}
