//! The disk of a process: it knows what has been synced, and ends the process at its crash point.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use vaylix_engine::disk::{Operation, Probe};
use vaylix_engine::layout::Space;

use crate::durable_files::{CrashMode, DurableFiles, Files};
use crate::plan::CrashPoint;

const TOTAL_BYTES: u64 = 100 << 30;

pub(crate) struct Disk {
    pub(crate) root: Box<Path>,
    state: Mutex<State>,
    pub(crate) syncs: AtomicU64,
    pub(crate) is_full: AtomicBool,
    /// The error with which the disk refuses writes, whatever reserve is released.
    pub(crate) refusal: Mutex<Option<io::ErrorKind>>,
    has_crashed: AtomicBool,
}

struct State {
    durable: DurableFiles,
    /// The crash to come.
    armed: Option<(CrashMode, CrashPoint)>,
    remains: Option<(CrashMode, Files)>,
}

impl Disk {
    pub(crate) fn new(root: &Path, seed: u64) -> Self {
        let state = State { durable: DurableFiles::new(root, seed | 1), armed: None, remains: None };
        Self {
            root: root.into(),
            state: Mutex::new(state),
            syncs: AtomicU64::new(0),
            is_full: false.into(),
            refusal: Mutex::default(),
            has_crashed: false.into(),
        }
    }

    pub(crate) fn crash_at(&self, mode: CrashMode, point: CrashPoint) {
        let mut state = self.state.lock();
        match point {
            CrashPoint::Now => self.crash(&mut state, mode),
            CrashPoint::OnDisk { .. } => state.armed = Some((mode, point)),
        }
    }

    /// Returns the crash that was to come.
    pub(crate) fn disarm(&self) -> Option<(CrashMode, CrashPoint)> {
        self.state.lock().armed.take()
    }

    pub(crate) fn has_crashed(&self) -> bool {
        self.has_crashed.load(Ordering::Relaxed)
    }

    /// The files as a snapshot of the machine would have them now.
    pub(crate) fn copy(&self) -> Files {
        self.state.lock().durable.after_crash(CrashMode::Killed)
    }

    /// Replaces the content of a file in place, as decay does: the process is not told, and no crash undoes it.
    pub(crate) fn overwrite(&self, name: &Path, content: &[u8]) {
        let path = self.root.join(name);
        std::fs::File::options().write(true).open(&path).unwrap().write_all(content).unwrap();
        self.state.lock().durable.sync(&path);
    }

    /// The files that the crash has left. Whatever the process has done since is not among them.
    pub(crate) fn take_remains(&self) -> Option<(CrashMode, Files)> {
        self.state.lock().remains.take()
    }

    fn crash(&self, state: &mut State, mode: CrashMode) {
        if !self.has_crashed.swap(true, Ordering::Relaxed) {
            state.remains = Some((mode, state.durable.after_crash(mode)));
        }
    }
}

impl Probe for Disk {
    fn before(&self, operation: Operation, path: &Path) -> io::Result<()> {
        if let Some(error) = *self.refusal.lock()
            && path.parent().is_some_and(|parent| parent.starts_with(&self.root))
            && can_be_refused(operation, path)
        {
            return Err(error.into());
        }

        let mut state = self.state.lock();
        let Some((mode, CrashPoint::OnDisk { file, changes })) = &mut state.armed else { return Ok(()) };
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(*file)) {
            // From here on, each change counts.
            *file = "";
            let mode = *mode;
            match changes.checked_sub(1) {
                Some(left) => *changes = left,
                None => self.crash(&mut state, mode),
            }
        }
        Ok(())
    }

    fn space(&self) -> Option<Space> {
        let free_bytes = if self.is_full.load(Ordering::Relaxed) { 0 } else { TOTAL_BYTES };
        Some(Space { free_bytes, total_bytes: TOTAL_BYTES })
    }

    fn after(&self, operation: Operation, path: &Path) {
        if self.has_crashed() || !path.starts_with(&self.root) {
            return;
        }
        match operation {
            Operation::Sync => self.state.lock().durable.sync(path),
            Operation::SyncDirectory => self.state.lock().durable.sync_directory(path),
            _ => return,
        }
        self.syncs.fetch_add(1, Ordering::Relaxed);
    }
}

/// Whether a disk that refuses writes fails this operation.
///
/// The log repeats a refused write of a segment on its own thread until it succeeds, and there is no such thread here.
/// Its callers see a write that hangs, so the faults make it hang instead.
fn can_be_refused(operation: Operation, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_in_log = path.parent().is_some_and(|parent| parent.ends_with("wal"));
    let is_of_segment =
        is_in_log && !["origin", "reserve", "purge"].iter().any(|other| name.starts_with(other));
    matches!(operation, Operation::Create | Operation::Write | Operation::Allocate) && !is_of_segment
}
