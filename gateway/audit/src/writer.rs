//! The thread that numbers, chains, writes and syncs events.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use vaylix_proto::Code;
use vaylix_settings::timestamp::now_ms;

use super::chain::ChainHead;
use super::event::Event;
use super::files::{self, Anchor, ClosedFile};
use super::gap::{self, Gap};
use super::index::{self, Content, Record};
use super::kept;
use super::log::{Message, Settings, State};
use super::mirror::Mirror;
use super::search::Span;
use super::verify::{self, Scope, VerifyError};
use crate::limits::{AUDIT_BATCH_EVENTS_MAX, AUDIT_UNSYNCED_BYTES_MAX};

/// Pause between retries of a failed write or sync.
const RETRY_EVERY: Duration = Duration::from_millis(if cfg!(test) { 2 } else { 200 });
/// Failed attempts for each warning in the server's log.
const FAILURES_PER_WARNING: u64 = 50;
/// An upper bound on the bytes between two syncs: [`AUDIT_UNSYNCED_BYTES_MAX`] before the last write, as much
/// in that write, and a few more events.
const REWRITTEN_BYTES_MAX: u64 = 4 * AUDIT_UNSYNCED_BYTES_MAX as u64;
/// How often the numbers of suppressed events are written.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// File operations of the writer; any of them may fail.
pub trait AuditFile: Send {
    /// Writes at the end of the file. A failure may leave a part of the bytes.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Never makes the file longer: another program may have emptied it.
    fn truncate(&mut self, len: u64) -> io::Result<()>;
    /// Returns when all data is on disk.
    fn sync(&mut self) -> io::Result<()>;
}

impl AuditFile for File {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)
    }

    fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.set_len(len.min(self.metadata()?.len()))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data()
    }
}

pub(crate) struct Writer {
    settings: Settings,
    state: Arc<State>,
    receiver: Receiver<Message>,
    file: Box<dyn AuditFile>,
    /// The identity, mode and group of `file`, when it was last seen at the path.
    metadata: Metadata,
    /// The directory of the log. It stays open, so that its sync needs no free file descriptor.
    directory: File,
    /// Whether a file was created or renamed since the last sync of the directory.
    has_new_names: bool,
    /// The first event of the active file; none while it is empty.
    first: Option<u64>,
    /// The lines of the active file, including those that have not been written yet.
    content: Content,
    /// Ever longer beginnings of the active file.
    active_spans: Vec<Span>,
    kept_span: Option<Span>,
    /// Oldest first.
    closed: Vec<(ClosedFile, Record)>,
    /// The last event before the active file.
    before_active: ChainHead,
    head: ChainHead,
    /// Whether the last attempt to record the head has failed.
    is_head_stale: bool,
    /// Lines that have not been written yet.
    lines: Vec<u8>,
    /// Bytes of the file that are on disk.
    synced_len: u64,
    /// The bytes written after `synced_len`, kept for a retry.
    unsynced: Vec<u8>,
    sync_due: Option<Instant>,
    report_due: Option<Instant>,
    /// Readers that wait for the lines.
    waiting: Vec<oneshot::Sender<()>>,
}

impl Writer {
    /// Verifies the log, and prepares the writer to continue it.
    pub(super) fn open(
        mut settings: Settings,
        state: Arc<State>,
        receiver: Receiver<Message>,
    ) -> Result<Self, VerifyError> {
        let path = settings.path.clone();
        let io = |source| VerifyError::Io { path: path.clone(), source };
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(vaylix_files::directory_of(&path))
            .map_err(io)?;
        let directory = File::open(vaylix_files::directory_of(&path)).map_err(io)?;
        let file = open_active(&path).map_err(io)?;
        let chain = match settings.verified.take() {
            Some(chain) if chain.is_current(&path).map_err(io)? => Arc::unwrap_or_clone(chain),
            _ => {
                make_durable(&path).map_err(io)?;
                verify::read(&path, Scope::Unindexed)?
            }
        };
        for file in &chain.obsolete {
            fs::remove_file(&file.path).map_err(io)?;
        }
        let mut writer = Self {
            state,
            receiver,
            metadata: file.metadata().map_err(io)?,
            file: Box::new(file),
            directory,
            has_new_names: false,
            first: chain.active.first,
            content: chain.active.content,
            active_spans: chain.active.spans,
            kept_span: None,
            closed: chain.closed,
            before_active: chain.before_active,
            head: chain.head,
            is_head_stale: false,
            lines: Vec::new(),
            synced_len: chain.active.content.checksum.bytes,
            unsynced: Vec::new(),
            sync_due: None,
            report_due: None,
            waiting: Vec::new(),
            settings,
        };
        if chain.active.lacks_feed {
            writer.lines.push(b'\n');
            writer.content.checksum.add(b"\n");
        }
        if let Some(lost_head) = &chain.lost_head {
            let last_remaining = std::mem::replace(&mut writer.head, lost_head.clone());
            writer.report_gap(&last_remaining);
        }
        if let Some(torn) = chain.active.torn {
            tracing::warn!(
                target: "server.audit",
                path = %path.display(),
                line = torn.line,
                bytes = torn.bytes,
                "truncated incomplete last line of the audit log"
            );
            let (line, bytes) = (torn.line.to_string(), torn.bytes.to_string());
            writer.append(&Event::runtime(now_ms(), "audit_repaired", &[("bytes", &bytes), ("line", &line)]));
        }
        writer.file.truncate(writer.synced_len).map_err(io)?;
        writer.file.append(&writer.lines).map_err(io)?;
        writer.file.sync().map_err(io)?;
        writer.directory.sync_all().map_err(io)?;
        writer.synced_len += writer.lines.len() as u64;
        writer.lines.clear();
        writer.publish();
        writer.record_head();
        writer.update_index();
        Ok(writer)
    }

    /// Starts copying the lines to `output`. Call it at most once, before [`run`](Self::run).
    pub(super) fn mirror_to(&self, output: Box<dyn io::Write + Send>) -> io::Result<()> {
        let mirror = Mirror::start(&self.settings.path, self.head.sequence, output)?;
        self.state.mirror.get_or_init(|| mirror);
        Ok(())
    }

    pub(super) fn wrap_file(self, wrap: impl FnOnce(Box<dyn AuditFile>) -> Box<dyn AuditFile>) -> Self {
        Self { file: wrap(self.file), ..self }
    }

    /// Writes events until the log is closed or its last handle is dropped.
    pub(super) fn run(mut self) {
        loop {
            let is_open = self.receive();
            self.report_suppressed(!is_open);
            self.write();
            if self.content.has_outgrown(&self.active_spans) {
                self.active_spans.push(self.content.span(self.before_active.sequence, self.head.sequence));
                self.publish_spans();
            }
            for reader in self.waiting.drain(..) {
                // The reader may have timed out.
                _ = reader.send(());
            }
            let is_due = self.sync_due.is_some_and(|due| due <= Instant::now());
            if is_due || !is_open || self.unsynced.len() >= AUDIT_UNSYNCED_BYTES_MAX {
                self.sync();
            }
            if self.len() >= self.settings.file_bytes_max {
                self.rotate();
            }
            if !is_open {
                break;
            }
        }
        if let Some(mirror) = self.state.mirror.get() {
            mirror.finish();
        }
    }

    /// Waits for events, and takes those that are queued. False if the thread has to end.
    fn receive(&mut self) -> bool {
        let due = self.sync_due.into_iter().chain(self.report_due).min();
        let message = match due {
            None => self.receiver.recv().map_err(|_| RecvTimeoutError::Disconnected),
            Some(due) => self.receiver.recv_timeout(due.saturating_duration_since(Instant::now())),
        };
        self.follow_path();
        let mut message = match message {
            Ok(message) => Some(message),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return false,
        };
        for taken in 0.. {
            let is_last = taken == AUDIT_BATCH_EVENTS_MAX || self.lines.len() >= AUDIT_UNSYNCED_BYTES_MAX;
            match message {
                None => break,
                Some(Message::Close) => return false,
                // The slot is free again: what the thread holds is bounded by the batch.
                Some(Message::Event(event, _slot)) => self.append(&event),
                Some(Message::Flush(reader, _slot)) => self.waiting.push(reader),
            }
            message = if is_last { None } else { self.receiver.try_recv().ok() };
        }
        true
    }

    /// Continues in a new file if another program has moved, deleted or truncated the active one. If that fails,
    /// events go to the open file, and the next batch tries again.
    fn follow_path(&mut self) {
        if let Err(error) = self.try_follow_path() {
            self.report_failure(&error);
        }
    }

    fn try_follow_path(&mut self) -> io::Result<()> {
        let path = self.settings.path.clone();
        let found = match fs::metadata(&path) {
            Ok(found) if self.is_active(&found) => {
                self.metadata = found;
                return Ok(());
            }
            _ if !self.has_directory() => return Ok(()),
            Ok(found) => Some(found),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        self.sync();
        match found {
            Some(found) if found.len() == 0 && is_same_file(&found, &self.metadata) => {}
            Some(found) if found.len() == 0 => match open_active(&path) {
                // logrotate has created it for another owner.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    fs::remove_file(&path)?;
                    self.create_file()?;
                }
                file => self.use_file(file?)?,
            },
            Some(_) => {
                // These lines may not continue the chain: a batch can have followed a truncation.
                fs::rename(&path, files::changed_path(&path, self.head.sequence))?;
                self.create_file()?;
            }
            None => self.create_file()?,
        }
        self.first = None;
        self.content = Content::default();
        self.active_spans.clear();
        self.synced_len = 0;
        self.report_gap(&self.before_active.clone());
        self.write();
        self.sync();
        Ok(())
    }

    /// Whether this is the open file, with all that was written to it.
    fn is_active(&self, found: &Metadata) -> bool {
        is_same_file(found, &self.metadata) && found.len() >= self.len()
    }

    /// Whether the path still leads to the log's directory. Nothing must be created below a lost mount.
    fn has_directory(&self) -> bool {
        let found = fs::metadata(vaylix_files::directory_of(&self.settings.path));
        matches!((found, self.directory.metadata()), (Ok(found), Ok(open)) if is_same_file(&found, &open))
    }

    /// Reports that the events behind `last_remaining` are gone, if there were any.
    fn report_gap(&mut self, last_remaining: &ChainHead) {
        let Some(missing) = Gap::between(last_remaining.sequence, self.head.sequence) else { return };
        tracing::warn!(
            target: "server.audit", path = %self.settings.path.display(), %missing,
            "another program has removed events from the audit log; the server rotates this log itself, so exclude \
             it from logrotate"
        );
        self.append(&gap::event(last_remaining, missing));
    }

    /// Records the last event, so that the next start notices if it is gone. It must be on disk.
    fn record_head(&mut self) {
        if !self.has_directory() {
            return;
        }
        let written = files::write_head(&self.settings.path, &self.head);
        let was_stale = std::mem::replace(&mut self.is_head_stale, written.is_err());
        if let (Err(error), false) = (written, was_stale) {
            tracing::warn!(target: "server.audit", %error, "cannot record the last event of the audit log");
        }
    }

    fn publish_spans(&self) {
        let closed = self
            .closed
            .iter()
            .map(|(_, record)| record.content.span(record.previous.sequence, record.last.sequence));
        let spans = self.kept_span.into_iter().chain(closed).chain(self.active_spans.iter().copied());
        *self.state.spans.lock() = spans.collect();
    }

    /// Describes the closed files and the kept events to readers, and stores the records for the next start.
    fn update_index(&mut self) {
        let records: Vec<Record> = self.closed.iter().map(|(_, record)| record.clone()).collect();
        let last_deleted = records.first().map_or(&self.before_active, |oldest| &oldest.previous).sequence;
        self.kept_span = kept::span(&self.settings.path, last_deleted).unwrap_or_else(|error| {
            tracing::warn!(target: "server.audit", %error, "cannot read the retained audit events");
            None
        });
        self.publish_spans();

        if index::read(&self.settings.path) != records
            && let Err(error) = index::write(&self.settings.path, &records)
        {
            tracing::warn!(
                target: "server.audit", %error,
                "cannot write the index of the audit log; the next start will take longer"
            );
        }
    }

    fn append(&mut self, event: &Event) {
        let start = self.lines.len();
        self.head.append(&event.body, &mut self.lines);
        self.content.add_event(&self.lines[start..], event.timestamp_ms);
        self.first.get_or_insert(self.head.sequence);
        self.report_due.get_or_insert_with(|| Instant::now() + REPORT_EVERY);
    }

    /// Writes the numbers of suppressed events, about once a second while there are any.
    fn report_suppressed(&mut self, is_last: bool) {
        let is_due = self.report_due.is_some_and(|due| due <= Instant::now());
        if !is_due && !is_last {
            return;
        }
        self.report_due = None;
        let suppressed = self.state.rate_limiter.take_suppressed();
        if !suppressed.is_empty() {
            let details: Vec<(&str, &str)> = suppressed.iter().map(|(name, text)| (*name, &**text)).collect();
            tracing::warn!(target: "server.audit", ?suppressed, "audit events suppressed: counted instead of written");
            self.append(&Event::runtime(now_ms(), "suppressed", &details));
        }
    }

    /// Writes all pending lines with one system call.
    fn write(&mut self) {
        if self.lines.is_empty() {
            return;
        }
        let written = self.file.append(&self.lines);
        self.unsynced.append(&mut self.lines);
        match written {
            Ok(()) => {
                self.publish();
                self.sync_due.get_or_insert_with(|| Instant::now() + self.settings.sync_interval);
            }
            Err(error) => self.retry(&error),
        }
    }

    /// Makes everything that was written durable.
    fn sync(&mut self) {
        if self.unsynced.is_empty() && !self.has_new_names {
            return;
        }
        match self.file.sync().and_then(|()| self.sync_names()) {
            Ok(()) => self.mark_synced(),
            Err(error) => self.retry(&error),
        }
    }

    /// Makes the names of the files durable: without its name, a file is lost with all its events.
    fn sync_names(&mut self) -> io::Result<()> {
        if self.has_new_names {
            self.directory.sync_all()?;
            self.has_new_names = false;
        }
        Ok(())
    }

    fn mark_synced(&mut self) {
        self.synced_len += self.unsynced.len() as u64;
        self.unsynced.clear();
        self.sync_due = None;
        self.record_head();
        if let Some(mirror) = self.state.mirror.get() {
            mirror.advance(self.head.sequence);
        }
    }

    /// Retries a failed write or sync until all lines are durable. After a failed sync the content of the file is
    /// unknown, so everything since the last successful sync is truncated and written again.
    fn retry(&mut self, error: &io::Error) {
        self.state.is_failing.store(true, Ordering::Relaxed);
        self.report_failure(error);
        while let Err(error) = self.rewrite() {
            self.report_failure(&error);
            if self.state.is_closing.load(Ordering::Relaxed) {
                let bytes = self.unsynced.len();
                tracing::error!(target: "server.audit", bytes, "audit events lost: write failed");
                self.unsynced.clear();
                return;
            }
            std::thread::sleep(RETRY_EVERY);
        }
        self.mark_synced();
        self.publish();
        self.state.is_failing.store(false, Ordering::Relaxed);
        tracing::warn!(target: "server.audit", "audit log writable again; no events lost");
    }

    fn rewrite(&mut self) -> io::Result<()> {
        self.file.truncate(self.synced_len)?;
        self.file.append(&self.unsynced)?;
        self.file.sync()?;
        self.sync_names()
    }

    fn report_failure(&self, error: &io::Error) {
        let failures = self.state.failures.fetch_add(1, Ordering::Relaxed);
        if failures.is_multiple_of(FAILURES_PER_WARNING) {
            let (code, path) = (Code::ServerFilesystemIoFailure, self.settings.path.display());
            tracing::error!(
                target: "server.audit", %code, %path, %error, failures = failures + 1,
                "audit log write failed: refusing logins and administration until it recovers"
            );
        }
    }

    fn len(&self) -> u64 {
        self.synced_len + self.unsynced.len() as u64
    }

    fn publish(&self) {
        self.state.sequence.store(self.head.sequence, Ordering::Relaxed);
    }

    /// Closes the file and creates the next one. If that fails, this file keeps growing, and the next events try again.
    fn rotate(&mut self) {
        self.sync();
        let Some(first) = self.first else { return };
        if !fs::metadata(&self.settings.path).is_ok_and(|found| self.is_active(&found)) {
            // Another file must not get the name of a closed one.
            return;
        }
        let started = self.start_next_file(first);
        self.sync();
        if let Err(error) = started {
            return self.report_failure(&error);
        }
        if let Err(error) = self.delete_old_files() {
            self.report_failure(&error);
        }
        self.update_index();
    }

    fn start_next_file(&mut self, first: u64) -> io::Result<()> {
        let closed = files::closed_path(&self.settings.path, first);
        self.has_new_names = true;
        fs::rename(&self.settings.path, &closed)?;
        if let Err(error) = self.create_file() {
            // Continue under the old name.
            fs::rename(&closed, &self.settings.path)?;
            return Err(error);
        }
        self.first = None;
        self.synced_len = 0;
        self.active_spans.clear();
        let record = Record {
            previous: std::mem::replace(&mut self.before_active, self.head.clone()),
            last: self.head.clone(),
            content: std::mem::take(&mut self.content),
        };
        self.closed.push((ClosedFile { first, path: closed }, record));
        Ok(())
    }

    /// Creates the active file with the group and the mode of the previous one, which a log shipper may depend on.
    fn create_file(&mut self) -> io::Result<()> {
        let file = open_active(&self.settings.path)?;
        if let Err(error) = copy_access(&self.metadata, &file) {
            tracing::warn!(
                target: "server.audit", %error,
                "cannot give the new audit file the group and mode of the previous one; set the group and the setgid \
                 bit on its directory"
            );
        }
        self.use_file(file)
    }

    fn use_file(&mut self, file: File) -> io::Result<()> {
        self.metadata = file.metadata()?;
        self.file = Box::new(file);
        self.has_new_names = true;
        Ok(())
    }

    /// Deletes the oldest files beyond the number to keep, after recording the last deleted event.
    fn delete_old_files(&mut self) -> io::Result<()> {
        while self.closed.len() > self.settings.closed_files_max {
            let (oldest, record) = &self.closed[0];
            let kept_bytes_max = self.settings.file_bytes_max / kept::FILE_DIVISOR;
            if let Err(error) = kept::add(&self.settings.path, oldest, kept_bytes_max) {
                // The deletion goes on: a full disk needs it.
                tracing::error!(target: "server.audit", %error, "cannot retain events from the oldest audit file");
            }
            files::write_anchor(
                &self.settings.path,
                &Anchor { last: record.last.clone(), before_gap: None },
            )?;
            fs::remove_file(&oldest.path)?;
            self.closed.remove(0);
        }
        Ok(())
    }
}

/// Checks that the log at `path` can be opened, and makes what is in it durable. Creates its directory if it is missing,
/// and changes nothing else.
///
/// # Errors
/// The system's reason, or that another server has the file open.
pub(super) fn check(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(vaylix_files::directory_of(path))?;
    if !path.try_exists()? {
        return Ok(());
    }
    if !path.is_file() {
        return Err(io::Error::other(
            "the audit log must be a regular file, because the server reads it back; use `vaylixctl \
             audit tail` or --audit-stdout to stream it",
        ));
    }
    let _locked = open_active(path)?;
    make_durable(path)
}

/// Makes durable what an earlier process may have left unsynced. The caller holds the file's lock.
fn make_durable(path: &Path) -> io::Result<()> {
    let len = fs::metadata(path)?.len();
    if len > 0 {
        vaylix_engine::disk::rewrite(path, len.saturating_sub(REWRITTEN_BYTES_MAX)..len)?;
    }
    Ok(())
}

fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// The mode comes last, so that no other group gets the permissions.
fn copy_access(from: &Metadata, to: &File) -> io::Result<()> {
    if to.metadata()?.gid() != from.gid() {
        fchown(to, None, Some(from.gid()))?;
    }
    to.set_permissions(from.permissions())
}

fn open_active(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => {
            Err(io::Error::other("the audit log is in use by another running server"))
        }
        Err(fs::TryLockError::Error(error)) => Err(error),
    }
}
