//! Directories for the data of servers under test.

use std::path::Path;

use anyhow::{Context, Result};
use tempfile::TempDir;

/// A file system in memory.
const MEMORY_DIR: &str = "/dev/shm";
/// Room for the servers of all tests that run side by side. A container has 64 MB by default.
const MEMORY_FREE_BYTES_MIN: u64 = 1 << 30;

/// A directory in memory, where the zeros and syncs of a server's start cost nothing. It is an ordinary
/// temporary directory where memory has too little room, and if `TMPDIR` names a place for those.
///
/// A test whose subject is the disk takes a [`TempDir`] instead.
///
/// # Errors
/// When no directory can be created.
pub fn directory() -> Result<TempDir> {
    if std::env::var_os("TMPDIR").is_none()
        && let Some(directory) = directory_in(Path::new(MEMORY_DIR), MEMORY_FREE_BYTES_MIN)
    {
        return Ok(directory);
    }
    TempDir::new().context("no temporary directory")
}

/// None if `parent` is missing, is read-only, or has less room.
fn directory_in(parent: &Path, free_bytes_min: u64) -> Option<TempDir> {
    let found = rustix::fs::statvfs(parent).ok()?;
    if found.f_bavail.saturating_mul(found.f_frsize) < free_bytes_min {
        return None;
    }
    TempDir::new_in(parent).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_that_is_missing_or_too_small_is_not_used() {
        let parent = TempDir::new().unwrap();
        assert!(directory_in(parent.path(), 1).unwrap().path().starts_with(parent.path()));
        assert!(directory_in(parent.path(), u64::MAX).is_none());
        assert!(directory_in(&parent.path().join("missing"), 1).is_none());
    }
}
