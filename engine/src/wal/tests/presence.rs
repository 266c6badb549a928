//! A data directory that is lost while its log is open: no append completes, and no file changes.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use super::*;
use crate::snapshot::{self, Head, Previous};

type Loss = fn(&Path);

fn replace_by_copy(path: &Path) {
    let away = path.with_file_name("away");
    fs::rename(path, &away).unwrap();
    copy(&away, path);
}

/// Not by `cp`: a child process has the locks of other tests until it runs its program.
fn copy(from: &Path, to: &Path) {
    if from.is_file() {
        fs::copy(from, to).unwrap();
        return;
    }
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let name = entry.unwrap().file_name();
        copy(&from.join(&name), &to.join(&name));
    }
}

fn active(root: &Path) -> PathBuf {
    root.join("wal").join(segment_names(root).pop().unwrap())
}

const LOSSES: [(&str, Loss); 7] = [
    ("deleted", |root| fs::remove_dir_all(root).unwrap()),
    ("moved", |root| fs::rename(root, root.with_file_name("away")).unwrap()),
    ("replaced", replace_by_copy),
    ("log deleted", |root| fs::remove_dir_all(root.join("wal")).unwrap()),
    ("log replaced", |root| replace_by_copy(&root.join("wal"))),
    ("segment deleted", |root| fs::remove_file(active(root)).unwrap()),
    ("segment replaced", |root| replace_by_copy(&active(root))),
];

/// The paths of everything below a directory.
fn tree(path: &Path) -> Vec<PathBuf> {
    let mut paths = vec![path.to_owned()];
    if path.is_dir() {
        paths.extend(fs::read_dir(path).unwrap().flat_map(|entry| tree(&entry.unwrap().path())));
    }
    paths.sort();
    paths
}

/// A log with one record in a directory below that of the fixture.
fn open_below(fixture: &Fixture) -> OpenLog {
    let config = Config { on_fatal: Arc::new(|error| panic!("fatal: {error}")), ..fixture.config.clone() };
    let log = open(DataDir::open_or_create(fixture.path().join("data")).unwrap(), &config).unwrap();
    log.append(vec![record(1, 40)]);
    log
}

fn wait_until_gone(log: &OpenLog) {
    let begun = Instant::now();
    while !log.wal.stats().is_directory_gone {
        assert!(begun.elapsed() < TIMEOUT, "the loss is not noticed");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn write_snapshot(log: &OpenLog) -> Result<snapshot::Info> {
    let head = Head { last: Some(id(1, 1)), time_ms: 1, meta: Vec::new() };
    snapshot::write(&log.dir, &log.keyring, &head, Previous::Kept, |_| Ok(()))
}

fn assert_gone(error: &StorageError) {
    assert_eq!(error.code(), Code::EngineFilesystemIoFailure);
    assert!(error.message().contains("the data directory is gone"), "{error}");
}

#[test]
fn no_append_completes_after_a_loss_and_no_file_changes() {
    for (what, lose) in LOSSES {
        // The larger record begins a new segment.
        for (sync, body_len) in [(SyncPolicy::Sync, 40), (SyncPolicy::Sync, 5000), (SyncPolicy::Buffered, 40)]
        {
            let mut fixture = Fixture::new();
            fixture.config.sync = sync;
            let log = open_below(&fixture);
            lose(log.dir.root());
            let before = tree(fixture.path());

            let (sender, appended) = channel();
            log.wal.append(vec![record(2, body_len)], Box::new(move |outcome| sender.send(outcome).unwrap()));
            wait_until_gone(&log);
            assert!(!log.wal.has_space(1, Purpose::Free), "{what}");
            let (sender, space) = channel();
            log.wal.request_space(1, Purpose::Free, Box::new(move |found| sender.send(found).unwrap()));
            assert_gone(&space.recv_timeout(TIMEOUT).unwrap().unwrap_err());
            assert_gone(&write_snapshot(&log).unwrap_err());
            assert_gone(&crate::vote::store(&log.dir, &log.keyring, b"vote").unwrap_err());

            let closed = log.wal.close().unwrap_err();
            assert!(closed.message().contains("the data directory is gone"), "{what}: {closed}");
            assert!(appended.recv_timeout(TIMEOUT).unwrap().is_err(), "{what}");
            assert_eq!(tree(fixture.path()), before, "{what}");
        }
    }
}

#[test]
fn a_close_or_a_purge_notices_a_loss() {
    for (what, lose) in LOSSES {
        for purges in [false, true] {
            let fixture = Fixture::new();
            let log = open_below(&fixture);
            lose(log.dir.root());
            let before = tree(fixture.path());
            if purges {
                assert_gone(&log.wal.purge_to(id(1, 1)).unwrap_err());
            }
            assert!(log.wal.close().is_err() && log.dir.is_gone(), "{what}");
            assert_eq!(tree(fixture.path()), before, "{what}");
        }
    }
}

#[test]
fn a_snapshot_is_not_written_to_another_directory() {
    let fixture = Fixture::new();
    let log = open_below(&fixture);
    replace_by_copy(log.dir.root());
    let before = tree(fixture.path());
    assert_gone(&write_snapshot(&log).unwrap_err());
    assert_eq!(tree(fixture.path()), before);
}

#[test]
fn an_idle_log_notices_a_loss() {
    let fixture = Fixture::new();
    let log = open_below(&fixture);
    fs::remove_file(active(log.dir.root())).unwrap();
    wait_until_gone(&log);
}

#[test]
fn a_failed_lookup_of_the_directory_is_no_loss() {
    let parent = crate::testing::scratch();
    let [root, away] = ["data", "away"].map(|name| parent.path().join(name));
    let dir = DataDir::open_or_create(&root).unwrap();
    fs::rename(&root, &away).unwrap();
    // A link to itself fails each lookup, and not with "no such file".
    std::os::unix::fs::symlink(&root, &root).unwrap();
    dir.disk().presence().check_root().unwrap();
    fs::remove_file(&root).unwrap();
    dir.disk().presence().check_root().unwrap_err();
}
