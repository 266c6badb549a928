//! What a crash leaves of a data directory. The simulation of clusters includes this file too.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;

/// Files by their paths below the directory.
pub(crate) type Files = BTreeMap<PathBuf, Bytes>;

/// How the process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CrashMode {
    /// The system keeps all that was written.
    Killed,
    /// Only what was synced is left.
    PowerLoss,
    /// Of the changes since the last sync, each sector and all the names are there or not, at random.
    PartialPowerLoss,
}

/// The content of each file as of its last sync, and the names as of the last sync of each directory.
pub(crate) struct DurableFiles {
    root: PathBuf,
    /// Synced content by inode; the open file keeps the inode from being used again.
    synced: HashMap<u64, (File, Bytes)>,
    /// Synced names by directory.
    names: BTreeMap<PathBuf, BTreeMap<PathBuf, u64>>,
    /// The pages of each inode that a failed sync has left only in memory.
    forgotten: HashMap<u64, BTreeSet<usize>>,
    rng_state: u64,
}

/// Fills an empty directory.
pub(crate) fn restore(files: &Files, root: &Path) {
    for directory in DIRECTORIES {
        fs::create_dir(root.join(directory)).unwrap();
    }
    for (path, content) in files {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

const PAGE_BYTES: usize = 4096;

/// A page of a file; shorter or empty where the file ends.
fn page(content: &[u8], nth: usize) -> &[u8] {
    let rest = content.get(nth * PAGE_BYTES..).unwrap_or_default();
    &rest[..rest.len().min(PAGE_BYTES)]
}

impl DurableFiles {
    /// Begins with everything in the directory synced. `seed` is not 0.
    pub(crate) fn new(root: &Path, seed: u64) -> Self {
        let mut durable = Self {
            root: root.to_owned(),
            synced: HashMap::new(),
            names: BTreeMap::new(),
            forgotten: HashMap::new(),
            rng_state: seed,
        };
        for directory in directories(root) {
            for found in found_in(root, &directory) {
                durable.synced.insert(found.inode, (found.file, found.content));
            }
            durable.sync_names(&directory);
        }
        durable
    }

    /// The files as a crash at this moment leaves them.
    pub(crate) fn after_crash(&mut self, mode: CrashMode) -> Files {
        let found = |root: &Path| -> Vec<Found> {
            directories(root).flat_map(|directory| found_in(root, &directory)).collect()
        };
        match mode {
            CrashMode::Killed => {
                found(&self.root).into_iter().map(|found| (found.path, found.content)).collect()
            }
            CrashMode::PowerLoss => self.synced_files(),
            CrashMode::PartialPowerLoss => self.partially_synced_files(&found(&self.root)),
        }
    }

    /// The entries of this directory have been synced.
    pub(crate) fn sync_directory(&mut self, directory: &Path) {
        self.sync_names(directory);
        self.forget_removed();
    }

    /// A sync of this file has failed: its changed pages stay in memory, and no later sync writes them.
    pub(crate) fn fail_sync(&mut self, path: &Path) {
        let (_file, inode, now) = read(path).unwrap();
        let synced = self.synced.get(&inode).map(|(_, content)| content.clone()).unwrap_or_default();
        let changed =
            (0..now.len().div_ceil(PAGE_BYTES)).filter(|nth| page(&now, *nth) != page(&synced, *nth));
        self.forgotten.entry(inode).or_default().extend(changed);
    }

    /// These bytes of a file are written again: the next sync covers their pages, also after a failed one.
    pub(crate) fn write(&mut self, path: &Path, offset: u64, len: usize) -> io::Result<()> {
        if let Some(forgotten) = self.forgotten.get_mut(&fs::metadata(path)?.ino()) {
            let start = usize::try_from(offset).unwrap();
            let pages = start / PAGE_BYTES..(start + len).div_ceil(PAGE_BYTES);
            forgotten.retain(|nth| !pages.contains(nth));
        }
        Ok(())
    }

    fn random_bool(&mut self) -> bool {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        self.rng_state & 1 == 0
    }

    /// Content between what was synced and what is there.
    fn partially_synced(&mut self, synced: &Bytes, now: &Bytes) -> Bytes {
        if synced == now {
            return now.clone();
        }
        let len = if self.random_bool() { synced.len() } else { now.len() };
        let mut content = vec![0; len];
        for at in (0..len).step_by(512) {
            let from = if self.random_bool() { synced } else { now };
            let end = (at + 512).min(from.len());
            if at < end.min(len) {
                content[at..end.min(len)].copy_from_slice(&from[at..end.min(len)]);
            }
        }
        content.into()
    }

    /// The files as a loss of power may leave them.
    fn partially_synced_files(&mut self, now: &[Found]) -> Files {
        // For all directories alike: no file system loses a file that is moved from one to another.
        let names: Vec<(PathBuf, u64)> = if self.random_bool() {
            self.names.values().flatten().map(|(path, inode)| (path.clone(), *inode)).collect()
        } else {
            now.iter().map(|found| (found.path.clone(), found.inode)).collect()
        };
        let current: HashMap<u64, &Bytes> = now.iter().map(|found| (found.inode, &found.content)).collect();
        let mut files = Files::new();
        for (path, inode) in names {
            let kept = self.synced.get(&inode).map(|(_, content)| content.clone()).unwrap_or_default();
            let content = match current.get(&inode) {
                Some(now) => self.partially_synced(&kept, now),
                None => kept,
            };
            files.insert(path, content);
        }
        files
    }

    /// The content of this file has been synced.
    pub(crate) fn sync(&mut self, path: &Path) {
        let (file, inode, mut content) = read(path).unwrap();
        if let Some(forgotten) = self.forgotten.get(&inode).filter(|pages| !pages.is_empty()) {
            let on_disk = self.synced.get(&inode).map(|(_, content)| content.clone()).unwrap_or_default();
            let mut written = content.to_vec();
            for nth in forgotten {
                let start = (nth * PAGE_BYTES).min(written.len());
                let end = (start + PAGE_BYTES).min(written.len());
                let old = page(&on_disk, *nth);
                let kept = old.len().min(end - start);
                written[start..start + kept].copy_from_slice(&old[..kept]);
                written[start + kept..end].fill(0);
            }
            content = written.into();
        }
        self.synced.insert(inode, (file, content));
    }

    /// The files as of their last syncs, under the names as of the last sync of each directory.
    fn synced_files(&self) -> Files {
        let names = self.names.values().flatten();
        names.map(|(path, inode)| (path.clone(), self.synced[inode].1.clone())).collect()
    }

    fn sync_names(&mut self, directory: &Path) {
        let mut names = BTreeMap::new();
        for (path, inode) in files_in(directory) {
            self.synced.entry(inode).or_insert_with(|| (File::open(&path).unwrap(), Bytes::new()));
            names.insert(path.strip_prefix(&self.root).unwrap().to_owned(), inode);
        }
        self.names.insert(directory.to_owned(), names);
    }

    /// Closes files that have no name, neither a synced nor a current one: a process may have few files open.
    fn forget_removed(&mut self) {
        let now = directories(&self.root).flat_map(|directory| fs::read_dir(directory).unwrap());
        let now = now.map(|entry| entry.unwrap().ino());
        let named: HashSet<u64> =
            self.names.values().flat_map(BTreeMap::values).copied().chain(now).collect();
        self.synced.retain(|inode, _| named.contains(inode));
        self.forgotten.retain(|inode, _| named.contains(inode));
    }
}

/// The directories in a data directory.
const DIRECTORIES: [&str; 2] = ["wal", "snapshots"];
/// Those that exist only after damage or a recovery. They have directories of their own.
const TREES: [&str; 3] = ["damaged", "replaced", "recovery.staging"];

/// The data directory and those of the directories in it that exist.
fn directories(root: &Path) -> impl Iterator<Item = PathBuf> {
    let inner = DIRECTORIES.into_iter().map(|name| root.join(name));
    let trees = TREES.into_iter().flat_map(|name| tree(root.join(name)));
    std::iter::once(root.to_owned()).chain(inner).filter(|directory| directory.is_dir()).chain(trees)
}

/// This directory and all below it, in a fixed order.
fn tree(top: PathBuf) -> Vec<PathBuf> {
    if !top.is_dir() {
        return Vec::new();
    }
    let entries: BTreeSet<_> = fs::read_dir(&top).unwrap().map(|entry| entry.unwrap().path()).collect();
    std::iter::once(top).chain(entries.into_iter().flat_map(tree)).collect()
}

/// A file as it is now.
struct Found {
    /// Below the root.
    path: PathBuf,
    inode: u64,
    file: File,
    content: Bytes,
}

/// The files of a directory with their inodes. They are sorted, so that a seed decides what is lost.
fn files_in(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let files = entries.filter(|entry| entry.file_type().unwrap().is_file());
    files.map(|entry| (entry.path(), entry.ino())).collect()
}

fn found_in(root: &Path, directory: &Path) -> Vec<Found> {
    files_in(directory)
        .into_keys()
        .map(|path| {
            let (file, inode, content) = read(&path).unwrap();
            Found { path: path.strip_prefix(root).unwrap().to_owned(), inode, file, content }
        })
        .collect()
}

fn read(path: &Path) -> io::Result<(File, u64, Bytes)> {
    let mut file = File::open(path)?;
    let metadata = file.metadata()?;
    let mut content = Vec::with_capacity(usize::try_from(metadata.len()).unwrap() + 1);
    file.read_to_end(&mut content)?;
    Ok((file, metadata.ino(), content.into()))
}
