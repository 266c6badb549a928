//! A disk that is full or returns errors: no acknowledged record is lost, every write that was promised space succeeds,
//! and when the disk works again, so does the log.

use std::io::ErrorKind;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use super::*;
use crate::disk::{Operation, Probe};
use crate::error::DiskErrorKind;
use crate::snapshot::{self, Head, Previous};

/// A disk that fails operations on request, or is full until one of the reserves is removed.
#[derive(Default)]
struct FaultyDisk {
    state: Mutex<Limits>,
}

#[derive(Default)]
struct Limits {
    /// Fails this operation on files whose names contain the text, this many times.
    failure: Option<(Operation, &'static str, ErrorKind, usize)>,
    failures: usize,
    /// Whether files can neither be created nor get more space.
    is_full: bool,
    /// How many reserves were removed.
    released_reserves: usize,
}

impl FaultyDisk {
    fn fail(&self, operation: Operation, name: &'static str, kind: ErrorKind, times: usize) {
        self.state.lock().failure = Some((operation, name, kind, times));
    }

    fn failures(&self) -> usize {
        self.state.lock().failures
    }

    fn released_reserves(&self) -> usize {
        self.state.lock().released_reserves
    }

    fn fill(&self, is_full: bool) {
        self.state.lock().is_full = is_full;
    }
}

impl Probe for FaultyDisk {
    fn before(&self, operation: Operation, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let name = path.file_name().unwrap().to_str().unwrap();
        if let Some((failing, text, kind, times)) = &mut state.failure
            && *failing == operation
            && name.contains(*text)
            && *times > 0
        {
            *times -= 1;
            let kind = *kind;
            state.failures += 1;
            return Err(kind.into());
        }
        if state.is_full && matches!(operation, Operation::Create | Operation::Allocate) {
            state.failures += 1;
            return Err(ErrorKind::StorageFull.into());
        }
        // A removed file may not exist, or may have got no space itself.
        if operation == Operation::Remove
            && matches!(name, "reserve.tmp" | "spare.tmp" | "purge.tmp")
            && path.metadata().is_ok_and(|metadata| metadata.len() > 0)
        {
            state.released_reserves += 1;
            state.is_full = false;
        }
        Ok(())
    }

    fn after(&self, _: Operation, _: &Path) {}
}

struct LogOnFaultyDisk {
    log: OpenLog,
    disk: Arc<FaultyDisk>,
    fixture: Fixture,
}

impl LogOnFaultyDisk {
    fn new(reserve_bytes: u64) -> Self {
        let mut fixture = Fixture::new();
        fixture.config.reserve_bytes = reserve_bytes;
        fixture.config.segment_size_bytes = 64 << 10;
        Self::on(fixture)
    }

    fn on(fixture: Fixture) -> Self {
        let disk = Arc::new(FaultyDisk::default());
        let dir = DataDir::with_probe(fixture.path(), Arc::clone(&disk) as _).unwrap();
        let log = open(dir, &fixture.config).unwrap();
        Self { log, disk, fixture }
    }

    /// Appends a record without waiting for it.
    fn submit(&self, record: Record) -> Receiver<io::Result<()>> {
        let (sender, receiver) = channel();
        self.log.wal.append(vec![record], Box::new(move |outcome| sender.send(outcome).unwrap()));
        receiver
    }

    fn request_space(&self, bytes: u64, purpose: Purpose) -> Result<(), StorageError> {
        let (sender, receiver) = channel();
        self.log.wal.request_space(bytes, purpose, Box::new(move |found| sender.send(found).unwrap()));
        receiver.recv_timeout(TIMEOUT).unwrap()
    }

    /// What a restart finds.
    fn reopen(self) -> Vec<Record> {
        drop(self.log);
        self.fixture.open().all()
    }
}

fn wait_until(mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < TIMEOUT, "still not so");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_failed_write_is_repeated_in_a_new_segment() {
    for kind in [ErrorKind::StorageFull, ErrorKind::Other] {
        for before in 0..3 {
            let t = LogOnFaultyDisk::new(0);
            (1..=before).for_each(|index| t.log.append(vec![record(index, 40)]));
            t.disk.fail(Operation::Write, "active", kind, 1);
            t.log.append(vec![record(before + 1, 700)]);
            assert_eq!((t.disk.failures(), t.log.wal.stats().failed_writes), (1, 1));
            assert!(!t.log.wal.is_stuck());
            t.log.append(vec![record(before + 2, 40)]);
            let expected: Vec<_> = (1..=before)
                .map(|index| record(index, 40))
                .chain([record(before + 1, 700), record(before + 2, 40)])
                .collect();
            assert_eq!(t.log.all(), expected);
            let names = segment_names(t.fixture.path());
            assert_eq!(names.len(), if before == 0 { 1 } else { 2 }, "{names:?}");
            assert_eq!(t.reopen(), expected, "{before} before, {kind}");
        }
    }
}

#[test]
fn writes_wait_while_the_disk_returns_errors_and_complete_afterwards() {
    let t = LogOnFaultyDisk::new(2048);
    t.log.append(records(1..=2));
    t.disk.fail(Operation::Write, "", ErrorKind::Other, usize::MAX);
    let pending = t.submit(record(3, 100));
    wait_until(|| t.log.wal.is_stuck());
    assert!(!t.log.wal.has_space(512, Purpose::Free), "nothing more is taken on");
    let error = t.request_space(512, Purpose::Free).unwrap_err();
    assert_eq!(error.code(), Code::EngineFilesystemIoFailure);
    assert_eq!(t.log.all().len(), 3, "reads go on");
    assert_eq!(t.log.wal.durable_index(), Some(2));
    assert!(pending.try_recv().is_err(), "neither yes nor no");
    t.disk.fail(Operation::Write, "", ErrorKind::Other, 0);
    pending.recv_timeout(TIMEOUT).unwrap().unwrap();
    assert!(!t.log.wal.is_stuck());
    t.log.append(vec![record(4, 40)]);
    let expected = [record(1, 40), record(2, 40), record(3, 100), record(4, 40)];
    assert_eq!(t.log.all(), expected);
    assert_eq!(t.reopen(), expected);
}

/// New segments can be created, but writing records to them fails each time.
#[test]
fn repeated_failures_are_no_progress() {
    let t = LogOnFaultyDisk::new(0);
    t.log.append(records(1..=2));
    t.disk.fail(Operation::Write, "active", ErrorKind::Other, usize::MAX);
    let pending = t.submit(record(3, 100));
    let wait_for_failures = |times| wait_until(|| t.log.wal.stats().failed_writes >= times);
    wait_for_failures(3);
    let last_progress = t.log.wal.last_progress();
    wait_for_failures(5);
    assert_eq!(t.log.wal.last_progress(), last_progress);
    t.disk.fail(Operation::Write, "active", ErrorKind::Other, 0);
    pending.recv_timeout(TIMEOUT).unwrap().unwrap();
    assert!(t.log.wal.last_progress() > last_progress);
}

#[test]
fn looking_for_space_on_a_full_disk_is_no_progress() {
    let t = LogOnFaultyDisk::new(256 << 10);
    t.disk.fill(true);
    t.request_space(2 << 20, Purpose::Write).unwrap_err();
    let refused_at = Instant::now();

    let failures = t.disk.failures();
    wait_until(|| t.disk.failures() > failures);
    wait_until(|| t.log.wal.last_progress() <= refused_at);
}

#[test]
fn closing_a_log_that_waits_for_the_disk_fails() {
    let t = LogOnFaultyDisk::new(0);
    t.log.append(records(1..=2));
    t.disk.fail(Operation::Write, "", ErrorKind::StorageFull, usize::MAX);
    let pending = t.submit(record(3, 100));
    wait_until(|| t.log.wal.is_stuck());
    assert!(t.log.wal.clone().close().is_err());
    assert!(pending.recv_timeout(TIMEOUT).unwrap().is_err());
    t.disk.fail(Operation::Write, "", ErrorKind::StorageFull, 0);
    assert_eq!(t.reopen(), records(1..=2));
}

#[test]
fn a_disk_stays_full_until_the_refused_write_fits() {
    let t = LogOnFaultyDisk::new(256 << 10);
    t.disk.fill(true);
    let large = single_record_bytes(500_000);
    let mut indexes = 1..;
    while t.log.wal.has_space(large, Purpose::Write) {
        t.log.append(vec![record(indexes.next().unwrap(), 50_000)]);
    }
    t.request_space(large, Purpose::Write).unwrap_err();
    // The log looks for space again by itself. Its thread answers the next request after that attempt.
    let failures = t.disk.failures();
    wait_until(|| t.disk.failures() > failures || !t.log.wal.stats().is_disk_full);
    t.request_space(0, Purpose::Free).unwrap();
    assert!(t.log.wal.stats().is_disk_full);
    t.disk.fill(false);
    wait_until(|| !t.log.wal.stats().is_disk_full);
}

#[test]
fn on_a_full_disk_writes_are_rejected_first_and_deletes_last_and_both_recover() {
    const RESERVE: u64 = 256 << 10;
    let t = LogOnFaultyDisk::new(RESERVE);
    t.disk.fill(true);
    let mut index = 0;
    let mut fill = |purpose| {
        while t.log.wal.has_space(single_record_bytes(4000), purpose) {
            index += 1;
            t.log.append(vec![record(index, 4000)]);
        }
        let error = match t.request_space(single_record_bytes(4000), purpose) {
            Err(error) => error,
            Ok(()) => panic!("{purpose:?}: there is room"),
        };
        (index, error)
    };
    let (writes, error) = fill(Purpose::Write);
    assert!(writes > 10, "{writes}");
    assert_eq!(
        (error.code(), error.trouble()),
        (Code::EngineFilesystemIoFailure, Some(DiskErrorKind::NoSpace))
    );
    assert!(error.to_string().contains("the write was not done"), "{error}");
    assert!(error.file().is_some_and(|file| file.to_str().unwrap().contains("active")), "{error}");
    assert!(error.advice().is_some_and(|advice| advice.contains("snapshot")), "{error}");
    assert!(t.log.wal.stats().is_disk_full);
    assert!(t.log.wal.has_space(single_record_bytes(4000), Purpose::Free));
    // Deletes are written into the reserve.
    let mut deletes = 0;
    while t.log.wal.has_space(single_record_bytes(4000), Purpose::Free) {
        deletes += 1;
        t.log.append(vec![record(writes + deletes, 4000)]);
    }
    assert!(deletes > 20, "{deletes}");
    // And into the space of its file, which is released. The thread of the log may create it again soon after.
    assert_eq!(t.disk.released_reserves(), 0);
    t.request_space(single_record_bytes(4000), Purpose::Free).unwrap();
    assert_eq!(t.disk.released_reserves(), 1);
    t.log.append(vec![record(writes + deletes + 1, 4000)]);
    // There is space again: the log notices it without a call.
    t.disk.fill(false);
    wait_until(|| !t.log.wal.stats().is_disk_full && t.fixture.path().join("wal/reserve.tmp").exists());
    assert!(t.log.wal.has_space(single_record_bytes(4000), Purpose::Write));
    let all = t.log.all();
    assert_eq!(all.len() as u64, writes + deletes + 1);
    assert_eq!(t.reopen(), all);
}

#[test]
fn promised_space_is_available_also_across_segments() {
    let t = LogOnFaultyDisk::new(16 << 10);
    let mut index = 0;
    for round in 0..200 {
        // The disk fills up between the promise and the write.
        let len = [100, 3000, 20_000, 70_000, 200_000][round % 5];
        let mut promised = t.log.wal.has_space(single_record_bytes(len), Purpose::Write);
        promised = promised || t.request_space(single_record_bytes(len), Purpose::Write).is_ok();
        t.disk.fill(round % 3 > 0);
        if promised {
            index += 1;
            t.log.append(vec![record(index, len)]);
            assert_eq!(t.log.wal.stats().failed_writes, 0);
        }
        if round % 2 == 0 {
            t.disk.fill(false);
        }
    }
    assert!(index > 120, "{index}");
    t.disk.fill(false);
    let segments = segment_names(t.fixture.path()).len();
    assert!(segments > 2, "{segments}");
    let all = t.log.all();
    assert_eq!(all.len() as u64, index);
    assert_eq!(t.reopen(), all);
}

/// The files that are replaced as a whole, and the operations that this takes.
const REPLACED: [(&str, &[Operation]); 4] = [
    ("vote.bin", &[Operation::Create, Operation::Write, Operation::Rename]),
    ("origin.bin", &[Operation::Create, Operation::Write, Operation::Rename]),
    ("snapshot.bin", &[Operation::Create, Operation::Write, Operation::Rename]),
    ("manifest.bin", &[Operation::Create, Operation::Write, Operation::Rename]),
];

#[test]
fn every_failed_operation_is_an_error_with_its_file_and_changes_nothing() {
    for (file, operations) in REPLACED {
        for operation in operations {
            for (kind, expected) in
                [(ErrorKind::StorageFull, DiskErrorKind::NoSpace), (ErrorKind::Other, DiskErrorKind::Other)]
            {
                let what = format!("{operation:?} {file} {kind}");
                let t = LogOnFaultyDisk::new(0);
                let keyring = Keyring::open_or_create(&t.log.dir, 1).unwrap();
                t.log.append(records(1..=5));
                let store = |index| -> Result<(), StorageError> {
                    let head = Head { last: Some(id(1, index)), time_ms: 1, meta: vec![] };
                    match file {
                        "vote.bin" => crate::vote::store(&t.log.dir, &keyring, b"a vote"),
                        "origin.bin" => t.log.wal.purge_to(id(1, index)),
                        _ => snapshot::write(&t.log.dir, &keyring, &head, Previous::Replaced, |_| Ok(()))
                            .map(|_| ()),
                    }
                };
                store(1).unwrap();
                let path = [t.fixture.path().join(file), t.fixture.path().join("wal").join(file)]
                    .into_iter()
                    .find(|path| path.exists())
                    .unwrap();
                let before = std::fs::read(&path).unwrap();
                t.disk.fail(*operation, file, kind, 1);
                let error = store(2).expect_err(&what);
                assert_eq!(t.disk.failures(), 1, "{what}");
                assert_eq!(error.code(), Code::EngineFilesystemIoFailure, "{what}");
                assert_eq!(error.trouble(), Some(expected), "{what}");
                assert!(
                    error.file().is_some_and(|path| path.to_str().unwrap().contains(file)),
                    "{what}: {error}"
                );
                assert!(error.advice().is_some(), "{what}: {error}");
                assert_eq!(std::fs::read(&path).unwrap(), before, "{what}");
                assert!(!crate::disk::temporary(&path).exists(), "{what}: takes no room");
                t.log.append(vec![record(6, 10)]);
                store(3).unwrap();
                assert_ne!(std::fs::read(&path).unwrap(), before, "{what}");
                if file == "snapshot.bin" || file == "manifest.bin" {
                    let found = snapshot::load(&t.log.dir, &keyring).unwrap().unwrap();
                    assert_eq!(found.head().last, Some(id(1, 3)));
                }
            }
        }
    }
}

#[test]
fn essential_writes_release_the_reserve() {
    let logs = ["vote", "origin", "snapshot", "next segment"].map(|file| {
        let t = LogOnFaultyDisk::new(4096);
        let keyring = Keyring::open_or_create(&t.log.dir, 1).unwrap();
        t.log.append(records(1..=5));
        let reserve = t.fixture.path().join("wal/reserve.tmp");
        assert!(reserve.exists());
        t.disk.fill(true);
        match file {
            "vote" => crate::vote::store(&t.log.dir, &keyring, b"a vote").unwrap(),
            "origin" => t.log.wal.purge_to(id(1, 2)).unwrap(),
            "snapshot" => {
                let head = Head { last: Some(id(1, 5)), time_ms: 1, meta: vec![] };
                snapshot::write(&t.log.dir, &keyring, &head, Previous::Replaced, |_| Ok(())).unwrap();
            }
            _ => t.log.wal.truncate_from(3).unwrap(),
        }
        assert!(t.disk.failures() > 0, "{file}");
        assert_eq!(t.disk.released_reserves(), 1, "{file}");
        (t, reserve)
    });
    // The thread of each log creates it again at its next check.
    wait_until(|| logs.iter().all(|(_, reserve)| reserve.exists()));
}

/// A follower must write what its leader has written, and may have used up all other space for it.
#[test]
fn a_log_without_any_other_space_can_be_purged() {
    let t = LogOnFaultyDisk::new(32 << 10);
    let keyring = Keyring::open_or_create(&t.log.dir, 1).unwrap();
    t.log.append(records(1..=5));
    let reserve = t.fixture.path().join("wal/reserve.tmp");
    // Nothing creates the reserve again while the disk is full.
    while reserve.exists() {
        t.disk.fill(true);
        crate::vote::store(&t.log.dir, &keyring, b"a vote").unwrap();
    }
    t.disk.fill(true);
    t.log.wal.purge_to(id(1, 2)).unwrap();
    assert_eq!(t.log.wal.purged(), Some(id(1, 2)));
    wait_until(|| t.fixture.path().join("wal/purge.tmp").exists());
}

#[test]
fn a_failed_purge_changes_nothing_and_the_next_one_completes_it() {
    let t = LogOnFaultyDisk::new(2048);
    for index in 1..=60 {
        t.log.append(vec![record(index, 3000)]);
    }
    let names = segment_names(t.fixture.path());
    t.disk.fail(Operation::Create, "origin", ErrorKind::Other, 1);
    assert!(t.log.wal.purge_to(id(1, 30)).unwrap_err().is_transient());
    assert_eq!(segment_names(t.fixture.path()), names);
    // Removing fails: the segments stay for now.
    t.disk.fail(Operation::Remove, ".wal", ErrorKind::Other, 1);
    t.log.wal.purge_to(id(1, 30)).unwrap();
    assert_eq!(segment_names(t.fixture.path()), names);
    assert_eq!(t.log.wal.first_index(), Some(31));
    t.log.wal.purge_to(id(1, 40)).unwrap();
    assert!(segment_names(t.fixture.path()).len() < names.len());
    let all = t.log.all();
    assert_eq!(all.first().map(|record| record.id.index), Some(41));
    assert_eq!(t.reopen(), all);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "without fallocate, the fault hits the sync of an allocation")]
fn a_failed_sync_of_any_file_is_reported_and_never_repeated() {
    for (operation, file) in [
        (Operation::Sync, "vote.bin.tmp"),
        (Operation::Sync, "snapshot.bin.tmp"),
        (Operation::Sync, "manifest.bin.tmp"),
        (Operation::Sync, "origin.bin.tmp"),
        (Operation::Sync, "next.tmp"),
        (Operation::Sync, "active"),
        (Operation::SyncDirectory, ""),
        (Operation::SyncDirectory, "wal"),
    ] {
        for kind in [ErrorKind::Other, ErrorKind::StorageFull] {
            if kind == ErrorKind::StorageFull && (file.ends_with(".tmp") || file == "active") {
                // Nothing depends on these bytes yet: see the next tests.
                continue;
            }
            let t = LogOnFaultyDisk::new(2048);
            let keyring = Keyring::open_or_create(&t.log.dir, 1).unwrap();
            t.log.append(records(1..=5));
            let reports = Arc::new(std::sync::atomic::AtomicUsize::new(0));
            let count = Arc::clone(&reports);
            t.log.dir.on_failed_sync(Arc::new(move |error| {
                assert_eq!(error.trouble(), Some(DiskErrorKind::Sync));
                count.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
            }));
            t.disk.fail(operation, file, kind, usize::MAX);
            let what = format!("{operation:?} {file}");
            let failed = match file {
                "snapshot.bin.tmp" | "manifest.bin.tmp" => {
                    let head = Head { last: Some(id(1, 5)), time_ms: 1, meta: vec![] };
                    snapshot::write(&t.log.dir, &keyring, &head, Previous::Replaced, |_| Ok(())).is_err()
                }
                "origin.bin.tmp" => t.log.wal.purge_to(id(1, 2)).is_err(),
                "next.tmp" | "wal" => t.log.wal.truncate_from(3).is_err(),
                "active" => t.submit(record(6, 10)).recv_timeout(TIMEOUT).unwrap().is_err(),
                _ => crate::vote::store(&t.log.dir, &keyring, b"a vote").is_err(),
            };
            assert!(failed, "{what}");
            let syncs = t.disk.failures();
            assert_eq!(reports.load(std::sync::atomic::Ordering::SeqCst), syncs, "{what}");
            assert_eq!(syncs, 1, "{what}: never tried again");
        }
    }
}

#[test]
fn a_start_with_little_space_allocates_little() {
    for allocations in 0..6 {
        let mut fixture = Fixture::new();
        fixture.config.reserve_bytes = 1 << 20;
        fixture.config.prezero = true;
        let log = fixture.open();
        log.append(records(1..=5));
        drop(log);
        let disk = Arc::new(FaultyDisk::default());
        // First without zeros, then with an ever smaller reserve.
        disk.fail(Operation::Allocate, "next.tmp", ErrorKind::StorageFull, allocations);
        let dir = DataDir::with_probe(fixture.path(), Arc::clone(&disk) as _).unwrap();
        let log = open(dir, &fixture.config).unwrap_or_else(|error| panic!("{allocations}: {error}"));
        assert_eq!(disk.failures(), allocations);
        assert_eq!(log.all(), records(1..=5));
        log.append(records(6..=6));
    }
    let fixture = Fixture::new();
    drop(fixture.open());
    let disk = Arc::new(FaultyDisk::default());
    disk.fill(true);
    let dir = DataDir::with_probe(fixture.path(), Arc::clone(&disk) as _).unwrap();
    let Err(error) = open(dir, &fixture.config) else { panic!("there is no room for a segment") };
    assert_eq!(error.trouble(), Some(DiskErrorKind::NoSpace));
    assert!(error.advice().is_some_and(|advice| advice.contains("free up")), "{error}");
}

/// Some file systems report a full disk only at the sync.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "without fallocate, the fault hits the sync of an allocation")]
fn a_lack_of_space_at_the_sync_of_a_file_that_is_not_in_use_is_no_failed_sync() {
    for file in ["vote.bin.tmp", "snapshot.bin.tmp", "manifest.bin.tmp", "origin.bin.tmp", "next.tmp"] {
        for reserve_bytes in [0, 2048] {
            let what = format!("{file}, reserve {reserve_bytes}");
            let t = LogOnFaultyDisk::new(reserve_bytes);
            let keyring = Keyring::open_or_create(&t.log.dir, 1).unwrap();
            t.log.append(records(1..=5));
            t.log.dir.on_failed_sync(Arc::new(|error| panic!("reported: {error}")));
            t.disk.fail(Operation::Sync, file, ErrorKind::StorageFull, 1);
            let store = || match file {
                "snapshot.bin.tmp" | "manifest.bin.tmp" => {
                    let head = Head { last: Some(id(1, 5)), time_ms: 1, meta: vec![] };
                    snapshot::write(&t.log.dir, &keyring, &head, Previous::Replaced, |_| Ok(())).map(|_| ())
                }
                "origin.bin.tmp" => t.log.wal.purge_to(id(1, 2)),
                "next.tmp" => t.log.wal.truncate_from(6).and_then(|()| t.log.wal.renew()),
                _ => crate::vote::store(&t.log.dir, &keyring, b"a vote"),
            };
            // Small files are written again when a reserve has been released.
            let is_repeated = reserve_bytes > 0 && !matches!(file, "snapshot.bin.tmp" | "next.tmp");
            match store() {
                Ok(()) => assert!(is_repeated, "{what}"),
                Err(error) => {
                    assert_eq!(error.trouble(), Some(DiskErrorKind::NoSpace), "{what}");
                    assert!(!is_repeated, "{what}: {error}");
                    store().unwrap();
                }
            }
            assert_eq!(t.disk.failures(), 1, "{what}");
            t.log.append(vec![record(6, 10)]);
            assert_eq!(t.reopen().last(), Some(&record(6, 10)), "{what}");
        }
    }
}

#[test]
fn a_frame_for_which_there_is_no_space_at_its_sync_is_written_again_in_a_new_segment() {
    for (before, body_len) in [(0, 700), (2, 700), (2, 9 << 20)] {
        let t = LogOnFaultyDisk::new(0);
        t.log.dir.on_failed_sync(Arc::new(|error| panic!("reported: {error}")));
        (1..=before).for_each(|index| t.log.append(vec![record(index, 40)]));
        t.disk.fail(Operation::Sync, "active", ErrorKind::StorageFull, 1);
        t.log.append(vec![record(before + 1, body_len)]);
        assert_eq!((t.disk.failures(), t.log.wal.stats().failed_writes), (1, 1));
        t.log.append(vec![record(before + 2, 40)]);
        let expected: Vec<_> = (1..=before)
            .map(|index| record(index, 40))
            .chain([record(before + 1, body_len), record(before + 2, 40)])
            .collect();
        assert_eq!(t.log.all(), expected);
        assert_eq!(t.reopen(), expected, "{before} before, {body_len}");
    }
}

#[test]
fn with_the_unsafe_policies_a_lack_of_space_at_a_sync_is_fatal() {
    let t = LogOnFaultyDisk::new(0);
    let LogOnFaultyDisk { log, disk, mut fixture } = t;
    drop(log);
    fixture.config.sync = SyncPolicy::Buffered;
    let dir = DataDir::with_probe(fixture.path(), Arc::clone(&disk) as _).unwrap();
    let log = open(dir, &fixture.config).unwrap();
    log.append(records(1..=2));
    disk.fail(Operation::Sync, "active", ErrorKind::StorageFull, 1);
    assert!(log.wal.clone().close().is_err(), "acknowledged records may be missing");
    assert_eq!(disk.failures(), 1);
}

#[test]
fn a_purge_frees_the_active_segment_while_the_next_record_waits_for_space() {
    let mut fixture = Fixture::new();
    fixture.config.reserve_bytes = 4096;
    fixture.config.segment_size_bytes = 64 << 20;
    let t = LogOnFaultyDisk::on(fixture);
    t.log.append(records(1..=3));
    t.disk.fail(Operation::Allocate, "active-1.", ErrorKind::StorageFull, usize::MAX);
    let waiting = t.submit(record(4, 5 << 20));
    wait_until(|| t.log.wal.is_stuck());
    t.log.wal.purge_to(id(1, 3)).unwrap();
    waiting.recv_timeout(TIMEOUT).unwrap().unwrap();
    assert_eq!(segment_names(t.fixture.path()), ["active-4.wal"]);
    assert_eq!(t.reopen(), [record(4, 5 << 20)]);
}

#[test]
fn after_a_rotation_a_purge_frees_what_was_written_before_it() {
    let mut fixture = Fixture::new();
    fixture.config.segment_size_bytes = 64 << 20;
    let log = fixture.open();
    log.append(vec![record(1, 40)]);
    log.wal.rotate(true).unwrap();
    assert_eq!(segment_names(fixture.path()), ["active-1.wal"], "too small to be worth it");
    log.append(vec![record(2, 300 << 10)]);
    log.wal.rotate(true).unwrap();
    log.append(vec![record(3, 40)]);
    log.wal.purge_to(id(1, 2)).unwrap();
    assert_eq!(segment_names(fixture.path()), ["active-3.wal"]);
    drop(log);
    assert_eq!(fixture.open().all(), [record(3, 40)]);
}
