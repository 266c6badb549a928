//! What a node remembers of its archive, in the file `archive.state` of its data directory.
//!
//! The store cannot tell a node that an empty directory once was its archive, or that entries which the node has
//! purged were its own. The file is MessagePack, with structs as maps. A node without it knows less, and so
//! refuses more.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use vaylix_consensus::ClusterId;
use vaylix_engine::wal::RecordId;
use vaylix_settings::timestamp::millis;

use crate::limits::TERMS_REMEMBERED_MAX;
use crate::location::Location;

const FILE: &str = "archive.state";

/// What the file has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Facts {
    /// The location and the cluster to which the rest applies.
    folder: String,
    /// A copy of the file has another identity.
    file: Option<FileIdentity>,
    /// Whether the node has seen a base in that folder.
    pub(crate) is_used: bool,
    /// The time from which the archive should restore.
    pub(crate) kept_from_ms: Option<u64>,
    /// The time of the last idle mark that this node has written.
    pub(crate) marked_ms: Option<u64>,
    /// For each recent term, the last entry that the archive may have: the last one that the node has applied as a
    /// follower, or has sent to the store as a leader.
    terms: Vec<Term>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Term {
    term: u64,
    leader: u64,
    last_index: u64,
}

/// A clone of a disk keeps the inodes, but is mounted elsewhere or on another machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileIdentity {
    inode: u64,
    /// `None` where the file system does not keep it.
    created_ms: Option<u64>,
    place: String,
}

impl FileIdentity {
    fn of(metadata: &fs::Metadata, place: &str) -> Self {
        let created = metadata.created().ok().and_then(|created| created.duration_since(UNIX_EPOCH).ok());
        Self { inode: metadata.ino(), created_ms: created.map(millis), place: place.to_owned() }
    }
}

/// The machine and the path of a data directory. Not the host name: a new container has another one.
fn place_of(data_dir: &Path) -> String {
    // Containers and macOS have no such file.
    let machine = fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let path = data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned());
    format!("{}:{}", machine.trim(), path.display())
}

impl Facts {
    /// Records that the archive may have this entry and those of its term before it.
    pub(crate) fn witness(&mut self, entry: RecordId) {
        match self.terms.iter_mut().find(|known| (known.term, known.leader) == (entry.term, entry.leader)) {
            Some(known) => known.last_index = known.last_index.max(entry.index),
            None => self.terms.push(Term { term: entry.term, leader: entry.leader, last_index: entry.index }),
        }
        if self.terms.len() > TERMS_REMEMBERED_MAX {
            self.terms.remove(0);
        }
    }

    pub(crate) fn has_witnessed(&self, entry: RecordId) -> bool {
        let covers = |known: &Term| {
            (known.term, known.leader) == (entry.term, entry.leader) && known.last_index >= entry.index
        };
        self.terms.iter().any(covers)
    }
}

/// The file, and what it has.
pub(crate) struct Memory {
    path: PathBuf,
    place: String,
    pub(crate) cluster: ClusterId,
    facts: Facts,
    /// Whether the file lacks a change.
    is_behind: bool,
    is_copy: bool,
}

impl Memory {
    /// Reads what the node in `data_dir` knows of the folder of `cluster` at `location`.
    pub(crate) fn load(data_dir: &Path, location: &Location, cluster: ClusterId) -> Self {
        let path = data_dir.join(FILE);
        let place = place_of(data_dir);
        let folder = format!("{location}/{cluster}");
        let read = || {
            let facts: Facts = rmp_serde::from_slice(&fs::read(&path)?).map_err(io::Error::other)?;
            io::Result::Ok((facts, FileIdentity::of(&fs::metadata(&path)?, &place)))
        };
        let (facts, is_copy) = match read() {
            Ok((facts, identity)) => {
                let is_copy = facts.file.as_ref() != Some(&identity);
                if facts.folder == folder {
                    (facts, is_copy)
                } else {
                    // The same archive may have another name here, so the terms still count.
                    (Facts { folder, file: facts.file, terms: facts.terms, ..Facts::default() }, is_copy)
                }
            }
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(%error, "cannot read {FILE}: recreating the file");
                }
                (Facts { folder, ..Facts::default() }, false)
            }
        };
        Self { path, place, cluster, facts, is_behind: false, is_copy }
    }

    pub(crate) fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Whether the data directory was copied or moved, and the node has not taken the archive over since.
    pub(crate) fn is_copy(&self) -> bool {
        self.is_copy
    }

    /// Records that no other data directory of this node archives.
    pub(crate) fn adopt(&mut self) {
        self.is_behind |= std::mem::take(&mut self.is_copy);
        self.change(|_| {});
    }

    /// Witnesses an entry, and leaves the file to the next change.
    pub(crate) fn note(&mut self, entry: RecordId) {
        self.is_behind |= !self.facts.has_witnessed(entry);
        self.facts.witness(entry);
    }

    /// Changes the facts. A file that cannot be written stops no upload: the disk may be full.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut Facts)) {
        let before = self.facts.clone();
        change(&mut self.facts);
        self.is_behind |= self.facts != before;
        if self.is_behind
            && let Err(error) = self.write()
        {
            tracing::debug!(%error, "cannot write {FILE}; will retry");
        }
    }

    /// Makes the facts survive a loss of power.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.write()?.sync_data()
    }

    /// In place: the file keeps its identity, and ext4 does not sync it, as it would for a rename.
    fn write(&mut self) -> io::Result<File> {
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&self.path)?;
        if !self.is_copy {
            self.facts.file = Some(FileIdentity::of(&file.metadata()?, &self.place));
        }
        let content = rmp_serde::to_vec_named(&self.facts).expect("encoding into memory succeeds");
        file.write_all_at(&content, 0)?;
        file.set_len(content.len() as u64)?;
        self.is_behind = false;
        Ok(file)
    }
}
