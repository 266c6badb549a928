//! Replaces the Raft files of a node during a recovery: with restored ones, or with none.
//!
//! Consensus decides whether that is allowed, and encodes the request. The old files go to a folder in `replaced/`,
//! which gets the layout of a data directory. Everything stays inside the data directory, which may be a mount point.
//!
//! # Steps, and a crash after each
//! | Step | The next start finds |
//! |---|---|
//! | 1. Write the request to `recovery.request` | the request, and all files in place |
//! | 2. [`stage`] the restored files in `recovery.staging/` | the same |
//! | 3. [`commit`]: write the name of the folder to `recovery.commit` | that it must [`finish`] |
//! | 4. Move the old files to the folder, the keyring last | some of them |
//! | 5. Move the staged files up | the keyring in the folder, so it skips step 4 |
//! | 6. Rename `recovery.request` to `recovery.done`, and remove `recovery.commit` | the new node |
//!
//! Each step is durable before the next one begins. Up to step 2, deleting `recovery.request` cancels the request.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::disk::{exists, file_len, if_exists, list_directory, read_small};
use crate::error::{Result, StorageError, failed_to};
use crate::layout::{Contents, DataDir};
use crate::pitr::copy_keyring;
use crate::set_aside::{self, has_same_content, move_files, move_raft_files, same_name_in};

// Every start acts on these files, so their names must differ from any that an operator would give to a copy.
const REQUEST_FILE: &str = "recovery.request";
pub(crate) const COMMIT_FILE: &str = "recovery.commit";
const FINISHED_FILE: &str = "recovery.done";
const STAGING_DIR: &str = "recovery.staging";
const REPLACED_DIR: &str = "replaced";
/// The second line of `recovery.commit` for [`Administrator::Forgotten`].
const FORGETS_ADMINISTRATOR: &str = "forgets the administrator";

const MARKER_BYTES_MAX: u64 = 1 << 20;
/// The space that a new node needs for its first log segment and its small files.
const START_BYTES: u64 = 2 << 20;

/// What happens to the [record of the configured administrator](DataDir::known_administrator).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Administrator {
    /// The stored password stays, even if the node's settings are outdated.
    Kept,
    /// The node applies its settings again, because an earlier state can have an earlier password.
    Forgotten,
}

/// The file that holds a request.
#[must_use]
pub fn request_file(root: &Path) -> PathBuf {
    root.join(REQUEST_FILE)
}

/// The file in which a restore tells the command how far it is. It goes with the staging directory.
#[must_use]
pub fn progress_file(root: &Path) -> PathBuf {
    root.join(STAGING_DIR).join("progress")
}

/// An empty file by which a server recognizes a caller that uses its data directory.
#[must_use]
pub fn probe(root: &Path, number: u64) -> PathBuf {
    root.join(format!("probe-{number:016x}.tmp"))
}

/// The stored request.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn request(root: &Path) -> Result<Option<Vec<u8>>> {
    read_small(&request_file(root), MARKER_BYTES_MAX)
}

/// Replaces the stored request. Durable on return.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn store_request(dir: &DataDir, request: &[u8]) -> Result<()> {
    dir.disk().replace(&request_file(dir.root()), request)
}

/// Removes the request and the staged files, if there are any. The request must not be [committed](commit).
///
/// # Errors
/// `ENG-002` for I/O.
pub fn abandon(dir: &DataDir) -> Result<()> {
    remove_staged(dir)?;
    remove_durably(dir, &request_file(dir.root()))
}

/// Like [`abandon`], but keeps the request.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn remove_staged(dir: &DataDir) -> Result<()> {
    remove_tree(&dir.root().join(STAGING_DIR))
}

/// Why the files could not be replaced, or the node could not take the data of the new cluster afterwards.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn obstacle(dir: &DataDir) -> Result<Option<String>> {
    set_aside::obstacle_with(dir, &dir.root().join(REPLACED_DIR))
}

/// The bytes that the disk lacks for [`stage`] and [`commit`], if the restored state is as large as the last snapshot.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn missing_space(dir: &DataDir) -> Result<u64> {
    let space = dir.space().map_err(failed_to("stat the file system", dir.root()))?;
    if space.total_bytes == 0 {
        return Ok(0);
    }

    let size = |path: &Path| -> Result<u64> {
        let found = if_exists(path.metadata()).map_err(failed_to("stat the file", path))?;
        Ok(found.map_or(0, |found| found.len()))
    };
    let mut available = space.free_bytes;
    for path in set_aside::preallocated_files(dir)? {
        available += size(&path)?;
    }
    Ok((2 * size(&dir.snapshot())? + START_BYTES).saturating_sub(available))
}

/// A new directory for the restored files, with the keyring of `source`.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn stage(dir: &DataDir, source: &DataDir) -> Result<DataDir> {
    let path = dir.root().join(STAGING_DIR);
    remove_tree(&path)?;
    set_aside::release_preallocated(dir)?;

    let staged = dir.open_inner(path)?;
    copy_keyring(source, &staged)?;
    Ok(staged)
}

/// Decides that the files go to `replaced/NAME`, or to `replaced/NAME.2` and so on if that is taken.
///
/// # Errors
/// `ENG-002` for I/O, and if the restored node would have no space to accept writes. `ENG-011` if the files cannot be
/// moved.
pub fn commit(dir: &DataDir, name: &str, administrator: Administrator) -> Result<()> {
    let replaced = dir.root().join(REPLACED_DIR);
    if let Some(obstacle) = dir.obstacle_to_move(&replaced)? {
        return Err(StorageError::invalid(
            format!("the files cannot be moved, because {obstacle}"),
            dir.root(),
        ));
    }

    set_aside::release_preallocated(dir)?;
    let snapshot = same_name_in(&dir.root().join(STAGING_DIR), &dir.snapshot());
    if exists(&snapshot)? {
        let space = dir.space().map_err(failed_to("stat the file system", dir.root()))?;
        // Some network file systems report no size.
        if space.total_bytes != 0 && space.free_bytes < file_len(&snapshot)? + START_BYTES {
            return Err(StorageError::io(
                "keep space for the next snapshot",
                dir.root(),
                Errno::NOSPC.into(),
            ));
        }
    }

    let mut unused = name.to_owned();
    let mut number = 1;
    while tree_bytes(&replaced.join(&unused))? > 0 {
        number += 1;
        unused = format!("{name}.{number}");
    }
    // An empty file with the name of the keyring would look like a finished move.
    remove_tree(&replaced.join(&unused))?;

    // Directories take space, and after the commit there is no way back.
    for directory in [dir.wal(), dir.older_snapshots()] {
        dir.disk().create_directory(&same_name_in(&replaced.join(&unused), &directory))?;
    }

    let second_line = if administrator == Administrator::Forgotten { FORGETS_ADMINISTRATOR } else { "" };
    dir.disk().replace(&dir.root().join(COMMIT_FILE), format!("{unused}\n{second_line}\n").as_bytes())
}

/// Replaces the files, if that is committed. Durable on return.
///
/// # Errors
/// `ENG-002` for I/O; the next start resumes. `ENG-011` if a file would be overwritten.
pub fn finish(dir: &DataDir) -> Result<()> {
    let marker = dir.root().join(COMMIT_FILE);
    let Some(content) = read_small(&marker, MARKER_BYTES_MAX)? else { return Ok(()) };
    let content = String::from_utf8_lossy(&content);
    let mut lines = content.lines();
    let folder = dir.root().join(REPLACED_DIR).join(lines.next().unwrap_or_default());
    let staging = dir.root().join(STAGING_DIR);
    let disk = dir.disk().essential();

    if lines.next() == Some(FORGETS_ADMINISTRATOR) {
        move_files(&disk, dir.root(), &[dir.administrator()], &folder)?;
    }
    let moved_keyring = same_name_in(&folder, &dir.keyring());
    if !exists(&moved_keyring)? {
        move_raft_files(dir, dir.root(), &folder)?;
    } else if !exists(&dir.vote())?
        && exists(&dir.keyring())?
        && has_same_content(&dir.keyring(), &moved_keyring)?
    {
        // A crash has left the old keyring under both names. The staged one arrives only after its vote.
        disk.sync_directory(&folder)?;
        remove_durably(dir, &dir.keyring())?;
    }

    if exists(&staging)? {
        move_raft_files(dir, &staging, dir.root())?;
        remove_tree(&staging)?;
    }

    if exists(&request_file(dir.root()))? {
        disk.publish(&request_file(dir.root()), &dir.root().join(FINISHED_FILE))?;
    }
    remove_durably(dir, &marker)
}

/// The request whose files were replaced, until the server has audited that and [forgets](forget_finished) it.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn finished(dir: &DataDir) -> Result<Option<Vec<u8>>> {
    read_small(&dir.root().join(FINISHED_FILE), MARKER_BYTES_MAX)
}

/// Removes the [`finished`] request.
///
/// # Errors
/// `ENG-002` for I/O.
pub fn forget_finished(dir: &DataDir) -> Result<()> {
    remove_durably(dir, &dir.root().join(FINISHED_FILE))
}

/// The folders in `replaced/`, as `replaced/NAME`, in order. They may be empty.
pub(crate) fn folder_paths(root: &Path) -> Result<Vec<String>> {
    let mut folders = Vec::new();
    for path in list_directory(&root.join(REPLACED_DIR))? {
        if let Some(name) = path.file_name().and_then(|name| name.to_str())
            && path.is_dir()
        {
            folders.push(format!("{REPLACED_DIR}/{name}"));
        }
    }
    folders.sort();
    Ok(folders)
}

/// Deletes one of the [kept](Contents::kept) folders in `replaced/`.
///
/// # Errors
/// `ENG-011` for any other path, `ENG-002` for I/O.
pub fn remove_folder(root: &Path, folder: &str) -> Result<()> {
    if !Contents::read(root)?.kept.iter().any(|kept| kept.path == folder && !kept.is_damaged()) {
        return Err(StorageError::invalid("this is not a folder of replaced files", &root.join(folder)));
    }
    remove_tree(&root.join(folder))
}

/// The size of all files below a directory; 0 if it does not exist.
pub(crate) fn tree_bytes(directory: &Path) -> Result<u64> {
    let mut bytes = 0;
    for path in list_directory(directory)? {
        let found = if_exists(path.symlink_metadata()).map_err(failed_to("stat the file", &path))?;
        let Some(found) = found else { continue };
        bytes += if found.is_dir() { tree_bytes(&path)? } else { found.len() };
    }
    Ok(bytes)
}

fn remove_tree(path: &Path) -> Result<()> {
    if_exists(fs::remove_dir_all(path)).map(drop).map_err(failed_to("remove the directory", path))
}

fn remove_durably(dir: &DataDir, file: &Path) -> Result<()> {
    if !exists(file)? {
        return Ok(());
    }
    dir.disk().remove(file)?;
    dir.disk().sync_directory(dir.root())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::crash_simulator::CrashSimulator;
    use crate::layout::Files;
    use crate::testing::scratch;

    const STAGED: [&str; 5] = ["vote.bin", "keyring.bin", "snapshot.bin", "manifest.bin", "wal/origin.bin"];
    const ONLY_OLD: [&str; 3] = ["snapshots/3.bin", "wal/active-4.wal", "administrator.bin"];

    fn fill(root: &Path, names: &[&str], content: &str) {
        for name in names {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), content).unwrap();
        }
    }

    #[test]
    fn after_a_crash_at_any_point_all_files_stay_or_all_get_replaced() {
        let old = [&STAGED[..], &ONLY_OLD].concat();
        // The staged keyring is usually a copy of the old one.
        for staged in [Some("new"), Some("old"), None] {
            let root = scratch();
            fill(root.path(), &old, "old");
            fill(root.path(), &["audit.log", REQUEST_FILE, "replaced/id/keyring.bin"], "other");
            if let Some(content) = staged {
                fill(&root.path().join(STAGING_DIR), &STAGED, content);
            }
            let simulator = CrashSimulator::<()>::watch(root.path());
            let dir = DataDir::with_probe(root.path(), simulator.clone()).unwrap();
            commit(&dir, "id", Administrator::Forgotten).unwrap();
            finish(&dir).unwrap();

            let images = simulator.take_distinct_images();
            let crashed = images.iter().map(|image| (image.what.as_str(), image.restore()));
            let mut outcomes = BTreeSet::new();
            for (what, root) in crashed.chain([("the end", simulator.lose_power())]) {
                let dir = DataDir::open_or_create(root.path()).unwrap();
                let was_committed = Files::read(dir.root()).unwrap() == Files::BeingReplaced;
                finish(&dir).unwrap();

                let read = |name: &str| fs::read_to_string(root.path().join(name)).ok();
                let is_finished = finished(&dir).unwrap().is_some();
                assert_eq!(request(dir.root()).unwrap().is_none(), is_finished, "{what}");
                for name in &old {
                    let new = if STAGED.contains(name) { staged } else { None };
                    let expected = if is_finished { [new, Some("old")] } else { [Some("old"), None] };
                    let found = [read(name), read(&format!("replaced/id.2/{name}"))];
                    assert_eq!(found.each_ref().map(Option::as_deref), expected, "{what}: {name}");
                }
                for name in ["audit.log", "replaced/id/keyring.bin"] {
                    assert_eq!(read(name).as_deref(), Some("other"), "{what}: {name}");
                }
                outcomes.insert((was_committed, is_finished));
            }
            assert_eq!(outcomes.len(), 3, "{outcomes:?}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn nothing_is_committed_if_the_files_could_not_be_moved() {
        for name in ["wal", "snapshots", REPLACED_DIR] {
            let root = scratch();
            let dir = DataDir::open_or_create(root.path()).unwrap();
            assert_eq!(obstacle(&dir).unwrap(), None);
            std::os::unix::fs::symlink("/proc", root.path().join(name)).unwrap();

            let expected = format!("{name} is on another file system");
            assert!(obstacle(&dir).unwrap().unwrap().contains(&expected));
            assert!(commit(&dir, "id", Administrator::Kept).unwrap_err().message().contains(&expected));
            assert_eq!(Files::read(root.path()).unwrap(), Files::None);
        }
    }

    #[test]
    fn a_folder_of_truncated_files_is_used_again() {
        let root = scratch();
        fill(root.path(), &["keyring.bin", "vote.bin"], "old");
        fill(root.path(), &["replaced/id/keyring.bin", "replaced/id/vote.bin"], "");
        let dir = DataDir::open_or_create(root.path()).unwrap();

        commit(&dir, "id", Administrator::Kept).unwrap();
        finish(&dir).unwrap();
        assert_eq!(Files::read(root.path()).unwrap(), Files::None);
        assert_eq!(fs::read(root.path().join("replaced/id/vote.bin")).unwrap(), b"old");
    }

    #[test]
    fn only_folders_of_replaced_files_can_be_removed() {
        let root = scratch();
        fill(root.path(), &["wal/1.wal", "damaged/vote.bin", "replaced/id/vote.bin"], "old");
        for other in ["wal", "damaged", "replaced", "replaced/..", "replaced/id/../../wal", ""] {
            remove_folder(root.path(), other).unwrap_err();
        }
        remove_folder(root.path(), "replaced/id").unwrap();
        assert_eq!(tree_bytes(root.path()).unwrap(), 6);
    }
}
