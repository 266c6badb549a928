//! Moves the Raft files of a damaged node to `damaged/`, so that the node can start as an empty one.
//!
//! Consensus decides whether that is allowed. No file with content is deleted, and `damaged/` gets the layout of a data
//! directory, so the offline tools can read what is left. Backups, the audit log and all other files stay.
//!
//! # Steps, and a crash after each
//! | Step | The next start finds |
//! |---|---|
//! | 1. Write `rejoining`, which holds the cause | the vote in its place, so it deletes `rejoining` and asks again |
//! | 2. Move the vote, which holds the node's id | no id; from here on it [resumes](resume) |
//! | 3. Move the log, the snapshots and `committed.bin` | some of them |
//! | 4. Move the keyring | no key, so the new node makes its own |
//! | 5. Rename `rejoining` to `damaged/cause.txt` | an empty node |
//!
//! Each step is durable before the next one begins, and may be repeated.
//! - A start resumes before it reads any other file, so it never runs on a part of the files. A release that does not
//!   know `rejoining` cannot use the old id with such a part either, because the id is the first to go.
//! - A start that finds a vote moves nothing. So it never takes the files of a node that such a release, or a restore, has
//!   put there since.
//! - A move replaces no file, and syncs the target directory before the source. So every file has a name at all times.

use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::{Path, PathBuf};

use crate::committed;
use crate::disk::{Disk, exists, file_len, if_exists, list_directory, read_small};
use crate::error::{Result, StorageError, failed_to};
use crate::layout::{Contents, DataDir};

pub(crate) const MARKER_FILE: &str = "rejoining";
const CAUSE_FILE: &str = "cause.txt";
/// Far more than a message with two paths.
const CAUSE_BYTES_MAX: u64 = 64 << 10;

/// Why the files could not be set aside, or the node could not take the data of its cluster afterwards.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn obstacle(dir: &DataDir) -> Result<Option<String>> {
    obstacle_with(dir, &dir.damaged())
}

/// As [`obstacle`], for a move into the directory `target`.
pub(crate) fn obstacle_with(dir: &DataDir, target: &Path) -> Result<Option<String>> {
    if let Some(obstacle) = dir.obstacle_to_move(target)? {
        return Ok(Some(obstacle));
    }

    let snapshot =
        if_exists(dir.snapshot().metadata()).map_err(failed_to("stat the file", &dir.snapshot()))?;
    let needed = snapshot.map_or(0, |snapshot| snapshot.len());
    let space = dir.space().map_err(failed_to("stat the file system", dir.root()))?;
    // Some network file systems report no size.
    let is_short = space.total_bytes != 0 && space.free_bytes < needed;
    Ok(is_short.then(|| format!("the disk has no room for another snapshot of {needed} bytes")))
}

/// Sets the files aside. Durable on return. The caller must have checked that `damaged/` [holds no files](Contents::has_damaged).
///
/// # Errors
/// `ENG-002` for I/O. Either all files are in place then, or the next start resumes.
pub fn begin(dir: &DataDir, cause: &str) -> Result<()> {
    dir.disk().replace(&marker(dir), format!("{cause}\n").as_bytes())?;
    move_all(dir)
}

/// Finishes an interrupted move, if there is one, or abandons it if the directory has a vote. Durable on return.
///
/// # Errors
/// `ENG-002` for I/O; the next start resumes again. `ENG-011` if a file in `damaged/` would be replaced.
pub fn resume(dir: &DataDir) -> Result<()> {
    if !exists(&marker(dir))? {
        return Ok(());
    }
    tracing::warn!("an earlier start was interrupted while it set damaged files aside");

    if !exists(&dir.vote())? {
        return move_all(dir);
    }
    let disk = dir.disk().essential();
    let moved_vote = same_name_in(&dir.damaged(), &dir.vote());
    if exists(&moved_vote)? && has_same_content(&dir.vote(), &moved_vote)? {
        disk.remove(&moved_vote)?;
        disk.sync_directory(&dir.damaged())?;
    }
    if Contents::read(dir.root())?.has_damaged() {
        return finish(dir);
    }
    disk.remove(&marker(dir))?;
    disk.sync_directory(dir.root())
}

fn move_all(dir: &DataDir) -> Result<()> {
    release_preallocated(dir)?;
    move_raft_files(dir, dir.root(), &dir.damaged())?;
    finish(dir)
}

/// Preallocated space is no evidence, and a full disk needs it for the next steps. The log must be closed.
pub(crate) fn release_preallocated(dir: &DataDir) -> Result<()> {
    preallocated_files(dir)?.iter().try_for_each(|path| dir.disk().remove(path))
}

pub(crate) fn preallocated_files(dir: &DataDir) -> Result<Vec<PathBuf>> {
    let mut files = list_directory(&dir.wal())?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == "tmp"));
    Ok(files)
}

/// Moves the Raft files between two places in `dir` that have its layout: the vote first, and the keyring last.
pub(crate) fn move_raft_files(dir: &DataDir, source: &Path, target: &Path) -> Result<()> {
    let disk = dir.disk().essential();
    let in_source = |path: PathBuf| same_name_in(source, &path);
    move_files(&disk, source, &[in_source(dir.vote())], target)?;
    for directory in [dir.wal(), dir.older_snapshots()].map(in_source) {
        let mut files = list_directory(&directory)?;
        // A simulation repeats its crashes only if the order is fixed.
        files.sort();
        if !files.is_empty() {
            move_files(&disk, &directory, &files, &same_name_in(target, &directory))?;
        }
    }
    let rest = [dir.snapshot(), dir.manifest(), committed::path(dir), dir.old_copy_marker()];
    move_files(&disk, source, &rest.map(in_source), target)?;
    move_files(&disk, source, &[in_source(dir.keyring())], target)
}

fn finish(dir: &DataDir) -> Result<()> {
    let disk = dir.disk().essential();
    move_file(&disk, &marker(dir), &dir.damaged().join(CAUSE_FILE))?;
    disk.sync_directory(&dir.damaged())?;
    disk.sync_directory(dir.root())
}

/// Why the files in `damaged/` were set aside; `None` if that note is missing.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn cause(dir: &DataDir) -> Result<Option<String>> {
    let content = read_small(&dir.damaged().join(CAUSE_FILE), CAUSE_BYTES_MAX)?;
    Ok(content.map(|content| String::from_utf8_lossy(&content).trim_end().to_owned()))
}

fn marker(dir: &DataDir) -> PathBuf {
    dir.root().join(MARKER_FILE)
}

pub(crate) fn same_name_in(directory: &Path, path: &Path) -> PathBuf {
    directory.join(path.file_name().expect("every file of the storage has a name"))
}

/// Moves those of the `files` in `source` that exist to the directory `target`, durably.
pub(crate) fn move_files(disk: &Disk, source: &Path, files: &[PathBuf], target: &Path) -> Result<()> {
    disk.create_directory(target)?;
    for path in files {
        if exists(path)? {
            move_file(disk, path, &same_name_in(target, path))?;
        }
    }
    disk.sync_directory(target)?;
    disk.sync_directory(source)
}

fn move_file(disk: &Disk, from: &Path, to: &Path) -> Result<()> {
    // A folder whose files are all empty counts as unused.
    if !exists(to)? || file_len(to)? == 0 && file_len(from)? > 0 {
        return disk.rename(from, to);
    }
    // A crash can leave a file under both names.
    if has_same_content(from, to)? {
        return disk.remove(from);
    }
    let error = StorageError::invalid("setting the files aside would replace this file", to);
    Err(error.advise("move the data directory aside, and restart the node"))
}

pub(crate) fn has_same_content(one: &Path, other: &Path) -> Result<bool> {
    if file_len(one)? != file_len(other)? {
        return Ok(false);
    }
    let open = |path: &Path| File::open(path).map(BufReader::new).map_err(failed_to("open the file", path));
    for (of_one, of_other) in open(one)?.bytes().zip(open(other)?.bytes()) {
        let of_one = of_one.map_err(failed_to("read the file", one))?;
        if of_one != of_other.map_err(failed_to("read the file", other))? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::crash_simulator::CrashSimulator;
    use crate::testing::scratch;

    /// Each holds its own name.
    const MOVED: [&str; 9] = [
        "vote.bin",
        "keyring.bin",
        "snapshot.bin",
        "manifest.bin",
        "committed.bin",
        "old-copy",
        "snapshots/3.bin",
        "wal/origin.bin",
        "wal/active-4.wal",
    ];

    fn fill(root: &Path) {
        fs::create_dir(root.join("wal")).unwrap();
        fs::create_dir(root.join("snapshots")).unwrap();
        for name in MOVED.into_iter().chain(["audit.log", "wal/spare.tmp"]) {
            fs::write(root.join(name), name).unwrap();
        }
    }

    #[test]
    fn after_a_crash_at_any_point_all_files_are_in_place_or_all_get_set_aside() {
        let root = scratch();
        fill(root.path());
        let simulator = CrashSimulator::<()>::watch(root.path());
        begin(&DataDir::with_probe(root.path(), simulator.clone()).unwrap(), "the cause").unwrap();
        let images = simulator.take_distinct_images();
        let crashed = images.iter().map(|image| (image.what.as_str(), image.restore()));
        let mut outcomes = std::collections::BTreeSet::new();
        for (what, root) in crashed.chain([("the end", simulator.lose_power())]) {
            let dir = DataDir::open_or_create(root.path()).unwrap();
            let has = |name: &str| fs::read(root.path().join(name)).ok();
            let is_whole = || MOVED.iter().all(|name| has(name).is_some());
            assert!(is_whole() || !dir.vote().exists(), "{what}: the id outlasts other files");
            let was_interrupted = marker(&dir).exists();
            resume(&dir).unwrap();
            assert!(!marker(&dir).exists(), "{what}");
            outcomes.insert((was_interrupted, is_whole()));
            if is_whole() {
                assert!(
                    !Contents::read(dir.root()).unwrap().has_damaged(),
                    "{what}: the node could not ask again"
                );
                continue;
            }
            for name in MOVED {
                let places = (has(name), has(&format!("damaged/{name}")));
                assert_eq!(places, (None, Some(name.into())), "{what}: {name}");
            }
            assert!(has("audit.log").is_some() && has("damaged/wal/spare.tmp").is_none(), "{what}");
            assert_eq!(cause(&dir).unwrap().as_deref(), Some("the cause"), "{what}");
        }
        assert_eq!(outcomes.len(), 4, "{outcomes:?}");
    }

    #[test]
    fn a_leftover_marker_neither_moves_a_later_node_nor_replaces_a_file() {
        let root = scratch();
        fill(root.path());
        let dir = DataDir::open_or_create(root.path()).unwrap();
        begin(&dir, "the cause").unwrap();
        let interrupt = || fs::rename(dir.damaged().join(CAUSE_FILE), marker(&dir)).unwrap();
        interrupt();
        fs::hard_link(dir.damaged().join("snapshot.bin"), dir.snapshot()).unwrap();
        resume(&dir).unwrap();
        assert!(!dir.snapshot().exists(), "a file with two names has stayed");

        interrupt();
        fs::write(dir.keyring(), "keyring.new").unwrap();
        assert!(resume(&dir).unwrap_err().message().contains("would replace"));
        fs::write(dir.vote(), "vote.new").unwrap();
        resume(&dir).unwrap();
        assert!(dir.vote().exists() && dir.keyring().exists() && !marker(&dir).exists());
        for name in MOVED {
            assert_eq!(fs::read(dir.damaged().join(name)).unwrap(), name.as_bytes());
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn another_file_system_and_a_lack_of_space_are_obstacles() {
        let root = scratch();
        let dir = DataDir::open_or_create(root.path()).unwrap();
        assert_eq!(obstacle(&dir).unwrap(), None);
        // A sparse file.
        File::create(dir.snapshot()).unwrap().set_len(dir.space().unwrap().total_bytes + 1).unwrap();
        assert!(obstacle(&dir).unwrap().unwrap().contains("no room"));
        std::os::unix::fs::symlink("/proc", dir.wal()).unwrap();
        assert!(obstacle(&dir).unwrap().unwrap().contains("another file system"));
    }
}
