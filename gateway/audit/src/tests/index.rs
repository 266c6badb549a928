//! What the index and a search let a start and a reader skip, and what they must not.

use super::*;
use crate::index::{self, Checksum};
use crate::{AuditCursor, AuditEvent, Search};

/// Writes one closed file with events at these times.
fn close_file(path: &Path, times: &[u64]) {
    let log = Log::open(Settings::new(path.into())).unwrap();
    for time in times {
        log.write(Event::runtime(*time, "test", &[]), None, SuppressionKind::Command);
    }
    log.close();
    Log::open(Settings { file_bytes_max: 1, ..Settings::new(path.into()) }).unwrap().close();
}

fn log_with_files(files: &[&[u64]]) -> (tempfile::TempDir, PathBuf) {
    let (dir, path) = log_of(b"");
    for times in files {
        close_file(&path, times);
    }
    (dir, path)
}

/// The numbers of the wanted events, read in pages of one.
fn found(mut cursor: AuditCursor, wanted: impl Fn(&AuditEvent) -> bool) -> Vec<u64> {
    let mut sequences = Vec::new();
    loop {
        let page = cursor.next(1, &wanted).unwrap();
        sequences.extend(page.events.iter().map(|event| event.sequence));
        if !page.more {
            return sequences;
        }
    }
}

#[test]
fn every_changed_byte_of_a_closed_file_stops_the_start() {
    let (_dir, path) = log_with_files(&[&[1], &[2]]);
    let closed = files::closed_path(&path, 2);
    let original = fs::read(&closed).unwrap();
    for at in 0..original.len() {
        let mut changed = original.clone();
        changed[at] ^= 0x80;
        fs::write(&closed, changed).unwrap();
        assert!(matches!(Settings::new(path.clone()).verified(), Err(VerifyError::Broken { .. })), "{at}");
    }
}

#[test]
fn a_change_before_the_file_is_closed_stops_the_start() {
    let (_dir, path) = log_of(b"");
    write(Settings::new(path.clone()), 1);
    let log = Log::open(Settings { file_bytes_max: 1, ..Settings::new(path.clone()) }).unwrap();
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("test", "tent")).unwrap();
    log.close();
    assert_eq!(index::read(&path).len(), 1);
    assert!(error_of(&path).ends_with("line 1: event hash mismatch"));
}

#[test]
fn a_start_believes_the_index_and_verify_does_not() {
    let (_dir, path) = log_with_files(&[&[5, 6]]);
    let mut records = index::read(&path);
    records[0].content.newest_ms = 1;
    index::write(&path, &records).unwrap();
    assert!(verify(&path).unwrap_err().to_string().contains("wrong record"));

    let closed = files::closed_path(&path, 1);
    fs::write(&closed, fs::read_to_string(&closed).unwrap().replace("test", "tent")).unwrap();
    records[0].content.checksum = Checksum::of_file(&closed).unwrap();
    index::write(&path, &records).unwrap();
    Settings::new(path.clone()).verified().unwrap();
    assert!(verify(&path).unwrap_err().to_string().ends_with("line 1: event hash mismatch"));
}

#[test]
fn a_missing_outdated_or_damaged_index_is_rebuilt_as_the_writer_made_it() {
    // The last line lacks its line feed.
    let (_dir, path) = log_of(fixture("audit-valid.log").trim_ascii_end());
    write(rotating(&path), 3);
    let index_path = files::index_path(&path);
    let outdated = fs::read_to_string(&index_path).unwrap();
    close_file(&path, &[9, 7]);
    let written = fs::read_to_string(&index_path).unwrap();
    for (file, record) in files::closed(&path).unwrap().iter().zip(index::read(&path)) {
        assert_eq!(Checksum::of_file(&file.path).unwrap(), record.content.checksum);
    }

    let damaged = written.replace(r#""last_ms":7"#, r#""last_ms":8"#);
    assert_ne!(damaged, written);
    for content in [None, Some(outdated), Some(damaged), Some("{".to_owned())] {
        match content {
            None => fs::remove_file(&index_path).unwrap(),
            Some(content) => fs::write(&index_path, content).unwrap(),
        }
        verify(&path).unwrap();
        write(Settings::new(path.clone()), 0);
        assert_eq!(fs::read_to_string(&index_path).unwrap(), written);
    }
}

#[test]
fn a_search_by_time_finds_everything_although_the_clock_has_stepped_back() {
    let (_dir, path) = log_with_files(&[&[1, 8, 2], &[3, 9, 3], &[2, 1], &[5, 4], &[2]]);
    // The first file is deleted, and its events are kept.
    let log = Log::open(Settings { closed_files_max: 4, ..rotating(&path) }).unwrap();
    for time in [6, 1, 7, 1, 1, 1, 1, 2] {
        log.write(Event::runtime(time, "test", &[]), None, SuppressionKind::Command);
    }
    log.close();
    assert!(files::kept_path(&path).exists());

    for since_ms in 0..=10 {
        for after in 0..20 {
            let plain = AuditCursor::after(&path, after).with_kept();
            let searching = log.cursor_after(after).with_kept().with_search(Search::since(since_ms));
            let expected = found(plain, |event| event.timestamp_ms >= since_ms);
            assert_eq!(found(searching, |_| true), expected, "since {since_ms}, after {after}");
        }
    }
}

#[test]
fn a_search_by_time_does_not_read_older_files() {
    let (_dir, path) = log_with_files(&[&[1, 3, 2], &[5]]);
    let log = Log::open(Settings::new(path.clone())).unwrap();
    fs::write(files::closed_path(&path, 1), "not an event\n").unwrap();
    assert_eq!(found(log.cursor_after(0).with_search(Search::since(4)), |_| true), [4]);

    let mut cursor = log.cursor_after(0).with_search(Search::since(6));
    assert!(cursor.next(1, |_| true).unwrap().events.is_empty());
    assert_eq!((cursor.sequence(), cursor.time_ms()), (4, 5));
    log.close();
}

#[tokio::test]
async fn a_search_by_time_skips_kept_events_and_the_older_part_of_the_active_file() {
    let (_dir, path) = log_with_files(&[&[1]]);
    let log = Log::open(Settings { closed_files_max: 0, ..rotating(&path) }).unwrap();
    (0..6).for_each(|_| log.write(Event::runtime(2, "test", &[]), None, SuppressionKind::Command));
    log.close();
    let log = Log::open(Settings::new(path.clone())).unwrap();
    let times = (0..100).map(|number| if number == 80 { 9 } else { 3 });
    for time in times {
        log.write(Event::runtime(time, "test", &[]), None, SuppressionKind::Command);
        log.flush().await;
    }
    log.close();
    let reopened = Log::open(Settings::new(path.clone())).unwrap();
    reopened.close();

    // A search that parses these lines would find more events.
    let kept = fs::read_to_string(files::kept_path(&path)).unwrap();
    assert!(kept.contains(r#""timestamp_ms":2"#));
    fs::write(files::kept_path(&path), kept.replace(r#""timestamp_ms":2"#, r#""timestamp_ms":9"#)).unwrap();
    let active = fs::read_to_string(&path).unwrap();
    fs::write(&path, active.replacen(r#""timestamp_ms":3"#, r#""timestamp_ms":9"#, 70)).unwrap();
    for log in [log, reopened] {
        assert_eq!(found(log.cursor_after(0).with_kept().with_search(Search::since(4)), |_| true), [88]);
    }
}

#[test]
fn a_search_for_a_value_finds_it_in_every_form_that_verifies() {
    let (_dir, path) = log_of(b"");
    let log = Log::open(Settings::new(path.clone())).unwrap();
    for name in ["ann", "anna", "a\"é", "ann", "ann"] {
        log.write(Event::runtime(1, "test", &[("username", name)]), None, SuppressionKind::Command);
    }
    log.close();
    let mut lines: Vec<String> = fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
    lines[3] = lines[3].replace("ann", "\\u0061nn");
    lines[4] = lines[4].replace("\":", "\" : ");
    fs::write(&path, lines.join("\n") + "\n").unwrap();
    verify(&path).unwrap();

    let searching = |name: &str| {
        let mut search = Search::since(0);
        search.require(name);
        log.cursor_after(0).with_search(search)
    };
    assert_eq!(found(searching("ann"), |event| event.details["username"] == "ann"), [1, 4, 5]);
    assert_eq!(found(searching("a\"é"), |event| event.details["username"] == "a\"é"), [3]);
    assert_eq!(found(searching("bob"), |_| true), [3, 4, 5], "the other lines are not parsed");
}
