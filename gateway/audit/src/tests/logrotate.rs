//! Other programs move and truncate the log.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use super::*;
use crate::{AuditCursor, Gap};

fn rotated(path: &Path) -> PathBuf {
    path.with_extension("log.1")
}

fn copy_and_truncate(path: &Path) {
    fs::copy(path, rotated(path)).unwrap();
    fs::write(path, "").unwrap();
}

fn rename(path: &Path) {
    fs::rename(path, rotated(path)).unwrap();
}

/// In one step, so that the writer cannot see two rotations.
fn replace(path: &Path, content: &str) {
    let draft = path.with_extension("draft");
    fs::write(&draft, content).unwrap();
    fs::rename(&draft, path).unwrap();
}

fn rename_and_create(path: &Path) {
    fs::copy(path, rotated(path)).unwrap();
    replace(path, "");
}

const ROTATIONS: [fn(&Path); 3] = [copy_and_truncate, rename, rename_and_create];

async fn add(log: &Log, count: usize) {
    for n in 0..count {
        log.write(event(n), None, SuppressionKind::Command);
    }
    log.flush().await;
}

/// The sequence numbers that a reader finds, one event at a time.
fn listed(path: &Path) -> Vec<u64> {
    let mut cursor = AuditCursor::after(path, 0);
    std::iter::from_fn(|| Some(cursor.next(1, |_| true).unwrap().events.pop()?.sequence)).collect()
}

#[tokio::test]
async fn the_log_continues_after_a_rotation_and_reports_the_gap() {
    for rotate in ROTATIONS {
        for is_running in [true, false] {
            let (_dir, path) = log_of(b"");
            let mut log = Log::open(Settings::new(path.clone())).unwrap();
            add(&log, 3).await;
            if is_running {
                rotate(&path);
            } else {
                log.close();
                rotate(&path);
                log = Log::open(Settings::new(path.clone())).unwrap();
            }
            add(&log, 1).await;
            log.close();
            write(Settings::new(path.clone()), 1);
            assert_eq!(listed(&path), [4, 5, 6]);
            assert_eq!(verify(&path).unwrap().gaps, [Gap { first: 1, last: 3 }]);

            let both = [fs::read(rotated(&path)).unwrap(), fs::read(&path).unwrap()];
            fs::write(&path, both.concat()).unwrap();
            let summary = verify(&path).unwrap();
            assert_eq!((summary.events, summary.gaps), (6, Vec::new()), "the rotated file was put back");
        }
    }
}

#[test]
fn a_later_gap_includes_the_earlier_one_and_a_crash_hides_no_synced_event() {
    let (_dir, path) = log_of(b"");
    write(Settings::new(path.clone()), 3);
    rename(&path);
    let log = Log::open(Settings::new(path.clone())).unwrap();
    for sequence in 5..=6 {
        log.write(event(0), None, SuppressionKind::Command);
        wait_until(|| files::read_head(&path).is_some_and(|head| head.sequence == sequence));
    }
    log.close();
    rename(&path);
    write(Settings::new(path.clone()), 1);
    assert_eq!(verify(&path).unwrap().gaps, [Gap { first: 1, last: 6 }]);
}

/// A log that has lost three events, with the anchor that 0.15 to 0.19 wrote then. Returns the third event.
fn write_anchored_gap(path: &Path) -> ChainHead {
    write(Settings::new(path.to_owned()), 3);
    let last = files::read_head(path).unwrap();
    rename(path);
    write(Settings::new(path.to_owned()), 0);
    let anchor = files::Anchor { last: last.clone(), before_gap: Some(ChainHead::genesis()) };
    files::write_anchor(path, &anchor).unwrap();
    last
}

#[test]
fn a_log_whose_anchor_names_a_gap_opens_and_survives_another_rotation() {
    let (_dir, path) = log_of(b"");
    write_anchored_gap(&path);
    write(Settings::new(path.clone()), 1);
    assert_eq!(listed(&path), [4, 5]);
    assert_eq!(verify(&path).unwrap().gaps, [Gap { first: 1, last: 3 }]);
    rename(&path);
    write(Settings::new(path.clone()), 1);
    assert_eq!(verify(&path).unwrap().gaps, [Gap { first: 1, last: 5 }]);
}

#[test]
fn a_log_that_release_0_14_has_continued_behind_a_gap_opens() {
    let (_dir, path) = log_of(b"");
    let mut head = write_anchored_gap(&path);
    let mut line = Vec::new();
    head.append(&event(0).body, &mut line);
    fs::write(&path, line).unwrap();
    write(Settings::new(path.clone()), 1);
    assert_eq!(listed(&path), [4, 5]);
    rename(&path);
    write(Settings::new(path.clone()), 1);
    assert_eq!(verify(&path).unwrap().gaps.last().map(|gap| gap.last), Some(5));
    assert_eq!(listed(&path), [6, 7]);
}

#[tokio::test]
async fn closed_files_outlive_rotations_and_stay_protected() {
    for rotate in ROTATIONS {
        let (_dir, path) = log_of(b"");
        write(Settings { file_bytes_max: 1, ..Settings::new(path.clone()) }, 1);
        let log = Log::open(Settings::new(path.clone())).unwrap();
        for _ in 0..2 {
            add(&log, 2).await;
            rotate(&path);
        }
        add(&log, 1).await;
        log.close();
        assert_eq!(listed(&path), [1, 7, 8]);
        assert_eq!(verify(&path).unwrap().gaps, [Gap { first: 2, last: 6 }]);

        fs::remove_file(files::closed_path(&path, 1)).unwrap();
        assert!(error_of(&path).ends_with("line 1: expected sequence 1, found 7"), "{}", error_of(&path));
    }
}

#[tokio::test]
async fn lines_that_are_left_after_a_truncation_are_set_aside() {
    let (_dir, path) = log_of(b"");
    let log = Log::open(Settings::new(path.clone())).unwrap();
    add(&log, 3).await;
    // What a batch leaves that is written after a truncation, before the writer notices it.
    let last = fs::read_to_string(&path).unwrap().lines().last().unwrap().to_owned();
    replace(&path, &last);
    add(&log, 1).await;
    log.close();
    assert_eq!(verify(&path).unwrap().gaps, [Gap { first: 1, last: 3 }]);
    assert_eq!(fs::read_to_string(files::changed_path(&path, 3)).unwrap(), last);
}

#[test]
fn events_that_are_cut_from_the_end_of_a_stopped_log_are_reported() {
    let (_dir, path) = log_of(b"");
    write(Settings::new(path.clone()), 3);
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.split_inclusive('\n').next().unwrap()).unwrap();
    assert_eq!(verify(&path).unwrap().gaps, [Gap { first: 2, last: 3 }]);
    write(Settings::new(path.clone()), 1);
    assert_eq!(verify(&path).unwrap().gaps, [Gap { first: 2, last: 3 }]);
    assert_eq!(listed(&path), [1, 4, 5]);
}

#[test]
fn a_copy_of_a_growing_log_has_no_gap() {
    let (_dir, path) = log_of(b"");
    write(Settings::new(path.clone()), 3);
    let copy = path.with_file_name("copy.log");
    fs::copy(&path, &copy).unwrap();
    write(Settings::new(path.clone()), 1);
    fs::copy(path.with_extension("log.head"), copy.with_extension("log.head")).unwrap();
    let summary = verify(&copy).unwrap();
    assert_eq!((summary.events, summary.gaps), (3, Vec::new()));
}

#[test]
fn a_retry_does_not_fill_a_truncated_file_with_zeros() {
    let mut file = tempfile::tempfile().unwrap();
    AuditFile::truncate(&mut file, 100).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 0);
}

#[tokio::test]
async fn a_new_file_has_the_mode_of_the_previous_one() {
    let (_dir, path) = log_of(b"");
    let log = Log::open(rotating(&path)).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    add(&log, 20).await;
    log.close();
    assert!(!files::closed(&path).unwrap().is_empty());
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
}
