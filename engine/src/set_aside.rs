//! Moves the Raft files of a damaged node to `damaged/`, so that the node can start as an empty one.
//!
//! Consensus decides whether that is allowed. No file with content is deleted, and `damaged/` gets the layout of a data
//! directory, so the offline tools can read what is left. Backups, the audit log and all other files stay.
//!
//! # Steps, and a crash after each
//! | Step | The next start finds |
//! |---|---|
//! | 1. Write `rejoining`, which holds the cause | before it, the same damage; from here on it [resumes](resume) |
//! | 2. Copy the keyring, or move it if it is damaged | a keyring that may be copied again |
//! | 3. Move the vote, which holds the node's id | no id |
//! | 4. Move the snapshots, the log and the markers | some of them |
//! | 5. Rename `rejoining` to `damaged/cause.txt` | an empty node |
//!
//! Each step is durable before the next one begins, and may be repeated.
//! - A start resumes before it reads any other file, so it never runs on a part of the files. A release that does not
//!   know `rejoining` cannot use the old id with such a part either, because the id is the first to go.
//! - The new node writes its first file after step 5, so a repeated step never moves a file of the new node.
//! - A move syncs the target directory before the source, so every file has a name at all times.

use std::path::{Path, PathBuf};

use crate::disk::{Disk, exists, list_directory, read_small};
use crate::error::Result;
use crate::layout::DataDir;
use crate::{committed, keyring};

const MARKER_FILE: &str = "rejoining";
const CAUSE_FILE: &str = "cause.txt";
/// Far more than a message with two paths.
const CAUSE_BYTES_MAX: u64 = 64 << 10;

/// Sets the files aside. Durable on return. The caller must have checked that `damaged/` is not [in use](is_in_use).
///
/// # Errors
/// `ENG-002` for I/O. Either nothing has changed then, or the next start resumes.
pub fn begin(dir: &DataDir, cause: &str) -> Result<()> {
    dir.disk().replace(&marker(dir), format!("{cause}\n").as_bytes())?;
    resume(dir)
}

/// Whether the files are partly set aside.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn is_interrupted(dir: &DataDir) -> Result<bool> {
    exists(&marker(dir))
}

/// Finishes an [interrupted](is_interrupted) move. Durable on return.
///
/// # Errors
/// `ENG-002` for I/O; the next start resumes again.
pub fn resume(dir: &DataDir) -> Result<()> {
    let disk = dir.disk().essential();
    let damaged = dir.damaged();
    // Preallocated space is no evidence, and a full disk needs it for the next steps.
    for path in list_directory(&dir.wal())? {
        if path.extension().is_some_and(|extension| extension == "tmp") {
            disk.remove(&path)?;
        }
    }
    match keyring::intact_content(dir)? {
        Some(content) => {
            disk.create_directory(&damaged)?;
            disk.replace(&same_name_in(&damaged, &dir.keyring()), &content)?;
        }
        None => move_files(&disk, dir.root(), &[dir.keyring()], &damaged)?,
    }
    move_files(&disk, dir.root(), &[dir.vote()], &damaged)?;
    for directory in [dir.wal(), dir.older_snapshots()] {
        let mut files = list_directory(&directory)?;
        // A simulation repeats its crashes only if the order is fixed.
        files.sort();
        if !files.is_empty() {
            move_files(&disk, &directory, &files, &same_name_in(&damaged, &directory))?;
        }
    }
    let rest = [dir.snapshot(), dir.manifest(), committed::path(dir), dir.old_copy_marker()];
    move_files(&disk, dir.root(), &rest, &damaged)?;
    move_file(&disk, &marker(dir), &damaged.join(CAUSE_FILE))?;
    disk.sync_directory(&damaged)?;
    disk.sync_directory(dir.root())
}

/// Whether `damaged/` holds anything.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn is_in_use(dir: &DataDir) -> Result<bool> {
    Ok(!list_directory(&dir.damaged())?.is_empty())
}

/// Why the files in `damaged/` were set aside; `None` if there are none.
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

fn same_name_in(directory: &Path, path: &Path) -> PathBuf {
    directory.join(path.file_name().expect("every file of the storage has a name"))
}

/// Moves those of the `files` in `source` that exist to the directory `target`, durably.
fn move_files(disk: &Disk, source: &Path, files: &[PathBuf], target: &Path) -> Result<()> {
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
    disk.rename(from, to)?;
    // A crash can leave a file under both names. Renaming one to the other then succeeds, and does nothing.
    if exists(from)? { disk.remove(from) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::crash_simulator::CrashSimulator;
    use crate::keyring::Keyring;
    use crate::testing::scratch;

    /// Each holds its own name.
    const MOVED: [&str; 8] = [
        "vote.bin",
        "snapshot.bin",
        "manifest.bin",
        "committed.bin",
        "old-copy",
        "snapshots/3.bin",
        "wal/origin.bin",
        "wal/active-4.wal",
    ];

    /// Fills the directory, and returns the content of its keyring.
    fn fill(root: &Path, is_keyring_damaged: bool) -> Vec<u8> {
        let dir = DataDir::open_or_create(root).unwrap();
        Keyring::open_or_create(&dir, 1).unwrap();
        let mut keyring = fs::read(dir.keyring()).unwrap();
        keyring[40] ^= u8::from(is_keyring_damaged);
        fs::write(dir.keyring(), &keyring).unwrap();
        fs::create_dir(dir.wal()).unwrap();
        fs::create_dir(dir.older_snapshots()).unwrap();
        for name in MOVED.into_iter().chain(["audit.log", "wal/spare.tmp"]) {
            fs::write(root.join(name), name).unwrap();
        }
        keyring
    }

    #[test]
    fn after_a_crash_at_any_point_all_files_are_in_place_or_all_get_set_aside() {
        for is_keyring_damaged in [false, true] {
            let root = scratch();
            let keyring = fill(root.path(), is_keyring_damaged);
            let simulator = CrashSimulator::<()>::watch(root.path());
            begin(&DataDir::with_probe(root.path(), simulator.clone()).unwrap(), "the cause").unwrap();
            let images = simulator.take_distinct_images();
            let crashed = images.iter().map(|image| (image.what.as_str(), image.restore()));
            let mut outcomes = [0; 3];
            for (what, root) in crashed.chain([("the end", simulator.lose_power())]) {
                let dir = DataDir::open_or_create(root.path()).unwrap();
                let has = |name: &str| fs::read(root.path().join(name)).ok();
                let is_whole = MOVED.iter().all(|name| has(name).is_some());
                assert!(is_whole || !dir.vote().exists(), "{what}: the id outlasts other files");
                if is_interrupted(&dir).unwrap() {
                    outcomes[1] += 1;
                    resume(&dir).unwrap();
                } else if is_in_use(&dir).unwrap() {
                    outcomes[2] += 1;
                } else {
                    outcomes[0] += 1;
                    assert!(is_whole && has("keyring.bin").as_ref() == Some(&keyring), "{what}");
                    continue;
                }
                for name in MOVED {
                    let places = (has(name), has(&format!("damaged/{name}")));
                    assert_eq!(places, (None, Some(name.into())), "{what}: {name}");
                }
                assert_eq!(has("damaged/keyring.bin").as_ref(), Some(&keyring), "{what}");
                assert_eq!(dir.keyring().exists(), !is_keyring_damaged, "{what}");
                assert!(has("audit.log").is_some() && has("damaged/wal/spare.tmp").is_none(), "{what}");
                assert_eq!(cause(&dir).unwrap().as_deref(), Some("the cause"), "{what}");
                assert!(!is_interrupted(&dir).unwrap(), "{what}");
            }
            assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
        }
    }

    #[test]
    fn a_file_that_a_crash_has_left_under_both_names_is_moved() {
        let root = scratch();
        fill(root.path(), false);
        let dir = DataDir::open_or_create(root.path()).unwrap();
        fs::create_dir(dir.damaged()).unwrap();
        fs::hard_link(dir.vote(), dir.damaged().join("vote.bin")).unwrap();
        begin(&dir, "the cause").unwrap();
        assert!(!dir.vote().exists() && dir.damaged().join("vote.bin").exists());
    }
}
