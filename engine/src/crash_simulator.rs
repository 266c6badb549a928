//! Crashes between any two changes of the file system, for tests.
//!
//! Before each change three images of the directory are taken: what a killed process leaves behind (all of it), the
//! least that a loss of power leaves behind (content as of the last sync of each file, names as of the last sync of each
//! directory), and something in between (of the changes since the last sync, each sector of a file and all the names
//! are there or not, at random). Each carries a note of what the test expected at that time.
//!
//! A failed sync ([`CrashSimulator::fail_sync`]) is simulated as ext4 and XFS behave: the pages that it should have
//! written are there for every process, but later syncs do not write them, unless they are changed again.
//!
//! Changes outside the directory (its parent is synced when it is opened) leave nothing in it, so they have no images.

mod durable_files;

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

pub(crate) use self::durable_files::CrashMode;
use self::durable_files::{DurableFiles, Files};
use crate::disk::{Operation, Probe};
use crate::testing::{Scratch, scratch};

pub(crate) struct CrashSimulator<N = ()> {
    root: PathBuf,
    state: Mutex<State<N>>,
    idle: Condvar,
}

struct State<N> {
    note: N,
    /// A change is under way, so the directory must not be copied.
    busy: bool,
    durable: DurableFiles,
    images: Vec<Image<N>>,
}

pub(crate) struct Image<N> {
    pub(crate) what: String,
    pub(crate) mode: CrashMode,
    /// What was about to happen, and to which file.
    pub(crate) point: (Operation, PathBuf),
    pub(crate) note: N,
    /// The same for images with the same files.
    pub(crate) fingerprint: u64,
    files: Files,
}

impl<N: Clone + Default + PartialEq> CrashSimulator<N> {
    /// Begins with everything in the directory synced.
    pub(crate) fn watch(root: &Path) -> Arc<Self> {
        let durable = DurableFiles::new(root, 0x9e37_79b9_7f4a_7c15);
        let state = State { note: N::default(), busy: false, durable, images: Vec::new() };
        Arc::new(Self { root: root.to_owned(), state: Mutex::new(state), idle: Condvar::new() })
    }

    /// Sets the note of all images that are taken from now on.
    pub(crate) fn note(&self, note: N) {
        self.state.lock().note = note;
    }

    /// Fails a sync of this file: a probe calls this instead of [`Probe::before`], and returns an error.
    pub(crate) fn fail_sync(&self, path: &Path) {
        self.state.lock().durable.fail_sync(path);
    }

    /// The directory after a loss of power at this time.
    pub(crate) fn lose_power(&self) -> Scratch {
        let files = self.state.lock().durable.after_crash(CrashMode::PowerLoss);
        restore(&files)
    }

    /// All images so far.
    pub(crate) fn take_images(&self) -> Vec<Image<N>> {
        std::mem::take(&mut self.state.lock().images)
    }

    /// The images so far, without those that have the files and the note of an earlier one: they would show the same.
    pub(crate) fn take_distinct_images(&self) -> Vec<Image<N>> {
        let mut notes: HashMap<u64, Vec<N>> = HashMap::new();
        let mut images = self.take_images();
        images.retain(|image| {
            let notes = notes.entry(image.fingerprint).or_default();
            let is_new = !notes.contains(&image.note);
            if is_new {
                notes.push(image.note.clone());
            }
            is_new
        });
        images
    }
}

impl<N> Image<N> {
    pub(crate) fn restore(&self) -> Scratch {
        restore(&self.files)
    }
}

fn restore(files: &Files) -> Scratch {
    let root = scratch();
    durable_files::restore(files, root.path());
    root
}

impl<N: Clone + Default + PartialEq + Send> Probe for CrashSimulator<N> {
    fn before(&self, operation: Operation, path: &Path) -> io::Result<()> {
        let Ok(name) = path.strip_prefix(&self.root) else { return Ok(()) };
        let mut state = self.state.lock();
        while state.busy {
            self.idle.wait(&mut state);
        }
        state.busy = true;
        for mode in [CrashMode::Killed, CrashMode::PowerLoss, CrashMode::PartialPowerLoss] {
            let files = state.durable.after_crash(mode);
            let what = format!("{mode:?} before {operation:?} {}", name.display());
            let fingerprint = BuildHasherDefault::<DefaultHasher>::default().hash_one(&files);
            let (point, note) = ((operation, name.to_owned()), state.note.clone());
            state.images.push(Image { what, mode, point, note, fingerprint, files });
        }
        Ok(())
    }

    fn write(&self, path: &Path, bytes: &[u8], offset: u64) -> io::Result<()> {
        if path.starts_with(&self.root) && !bytes.is_empty() {
            self.state.lock().durable.write(path, offset, bytes.len())?;
        }
        Ok(())
    }

    fn failed(&self, _: Operation, path: &Path) {
        if path.starts_with(&self.root) {
            self.state.lock().busy = false;
            self.idle.notify_all();
        }
    }

    fn after(&self, operation: Operation, path: &Path) {
        if !path.starts_with(&self.root) {
            return;
        }
        let mut state = self.state.lock();
        match operation {
            Operation::Sync => state.durable.sync(path),
            Operation::SyncDirectory => state.durable.sync_directory(path),
            _ => {}
        }
        state.busy = false;
        self.idle.notify_all();
    }
}
