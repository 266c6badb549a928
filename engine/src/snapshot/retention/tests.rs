use std::cell::RefCell;
use std::io::{Read, Write as _};
use std::sync::Arc;

use std::fs;

use super::*;
use crate::keyring::Keyring;
use crate::snapshot::{Head, Previous, load, write};
use crate::testing::scratch;

const SECOND: u64 = 1000;

fn listed(index: u64, time_ms: u64, size_bytes: u64) -> SnapshotFile {
    SnapshotFile {
        path: PathBuf::from(format!("snapshots/{index}.bin")),
        last: Some(RecordId { term: 1, leader: 1, index }),
        time_ms,
        size_bytes,
        key_id: Uuid::nil(),
    }
}

/// Snapshots at records 100, 200, …, one per second, of 10 bytes each; the log takes a byte for each record.
fn listing(count: u64) -> Listing {
    let mut older: Vec<_> = (1..=count).map(|nth| listed(nth * 100, nth * SECOND, 10)).collect();
    let last = older.pop();
    Listing { last, older, unreadable: Vec::new() }
}

fn kept(count: u64, age_s: u64, bytes: u64, log_begins_after: u64) -> (u64, Vec<u64>) {
    let listing = listing(count);
    let retention = Retention { age_ms: age_s * SECOND, bytes };
    let now_ms = count * SECOND;
    let log_bytes = |after: u64, up_to: u64| up_to - after;
    let kept = retain(&listing, retention, now_ms, log_begins_after, 0, log_bytes, |_| true).unwrap();
    let left = listing.older.iter().filter(|older| !kept.removable.contains(&older.path));
    (kept.log_after, left.map(|older| older.last.unwrap().index).collect())
}

#[test]
fn age_and_bytes_decide_together() {
    const PLENTY: u64 = 1 << 40;
    assert_eq!(kept(5, 0, PLENTY, 0), (500, vec![]), "no age, nothing kept");
    assert_eq!(kept(5, 10, 0, 0), (500, vec![]), "no bytes, nothing kept");
    assert_eq!(kept(5, 10, PLENTY, 0), (0, vec![100, 200, 300, 400]), "back to the empty state");
    assert_eq!(kept(5, 10, PLENTY, 100), (100, vec![100, 200, 300, 400]), "the log begins later");
    assert_eq!(kept(5, 2, PLENTY, 0), (300, vec![300, 400]), "the one that was there two seconds ago");
    assert_eq!(kept(5, 10, 220, 0), (300, vec![300, 400]), "two snapshots and 200 bytes of log");
    assert_eq!(kept(5, 10, 219, 0), (400, vec![400]), "a byte too few");
    assert_eq!(kept(5, 10, PLENTY, 250), (300, vec![300, 400]), "what the log does not reach is of no use");
    assert!(
        retain(&Listing::default(), Retention::NONE, 0, 0, 0, |_, _| 0, |_| true).is_none(),
        "no snapshot"
    );
}

#[test]
fn a_snapshot_is_read_only_when_history_expires_by_age_in_its_favour() {
    // Returns where the kept log begins, and the snapshots that were read.
    let plan = |bytes, log_begins_after, corrupt: &[u64]| {
        let read = RefCell::new(Vec::new());
        let is_intact = |path: &Path| {
            let index = index_in_name(path).unwrap();
            read.borrow_mut().push(index);
            !corrupt.contains(&index)
        };
        let retention = Retention { age_ms: 2 * SECOND, bytes };
        let kept = retain(&listing(5), retention, 5 * SECOND, log_begins_after, 0, |_, _| 0, is_intact);
        (kept.unwrap().log_after, read.take())
    };
    assert_eq!(plan(100, 100, &[]), (300, vec![300]));
    assert_eq!(plan(100, 100, &[300]), (200, vec![300, 200]));
    assert_eq!(plan(100, 0, &[100, 200, 300]), (0, vec![300, 200, 100]));
    assert_eq!(plan(100, 300, &[]), (300, vec![]), "nothing expires");
    assert_eq!(plan(9, 100, &[300]), (500, vec![]), "the size limit decides");
    assert_eq!(plan(0, 100, &[300]), (500, vec![]), "no history is kept");
}

const GIB: u64 = 1 << 30;

/// Writes steadily to a state of this size, with the default limit and a snapshot after a quarter of that size in
/// log. Returns the shortest and the longest history in bytes of log, from the first time that it was shortened.
fn history_bytes(snapshot_bytes: u64, retained_log_bytes: u64) -> (u64, u64) {
    let retention = Retention { age_ms: u64::MAX, bytes: 8 * GIB };
    let mut listing = Listing::default();
    let mut log_after = 1;
    let mut lengths = Vec::new();
    for nth in 0..200 {
        // Each byte of log is a record.
        let index = 1 + nth * (snapshot_bytes / 4);
        listing.older.extend(listing.last.replace(listed(index, index, snapshot_bytes)));
        let log_bytes = |after, up_to| up_to - after;
        let plan =
            retain(&listing, retention, index, log_after, retained_log_bytes, log_bytes, |_| true).unwrap();
        listing.older.retain(|older| !plan.removable.contains(&older.path));
        assert_eq!(plan.shortened_to_ms, (plan.log_after > log_after).then_some(plan.log_after));
        log_after = plan.log_after;

        let length = index - log_after;
        let extra_log_bytes = if length > retained_log_bytes { length } else { 0 };
        assert!(listing.older.len() as u64 * snapshot_bytes + extra_log_bytes <= retention.bytes);
        if log_after > 1 {
            lengths.push(length);
        }
    }
    (*lengths.iter().min().unwrap(), *lengths.iter().max().unwrap())
}

#[test]
fn large_snapshots_are_kept_far_apart_so_that_the_history_spans_the_retained_log() {
    assert_eq!(history_bytes(GIB, 8 * GIB), (13 * GIB / 2, 8 * GIB));
    assert_eq!(history_bytes(4 * GIB, 8 * GIB), (5 * GIB, 8 * GIB));
    assert_eq!(history_bytes(8 * GIB, 8 * GIB), (2 * GIB, 8 * GIB));
    assert_eq!(history_bytes(9 * GIB, 8 * GIB), (0, 0), "no older snapshot fits");
}

#[test]
fn deleting_snapshots_in_between_never_leaves_less_history_than_keeping_them_all() {
    for snapshot_bytes in (1..=36).map(|quarters| quarters * GIB / 4) {
        let interval_bytes = snapshot_bytes / 4;
        let with_all = 8 * GIB / (snapshot_bytes + interval_bytes) * interval_bytes;
        for retained_log_bytes in [0, 8 * GIB] {
            let (shortest, _) = history_bytes(snapshot_bytes, retained_log_bytes);
            assert!(shortest >= with_all, "{shortest} with {snapshot_bytes} and {retained_log_bytes}");
        }
    }
}

#[test]
fn a_complete_log_that_is_retained_anyway_loses_no_history() {
    let shortened_to_ms = |retention, retained_log_bytes| {
        let log_bytes = |after, up_to| up_to - after;
        retain(&listing(5), retention, 0, 0, retained_log_bytes, log_bytes, |_| true).unwrap().shortened_to_ms
    };
    let small = Retention { age_ms: SECOND, bytes: 9 };
    assert_eq!(shortened_to_ms(small, 500), None);
    assert_eq!(shortened_to_ms(small, 499), Some(5 * SECOND));
    assert_eq!(shortened_to_ms(Retention::NONE, 500), Some(5 * SECOND), "the disk is full");
}

#[test]
fn many_snapshots_are_thinned_and_the_oldest_stays() {
    let (log_after, left) = kept(200, 1_000, 1 << 40, 100);
    assert_eq!((log_after, left.len(), left[0]), (100, OLDER_MAX, 100));
}

#[test]
fn a_snapshot_without_a_readable_header_keeps_its_log_until_it_expires() {
    let corrupt =
        |path: &Path| StorageError::new(Code::ChecksumValidationFailure, "header").in_file(path).damaged();
    let failed_read = |path: &Path| StorageError::io("read", path, rustix::io::Errno::IO.into());
    for error in [corrupt, failed_read] {
        let mut listing = listing(4);
        let oldest = listing.older.remove(0).path;
        listing.unreadable = vec![error(&oldest), error(Path::new("snapshots/20270101.bin"))];
        let plan = |age_s: u64, log_begins_after| {
            let retention = Retention { age_ms: age_s * SECOND, bytes: u64::MAX };
            retain(&listing, retention, 4 * SECOND, log_begins_after, 0, |_, _| 0, |_| true).unwrap()
        };
        assert_eq!(
            plan(3, 100),
            RetentionPlan { log_after: 100, removable: Vec::new(), shortened_to_ms: None }
        );
        let removed =
            RetentionPlan { log_after: 200, removable: vec![oldest], shortened_to_ms: Some(2 * SECOND) };
        assert_eq!(plan(2, 100), removed, "it has expired");
        assert_eq!(
            plan(3, 101),
            RetentionPlan { shortened_to_ms: None, ..removed },
            "the log does not continue it"
        );
    }
}

fn head(index: u64) -> Head {
    Head { last: Some(RecordId { term: 1, leader: 1, index }), time_ms: index, meta: Vec::new() }
}

fn content(dir: &DataDir, keyring: &Keyring) -> String {
    let mut content = String::new();
    load(dir, keyring).unwrap().unwrap().read_to_string(&mut content).unwrap();
    content
}

fn put(dir: &DataDir, keyring: &Keyring, index: u64) {
    write(dir, keyring, &head(index), Previous::Kept, |out| write!(out, "state {index}")).unwrap();
}

#[test]
fn older_snapshots_stay_until_they_are_removed() {
    let root = scratch();
    let dir = DataDir::open_or_create(root.path()).unwrap();
    let keyring = Keyring::open_or_create(&dir, 1).unwrap();
    for index in [5, 7, 20] {
        put(&dir, &keyring, index);
    }
    let found = list(&dir).unwrap();
    let indexes = |listing: &Listing| listing.older.iter().map(|o| o.last.unwrap().index).collect::<Vec<_>>();
    assert_eq!(indexes(&found), [5, 7]);
    assert_eq!(found.last.as_ref().unwrap().last.unwrap().index, 20);
    remove_older(&dir, &[found.older[0].path.clone()]).unwrap();
    assert_eq!(indexes(&list(&dir).unwrap()), [7]);
    assert_eq!(content(&dir, &keyring), "state 20");

    // Damage in one of them is reported, and prevents neither a start nor the next snapshot.
    let path = dir.older_snapshots().join("7.bin");
    let mut bad = fs::read(&path).unwrap();
    bad[40] ^= 1;
    fs::write(&path, bad).unwrap();
    let found = list(&dir).unwrap();
    assert_eq!((found.older.len(), found.unreadable.len()), (0, 1));
    assert_eq!(found.unreadable[0].file(), Some(path.as_path()));
    put(&dir, &keyring, 21);
    assert_eq!(content(&dir, &keyring), "state 21");
}

#[test]
fn a_lost_last_snapshot_is_not_replaced_by_an_older_one() {
    let root = scratch();
    let dir = DataDir::open_or_create(root.path()).unwrap();
    let keyring = Keyring::open_or_create(&dir, 1).unwrap();
    put(&dir, &keyring, 5);
    put(&dir, &keyring, 7);
    fs::remove_file(dir.snapshot()).unwrap();
    assert_eq!(load(&dir, &keyring).err().unwrap().code(), Code::ChecksumValidationFailure);
}

#[test]
fn a_crash_between_any_two_steps_leaves_the_last_snapshot_and_the_older_ones() {
    let root = scratch();
    {
        let dir = DataDir::open_or_create(root.path()).unwrap();
        let keyring = Keyring::open_or_create(&dir, 1).unwrap();
        put(&dir, &keyring, 1);
    }
    let crashes = crate::crash_simulator::CrashSimulator::<()>::watch(root.path());
    let dir = DataDir::with_probe(root.path(), Arc::clone(&crashes) as _).unwrap();
    let keyring = Keyring::open_or_create(&dir, 1).unwrap();
    for index in [2, 3] {
        put(&dir, &keyring, index);
    }
    remove_older(&dir, &[dir.older_snapshots().join("1.bin")]).unwrap();
    drop(dir);
    let mut seen = std::collections::BTreeSet::new();
    for image in crashes.take_distinct_images() {
        let root = image.restore();
        let dir = DataDir::open_or_create(root.path()).unwrap();
        let keyring = Keyring::open_or_create(&dir, 1).unwrap();
        let current = content(&dir, &keyring);
        let listing = list(&dir).unwrap();
        assert!(listing.unreadable.is_empty(), "{}", image.what);
        let index = listing.last.unwrap().last.unwrap().index;
        assert_eq!(current, format!("state {index}"), "{}", image.what);
        seen.insert(index);
        // Whatever the crash left, the next snapshot keeps the one it found.
        put(&dir, &keyring, 9);
        let older = list(&dir).unwrap().older;
        assert!(older.iter().any(|older| older.last.unwrap().index == index), "{}", image.what);
    }
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), [1, 2, 3]);
}
