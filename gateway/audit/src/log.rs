//! The handle to the audit log: it reserves queue slots for events, and queues events.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use vaylix_fairness::Rooms;
use vaylix_settings::timestamp::now_ms;

use super::event::{Event, EventHeader};
use super::mirror::Mirror;
use super::rate_limit::{EventRateLimiter, SuppressionKind};
use super::read::AuditCursor;
use super::search::Span;
use super::verify::{self, Chain, Scope, VerifyError};
use super::writer::{self, AuditFile, Writer};
use crate::limits::{AUDIT_QUEUE_EVENTS, AUDIT_RESERVED_PER_USER_MAX};

/// How long a reader waits for events that are being written.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(10);

/// The log that is copied to the standard output of this process.
static ON_STDOUT: OnceLock<Weak<State>> = OnceLock::new();

/// The events that are yet to be copied to standard output; 0 without [`Settings::stdout`].
#[must_use]
pub fn stdout_lag() -> u64 {
    ON_STDOUT.get().and_then(Weak::upgrade).map_or(0, |state| state.mirror_lag())
}

/// Settings of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The active file; closed files are in the same directory.
    pub path: PathBuf,
    /// Whether all commands are logged, not only those that matter for security.
    pub commands: bool,
    /// Latency from which a command counts as slow; none disables the check.
    pub slow_command_threshold: Option<Duration>,
    /// Longest time between writing an event and syncing it: a power failure can lose that much.
    pub sync_interval: Duration,
    /// Size at which a file is closed and the next one is created, in bytes.
    pub file_bytes_max: u64,
    /// Number of closed files to keep.
    pub closed_files_max: usize,
    /// Whether the lines are also copied to standard output.
    pub stdout: bool,
    /// The result of an earlier verification.
    pub(super) verified: Option<Arc<Chain>>,
}

impl Settings {
    /// The defaults, for the log at `path`.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            commands: false,
            slow_command_threshold: Some(Duration::from_millis(100)),
            sync_interval: Duration::from_millis(100),
            file_bytes_max: 32 * 1024 * 1024,
            closed_files_max: 16,
            stdout: false,
            verified: None,
        }
    }

    /// Verifies the existing log without changing it. Opening the log with the result does not verify it again, unless
    /// the files have changed since. A log without any file is empty. Reads the whole log: call it where blocking is
    /// allowed.
    ///
    /// Also checks whether the log is writable, as far as that is possible without changing it.
    ///
    /// # Errors
    /// [`VerifyError::Broken`] or [`VerifyError::Io`].
    pub fn verified(mut self) -> Result<Self, VerifyError> {
        writer::check(&self.path).map_err(|source| VerifyError::Io { path: self.path.clone(), source })?;
        self.verified = Some(Arc::new(verify::read(&self.path, Scope::Unindexed)?));
        Ok(self)
    }
}

pub(super) enum Message {
    /// An event, and its queue slot until it is written.
    Event(Event, OwnedSemaphorePermit),
    /// Answer when all events before this message are written.
    Flush(oneshot::Sender<()>, OwnedSemaphorePermit),
    /// Write everything and end.
    Close,
}

/// State shared by the handle and the writer thread.
pub(super) struct State {
    /// Whether the last attempt to write or sync failed.
    pub(super) is_failing: AtomicBool,
    /// Failed attempts since the start.
    pub(super) failures: AtomicU64,
    /// The last event that was written.
    pub(super) sequence: AtomicU64,
    /// Whether the writer thread must end even if it cannot write.
    pub(super) is_closing: AtomicBool,
    pub(super) rate_limiter: EventRateLimiter,
    /// Set if the lines are copied to a stream.
    pub(super) mirror: OnceLock<Mirror>,
    /// For searches by time.
    pub(super) spans: Mutex<Arc<[Span]>>,
}

impl State {
    /// The events that were written, and are yet to be copied to the stream.
    fn mirror_lag(&self) -> u64 {
        self.mirror
            .get()
            .map_or(0, |mirror| self.sequence.load(Ordering::Relaxed).saturating_sub(mirror.copied()))
    }
}

/// Reserved queue slots for events. Boxed, because every request has a place for it and few have one.
#[derive(Debug)]
pub struct AuditReservation(Box<Reserved>);

#[derive(Debug)]
struct Reserved {
    slots: OwnedSemaphorePermit,
    /// As many permits from the user's share. A request holds its slots while it waits long for its turn.
    share: Vec<OwnedSemaphorePermit>,
}

impl AuditReservation {
    /// The number of slots that are still reserved.
    #[inline]
    pub fn num_permits(&self) -> usize {
        self.0.slots.num_permits()
    }

    /// Adds the slots of another reservation.
    pub fn merge(&mut self, more: Self) {
        self.0.slots.merge(more.0.slots);
        self.0.share.extend(more.0.share);
    }
}

/// The audit log. Cloning gives another handle.
#[derive(Clone)]
pub struct Log(Arc<Shared>);

struct Shared {
    settings: Settings,
    queue: SyncSender<Message>,
    slots: Arc<Semaphore>,
    shares: Rooms,
    state: Arc<State>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Log {
    /// Verifies the existing log, truncates an incomplete last line, and starts the writer thread. Reads the whole log:
    /// call it where blocking is allowed.
    ///
    /// # Errors
    /// The log does not verify or is not writable; then nothing was changed.
    pub fn open(settings: Settings) -> Result<Self, VerifyError> {
        Self::open_with(settings, |writer| writer)
    }

    /// Opens the log with a wrapper around its active file, so that tests can inject I/O errors.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_wrapped(
        settings: Settings,
        wrap: impl FnOnce(Box<dyn AuditFile>) -> Box<dyn AuditFile>,
    ) -> Result<Self, VerifyError> {
        Self::open_with(settings, |writer| writer.wrap_file(wrap))
    }

    pub(crate) fn open_with(
        settings: Settings,
        prepare: impl FnOnce(Writer) -> Writer,
    ) -> Result<Self, VerifyError> {
        let state = Arc::new(State {
            is_failing: AtomicBool::new(false),
            failures: AtomicU64::new(0),
            sequence: AtomicU64::new(0),
            is_closing: AtomicBool::new(false),
            rate_limiter: EventRateLimiter::new(Instant::now()),
            mirror: OnceLock::new(),
            spans: Mutex::default(),
        });
        // Every queued event holds a slot, so the queue has room for all of them and for `Close`.
        let (queue, receiver) = sync_channel(AUDIT_QUEUE_EVENTS + 1);
        let writer = Writer::open(settings.clone(), Arc::clone(&state), receiver)?;
        let io = |source| VerifyError::Io { path: settings.path.clone(), source };
        if settings.stdout {
            writer.mirror_to(Box::new(std::io::stdout())).map_err(io)?;
            ON_STDOUT.get_or_init(|| Arc::downgrade(&state));
        }
        let writer = prepare(writer);
        let thread =
            std::thread::Builder::new().name("audit".to_owned()).spawn(move || writer.run()).map_err(io)?;
        Ok(Self(Arc::new(Shared {
            settings,
            queue,
            slots: Arc::new(Semaphore::new(AUDIT_QUEUE_EVENTS)),
            shares: Rooms::new(AUDIT_RESERVED_PER_USER_MAX),
            state,
            thread: Mutex::new(Some(thread)),
        })))
    }

    /// The settings with which the log was opened.
    #[inline]
    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// A position after event `sequence`; 0 is the beginning.
    #[must_use]
    pub fn cursor_after(&self, sequence: u64) -> AuditCursor {
        let spans = Arc::clone(&self.0.state.spans.lock());
        AuditCursor::after(&self.0.settings.path, sequence).with_spans(spans)
    }

    /// Reserves `count` queue slots, if that many are free and within the share of the current user.
    pub fn try_reserve(&self, count: u32) -> Option<AuditReservation> {
        let share = self.0.shares.of(vaylix_fairness::current()).try_acquire_many_owned(count).ok()?;
        let slots = Arc::clone(&self.0.slots).try_acquire_many_owned(count).ok()?;
        Some(AuditReservation(Box::new(Reserved { slots, share: vec![share] })))
    }

    /// Waits for `count` queue slots. The callers of one user get them in the order of their calls.
    pub async fn reserve(&self, count: u32) -> Option<AuditReservation> {
        let share = self.0.shares.of(vaylix_fairness::current()).acquire_many_owned(count).await.ok()?;
        let slots = Arc::clone(&self.0.slots).acquire_many_owned(count).await.ok()?;
        Some(AuditReservation(Box::new(Reserved { slots, share: vec![share] })))
    }

    fn free_slot(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0.slots).try_acquire_owned().ok()
    }

    /// Queues an event in its reserved slot, or else in a free one. If there is none, the event is only counted.
    pub fn write(&self, event: Event, reservation: Option<&mut AuditReservation>, kind: SuppressionKind) {
        let slot = reservation.and_then(|reserved| reserved.0.slots.split(1)).or_else(|| self.free_slot());
        match slot {
            Some(slot) => self.send(Message::Event(event, slot)),
            None => self.suppress(kind, None),
        }
    }

    /// Writes an event of the server itself. It is only counted if the queue is full.
    pub fn record(&self, event_type: &str, details: &[(&str, &str)]) {
        self.write(Event::runtime(now_ms(), event_type, details), None, SuppressionKind::Command);
    }

    /// Waits until the events queued so far are in the file, where readers find them. Gives up at once if the
    /// queue is full, and otherwise after `FLUSH_TIME_MAX`.
    pub async fn flush(&self) {
        let Some(slot) = self.free_slot() else { return };
        let (done, written) = oneshot::channel();
        self.send(Message::Flush(done, slot));
        drop(tokio::time::timeout(FLUSH_TIME_MAX, written).await);
    }

    /// Whether the rate limit allows this client one more event of this kind. If not, the event is counted.
    pub fn admit_event(&self, kind: SuppressionKind, client: &EventHeader<'_>) -> bool {
        let is_allowed = self.0.state.rate_limiter.allows(kind, client, Instant::now());
        if !is_allowed {
            self.suppress(kind, client.username);
        }
        is_allowed
    }

    /// Counts an event that is not written.
    pub fn suppress(&self, kind: SuppressionKind, user: Option<&str>) {
        self.0.state.rate_limiter.suppress(kind, user);
    }

    /// Whether the last write or sync failed and is being retried.
    #[inline]
    pub fn is_failing(&self) -> bool {
        self.0.state.is_failing.load(Ordering::Relaxed)
    }

    /// Failed attempts to write or sync since the start.
    pub fn failures(&self) -> u64 {
        self.0.state.failures.load(Ordering::Relaxed)
    }

    /// Events since the start that were counted, not written.
    pub fn suppressed(&self) -> u64 {
        self.0.state.rate_limiter.total()
    }

    /// The sequence number of the last event that was written.
    pub fn sequence(&self) -> u64 {
        self.0.state.sequence.load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub(super) fn mirror_lag(&self) -> u64 {
        self.0.state.mirror_lag()
    }

    /// Writes and syncs all events and ends the thread; blocks until then. Later events are lost, so close the log only
    /// when the server handles no requests.
    pub fn close(&self) {
        let Some(thread) = self.0.thread.lock().take() else { return };
        self.0.state.is_closing.store(true, Ordering::Relaxed);
        if self.0.queue.send(Message::Close).is_err() || thread.join().is_err() {
            tracing::error!(target: "server.audit", "audit log thread stopped unexpectedly");
        }
    }

    fn send(&self, message: Message) {
        if self.0.queue.try_send(message).is_err() {
            tracing::error!(target: "server.audit", "audit event dropped: log is closed");
        }
    }
}
