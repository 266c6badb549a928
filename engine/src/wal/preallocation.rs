//! The preallocated segment: a file filled with zeros in advance, by a separate thread.
//!
//! After zeros have been written, later syncs of the same bytes do not change the metadata. They are written in pieces,
//! each with its own sync and a pause after it, so that the syncs of the log never have to write many of them.
//!
//! This is only an optimization. Without enough space no file is prepared, and a finished one is deleted when an
//! essential write finds the disk full ([`SegmentPreallocator::release_fn`]).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::disk::{Disk, DiskFile, ReleaseReserve};
use crate::error::{Result, failed_to};

/// No file is requested while the frames of the active segment are larger on average. Writing their bytes twice would
/// cost more than the metadata that their syncs write instead.
pub(super) const MEAN_FRAME_BYTES_MAX: u64 = 128 << 10;

const PIECE_BYTES: usize = 512 << 10;
/// Linux caches each write in one folio, and visits all blocks of a folio whenever the log changes one.
const WRITE_BYTES: usize = 32 << 10;
const PAUSE: Duration = Duration::from_millis(4);
/// How long to wait after there was no space for a file.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Prepares one file at a time.
pub(super) struct SegmentPreallocator {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    is_requested: bool,
    /// The earliest time for the next file.
    not_before: Option<Instant>,
    stopped: bool,
    ready: Option<DiskFile>,
}

impl SegmentPreallocator {
    /// Starts the thread, which waits until a file is requested.
    pub(super) fn start(disk: Disk, path: PathBuf, len: u64) -> Result<Self> {
        let shared = Arc::new(Shared::default());
        let worker = Worker { shared: Arc::clone(&shared), disk, path: path.clone(), len };
        let thread = std::thread::Builder::new()
            .name("vaylix-wal-spare".into())
            .spawn(move || worker.run())
            .map_err(failed_to("start the segment preallocation thread", &path))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Requests a file, unless there is one or there was no space for one lately.
    pub(super) fn request(&self) {
        let mut state = self.shared.state.lock();
        if state.ready.is_none()
            && !state.is_requested
            && state.not_before.is_none_or(|not_before| not_before <= Instant::now())
        {
            state.is_requested = true;
            self.shared.changed.notify_one();
        }
    }

    /// Returns the function that deletes the file when its space is needed.
    pub(super) fn release_fn(&self, disk: Disk) -> ReleaseReserve {
        let shared = Arc::clone(&self.shared);
        Box::new(move || {
            let mut state = shared.state.lock();
            let Some(preallocated) = state.ready.take() else { return false };
            state.not_before = Some(Instant::now() + RETRY_AFTER);
            drop(state);
            tracing::warn!("low disk space: deleting preallocated segment");
            let removed = disk.remove(preallocated.path());
            removed
                .inspect_err(|error| tracing::warn!(%error, "failed to delete preallocated segment"))
                .is_ok()
        })
    }

    pub(super) fn is_ready(&self) -> bool {
        self.shared.state.lock().ready.is_some()
    }

    pub(super) fn take(&self) -> Option<DiskFile> {
        self.shared.state.lock().ready.take()
    }
}

impl Drop for SegmentPreallocator {
    /// Stops the thread and removes an unused file.
    fn drop(&mut self) {
        self.shared.state.lock().stopped = true;
        self.shared.changed.notify_one();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("segment preallocation thread panicked");
        }
    }
}

struct Worker {
    shared: Arc<Shared>,
    disk: Disk,
    path: PathBuf,
    len: u64,
}

impl Worker {
    fn run(self) {
        loop {
            {
                let mut state = self.shared.state.lock();
                while !state.is_requested && !state.stopped {
                    self.shared.changed.wait(&mut state);
                }
                if state.stopped {
                    break;
                }
            }
            let result = create_zeroed(&self.disk, &self.path, self.len, || self.pause());
            if let Err(error) = &result {
                tracing::warn!(%error, "segment preallocation failed: fsyncs will be slower");
                // On a full disk the log itself needs the space.
                self.disk.discard(&self.path);
            }
            let mut state = self.shared.state.lock();
            state.is_requested = false;
            state.not_before = result.is_err().then(|| Instant::now() + RETRY_AFTER);
            state.ready = result.ok().flatten();
        }
        self.disk.discard(&self.path);
    }

    /// Waits a little; `false` when the thread is to stop.
    fn pause(&self) -> bool {
        let mut state = self.shared.state.lock();
        if !state.stopped {
            self.shared.changed.wait_for(&mut state, PAUSE);
        }
        !state.stopped
    }
}

/// Creates a file of `len` written and synced zeros; `None` when `should_continue` returned false in between.
pub(super) fn create_zeroed(
    disk: &Disk,
    path: &Path,
    len: u64,
    mut should_continue: impl FnMut() -> bool,
) -> Result<Option<DiskFile>> {
    let file = disk.create(path)?;
    if len > 0 {
        // Fails before anything is written if there is not enough space.
        file.allocate_if_cheap(0, len)?;
    }
    let zeros = vec![0; PIECE_BYTES];
    let mut offset = 0;
    while offset < len {
        let len_now = usize::try_from(len - offset).map_or(PIECE_BYTES, |left| left.min(PIECE_BYTES));
        for part in zeros[..len_now].chunks(WRITE_BYTES) {
            file.write_at(part, offset)?;
            offset += part.len() as u64;
        }
        file.sync_unused()?;
        if !should_continue() {
            return Ok(None);
        }
    }
    Ok(Some(file))
}
