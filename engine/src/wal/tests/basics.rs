//! The log without any errors.

use super::*;

#[test]
fn appended_records_can_be_read_before_and_after_a_restart() {
    let fixture = Fixture::new();
    let log = fixture.open();
    assert_eq!(log.recovery, Recovery::default());
    assert_eq!((log.wal.first_index(), log.wal.last_id(), log.wal.durable_index()), (None, None, None));
    log.append(records(1..=3));
    log.append(vec![record(4, 3000), record(5, 0)]);
    let expected: Vec<_> = records(1..=3).into_iter().chain([record(4, 3000), record(5, 0)]).collect();
    assert_eq!(log.all(), expected);
    assert_eq!(log.wal.durable_index(), Some(5));
    log.wal.close().unwrap();
    drop(log.dir);

    let log = fixture.open();
    assert_eq!(log.recovery.records, 5);
    assert_eq!(log.recovery.last, Some(id(1, 5)));
    assert_eq!(log.recovery.torn_tail, None);
    assert_eq!(log.all(), expected);
    assert_eq!(log.wal.read(2, 4, usize::MAX).unwrap(), expected[1..3]);
    assert_eq!(log.wal.read(3, 9, 1).unwrap(), expected[2..3], "at least one");
    assert_eq!(log.wal.read(6, 9, 1).unwrap(), []);
}

#[test]
fn the_ids_that_are_known_without_a_read_are_those_in_the_log() {
    let of_kinds = |term, first: u64, kinds: &[u8]| {
        let record = |(&kind, index)| Record { body: vec![kind].into(), ..record_of(term, index, 0) };
        kinds.iter().zip(first..).map(record).collect()
    };
    let check = |log: &OpenLog| {
        for kind in 0..3 {
            let known: Vec<_> = (0..20).filter_map(|index| log.wal.id_if_kind(index, kind)).collect();
            let read = log.all().into_iter().filter(|record| record.body[0] == kind);
            assert_eq!(known, read.map(|record| record.id).collect::<Vec<_>>());
        }
    };
    let fixture = Fixture::new();
    let log = fixture.open();
    log.append(of_kinds(1, 1, &[0, 1, 1, 2, 1, 1, 1, 2, 1]));
    check(&log);
    log.wal.truncate_from(6).unwrap();
    check(&log);
    log.append(of_kinds(2, 6, &[1, 2, 1]));
    log.wal.purge_to(id(1, 2)).unwrap();
    check(&log);
    log.wal.close().unwrap();
    drop(log.dir);
    check(&fixture.open());
}

#[test]
fn segments_are_closed_by_size_and_read_across() {
    let fixture = Fixture::new();
    let log = fixture.open();
    for index in 1..=40 {
        log.append(vec![record(index, 100)]);
    }
    assert_eq!(
        segment_names(fixture.path()),
        ["1-7.wal", "15-21.wal", "22-28.wal", "29-35.wal", "8-14.wal", "active-36.wal"]
    );
    assert_eq!(log.wal.stats().segment_count, 6);
    let expected: Vec<_> = (1..=40).map(|index| record(index, 100)).collect();
    assert_eq!(log.all(), expected);
    log.wal.close().unwrap();
    drop(log.dir);
    assert_eq!(fixture.open().all(), expected);
}

#[test]
fn old_records_leave_memory_and_are_read_from_disk() {
    let mut fixture = Fixture::new();
    fixture.config.tail_bytes_max = 1000;
    fixture.config.segment_size_bytes = 1 << 20;
    let log = fixture.open();
    let expected: Vec<_> = (1..=500).map(|index| record(index, 300)).collect();
    for batch in expected.chunks(7) {
        log.append(batch.to_vec());
    }
    assert_eq!(log.all(), expected);
    for from in 1..=500 {
        assert_eq!(log.wal.read(from, from + 1, 0).unwrap(), [record(from, 300)]);
    }
}

#[test]
fn a_read_ends_before_a_large_frame_that_it_would_split() {
    let mut fixture = Fixture::new();
    fixture.config.tail_bytes_max = 0;
    fixture.config.segment_size_bytes = 0;
    let log = fixture.open();
    for first in [1, 4, 7] {
        log.append((first..first + 3).map(|index| record(index, 100_000)).collect());
    }
    let last_read = |from, bytes_max| log.wal.read(from, 10, bytes_max).unwrap().last().unwrap().id.index;

    assert_eq!(last_read(2, 300_000), 3);
    assert_eq!(last_read(2, 550_000), 6);
    assert_eq!(last_read(4, 100_000), 4, "the first frame is split");
    assert_eq!(last_read(1, usize::MAX), 9);
}

#[test]
fn reading_ahead_returns_the_records_in_order_and_can_be_left_early() {
    let fixture = Fixture::new();
    let log = fixture.open();
    log.append(records(1..=9));
    let read = |range, pieces_max| {
        let take = |pieces: &mut dyn Iterator<Item = _>| pieces.take(pieces_max).collect();
        let pieces: Vec<Vec<Record>> = log.wal.read_ahead(range, 80, take).unwrap();
        pieces.concat()
    };

    assert_eq!(read(2..8, usize::MAX), records(2..=7));
    assert_eq!(read(5..u64::MAX, usize::MAX), records(5..=9));
    assert_eq!(read(1..10, 1), records(1..=2));
}

#[test]
fn a_record_larger_than_a_segment_gets_one_of_its_own() {
    let fixture = Fixture::new();
    let log = fixture.open();
    log.append(records(1..=1));
    log.append(vec![record(2, 1 << 20)]);
    log.append(records(3..=3));
    log.wal.close().unwrap();
    drop(log.dir);
    assert_eq!(segment_names(fixture.path()), ["1-1.wal", "2-2.wal", "3-3.wal"]);
    assert_eq!(fixture.open().all(), [record(1, 40), record(2, 1 << 20), record(3, 40)]);
}

#[test]
fn truncation_removes_the_end_for_good() {
    let fixture = Fixture::new();
    let log = fixture.open();
    log.append(records(1..=30));
    log.append(records(31..=60));
    log.wal.truncate_from(20).unwrap();
    assert_eq!(log.wal.last_id(), Some(id(1, 19)));
    assert_eq!(log.all(), records(1..=19));
    log.append(vec![record_of(2, 20, 9)]);
    log.wal.truncate_from(20).unwrap();
    log.wal.truncate_from(10).unwrap();
    log.wal.truncate_from(10).unwrap();
    log.append(vec![record_of(3, 10, 9)]);
    let expected: Vec<_> = records(1..=9).into_iter().chain([record_of(3, 10, 9)]).collect();
    assert_eq!(log.all(), expected);
    drop(log);
    let log = fixture.open();
    assert_eq!(log.all(), expected);
    log.wal.truncate_from(1).unwrap();
    assert_eq!((log.wal.first_index(), log.wal.last_id()), (None, None));
    drop(log);
    let log = fixture.open();
    assert_eq!(log.all(), []);
    log.append(records(0..=1));
    assert_eq!(log.all(), records(0..=1));
}

#[test]
fn purging_removes_the_beginning_and_remembers_its_last_record() {
    let fixture = Fixture::new();
    let log = fixture.open();
    for index in 1..=40 {
        log.append(vec![record(index, 100)]);
    }
    log.wal.purge_to(id(1, 10)).unwrap();
    assert_eq!((log.wal.first_index(), log.wal.purged()), (Some(11), Some(id(1, 10))));
    assert_eq!(
        segment_names(fixture.path()),
        ["15-21.wal", "22-28.wal", "29-35.wal", "8-14.wal", "active-36.wal"]
    );
    log.wal.purge_to(id(1, 5)).unwrap();
    assert_eq!(log.wal.purged(), Some(id(1, 10)), "never backwards");
    assert!(log.wal.truncate_from(10).is_err());
    drop(log);
    let log = fixture.open();
    assert_eq!(log.recovery.purged, Some(id(1, 10)));
    assert_eq!(log.recovery.records, 30);
    assert_eq!(log.all(), (11..=40).map(|index| record(index, 100)).collect::<Vec<_>>());

    log.wal.purge_to(id(2, 1000)).unwrap();
    assert_eq!((log.wal.first_index(), log.wal.last_id()), (None, Some(id(2, 1000))));
    assert_eq!(log.wal.durable_index(), Some(1000));
    drop(log);
    let log = fixture.open();
    assert_eq!((log.wal.first_index(), log.wal.last_id()), (None, Some(id(2, 1000))));
    log.append(vec![record_of(2, 1001, 5)]);
    assert_eq!(log.all(), [record_of(2, 1001, 5)]);
}

#[test]
fn segments_are_preallocated_and_used() {
    let mut fixture = Fixture::new();
    fixture.config.prezero = true;
    fixture.config.segment_size_bytes = 64 << 10;
    let log = fixture.open();
    let mut index = 0;
    while !fixture.uses_preallocated_segment() {
        index += 1;
        log.append(vec![record(index, TWO_SECTOR_BODY_LEN)]);
    }
    log.wal.close().unwrap();
    drop(log.dir);
    assert!(!fixture.path().join("wal/spare.tmp").exists());
    assert_eq!(fixture.open().recovery.records, index);
}

#[test]
fn segments_are_preallocated_only_for_small_frames() {
    let mut fixture = Fixture::new();
    fixture.config.prezero = true;
    fixture.config.segment_size_bytes = 1 << 20;
    let log = fixture.open();
    let mut indexes = 1..;
    for index in indexes.by_ref().take(40) {
        log.append(vec![record(index, 200_000)]);
        assert!(!fixture.path().join("wal/spare.tmp").exists() && !fixture.uses_preallocated_segment());
    }
    for index in indexes.take_while(|_| !fixture.uses_preallocated_segment()) {
        log.append(vec![record(index, TWO_SECTOR_BODY_LEN)]);
    }
}

#[test]
#[should_panic(expected = "gap in the log")]
fn a_gap_is_a_bug_of_the_caller() {
    let fixture = Fixture::new();
    let log = fixture.open();
    log.append(records(1..=1));
    log.append(records(3..=3));
}

#[test]
fn a_body_that_is_too_large_is_rejected() {
    let fixture = Fixture::new();
    let log = fixture.open();
    // Zeros that are never written take no memory.
    let body = Bytes::from(vec![0; BODY_BYTES_MAX + 1]);
    let outcome = append(&log.wal, vec![Record { id: id(1, 1), time_ms: 0, body }]);
    assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    assert_eq!(log.all(), []);
    log.append(records(1..=1));
}

#[test]
fn a_closed_log_rejects_everything() {
    let fixture = Fixture::new();
    let log = fixture.open();
    let other = log.wal.clone();
    log.wal.close().unwrap();
    assert_eq!(append(&other, records(1..=1)).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    assert!(other.purge_to(id(1, 1)).is_err());
}

#[test]
fn a_directory_can_be_opened_once() {
    let fixture = Fixture::new();
    let _held = fixture.open();
    let error = DataDir::open_or_create(fixture.path()).err().unwrap();
    assert_eq!(error.code(), Code::InvalidStorageOperation);
    assert!(error.to_string().contains(&format!("process {}", std::process::id())), "{error}");
}

#[test]
fn records_that_are_queued_after_a_renewal_are_kept() {
    let fixture = Fixture::new();
    let log = fixture.open();
    log.append(records(1..=4));
    log.wal.truncate_from(3).unwrap();
    // The active segment is empty and supersedes records 3 and 4. While a completion blocks the thread, a renewal and
    // an append are queued.
    let (release, released) = channel::<()>();
    let (sender, receiver) = channel();
    log.wal.append(Vec::new(), Box::new(move |_| released.recv().unwrap()));
    std::thread::scope(|scope| {
        let renewal = scope.spawn(|| log.wal.renew());
        while !log.wal.0.shared.state.lock().queue.iter().any(|work| matches!(work, Work::Renew(_))) {
            std::thread::yield_now();
        }
        log.wal.append(records(3..=5), Box::new(move |outcome| sender.send(outcome).unwrap()));
        release.send(()).unwrap();
        renewal.join().unwrap().unwrap();
    });
    receiver.recv().unwrap().unwrap();
    assert_eq!(log.all(), records(1..=5));
    drop(log);
    assert_eq!(fixture.open().all(), records(1..=5));
}

#[test]
fn a_segment_that_was_begun_before_a_rotation_of_the_key_stays_readable() {
    let fixture = Fixture::new();
    let log = fixture.open();
    log.append(records(1..=4));
    let (first, second) = (log.keyring.active().id(), log.keyring.rotate(&log.dir, 2).unwrap().id());
    log.wal.renew().unwrap();
    log.append(records(5..=6));
    assert_eq!(key_ids(fixture.path()), [first, second]);
    assert_eq!(log.all(), records(1..=6));
    drop(log);
    assert_eq!(fixture.open().all(), records(1..=6));
}

#[test]
fn only_a_closed_segment_leaves_the_page_cache_and_it_stays_readable() {
    let fixture = Fixture::new();
    let log = fixture.open();
    log.append(records(1..=3));
    log.wal.seal().unwrap();
    log.append(records(4..=5));
    let found: Vec<_> = (0..=6).filter(|last| log.wal.uncache_fn(*last).is_some()).collect();
    assert_eq!(found, [3]);
    log.wal.uncache_fn(3).unwrap()();
    assert_eq!(log.all(), records(1..=5));
}
