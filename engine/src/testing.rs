//! Tools for the tests of all modules: temporary directories, and a timeout for waiting.

use std::fs;
use std::num::NonZero;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tempfile::TempDir;

/// Longer than any step of a test takes, on any machine: only a hang reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A directory whose files are in memory, so that syncs cost nothing.
const MEMORY_DIR: &str = "/dev/shm";
/// More than a test keeps there.
const MEMORY_BYTES_PER_TEST: u64 = 16 << 20;

/// A directory for files that need not survive the test. Its parent is the test's own as well: a data directory syncs
/// the directory that it lies in.
pub(crate) struct Scratch {
    root: PathBuf,
    _parent: TempDir,
}

impl Scratch {
    pub(crate) fn path(&self) -> &Path {
        &self.root
    }
}

/// Creates a directory: in memory if there is enough space, else in the directory for temporary files.
pub(crate) fn scratch() -> Scratch {
    let parent = memory_tempdir().unwrap_or_else(|| tempfile::tempdir().unwrap());
    // Without symbolic links, so that the paths that probes receive can be compared.
    let root = fs::canonicalize(parent.path()).unwrap().join("root");
    fs::DirBuilder::new().mode(0o700).create(&root).unwrap();
    Scratch { root, _parent: parent }
}

fn memory_tempdir() -> Option<TempDir> {
    let found = rustix::fs::statvfs(MEMORY_DIR).ok()?;
    let free_bytes = found.f_bavail.saturating_mul(found.f_frsize);
    if free_bytes < tests_at_a_time() * MEMORY_BYTES_PER_TEST {
        return None;
    }
    tempfile::tempdir_in(MEMORY_DIR).ok()
}

fn tests_at_a_time() -> u64 {
    match std::env::var("RUST_TEST_THREADS") {
        Ok(threads) => threads.parse().expect("the test harness has accepted the number"),
        Err(_) => std::thread::available_parallelism().map_or(1, NonZero::get) as u64,
    }
}

/// Sets a flag that ends another thread, also when the test fails: otherwise the test would wait for that thread.
pub(crate) struct SetOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}
