use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::Instant;

use parking_lot::Mutex;
use vaylix_proto::Code;

use super::*;
use crate::disk::{Operation, Probe};
use crate::op::{Batch, Op, Pair};
use crate::sequence::Sequence;
use crate::snapshot::Head;
use crate::state::State;
use crate::testing::{Scratch, SetOnDrop, TIMEOUT, scratch};
use crate::wal::{Config, ReadOnlyLog, Record, RecordId};

struct Bodies;

impl Content for Bodies {
    fn batch<'r>(&self, record: &'r Record) -> Result<Option<Batch<'r>>, StorageError> {
        Batch::decode(&record.body)
            .map(Some)
            .map_err(|error| StorageError::new(Code::WalDeserializationFailure, error.to_string()))
    }

    fn check_head(&self, head: &Head) -> Result<(), StorageError> {
        assert_eq!(head.meta, b"label");
        Ok(())
    }

    fn check_vote(&self, vote: &[u8]) -> Result<(), StorageError> {
        assert_eq!(vote, b"vote");
        Ok(())
    }
}

/// What was found, and how much was read until the caller stopped it.
#[derive(Default)]
struct RecordingObserver {
    findings: Vec<StorageError>,
    bytes: u64,
    total: u64,
    bytes_max: Option<u64>,
}

impl Watch for RecordingObserver {
    fn begin(&mut self, total_bytes: u64) {
        self.total = total_bytes;
    }

    fn advance(&mut self, bytes: u64) -> ControlFlow<()> {
        self.bytes += bytes;
        if self.bytes_max.is_some_and(|max| self.bytes > max) {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    fn found(&mut self, finding: StorageError) {
        self.findings.push(finding);
    }
}

/// Calls a function after each write to a segment, before the log counts the frame as written.
#[derive(Default)]
struct Hook(Mutex<Option<Box<dyn Fn() + Send>>>);

impl Probe for Hook {
    fn before(&self, _: Operation, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn after(&self, operation: Operation, path: &Path) {
        let is_frame = operation == Operation::Write && path.extension().is_some_and(|end| end == "wal");
        if is_frame && let Some(hook) = &*self.0.lock() {
            hook();
        }
    }
}

/// A node without consensus: a log whose records are applied.
struct Node {
    root: Scratch,
    dir: DataDir,
    keyring: Arc<Keyring>,
    wal: Wal,
    state: State,
    hook: Arc<Hook>,
}

fn id(term: u64, index: u64) -> RecordId {
    RecordId { term, leader: 7, index }
}

fn body(index: u64) -> Vec<u8> {
    let (key, value) = (format!("k{}", index % 50), vec![b'v'; 100]);
    let op = Op::MSet { pairs: vec![Pair { key: &key, value: &value }] };
    Batch { time_ms: index, access_revision: 0, ops: vec![op] }.encode()
}

impl Node {
    /// Segments of a few records.
    fn start() -> Self {
        Self::with_reserve(0)
    }

    /// With a reserve, zeros follow the records of the active segment.
    fn with_reserve(reserve_bytes: u64) -> Self {
        let root = scratch();
        let config = Config {
            segment_size_bytes: 4096,
            initial_size_bytes: 2048,
            prezero: false,
            reserve_bytes,
            on_fatal: Arc::new(|_| {}),
            ..Config::default()
        };
        let hook = Arc::new(Hook::default());
        let dir = DataDir::with_probe(root.path(), hook.clone()).unwrap();
        let keyring = Arc::new(Keyring::open_or_create(&dir, 1).unwrap());
        let (wal, _) = Wal::open(&dir, config, keyring.clone()).unwrap();
        vote::store(&dir, &keyring, b"vote").unwrap();
        Self { root, dir, keyring, wal, state: State::new(), hook }
    }

    fn append(&self, term: u64, index: u64) {
        let (sender, receiver) = channel();
        let record = Record { id: id(term, index), time_ms: index, body: body(index).into() };
        self.wal.append(vec![record], Box::new(move |outcome: io::Result<()>| sender.send(outcome).unwrap()));
        receiver.recv().unwrap().unwrap();
    }

    fn applied(&self) -> u64 {
        self.state.applied().map_or(0, Sequence::get)
    }

    fn append_records(&mut self, records: u64) {
        for _ in 0..records {
            let index = self.applied() + 1;
            self.append(2, index);
            let body = body(index);
            self.state.apply(Sequence::new(index).unwrap(), &Batch::decode(&body).unwrap());
        }
    }

    /// Appends records of a leader that did not commit them, truncates them, and appends others.
    fn replace_uncommitted_records(&mut self, records: u64) {
        let next = self.applied() + 1;
        (next..next + records).for_each(|index| self.append(1, index));
        self.wal.truncate_from(next).unwrap();
        self.append_records(records / 2);
    }

    /// Takes a snapshot and keeps two older ones, with the log after the oldest of them.
    fn take_snapshot(&self) {
        let index = self.applied();
        let head = Head { last: Some(id(2, index)), time_ms: index, meta: b"label".to_vec() };
        let root = self.state.root();
        let write = |out: &mut snapshot::FrameWriter<'_>| root.encode(out);
        snapshot::write(&self.dir, &self.keyring, &head, snapshot::Previous::Kept, write).unwrap();
        let listing = snapshot::list(&self.dir).unwrap();
        let removable = listing.older.len().saturating_sub(2);
        let files: Vec<_> = listing.older[..removable].iter().map(|listed| listed.path.clone()).collect();
        snapshot::remove_older(&self.dir, &files).unwrap();
        if let Some(oldest) = listing.older.get(removable) {
            self.wal.purge_to(oldest.last.unwrap()).unwrap();
        }
    }

    fn scrub(&self) -> (Scrubbed, RecordingObserver) {
        let mut observer = RecordingObserver::default();
        match scrub(&self.dir, &self.keyring, &self.wal, &Bodies, &mut observer) {
            ControlFlow::Continue(scrubbed) => (scrubbed, observer),
            ControlFlow::Break(()) => panic!("the check was not cancelled"),
        }
    }

    /// A node with several snapshots, truncated records and many segments.
    fn with_history() -> Self {
        let mut node = Self::start();
        for _ in 0..4 {
            node.append_records(60);
            node.replace_uncommitted_records(30);
            node.take_snapshot();
        }
        node.append_records(50);
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }
}

/// All files with their content.
fn files(root: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let (mut found, mut pending) = (Vec::new(), vec![root.to_owned()]);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                pending.push(path);
            } else {
                let content = fs::read(&path).unwrap();
                found.push((path, content));
            }
        }
    }
    found.sort();
    found
}

#[test]
fn intact_files_are_read_to_the_last_byte_and_not_changed() {
    let node = Node::with_history();
    let before = files(node.root.path());
    let (scrubbed, observer) = node.scrub();
    assert!(observer.findings.is_empty(), "{:?}", observer.findings);
    assert_eq!(scrubbed.snapshots, 3);
    let segments = before.iter().filter(|(path, _)| path.extension().is_some_and(|end| end == "wal")).count();
    assert_eq!(scrubbed.segments, segments as u64);
    assert_eq!(observer.bytes, observer.total, "what was to be read was read");
    assert_eq!(files(node.root.path()), before);
    // The same by the check of a directory at rest.
    let Node { root, dir, keyring, wal, .. } = node;
    wal.close().unwrap();
    drop((dir, keyring));
    let dir = DataDir::read_only(root.path(), crate::lock::LockMode::Shared).unwrap();
    let keyring = Keyring::open_or_create(&dir, 1).unwrap();
    crate::verify::verify(&dir, &keyring, &Bodies).unwrap();
}

/// Every byte that a start or a restore would read is checked.
#[test]
fn damage_anywhere_is_found_with_its_file() {
    let node = Node::with_history();
    let mut kinds = BTreeSet::new();
    for (path, content) in files(node.root.path()) {
        let name = path.strip_prefix(node.root.path()).unwrap().display().to_string();
        let is_read = !content.is_empty() && name != "LOCK" && !name.ends_with(".tmp");
        if !is_read {
            continue;
        }
        kinds.insert(name.split(|c: char| c.is_ascii_digit()).next().unwrap().to_owned());
        let last = content.len() - 1;
        for at in [0, 20, last / 3, last / 2, last] {
            let mut damaged = content.clone();
            damaged[at] ^= 0x10;
            fs::write(&path, &damaged).unwrap();
            let (_, observer) = node.scrub();
            let named: Vec<_> = observer.findings.iter().map(StorageError::file).collect();
            assert_eq!(named, [Some(path.as_path())], "{name} at {at}: {:?}", observer.findings);
            assert!(
                observer.findings.iter().all(|finding| finding.advice().is_some()),
                "{name} at {at}: {:?}",
                observer.findings
            );
        }
        fs::write(&path, &content).unwrap();
        let (_, observer) = node.scrub();
        assert!(observer.findings.is_empty(), "{name}: {:?}", observer.findings);
    }
    let expected =
        ["keyring.bin", "manifest.bin", "snapshot.bin", "snapshots/", "vote.bin", "wal/", "wal/active-"];
    assert!(expected.iter().all(|kind| kinds.contains(*kind)), "{kinds:?}");
}

#[test]
fn damage_in_a_closed_segment_counts_as_skipped_only_if_a_start_skips_it() {
    let node = Node::with_history();
    let mut outcomes = BTreeSet::new();
    for (path, content) in files(&node.dir.wal()) {
        if !path.file_name().unwrap().to_str().unwrap().starts_with(|first: char| first.is_ascii_digit()) {
            continue;
        }
        let mut damaged = content.clone();
        damaged[600] ^= 0x10;
        fs::write(&path, damaged).unwrap();
        let segment = node.wal.damaged_segment(&node.scrub().1.findings[0]).unwrap();
        let starts = ReadOnlyLog::open(&node.dir, &node.keyring, u64::MAX, &mut |_| Ok(())).is_ok();
        assert_eq!(segment.can_be_skipped, starts, "{}", path.display());
        outcomes.insert(starts);
        fs::write(&path, content).unwrap();
    }
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn damage_after_the_last_record_is_found_and_a_new_segment_removes_it() {
    const END: usize = 1024;
    let damages: [fn(&mut Vec<u8>); 4] = [
        |content| content[END] = 1,
        |content| *content.last_mut().unwrap() = 1,
        |content| content.truncate(END),
        |content| content.truncate(END + 700),
    ];
    for damage in damages {
        let mut node = Node::with_reserve(1024);
        node.append_records(1);
        let active = node.path("wal/active-1.wal");
        let mut content = fs::read(&active).unwrap();
        damage(&mut content);
        fs::write(&active, content).unwrap();
        let starts = || ReadOnlyLog::open(&node.dir, &node.keyring, 0, &mut |_| Ok(())).is_ok();
        assert!(!starts());
        let findings = node.scrub().1.findings;
        assert!(matches!(&findings[..], [only] if only.is_damage()), "{findings:?}");
        assert!(node.wal.damaged_segment(&findings[0]).unwrap().can_be_skipped);
        node.wal.renew().unwrap();
        assert!(starts() && node.scrub().1.findings.is_empty());
    }
}

#[test]
fn a_frame_that_is_being_written_is_no_damage() {
    let mut node = Node::with_reserve(1024);
    let (sender, receiver) = channel();
    let dir = node.dir.clone();
    let keyring = node.keyring.clone();
    let wal = node.wal.clone();
    *node.hook.0.lock() = Some(Box::new(move || {
        let mut observer = RecordingObserver::default();
        assert!(scrub(&dir, &keyring, &wal, &Bodies, &mut observer).is_continue());
        sender.send(observer.findings.len()).unwrap();
    }));
    node.append_records(10);
    *node.hook.0.lock() = None;
    assert_eq!(Vec::from_iter(receiver), [0; 10]);
}

/// Changes the log when the verification has read the first sector after the last record.
struct Interference<F>(Option<F>);

impl<F: FnOnce()> Watch for Interference<F> {
    fn begin(&mut self, _: u64) {}

    fn advance(&mut self, bytes: u64) -> ControlFlow<()> {
        if bytes == 0
            && let Some(change) = self.0.take()
        {
            change();
        }
        ControlFlow::Continue(())
    }

    fn found(&mut self, finding: StorageError) {
        panic!("{finding}");
    }
}

#[test]
fn appends_and_cuts_ahead_of_the_verification_are_no_damage() {
    // More than the verification reads at once.
    const BYTES: usize = 2 << 20;
    let append = |node: &Node| {
        let (sender, receiver) = channel();
        let record = Record { id: id(2, 2), time_ms: 2, body: vec![1; BYTES].into() };
        node.wal.append(vec![record], Box::new(move |outcome| sender.send(outcome).unwrap()));
        receiver.recv().unwrap().unwrap();
    };
    let changes = [
        (true, append as fn(&Node)),
        (false, |node| node.wal.renew().unwrap()),
        (false, |node| node.wal.clone().close().unwrap()),
    ];
    for (is_empty, change) in changes {
        let mut node = Node::with_reserve(BYTES as u64);
        node.append_records(1);
        if is_empty {
            // Only an empty segment takes a frame that exceeds its size.
            node.wal.renew().unwrap();
        }
        let mut observer = Interference(Some(|| change(&node)));
        assert!(node.wal.scrub(&node.dir, &node.keyring, &mut |_| Ok(()), &mut observer).is_continue());
        assert!(observer.0.is_none());
    }
}

#[test]
fn missing_and_foreign_files_are_found() {
    let node = Node::with_history();
    let found = |what: &str| {
        let (_, observer) = node.scrub();
        assert_eq!(observer.findings.len(), 1, "{what}: {:?}", observer.findings);
        observer.findings[0].message().to_owned()
    };
    let aside = node.path("aside");
    let sealed: Vec<_> = fs::read_dir(node.dir.wal())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| {
            path.extension().is_some_and(|end| end == "wal") && !path.to_str().unwrap().contains("active")
        })
        .collect();
    for (path, message) in [
        (node.dir.keyring(), "the keyring is missing"),
        (node.dir.vote(), "for the vote: it is missing"),
        (node.dir.wal_origin(), "the origin of the log is missing"),
        (sealed[1].clone(), "a segment of the log is missing"),
    ] {
        fs::rename(&path, &aside).unwrap();
        let found = found(message);
        assert!(found.contains(message), "{found}");
        fs::rename(&aside, &path).unwrap();
    }
    fs::rename(node.dir.snapshot(), &aside).unwrap();
    let (_, observer) = node.scrub();
    assert_eq!(observer.findings.len(), 1, "{:?}", observer.findings);
    assert!(observer.findings[0].message().contains("is missing"), "{:?}", observer.findings);
    assert_eq!(observer.findings[0].file(), Some(node.dir.snapshot().as_path()));
    fs::rename(&aside, node.dir.snapshot()).unwrap();

    // The next start would fail with a marker that has no segment.
    let mark = node.dir.wal().join("newest-7000");
    fs::write(&mark, "").unwrap();
    let message = found("the mark of a lost segment");
    assert!(message.contains("the newest segment of the log is missing: expected number 7000"), "{message}");
    fs::remove_file(&mark).unwrap();

    let stray = node.dir.wal().join("some.wal");
    fs::copy(&sealed[0], &stray).unwrap();
    assert!(found("a stray name").contains("invalid segment file name"));
    fs::rename(&stray, node.dir.wal().join("7000-7001.wal")).unwrap();
    assert!(found("a stray segment").contains("not part of the log"));
    fs::remove_file(node.dir.wal().join("7000-7001.wal")).unwrap();

    let content = fs::read(&sealed[0]).unwrap();
    fs::write(&sealed[0], fs::read(&sealed[1]).unwrap()).unwrap();
    assert!(found("a foreign segment").contains("replaced by another file"));
    fs::OpenOptions::new().append(true).open(&sealed[0]).unwrap().write_all(&[0; 512]).unwrap();
    fs::write(&sealed[0], &content).unwrap();
    fs::OpenOptions::new().append(true).open(&sealed[0]).unwrap().write_all(&[0; 512]).unwrap();
    assert!(found("a segment that goes on").contains("closed segment"));
    fs::write(&sealed[0], &content).unwrap();
    assert!(node.scrub().1.findings.is_empty());
}

#[test]
fn it_ends_when_the_caller_stops_it() {
    let node = Node::with_history();
    let (_, whole) = node.scrub();
    for part in 0..20 {
        let mut observer =
            RecordingObserver { bytes_max: Some(whole.bytes * part / 20), ..RecordingObserver::default() };
        assert!(scrub(&node.dir, &node.keyring, &node.wal, &Bodies, &mut observer).is_break(), "{part}");
        assert!(observer.findings.is_empty(), "{part}: {:?}", observer.findings);
    }
}

/// While records are appended, truncated and purged, snapshots are replaced, archived and removed, and keys are
/// rotated.
#[test]
fn no_damage_is_found_on_an_intact_node_under_load() {
    const ROUNDS_MIN: u64 = 60;
    let mut node = Node::with_reserve(1024);
    node.append_records(1);
    let done = AtomicBool::new(false);
    let read = Mutex::new((0, Scrubbed::default()));
    // The faster the node is, the more often the scrubber comes before the first snapshot, or while one is replaced.
    let is_enough = || {
        let (scrubs, read) = &*read.lock();
        *scrubs > 3 && read.snapshots > 3 && read.segments > 3
    };
    let (dir, keyring, wal) = (node.dir.clone(), node.keyring.clone(), node.wal.clone());
    std::thread::scope(|scope| {
        let scrubber = scope.spawn(|| {
            while !done.load(Ordering::Acquire) {
                let mut observer = RecordingObserver::default();
                let scrubbed = scrub(&dir, &keyring, &wal, &Bodies, &mut observer);
                assert!(observer.findings.is_empty(), "{:?}", observer.findings);
                let ControlFlow::Continue(scrubbed) = scrubbed else { panic!("the check was not cancelled") };
                let (scrubs, read) = &mut *read.lock();
                read.snapshots += scrubbed.snapshots;
                read.segments += scrubbed.segments;
                *scrubs += 1;
            }
        });
        let stop_scrubber = SetOnDrop(&done);
        let begun = Instant::now();
        for round in 0.. {
            let is_done = (round >= ROUNDS_MIN && is_enough()) || begun.elapsed() > TIMEOUT;
            if is_done || scrubber.is_finished() {
                break;
            }
            node.append_records(20);
            node.replace_uncommitted_records(12);
            node.take_snapshot();
            if round % 10 == 3 {
                node.keyring.rotate(&node.dir, round).unwrap();
                node.wal.renew().unwrap();
                vote::store(&node.dir, &node.keyring, b"vote").unwrap();
            }
            if round % 10 == 7 {
                // A snapshot of a leader, far ahead: everything before it goes.
                let index = node.applied();
                node.wal.purge_to(id(2, index)).unwrap();
            }
        }
        drop(stop_scrubber);
        scrubber.join().unwrap();
    });
    assert!(is_enough(), "{:?}", read.lock());
    let (_, observer) = node.scrub();
    assert!(observer.findings.is_empty(), "{:?}", observer.findings);
}

#[test]
fn a_segment_of_purged_and_superseded_records_is_no_finding_before_its_removal() {
    let mut node = Node::start();
    node.append_records(2);
    node.take_snapshot();
    node.append(1, 3);
    node.wal.truncate_from(3).unwrap();
    node.append_records(1);
    let path = node.path("wal/1-3.wal");
    let content = fs::read(&path).unwrap();
    node.wal.purge_to(id(2, 2)).unwrap();
    fs::write(&path, content).unwrap();
    let (_, observer) = node.scrub();
    assert!(observer.findings.is_empty(), "{:?}", observer.findings);
}
