//! Sealing the active segment, and how short segments count for retention.

use super::*;
use crate::wal::log::SHORT_SEGMENTS_MAX;

/// Appends a record in a segment of its own, which takes a quarter of the fixture's segment size.
fn append_and_seal(log: &OpenLog, index: u64) {
    log.append(vec![record(index, 40)]);
    log.wal.seal().unwrap();
}

#[test]
fn short_segments_count_by_their_size_unless_segments_have_no_size() {
    for (segment_size_bytes, counts) in [(4096, [0, 4, 8, 10, 20]), (0, [0, 1, 2, 3, 20])] {
        let mut fixture = Fixture::new();
        fixture.config.segment_size_bytes = segment_size_bytes;
        let log = fixture.open();
        for index in 1..=10 {
            append_and_seal(&log, index);
        }

        assert_eq!([0, 1, 2, 3, 20].map(|full_count| log.wal.count_by_size(full_count)), counts);
    }
}

#[test]
fn the_number_of_short_segments_is_bounded() {
    let mut fixture = Fixture::new();
    fixture.config.segment_size_bytes = 64 << 20;
    let log = fixture.open();
    let last = SHORT_SEGMENTS_MAX as u64 + 2;
    for index in 1..=last {
        append_and_seal(&log, index);
    }
    assert_eq!(log.wal.stats().segment_count, SHORT_SEGMENTS_MAX + 1);

    // Other rotations continue, so retention has a bound too.
    for index in last + 1..last + 4 {
        log.append(vec![record(index, 40)]);
        log.wal.renew().unwrap();
    }
    assert_eq!(log.wal.count_by_size(1), SHORT_SEGMENTS_MAX + 1);
}
