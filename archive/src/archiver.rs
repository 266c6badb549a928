//! The archive of a running node: its thread, and the handle to it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::watch;
use vaylix_consensus::{BoxFuture, ClusterId, Consistency, Node, ReadError};
use vaylix_engine::wal::RecordId;
use vaylix_settings::timestamp;

use crate::error::{Error, Result};
use crate::folder::{Archive, Drill};
use crate::follower::Follower;
use crate::inspection::Inspection;
use crate::limits::{RETRY_PAUSE_MAX, RETRY_PAUSE_MIN, STANDBY_INTERVAL, STOP_TIME_MAX};
use crate::location::Location;
use crate::memory::Memory;
use crate::moment::clock_offset_ms;
use crate::survey::Range;
use crate::uploader::Uploader;

/// When the leader does what.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The time between uploads of the log.
    pub interval: Duration,
    /// The time between the marks of an idle cluster, by which a restore knows that it misses nothing.
    pub idle_interval: Duration,
    /// How far back the archive can restore; `None`: it deletes nothing.
    pub keep: Option<Duration>,
    /// The time between drills; `None`: only on request.
    pub drill_interval: Option<Duration>,
}

/// Runs a drill, which is [`Folder::verify`](crate::Folder::verify) outside of the memory of the server. Blocks.
pub type Driller = Arc<dyn Fn(&DrillContext<'_>) -> (Verdict, Option<Inspection>) + Send + Sync>;

/// What a [`Driller`] gets.
pub struct DrillContext<'a> {
    /// The cluster to verify.
    pub cluster: ClusterId,
    /// Takes the progress, as a line for people.
    pub report: &'a (dyn Fn(&str) + Sync),
    /// Set when the result is of no use any more.
    pub is_cancelled: &'a AtomicBool,
}

/// What a [`Driller`] has found out about the newest state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The archive was restored.
    Passed {
        /// The last entry of the base that the drill began with.
        base_index: u64,
        /// The last entry of the state.
        index: u64,
        /// The keys of the state.
        keys: u64,
    },
    /// It cannot be restored.
    Failed {
        /// Why.
        reason: String,
        /// If the log is damaged: the last time before the damage.
        broken_after_ms: Option<u64>,
    },
    /// The drill says nothing of the archive, for this reason.
    Skipped(String),
}

/// What the archive of a node is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The node does not lead.
    #[default]
    Standby,
    /// The leader looks for the end of the archive, or uploads the base that the log needs.
    Starting,
    /// It uploads the log.
    Archiving,
    /// Its last attempt failed.
    Failing,
    /// The archive has entries that this cluster has not written.
    Conflict,
}

/// The status of the archive on one node. On standby, only `error` and `gaps` are set.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// What it is doing.
    pub phase: Phase,
    /// Why its last attempt failed.
    pub error: Option<Error>,
    /// The age of the oldest entry that the archive cannot restore; 0 without one.
    pub lag_ms: u64,
    /// The last entry that it can restore.
    pub archived_index: u64,
    /// The times that it can restore.
    pub restorable: Vec<Range>,
    /// The times before those, which it should still have and has lost.
    pub lost: Option<Range>,
    /// The damaged objects that drills have found, oldest first.
    pub damage: Vec<String>,
    /// Why the leader could not delete old objects.
    pub retention_error: Option<String>,
    /// The archived writes that this cluster lacks, on the node that was restored from a disk and has led first.
    pub missed_writes: Option<String>,
    /// The gaps that this process has found.
    pub gaps: u64,
    /// The last drill of the cluster.
    pub last_drill: Option<Drill>,
    /// When the last drill ended that passed, by the wall clock.
    pub drill_passed_ms: Option<u64>,
    /// What a running or requested drill does.
    pub drill_progress: Option<String>,
    /// The bytes of the base that is being uploaded.
    pub base_uploaded_bytes: Option<u64>,
}

impl Status {
    /// The length of all gaps, and of the lost times before them.
    #[must_use]
    pub fn unrestorable_ms(&self) -> u64 {
        let gaps = self.restorable.windows(2).map(|pair| pair[1].from_ms.saturating_sub(pair[0].to_ms));
        gaps.chain(self.lost.map(|lost| lost.to_ms - lost.from_ms)).sum()
    }
}

/// What the thread tells the handles.
#[derive(Default)]
pub(crate) struct Published {
    pub(crate) status: Status,
    /// No entry that the archive lacks is older, in the time of the log.
    pub(crate) pending_since_ms: u64,
    pub(crate) is_drill_requested: bool,
    /// The number of the last flush before the last attempt began.
    answered_flush: u64,
    /// Whether that attempt has succeeded. A base may have failed beside it.
    has_succeeded: bool,
}

/// What the handles and the thread share.
pub(crate) struct Shared {
    pub(crate) node: Node,
    pub(crate) archive: Archive,
    pub(crate) schedule: Schedule,
    pub(crate) driller: Driller,
    /// When the process began to archive.
    pub(crate) started: Instant,
    memory: Mutex<Memory>,
    pub(crate) published: watch::Sender<Published>,
    /// Has the thread begin its next attempt at once.
    pub(crate) wake: SyncSender<()>,
    /// The runtime of the node.
    pub(crate) runtime: Handle,
    flushes: AtomicU64,
    is_stopped: AtomicBool,
}

impl Shared {
    /// The time of the log.
    pub(crate) fn now_ms(&self) -> u64 {
        self.node.local().now_ms
    }

    /// Makes the thread attempt an upload, and returns why that has not succeeded. Blocks.
    pub(crate) fn upload_error(&self, is_cancelled: &AtomicBool) -> Option<String> {
        const POLL_INTERVAL: Duration = Duration::from_millis(10);
        let number = self.flushes.fetch_add(1, Ordering::AcqRel) + 1;
        self.wake();
        while !is_cancelled.load(Ordering::Relaxed) {
            let published = self.published.borrow();
            if published.answered_flush >= number {
                return if published.has_succeeded {
                    None
                } else {
                    published.status.error.as_ref().map(Error::to_string)
                };
            }
            drop(published);
            std::thread::sleep(POLL_INTERVAL);
        }
        Some("this node no longer archives".to_owned())
    }

    /// What this node remembers of the archive of its present cluster.
    pub(crate) fn memory(&self) -> MutexGuard<'_, Memory> {
        // Only the thread of the archive takes it.
        let mut memory = self.memory.lock().unwrap_or_else(PoisonError::into_inner);
        if memory.cluster != self.node.identity().cluster {
            *memory = load_memory(&self.node, &self.archive);
        }
        memory
    }

    /// Whether this node was the leader that made the entry.
    pub(crate) fn has_led(&self, entry: RecordId) -> bool {
        entry.leader == self.node.identity().node.get()
    }

    /// Remembers what a follower has seen.
    fn remember(&self, follower: &Follower) {
        if self.node.identity().cluster == ClusterId::NONE {
            return;
        }
        self.witness_applied();
        let mut memory = self.memory();
        if follower.has_seen_upload {
            memory.adopt();
        }
        memory.change(|facts| facts.is_used |= follower.has_seen_base);
    }

    /// Lets the other members know that the cluster has an archive here, if this node knows it.
    fn announce_use(&self) {
        if self.memory().facts().is_used {
            self.node.announce_archive(&self.archive.location.to_string());
        }
    }

    /// Asks the other members whether the cluster has an archive in a directory in which this node finds none.
    /// An empty mount point looks the same as a new archive.
    pub(crate) fn learn_of_use(&self) {
        let cluster = self.node.identity().cluster.to_string();
        if self.memory().facts().is_used || self.archive.store.require_folder(&cluster).is_ok() {
            return;
        }
        let location = self.archive.location.to_string();
        let is_used = self.runtime.block_on(self.node.is_archive_announced(&location));
        self.memory().change(|facts| facts.is_used = is_used);
    }

    /// Notes the last applied entry if another node has led its term. Of its own terms, the archive has only what
    /// this node has sent.
    fn witness_applied(&self) {
        if let Some((last, _)) = self.node.applied_state().filter(|(last, _)| !self.has_led(*last)) {
            self.memory().note(last);
        }
    }

    pub(crate) fn wake(&self) {
        // A full channel has a message already, and a closed one has no thread.
        _ = self.wake.try_send(());
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Status)) {
        self.published.send_modify(|published| change(&mut published.status));
    }
}

fn load_memory(node: &Node, archive: &Archive) -> Memory {
    Memory::load(node.data_dir().root(), &archive.location, node.identity().cluster)
}

/// Archives a node whenever it leads, until [`stop`](Self::stop). Clones share it.
#[derive(Clone)]
pub struct Archiver(Arc<Shared>);

impl Archiver {
    /// Starts the thread. Call it within the runtime of the node.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn start(
        node: Node,
        archive: Archive,
        schedule: Schedule,
        driller: Driller,
    ) -> std::io::Result<Self> {
        let (wake, woken) = mpsc::sync_channel(1);
        let shared = Arc::new(Shared {
            memory: Mutex::new(load_memory(&node, &archive)),
            node,
            archive,
            schedule,
            driller,
            started: Instant::now(),
            published: watch::Sender::default(),
            wake,
            runtime: Handle::current(),
            flushes: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
        });
        let of_thread = shared.clone();
        std::thread::Builder::new().name("vaylix-archive".into()).spawn(move || run(&of_thread, &woken))?;
        Ok(Self(shared))
    }

    /// Where it archives.
    #[must_use]
    pub fn location(&self) -> &Location {
        &self.0.archive.location
    }

    /// When it does what.
    #[must_use]
    pub fn schedule(&self) -> Schedule {
        self.0.schedule
    }

    /// The status now. Never waits for the store.
    #[must_use]
    pub fn status(&self) -> Status {
        let (applied, now_ms) = (self.0.node.applied_index(), self.0.now_ms());
        let published = self.0.published.borrow();
        let mut status = published.status.clone();
        if status.phase != Phase::Standby && applied > status.archived_index {
            status.lag_ms = now_ms.saturating_sub(published.pending_since_ms);
        }
        // Alerts compare it with their wall clock.
        let offset_ms = clock_offset_ms(timestamp::now_ms(), now_ms);
        status.drill_passed_ms =
            status.drill_passed_ms.map(|passed_ms| passed_ms.saturating_add_signed(offset_ms));
        if published.is_drill_requested {
            status.drill_progress.get_or_insert_with(|| "waiting for the uploads".to_owned());
        }
        status
    }

    /// Returns when the archive can restore everything that was acknowledged before the call, with the last
    /// entry that it can restore.
    ///
    /// # Errors
    /// The failure of the next attempt; [`Error::Leadership`] unless this node leads until then.
    pub fn flush(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            self.require_leader()?;
            drop(self.0.node.read(Consistency::Linearizable).await?);
            let wanted = self.0.node.applied_index();
            let number = self.0.flushes.fetch_add(1, Ordering::AcqRel) + 1;
            self.0.wake();
            self.wait_for(|published| {
                let Status { phase, error, archived_index, .. } = &published.status;
                match error {
                    _ if published.answered_flush < number => None,
                    _ if *phase == Phase::Standby => Some(Err(self.not_leader())),
                    _ if published.has_succeeded && *archived_index >= wanted => Some(Ok(*archived_index)),
                    error => error.clone().map(Err),
                }
            })
            .await
        })
    }

    /// Has a drill begin after the uploads and the drill that are in progress. Returns the time of the request.
    ///
    /// # Errors
    /// [`Error::Leadership`] on another node than the leader.
    pub fn request_drill(&self) -> Result<u64> {
        self.require_leader()?;
        let now_ms = self.0.now_ms();
        self.0.published.send_modify(|published| published.is_drill_requested = true);
        self.0.wake();
        Ok(now_ms)
    }

    /// Uploads what is left, for a limited time, and ends the thread.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let wanted = self.0.node.applied_index();
            self.0.wake();
            let done = self.wait_for(|Published { status, .. }| match status.phase {
                Phase::Standby => (!self.0.node.is_leader()).then_some(()),
                Phase::Conflict => Some(()),
                _ => (status.archived_index >= wanted).then_some(()),
            });
            if tokio::time::timeout(STOP_TIME_MAX, done).await.is_err() {
                tracing::warn!(
                    "stopping with entries that are not archived yet: they will be uploaded by the next \
                     leader or after a restart"
                );
            }
            self.0.is_stopped.store(true, Ordering::Release);
            self.0.wake();
        })
    }

    async fn wait_for<T>(&self, outcome: impl Fn(&Published) -> Option<T>) -> T {
        let mut published = self.0.published.subscribe();
        loop {
            if let Some(outcome) = outcome(&published.borrow_and_update()) {
                return outcome;
            }
            published.changed().await.expect("the sender lives as long as `self`");
        }
    }

    fn require_leader(&self) -> Result<()> {
        if self.0.node.is_leader() { Ok(()) } else { Err(self.not_leader()) }
    }

    fn not_leader(&self) -> Error {
        ReadError::NotLeader { leader: self.0.node.leader() }.into()
    }
}

/// The pauses between attempts that fail.
#[derive(Default)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn next(&mut self) -> Duration {
        self.0 = (self.0 * 2).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        self.0
    }
}

/// The thread. Each turn of its loop is one attempt.
fn run(shared: &Arc<Shared>, woken: &Receiver<()>) {
    let mut uploader = None;
    let mut follower = Follower::default();
    let mut backoff = Backoff::default();
    let mut answered_flush = 0;
    shared.announce_use();
    while !shared.is_stopped.load(Ordering::Acquire) {
        let begun = Instant::now();
        let flush = shared.flushes.load(Ordering::Acquire);
        let had_drill_request = shared.published.borrow().is_drill_requested;
        let is_flush = std::mem::replace(&mut answered_flush, flush) < flush;
        let (phase, attempt, beside) = if shared.node.is_leader() && !shared.node.is_quarantined() {
            follower = Follower::default();
            let uploader = uploader.get_or_insert_with(|| Uploader::new(shared.clone()));
            let attempt = uploader.attempt(is_flush);
            let phase = match &attempt {
                Err(Error::Conflict(_) | Error::Unproven(_)) => Phase::Conflict,
                Err(_) => Phase::Failing,
                Ok(()) if uploader.base_error().is_some() => Phase::Failing,
                Ok(()) if uploader.is_restorable() => Phase::Archiving,
                Ok(()) => Phase::Starting,
            };
            (phase, attempt, uploader.base_error())
        } else {
            if let Some(uploader) = uploader.take() {
                uploader.step_down();
            }
            // Before the check, which may wait for the store while a flush or a stop waits for this.
            shared.published.send_modify(|published| {
                let Status { error, gaps, .. } = std::mem::take(&mut published.status);
                let status = Status { error, gaps, ..Status::default() };
                *published = Published { status, answered_flush, ..Published::default() };
            });
            shared.remember(&follower);
            if follower.is_due(&shared.node, Instant::now()) {
                shared.learn_of_use();
            }
            (Phase::Standby, follower.check(&shared.node, &shared.archive, Instant::now()), None)
        };
        shared.announce_use();
        let has_succeeded = attempt.is_ok();
        let error = attempt.err().or(beside);
        log_change(shared.published.borrow().status.error.as_ref(), error.as_ref());
        shared.published.send_modify(|published| {
            // A drill that cannot begin is not kept for later: its caller waits.
            published.is_drill_requested &= !(had_drill_request && error.is_some());
            (published.status.phase, published.status.error) = (phase, error);
            (published.answered_flush, published.has_succeeded) = (answered_flush, has_succeeded);
        });
        let pause = if phase != Phase::Standby && !has_succeeded {
            backoff.next()
        } else {
            backoff = Backoff::default();
            shared.schedule.interval.saturating_sub(begun.elapsed())
        };
        wait(
            shared,
            woken,
            phase != Phase::Standby,
            if phase == Phase::Standby { RETRY_PAUSE_MIN } else { pause },
        );
    }
}

/// Returns after `pause`, on a request, or when the node has gained or lost its leadership.
fn wait(shared: &Shared, woken: &Receiver<()>, leads: bool, pause: Duration) {
    let begun = Instant::now();
    while let Some(left) = pause.checked_sub(begun.elapsed())
        && woken.recv_timeout(left.min(STANDBY_INTERVAL)).is_err()
        && shared.node.is_leader() == leads
    {
        // Often, so that the node knows the end of a term when it begins to lead.
        shared.witness_applied();
    }
}

fn log_change(before: Option<&Error>, now: Option<&Error>) {
    match now {
        _ if before == now => {}
        Some(error @ (Error::Conflict(_) | Error::Unproven(_))) => {
            tracing::error!(code = %error.code(), %error, "archiving has stopped")
        }
        Some(error) => {
            tracing::warn!(code = %error.code(), %error, "the archive is failing; writes are still accepted; will retry");
        }
        None => tracing::info!("archiving has resumed"),
    }
}
