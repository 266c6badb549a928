//! What a data directory holds, as far as the names and sizes of its files tell. This needs no lock and no key.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{DAMAGED_DIR, KEYRING_FILE, OLD_COPY_FILE, VOTE_FILE};
use crate::disk::exists;
use crate::error::Result;
use crate::{replacement, set_aside};

/// The description of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The condition of the keyring, the vote, the log and the snapshots.
    pub files: Files,
    /// Whether a [recovery](replacement) has left a request for the next start.
    pub has_request: bool,
    /// The folders of old files: those in `replaced/` by name, and then `damaged/`.
    pub kept: Vec<KeptFolder>,
}

/// The condition of a node's Raft files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    /// There is no keyring, as before the first start.
    None,
    /// The files are in place.
    Present,
    /// The files are in place, but [must not serve again](crate::vote::mark_old_copy).
    OldCopy,
    /// Some files have been moved to `damaged/`. The next start moves the rest.
    BeingSetAside,
    /// A recovery is replacing the files. The next start finishes that.
    BeingReplaced,
}

/// A folder of old files that holds at least one byte. Nodes send it to each other, so the field names are fixed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFolder {
    /// Its path in the data directory: `replaced/NAME` or `damaged`.
    pub path: String,
    /// The size of its files.
    pub bytes: u64,
}

impl Contents {
    /// Describes the directory, which need not exist. Changes nothing.
    ///
    /// # Errors
    /// `ENG-002` for I/O.
    pub fn read(root: &Path) -> Result<Self> {
        let files = Files::read(root)?;
        let has_request = exists(&replacement::request_file(root))?;

        let mut kept = Vec::new();
        for path in replacement::folder_paths(root)?.into_iter().chain([DAMAGED_DIR.to_owned()]) {
            let bytes = replacement::tree_bytes(&root.join(&path))?;
            if bytes > 0 {
                kept.push(KeptFolder { path, bytes });
            }
        }
        Ok(Self { files, has_request, kept })
    }

    /// Whether `damaged/` holds files.
    #[must_use]
    pub fn has_damaged(&self) -> bool {
        self.kept.iter().any(KeptFolder::is_damaged)
    }

    /// Whether `replaced/` holds files.
    #[must_use]
    pub fn has_replaced(&self) -> bool {
        self.kept.iter().any(|kept| !kept.is_damaged())
    }

    /// Whether this is the path of a [kept](Self::kept) folder.
    #[must_use]
    pub fn keeps(&self, path: &str) -> bool {
        self.kept.iter().any(|kept| kept.path == path)
    }
}

impl Files {
    /// Only this part of the [`Contents`], for callers that may lack the permission to list the old files.
    ///
    /// # Errors
    /// `ENG-002` for I/O.
    pub fn read(root: &Path) -> Result<Self> {
        let has = |name: &str| exists(&root.join(name));

        Ok(if has(replacement::COMMIT_FILE)? {
            Self::BeingReplaced
        } else if has(set_aside::MARKER_FILE)? && !has(VOTE_FILE)? {
            // The vote moves first, so a marker beside a vote means that no move is in progress.
            Self::BeingSetAside
        } else if !has(KEYRING_FILE)? {
            Self::None
        } else if has(OLD_COPY_FILE)? {
            Self::OldCopy
        } else {
            Self::Present
        })
    }

    /// Whether the node has data. During a move, its keyring may be in another folder.
    #[must_use]
    pub fn has_data(self) -> bool {
        match self {
            Self::None => false,
            Self::Present | Self::OldCopy | Self::BeingSetAside | Self::BeingReplaced => true,
        }
    }

    /// Describes the move that the next start must finish, if there is one.
    #[must_use]
    pub fn interrupted_move(self) -> Option<&'static str> {
        match self {
            Self::None | Self::Present | Self::OldCopy => None,
            Self::BeingSetAside => Some("the server has stopped while it moved its files to damaged/"),
            Self::BeingReplaced => Some("the server has stopped while a recovery replaced its files"),
        }
    }
}

impl KeptFolder {
    /// Whether the node has set these files aside because of damage, and not in a recovery.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.path == DAMAGED_DIR
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::testing::scratch;

    /// A name that ends with `/` is a directory, and one that ends with `=` is an empty file.
    fn contents_of(names: &str) -> Contents {
        let root = scratch();
        for name in names.split_whitespace() {
            let path = root.path().join(name.trim_end_matches('='));
            if name.ends_with('/') {
                fs::create_dir_all(path).unwrap();
            } else {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, if name.ends_with('=') { "" } else { "x" }).unwrap();
            }
        }
        Contents::read(root.path()).unwrap()
    }

    #[test]
    fn markers_that_coexist_have_one_meaning() {
        for (names, files, has_request) in [
            ("LOCK audit.log wal/", Files::None, false),
            ("keyring.bin vote.bin", Files::Present, false),
            ("keyring.bin vote.bin rejoining", Files::Present, false),
            ("keyring.bin vote.bin recovery.request recovery.staging/vote.bin", Files::Present, true),
            ("keyring.bin old-copy recovery.request", Files::OldCopy, true),
            ("keyring.bin old-copy rejoining", Files::BeingSetAside, false),
            ("rejoining damaged/keyring.bin", Files::BeingSetAside, false),
            ("keyring.bin vote.bin recovery.request recovery.commit", Files::BeingReplaced, true),
            ("recovery.done recovery.commit", Files::BeingReplaced, false),
        ] {
            let found = contents_of(names);
            assert_eq!((found.files, found.has_request), (files, has_request), "{names}");
        }
        assert_eq!(Contents::read(&scratch().path().join("missing")).unwrap().files, Files::None);
    }

    #[test]
    fn a_folder_is_kept_if_it_holds_a_byte() {
        for (names, expected) in [
            ("damaged/wal/ damaged/cause.txt= replaced/a/wal/ replaced/notes", ""),
            ("damaged/wal/1.wal", "damaged"),
            (
                "damaged/cause.txt replaced/b/keyring.bin replaced/a/wal/1.wal",
                "replaced/a replaced/b damaged",
            ),
        ] {
            let paths: Vec<_> = contents_of(names).kept.into_iter().map(|kept| kept.path).collect();
            assert_eq!(paths.join(" "), expected, "{names}");
        }
    }
}
