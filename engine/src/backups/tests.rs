//! Crashes and refusals at every step, links of every kind, and readers and writers that meet.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{CWD, RenameFlags};

use vaylix_proto::Code;

use super::*;
use crate::crash_simulator::CrashSimulator;
use crate::dump::Purpose;
use crate::op::{Batch, Op, Pair as KeyValue};
use crate::sequence::Sequence;
use crate::state::State;
use crate::testing::{SetOnDrop, scratch};

const NOW_MS: u64 = 1_800_000_000_000;
const CONTINUE: ContinueCheck<'static> = &|| true;

/// A state whose backups are about this long, and cannot be mistaken for each other.
fn view(word: &str, bytes: usize) -> StateView {
    let value = word.as_bytes().repeat(bytes / word.len() + 1);
    let mut state = State::new();
    let pairs = vec![KeyValue { key: word, value: &value }];
    let batch = Batch { time_ms: 1, access_revision: 0, ops: vec![Op::MSet { pairs }] };
    state.apply(Sequence::FIRST, &batch);
    state.root()
}

fn open(path: &Path) -> BackupDir {
    BackupDir::with_probe(path, path.parent().unwrap(), OptionalProbe::default()).unwrap()
}

fn open_with_probe(path: &Path, probe: Arc<dyn Probe>) -> BackupDir {
    BackupDir::with_probe(path, path.parent().unwrap(), OptionalProbe(Some(probe))).unwrap()
}

fn write(dir: &BackupDir, path: &str, word: &str) -> Result<Summary, BackupError> {
    dir.write(path, super::IfExists::Replace, &view(word, 40), None, NOW_MS, CONTINUE)
}

/// Reads the only key of a backup, which must be complete and match its manifest.
fn read(dir: &BackupDir, path: &str) -> Result<String, BackupError> {
    let pair = dir.open(path)?;
    assert!(pair.has_manifest(), "{path} has no manifest");
    let checked = pair.check(Purpose::Verify, NOW_MS, CONTINUE)?;
    let mut keys = Vec::new();
    assert!(checked.entries(Pass::Last, CONTINUE, |entry| {
        keys.push(entry.key.to_string());
        true
    })?);
    assert_eq!(keys.len(), 1);
    Ok(keys.remove(0))
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn assert_rejected<T>(result: Result<T, BackupError>, path: &str) {
    match result {
        Err(BackupError::Rejected(rejected)) => assert_eq!(rejected, path),
        Err(error) => panic!("{path}: {error}"),
        Ok(_) => panic!("{path} was accepted"),
    }
}

#[test]
fn what_is_written_is_read_back_and_only_the_owner_may_read_it() {
    let parent = scratch();
    let path = parent.path().join("deep/backups");
    let data = DataDir::open_or_create(parent.path().join("data")).unwrap();
    let dir = BackupDir::open_or_create(&path, &data).unwrap();
    let summary = write(&dir, "a/b/c.json", "first").unwrap();
    assert_eq!(read(&dir, "a/b/c.json").unwrap(), "first");
    let absolute = path.join("a/b/../b/c.json");
    assert_rejected(dir.open(absolute.to_str().unwrap()), absolute.to_str().unwrap());
    assert_eq!(read(&dir, path.join("a/b/c.json").to_str().unwrap()).unwrap(), "first");
    assert_eq!(names(&path.join("a/b")), ["c.json", "c.json.manifest.json"]);
    assert_eq!(fs::metadata(path.join("a/b/c.json")).unwrap().len(), summary.byte_len);
    let mode = |path: PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(path.join("a/b/c.json")), 0o600);
    assert_eq!(mode(path.join("a/b/c.json.manifest.json")), 0o600);
    assert_eq!(mode(path.join("a/b")), 0o700);
    assert_eq!(mode(path), 0o700);
}

#[test]
fn the_files_of_the_server_are_out_of_reach() {
    let parent = scratch();
    let data = DataDir::open_or_create(parent.path().join("data")).unwrap();
    symlink(data.root(), parent.path().join("link")).unwrap();
    for path in ["data", "data/wal", "data/snapshots/x", ".", "link", "link/wal"] {
        let error = BackupDir::open_or_create(&parent.path().join(path), &data).err().expect(path);
        assert_eq!(error.code(), Code::InvalidStorageOperation, "{error}");
        assert!(error.advice().is_some());
    }
    assert!(!data.root().join("snapshots").exists(), "refused before it is created");
    BackupDir::open_or_create(&data.root().join("backups"), &data).unwrap();
}

#[test]
fn a_crash_leaves_the_old_pair_or_the_new_one() {
    let parent = scratch();
    let crashes = CrashSimulator::<&'static str>::watch(parent.path());
    let dir = open_with_probe(parent.path(), crashes.clone());
    crashes.note("none or first");
    write(&dir, "x.json", "first").unwrap();
    crashes.note("first or second");
    write(&dir, "x.json", "second").unwrap();
    crashes.note("second");
    write(&dir, "other.json", "other").unwrap();
    let images = crashes.take_distinct_images();
    let mut seen = std::collections::BTreeSet::new();
    for image in &images {
        let crashed = image.restore();
        fs::remove_dir(crashed.path().join("wal")).unwrap();
        let dir = open(crashed.path());
        let found = match read(&dir, "x.json") {
            Ok(word) => word,
            Err(BackupError::Io(error)) if error.kind() == io::ErrorKind::NotFound => "none".to_owned(),
            Err(error) => panic!("{}: {error}", image.what),
        };
        assert!(image.note.split(" or ").any(|word| word == found), "{}: {found}", image.what);
        seen.insert(found);
        let left: Vec<_> = names(crashed.path()).into_iter().filter(|name| name.starts_with('.')).collect();
        assert_eq!(left, Vec::<String>::new(), "{}", image.what);
        // And the next backup finds nothing in its way.
        write(&dir, "x.json", "third").unwrap();
        assert_eq!(read(&dir, "x.json").unwrap(), "third", "{}", image.what);
    }
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), ["first", "none", "second"]);
    assert!(images.len() >= 20, "{} images", images.len());
}

/// Refuses one operation, counted from 0.
struct Refuse {
    at: usize,
    errno: Errno,
    seen: AtomicUsize,
    what: Mutex<Option<Operation>>,
}

impl Refuse {
    fn new(at: usize, errno: Errno) -> Arc<Self> {
        Arc::new(Self { at, errno, seen: AtomicUsize::new(0), what: Mutex::default() })
    }
}

impl Probe for Refuse {
    fn before(&self, operation: Operation, _: &Path) -> io::Result<()> {
        if self.seen.fetch_add(1, Ordering::Relaxed) != self.at {
            return Ok(());
        }
        *self.what.lock() = Some(operation);
        Err(self.errno.into())
    }

    fn after(&self, _: Operation, _: &Path) {}
}

#[test]
fn a_refusal_at_any_step_leaves_the_old_pair_or_the_new_one() {
    for errno in [Errno::NOSPC, Errno::IO] {
        let mut refused = 0;
        for at in 0.. {
            let parent = scratch();
            write(&open(parent.path()), "x.json", "old").unwrap();
            let probe = Refuse::new(at, errno);
            let result = write(&open_with_probe(parent.path(), probe.clone()), "x.json", "new");
            let Some(operation) = *probe.what.lock() else {
                result.unwrap();
                break;
            };
            let error = result.unwrap_err();
            let BackupError::Io(reason) = &error else { panic!("{operation:?}: {error}") };
            assert_eq!(reason.raw_os_error(), Some(errno.raw_os_error()), "{operation:?}");
            assert_eq!(error.code(Purpose::Verify), Code::ServerFilesystemIoFailure);
            refused += 1;

            let dir = open(parent.path());
            let found = read(&dir, "x.json").unwrap();
            assert!(found == "old" || found == "new", "{operation:?} {at}: {found}");
            assert_eq!(names(parent.path()), ["x.json", "x.json.manifest.json"], "{operation:?} {at}");
            if errno == Errno::NOSPC && matches!(operation, Operation::Write | Operation::Create) {
                assert_eq!(found, "old", "{operation:?}: a full disk never costs the old backup");
            }
        }
        assert!(refused >= 11, "{refused} steps");
    }
}

#[test]
fn links_are_not_followed() {
    let parent = scratch();
    let (inside, outside) = (parent.path().join("in"), parent.path().join("out"));
    fs::create_dir_all(inside.join("real")).unwrap();
    fs::create_dir(&outside).unwrap();
    let dir = open(&inside);
    write(&dir, "real/x.json", "inside").unwrap();
    write(&open(&outside), "secret.json", "secret").unwrap();
    symlink(outside.join("secret.json"), inside.join("file.json")).unwrap();
    symlink(&outside, inside.join("away")).unwrap();
    symlink("real", inside.join("near")).unwrap();
    symlink("nowhere", inside.join("dangling")).unwrap();
    symlink(outside.join("m"), inside.join("m.json.manifest.json")).unwrap();
    for path in ["file.json", "away/secret.json", "near/x.json", "dangling", "dangling/x", "away", "near"] {
        assert_rejected(write(&dir, path, "evil"), path);
        assert_rejected(dir.open(path), path);
    }
    assert_rejected(write(&dir, "m.json", "evil"), "m.json");
    fs::copy(inside.join("real/x.json"), inside.join("m.json")).unwrap();
    assert_rejected(dir.open("m.json"), "m.json");
    assert_eq!(names(&outside), ["secret.json", "secret.json.manifest.json"]);
    assert_eq!(read(&open(&outside), "secret.json").unwrap(), "secret");
    assert_eq!(names(&inside.join("real")), ["x.json", "x.json.manifest.json"]);

    // The operator's own path may be a link.
    let by_link = open(&inside.join("near"));
    assert_eq!(read(&by_link, "x.json").unwrap(), "inside");
    assert_eq!(read(&by_link, inside.join("real/x.json").to_str().unwrap()).unwrap(), "inside");
    assert_eq!(read(&by_link, inside.join("near/x.json").to_str().unwrap()).unwrap(), "inside");
}

#[test]
fn nothing_outside_is_created_before_a_path_is_refused() {
    let parent = scratch();
    let inside = parent.path().join("in");
    fs::create_dir(&inside).unwrap();
    let dir = open(&inside);
    let absolute = parent.path().join("new/sub/x.json");
    for path in
        ["../new/x.json", "new/../../new/x.json", "new/../x.json", absolute.to_str().unwrap(), "", "."]
    {
        assert_rejected(write(&dir, path, "evil"), path);
    }
    let long = format!("sub/{}", "n".repeat(NAME_TOO_LONG));
    assert!(matches!(write(&dir, &long, "evil"), Err(BackupError::Io(_))));
    assert_eq!(names(parent.path()), ["in"]);
    assert_eq!(names(&inside), Vec::<String>::new());
}

/// A name for a file, but not for the files that belong to it.
const NAME_TOO_LONG: usize = 240;

#[test]
fn a_directory_that_is_swapped_for_a_link_leads_nowhere() {
    let parent = scratch();
    let (inside, outside) = (parent.path().join("in"), parent.path().join("out"));
    fs::create_dir_all(inside.join("sub")).unwrap();
    fs::create_dir(&outside).unwrap();
    write(&open(&outside), "x.json", "secret").unwrap();
    let before: Vec<_> =
        ["x.json", "x.json.manifest.json"].map(|n| fs::read(outside.join(n)).unwrap()).into();
    symlink(&outside, parent.path().join("link")).unwrap();
    let dir = open(&inside);
    let done = AtomicBool::new(false);
    let (mut written, mut rejected) = (0, 0);
    std::thread::scope(|scope| {
        let swapper = scope.spawn(|| {
            let (one, other) = (inside.join("sub"), parent.path().join("link"));
            while !done.load(Ordering::Relaxed) {
                rustix::fs::renameat_with(CWD, &one, CWD, &other, RenameFlags::EXCHANGE).unwrap();
            }
        });
        let _done = SetOnDrop(&done);
        // Until both outcomes of the race have occurred often enough.
        while written < 200 || rejected < 200 {
            assert!(!swapper.is_finished());
            match write(&dir, "sub/x.json", "inside") {
                Ok(_) => written += 1,
                Err(BackupError::Rejected(_)) => rejected += 1,
                Err(error) => panic!("{error}"),
            }
            if let Ok(pair) = dir.open("sub/x.json") {
                let checked = pair.check(Purpose::Verify, NOW_MS, CONTINUE).unwrap();
                let is_complete = checked.entries(Pass::Last, CONTINUE, |entry| {
                    assert_eq!(entry.key, "inside".into());
                    true
                });
                assert!(is_complete.unwrap());
            }
        }
    });
    let after: Vec<_> = ["x.json", "x.json.manifest.json"].map(|n| fs::read(outside.join(n)).unwrap()).into();
    assert_eq!(before, after);
    assert_eq!(names(&outside), ["x.json", "x.json.manifest.json"]);
}

#[test]
fn what_is_not_a_regular_file_is_refused_without_blocking() {
    let parent = scratch();
    let dir = open(parent.path());
    assert!(std::process::Command::new("mkfifo").arg(parent.path().join("pipe")).status().unwrap().success());
    fs::create_dir(parent.path().join("dir")).unwrap();
    for path in ["pipe", "dir", "", "missing", "missing/x", "pipe/x"] {
        let error = dir.open(path).map(|_| ()).unwrap_err();
        assert!(matches!(error, BackupError::Io(_)), "{path}: {error}");
    }
    for path in ["pipe", "dir", "pipe/x"] {
        let error = write(&dir, path, "x").unwrap_err();
        assert!(matches!(error, BackupError::Io(_)), "{path}: {error}");
    }
    let error = dir.open("missing").map(|_| ()).unwrap_err();
    assert_eq!(
        error.message(Purpose::Verify),
        "filesystem I/O failed: No such file or directory (os error 2)"
    );
}

#[test]
fn a_document_that_changes_after_its_check_is_detected() {
    let parent = scratch();
    let dir = open(parent.path());
    write(&dir, "x.json", "one").unwrap();
    let pair = dir.open("x.json").unwrap();
    let checked = pair.check(Purpose::Verify, NOW_MS, CONTINUE).unwrap();
    // Replaced by name: the one that was opened is still the one that was checked.
    write(&dir, "x.json", "two").unwrap();
    assert!(checked.entries(Pass::Last, CONTINUE, |entry| entry.key == "one".into()).unwrap());

    let pair = dir.open("x.json").unwrap();
    let checked = pair.check(Purpose::Verify, NOW_MS, CONTINUE).unwrap();
    let path = parent.path().join("x.json");
    let original = fs::read_to_string(&path).unwrap();
    for changed in [
        // The same length, another value.
        original.replace("dHdv", "dHdw"),
        original.replace("\"version\":1}", "\"version\":2}"),
        original.clone() + " ",
        original[..original.len() - 1].to_owned(),
        String::new(),
    ] {
        assert_ne!(changed, original);
        fs::write(&path, &changed).unwrap();
        assert!(
            matches!(checked.entries(Pass::Last, CONTINUE, |_| true), Err(BackupError::Changed)),
            "{changed}"
        );
    }
    fs::write(&path, &original).unwrap();
    assert!(checked.entries(Pass::Last, CONTINUE, |_| true).unwrap());
    assert!(!checked.entries(Pass::Last, CONTINUE, |_| false).unwrap(), "reading was cancelled");
}

#[test]
fn a_check_is_repeated_when_the_bytes_have_changed_or_an_entry_has_expired() {
    let parent = scratch();
    let dir = open(parent.path());
    let document = r#"{"version":2,"created_at_ms":1,"source_engine_version":3,"source_sequence":0,"entries":[
        {"key":"a","value_base64":"YQ==","version":1,"expires_at_ms":30},
        {"key":"b","value_base64":"Yg==","version":1,"expires_at_ms":20}]}"#;
    dir.receive(
        ("x.json", super::IfExists::Replace),
        [document.as_bytes().to_vec()],
        false,
        10,
        CONTINUE,
        || true,
    )
    .unwrap();
    let check = |now_ms| dir.open("x.json").unwrap().check(Purpose::Verify, now_ms, CONTINUE);
    assert_eq!(check(19).unwrap().checked().live_count_holds_ms, 10..20, "the check of the upload is used");
    assert_eq!([20, 30, 19].map(|now_ms| check(now_ms).unwrap().checked().live_count), [1, 0, 2]);
    fs::write(parent.path().join("x.json"), document.replace("Yg==", "Yw==")).unwrap();
    assert!(matches!(check(19), Err(BackupError::Manifest(_))));
}

#[test]
fn a_restore_does_not_read_an_upload_again_to_check_it_unless_the_file_has_changed() {
    let parent = scratch();
    let dir = open(parent.path());
    let document = r#"{"version":2,"created_at_ms":1,"source_engine_version":3,"source_sequence":0,"entries":[
        {"key":"a","value_base64":"YQ==","version":1,"expires_at_ms":20}]}"#;
    dir.receive(
        ("x.json", super::IfExists::Replace),
        [document.as_bytes().to_vec()],
        false,
        10,
        CONTINUE,
        || true,
    )
    .unwrap();
    let check = |purpose, should_continue| dir.open("x.json").unwrap().check(purpose, 30, should_continue);
    // Any read fails.
    let without_reading = |purpose| check(purpose, &|| false);
    let backup = without_reading(Purpose::Restore).unwrap();
    assert!(matches!(without_reading(Purpose::Verify), Err(BackupError::Stopped)));

    let path = parent.path().join("x.json");
    let damaged = document.replace("YQ==", "Yg==");
    check(Purpose::Restore, CONTINUE).unwrap();
    fs::write(path.with_extension("new"), &damaged).unwrap();
    fs::rename(&path, path.with_extension("old")).unwrap();
    fs::rename(path.with_extension("new"), &path).unwrap();
    assert!(matches!(check(Purpose::Restore, CONTINUE), Err(BackupError::Manifest(_))));

    // Whatever the stamp says, a failed reading is followed by a whole check.
    fs::write(&path, document).unwrap();
    check(Purpose::Verify, CONTINUE).unwrap();
    without_reading(Purpose::Restore).unwrap();
    fs::write(path.with_extension("old"), &damaged).unwrap();
    assert!(matches!(backup.entries(Pass::Last, CONTINUE, |_| true), Err(BackupError::Changed)));
    assert!(matches!(without_reading(Purpose::Restore), Err(BackupError::Stopped)));
}

#[test]
fn a_failed_sync_in_the_middle_of_a_document_fails_the_backup() {
    #[derive(Default)]
    struct FirstSyncFails(AtomicBool);
    impl Probe for FirstSyncFails {
        fn before(&self, operation: Operation, _: &Path) -> io::Result<()> {
            let fails = operation == Operation::Sync && !self.0.swap(true, Ordering::Relaxed);
            if fails { Err(Errno::IO.into()) } else { Ok(()) }
        }

        fn after(&self, _: Operation, _: &Path) {}
    }
    // The failed sync is the last one before the end, or more are requested.
    for bytes in [2 << 20, 4 << 20] {
        let parent = scratch();
        let dir = open_with_probe(parent.path(), Arc::<FirstSyncFails>::default());
        let error = dir
            .write("x.json", super::IfExists::Replace, &view("word", bytes), None, NOW_MS, CONTINUE)
            .unwrap_err();
        assert!(
            matches!(error, BackupError::Io(error) if error.raw_os_error() == Some(Errno::IO.raw_os_error()))
        );
        assert!(names(parent.path()).is_empty());
    }
}

#[test]
fn pairs_are_whole_while_they_are_replaced() {
    let parent = scratch();
    let dir = open(parent.path());
    write(&dir, "x.json", "seed").unwrap();
    let is_seen = AtomicBool::new(false);
    // A handle of its own stands for another process.
    let read_backup = || read(&open(parent.path()), "x.json").unwrap();
    std::thread::scope(|scope| {
        let writers = ["left", "right"].map(|word| {
            let (dir, is_seen) = (dir.clone(), &is_seen);
            scope.spawn(move || {
                let mut written = 0;
                while written < 100 || !is_seen.load(Ordering::Relaxed) {
                    write(&dir, "x.json", word).unwrap();
                    written += 1;
                }
            })
        });
        let all_seen = SetOnDrop(&is_seen);
        for _ in 0..100 {
            read_backup();
        }
        drop(all_seen);
        while writers.iter().any(|writer| !writer.is_finished()) {
            read_backup();
        }
    });
    assert_eq!(names(parent.path()), ["x.json", "x.json.manifest.json"]);
}

#[test]
fn a_backup_whose_caller_is_gone_is_cancelled() {
    let parent = scratch();
    let dir = open(parent.path());
    write(&dir, "x.json", "old").unwrap();
    let result =
        dir.write("x.json", super::IfExists::Replace, &view("new", 1 << 20), None, NOW_MS, &|| false);
    assert!(matches!(result, Err(BackupError::Stopped)));
    assert_eq!(names(parent.path()), ["x.json", "x.json.manifest.json"]);
    assert_eq!(read(&dir, "x.json").unwrap(), "old");
    let pair = dir.open("x.json").unwrap();
    assert!(matches!(pair.check(Purpose::Verify, NOW_MS, &|| false), Err(BackupError::Stopped)));
}

#[test]
fn a_backup_in_progress_is_not_cleaned_up() {
    /// Opens the directory in the middle of a backup, as another server that shares it would.
    struct Neighbour {
        path: PathBuf,
        has_opened: AtomicBool,
    }
    impl Probe for Neighbour {
        fn before(&self, operation: Operation, _: &Path) -> io::Result<()> {
            // Only while the directory is not locked.
            if operation == Operation::Write && !self.has_opened.swap(true, Ordering::Relaxed) {
                open(&self.path);
            }
            Ok(())
        }
        fn after(&self, _: Operation, _: &Path) {}
    }
    let parent = scratch();
    let probe = Arc::new(Neighbour { path: parent.path().to_owned(), has_opened: AtomicBool::new(false) });
    let dir = open_with_probe(parent.path(), probe.clone());
    write(&dir, "x.json", "new").unwrap();
    assert!(probe.has_opened.load(Ordering::Relaxed));
    assert_eq!(read(&dir, "x.json").unwrap(), "new");
}

#[test]
fn a_wrong_manifest_is_an_error_and_a_missing_one_is_not() {
    let parent = scratch();
    let dir = open(parent.path());
    write(&dir, "x.json", "word").unwrap();
    let manifest = parent.path().join("x.json.manifest.json");
    let original = fs::read_to_string(&manifest).unwrap();
    let message = |content: &str, purpose| {
        fs::write(&manifest, content).unwrap();
        let error =
            dir.open("x.json").unwrap().check(Purpose::Verify, NOW_MS, CONTINUE).map(drop).unwrap_err();
        assert_eq!(error.code(purpose), Code::BackupVerificationFailure);
        error.message(purpose)
    };
    let other = original.replace("\"entry_count\": 1", "\"entry_count\": 2");
    assert_eq!(
        message(&other, Purpose::Verify),
        "backup verification failed: backup manifest does not match dump"
    );
    assert!(message(&other, Purpose::Restore).contains("without a manifest"));
    message("{}", Purpose::Verify);
    message(&"x".repeat(200_000), Purpose::Verify);
    fs::write(&manifest, [0xff]).unwrap();
    assert!(dir.open("x.json").unwrap().check(Purpose::Verify, NOW_MS, CONTINUE).is_err());
    fs::remove_file(&manifest).unwrap();
    let pair = dir.open("x.json").unwrap();
    assert!(!pair.has_manifest());
    pair.check(Purpose::Verify, NOW_MS, CONTINUE).unwrap();
}

#[test]
fn backups_are_listed_without_their_manifests() {
    let dir = scratch();
    let backups = open(dir.path());
    for path in ["b.json", "a/c.json", "a.json"] {
        write(&backups, path, "word").unwrap();
    }
    fs::write(dir.path().join("old.json"), "{}").unwrap();
    // The manifest of nothing is a file like any other.
    fs::write(dir.path().join("gone.json.manifest.json"), "{}").unwrap();
    symlink("/etc", dir.path().join("link")).unwrap();
    symlink("b.json", dir.path().join("link.json")).unwrap();
    let listed = backups.list().unwrap();
    let shown: Vec<_> = listed.iter().map(|file| (file.path.as_str(), file.has_manifest)).collect();
    assert_eq!(
        shown,
        [
            ("a.json", true),
            ("a/c.json", true),
            ("b.json", true),
            ("gone.json.manifest.json", false),
            ("old.json", false)
        ]
    );
    assert!(listed.iter().all(|file| file.size_bytes > 0 && file.modified_at_ms > 0));
}

#[test]
fn a_removed_backup_is_gone_with_its_manifest_and_nothing_else_is() {
    let dir = scratch();
    let backups = open(dir.path());
    write(&backups, "one.json", "one").unwrap();
    write(&backups, "two.json", "two").unwrap();
    symlink("two.json", dir.path().join("link.json")).unwrap();
    backups.remove("one.json").unwrap();
    for path in ["one.json", "link.json", "../x", "missing/one.json", ""] {
        assert!(backups.remove(path).is_err(), "{path:?}");
    }
    assert_eq!(names(dir.path()), ["link.json", "two.json", "two.json.manifest.json"]);
    assert_eq!(read(&backups, "two.json").unwrap(), "two");
}

#[test]
fn an_endless_upload_ends_when_it_is_no_text_is_stopped_or_cannot_be_written() {
    struct Full;
    impl Probe for Full {
        fn before(&self, operation: Operation, _: &Path) -> io::Result<()> {
            if matches!(operation, Operation::Write) { Err(Errno::NOSPC.into()) } else { Ok(()) }
        }

        fn after(&self, _: Operation, _: &Path) {}
    }
    let dir = scratch();
    let failure = |backups: BackupDir, byte, should_continue| {
        let chunks = std::iter::repeat(vec![byte; 1024]);
        backups
            .receive(("x.json", super::IfExists::Replace), chunks, false, NOW_MS, should_continue, || true)
            .unwrap_err()
    };
    let not_text = failure(open(dir.path()), 0x80, CONTINUE);
    assert!(matches!(not_text, BackupError::Io(error) if error.kind() == io::ErrorKind::InvalidData));
    assert!(matches!(failure(open(dir.path()), b' ', &|| false), BackupError::Stopped));
    let not_written = failure(open_with_probe(dir.path(), Arc::new(Full)), b' ', CONTINUE);
    assert!(matches!(not_written, BackupError::Io(error) if error.kind() == io::ErrorKind::StorageFull));
    assert!(names(dir.path()).is_empty());
}

#[test]
fn a_received_backup_gets_its_name_only_when_it_is_complete() {
    let dir = scratch();
    let backups = open(dir.path());
    write(&backups, "one.json", "one").unwrap();
    let document = fs::read(dir.path().join("one.json")).unwrap();
    let receive = |bytes: &[u8]| {
        backups.receive(
            ("two.json", super::IfExists::Replace),
            bytes.chunks(7).map(Vec::from),
            false,
            NOW_MS,
            CONTINUE,
            || true,
        )
    };
    let refused = backups.receive(
        ("two.json", super::IfExists::Replace),
        [document.clone()],
        false,
        NOW_MS,
        CONTINUE,
        || false,
    );
    assert!(matches!(refused, Err(BackupError::Stopped)));
    for bytes in [&document[..document.len() - 1], b"".as_slice(), b"{}".as_slice(), b"text".as_slice()] {
        assert!(receive(bytes).is_err());
        assert_eq!(names(dir.path()), ["one.json", "one.json.manifest.json"], "nothing is left of it");
    }
    let checked = receive(&document).unwrap();
    assert_eq!(checked.summary.entry_count, 1);
    assert_eq!(read(&backups, "two.json").unwrap(), "one");
    // Another one takes its place, or does not touch it.
    write(&backups, "three.json", "three").unwrap();
    let document = fs::read(dir.path().join("three.json")).unwrap();
    assert!(receive(&document[1..]).is_err());
    assert_eq!(read(&backups, "two.json").unwrap(), "one");
    receive(&document).unwrap();
    assert_eq!(read(&backups, "two.json").unwrap(), "three");
}
