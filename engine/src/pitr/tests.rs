use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::mpsc::channel;

use proptest::prelude::*;

use super::*;
use crate::lock::LockMode;
use crate::op::{Batch, Op, Pair, SystemChange};
use crate::snapshot::{Head, Retention};
use crate::testing::{Scratch, scratch};
use crate::verify;
use crate::wal::{Config, Record, Wal};

/// Bodies are batches; an empty one stands for a record without operations.
struct Bodies;

impl Content for Bodies {
    fn batch<'r>(&self, record: &'r Record) -> Result<Option<Batch<'r>>, StorageError> {
        if record.body.is_empty() {
            return Ok(None);
        }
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

/// One record of a history, and what happens after it.
#[derive(Clone, Debug)]
struct Step {
    change: Change,
    then: Then,
}

#[derive(Clone, Debug)]
enum Change {
    None,
    Set(u8, u8),
    Delete(u8),
    User(u8),
    Mark,
    /// Compares the state at the record before with a quorum's, which is equal or not.
    Check(bool),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Then {
    Continue,
    Snapshot,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let change = prop_oneof![
        1 => Just(Change::None),
        6 => (0..6_u8, any::<u8>()).prop_map(|(key, value)| Change::Set(key, value)),
        2 => (0..6_u8).prop_map(Change::Delete),
        1 => any::<u8>().prop_map(Change::User),
    ];
    let then = prop_oneof![7 => Just(Then::Continue), 2 => Just(Then::Snapshot), 1 => Just(Then::Restart)];
    (change, then).prop_map(|(change, then)| Step { change, then })
}

/// Keys, and the one system record.
type Model = (BTreeMap<String, Vec<u8>>, Option<Vec<u8>>);

fn model_of(view: &StateView) -> Model {
    let keys =
        view.iter().map(|entry| (entry.key_text().unwrap().to_owned(), entry.value().to_vec())).collect();
    (keys, view.system_get("user").map(|content| content.to_vec()))
}

/// The term of record `index`: ten each have the same.
fn term(index: u64) -> u64 {
    1 + index / 10
}

/// The time of record `index`: two each have the same.
fn time_ms(index: u64) -> u64 {
    1_000 + index / 2 * 10
}

/// A directory with a history, and what the state was after each record; the first one is before all of them.
struct TestHistory {
    root: Scratch,
    models: Vec<Model>,
    /// The records with operations.
    changes: Vec<u64>,
}

/// Retains as a server does: `retention` decides what is kept at each snapshot.
fn write_history(steps: &[Step], retention: Retention) -> TestHistory {
    let root = scratch();
    let config = Config {
        segment_size_bytes: 2048,
        prezero: false,
        reserve_bytes: 2048,
        tail_bytes_max: 0,
        ..Config::default()
    };
    let mut models = vec![Model::default()];
    let mut state = State::new();
    let mut marked_digest = Vec::new();
    let open = || {
        let dir = DataDir::open_or_create(root.path()).unwrap();
        let keyring = Arc::new(Keyring::open_or_create(&dir, 1).unwrap());
        let covered = snapshot::covered(&dir, &keyring).unwrap().map_or(0, |last| last.index);
        let (wal, _) = Wal::open_after_snapshot(&dir, config.clone(), keyring.clone(), covered).unwrap();
        (dir, keyring, wal)
    };
    let (mut dir, mut keyring, mut wal) = open();
    crate::vote::store(&dir, &keyring, b"vote").unwrap();
    for (step, index) in steps.iter().zip(1..) {
        let id = RecordId { term: term(index), leader: 7, index };
        let key;
        let value;
        let mut model = models.last().unwrap().clone();
        let op = match step.change {
            Change::None => None,
            Change::Set(k, v) => {
                (key, value) = (format!("k{k}"), vec![v; 30]);
                model.0.insert(key.clone(), value.clone());
                Some(Op::MSet { pairs: vec![Pair { key: &key, value: &value }] })
            }
            Change::Delete(k) => {
                key = format!("k{k}");
                model.0.remove(&key);
                Some(Op::Del { keys: vec![&key] })
            }
            Change::Mark => Some(Op::Mark),
            Change::Check(is_equal) => {
                value = if is_equal {
                    marked_digest.clone()
                } else {
                    State::new().root().digest().as_bytes().to_vec()
                };
                Some(Op::Check { at: index - 1, digest: &value })
            }
            Change::User(content) => {
                value = vec![content];
                model.1 = Some(value.clone());
                let changes = vec![SystemChange::Put { key: "user".into(), value: (&value[..]).into() }];
                Some(Op::System { expect_revision: state.access_revision(), changes })
            }
        };
        let at = Sequence::new(index).unwrap();
        let batch = op.map(|op| Batch {
            time_ms: time_ms(index),
            access_revision: state.access_revision(),
            ops: vec![op],
        });
        let body = batch.as_ref().map(Batch::encode).unwrap_or_default();
        match &batch {
            Some(batch) => {
                if let [Outcome::Reply(Reply::Value(digest))] = &state.apply(at, batch)[..] {
                    marked_digest = digest.to_vec();
                }
            }
            None => state.skip(at),
        }
        models.push(model);
        let (sender, receiver) = channel();
        let record = Record { id, time_ms: time_ms(index), body: body.into() };
        wal.append(vec![record], Box::new(move |outcome| sender.send(outcome).unwrap()));
        receiver.recv().unwrap().unwrap();
        match step.then {
            Then::Continue => {}
            Then::Snapshot => {
                // Taken later than its last change.
                let head = Head { last: Some(id), time_ms: time_ms(index) + 500, meta: b"label".to_vec() };
                snapshot::write(&dir, &keyring, &head, snapshot::Previous::Kept, |mut out| {
                    state.root().encode(&mut out)
                })
                .unwrap();
                let listing = snapshot::list(&dir).unwrap();
                let purged = wal.purged().map_or(0, |purged| purged.index);
                let log_bytes = |after, up_to| wal.segment_bytes(after, up_to);
                let now_ms = time_ms(index) + 500;
                let kept =
                    snapshot::retain(&listing, retention, now_ms, purged, 0, log_bytes, |_| true).unwrap();
                snapshot::remove_older(&dir, &kept.removable).unwrap();
                if kept.log_after > purged {
                    let purged = RecordId { term: term(kept.log_after), leader: 7, index: kept.log_after };
                    wal.purge_to(purged).unwrap();
                }
            }
            Then::Restart => {
                drop((dir, wal));
                (dir, keyring, wal) = open();
            }
        }
    }
    wal.close().unwrap();
    let changes = (1..).zip(steps).filter(|(_, step)| !matches!(step.change, Change::None));
    let changes = changes.map(|(index, _)| index).collect();
    TestHistory { root, models, changes }
}

fn files(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                pending.push(path);
            } else {
                found.insert(path.clone(), fs::read(&path).unwrap());
            }
        }
    }
    found
}

impl TestHistory {
    fn open(&self) -> (DataDir, Keyring) {
        let dir = DataDir::read_only(self.root.path(), LockMode::Shared).unwrap();
        let keyring = Keyring::open_or_create(&dir, 1).unwrap();
        (dir, keyring)
    }

    fn rebuild(&self, target: RecoveryTarget) -> Result<RestoredState, StorageError> {
        let (dir, keyring) = self.open();
        rebuild(&dir, &keyring, &Bodies, target)
    }

    fn window(&self) -> RecoveryWindow {
        let (dir, keyring) = self.open();
        verify::inspect(&dir, &keyring, &Bodies).unwrap().window
    }

    /// The time of the last change up to the record `oldest`, or of the first one if the log is complete or there is
    /// none before.
    fn oldest_ms(&self, oldest: u64) -> Option<u64> {
        let (dir, keyring) = self.open();
        let log = ReadOnlyLog::open(&dir, &keyring, 0, &mut |_| Ok(())).unwrap();
        let before = self.changes.iter().take_while(|index| **index <= oldest).last();
        let before = before.filter(|_| log.purged().is_some());
        before.or(self.changes.first()).map(|index| time_ms(*index))
    }

    /// Restores every record from `oldest` on, and the times between them.
    fn check(&self, oldest: u64) {
        let last = self.models.len() as u64 - 1;
        for index in 1..=last + 2 {
            let rebuilt = self.rebuild(RecoveryTarget::Sequence(index));
            if index < oldest || index > last {
                assert_eq!(
                    rebuilt.err().map(|error| error.code()),
                    Some(Code::RestorePointUnavailable),
                    "{index}"
                );
                continue;
            }
            let rebuilt = rebuilt.unwrap_or_else(|error| panic!("{index}: {error}"));
            assert_eq!(model_of(&rebuilt.root), self.models[usize::try_from(index).unwrap()], "{index}");
            assert_eq!((rebuilt.last.index, rebuilt.root.applied()), (index, Sequence::new(index)));
        }
        let window = self.window();
        let oldest_ms = self.oldest_ms(oldest);
        let newest_ms = self.changes.last().map(|index| time_ms(*index));
        let newest_term = Some(term(last));
        let expected =
            RecoveryWindow { oldest: Some(oldest), oldest_ms, newest: Some(last), newest_term, newest_ms };
        assert_eq!(window, expected);
        if let (Some(oldest_ms), Some(newest_ms)) = (oldest_ms, newest_ms) {
            for wanted in [0, oldest_ms / 1000, oldest_ms - 1] {
                let refused = self.rebuild(RecoveryTarget::TimestampMs(wanted)).err().expect("too early");
                assert_eq!(refused.code(), Code::RestorePointUnavailable);
                let message = refused.to_string();
                let named = format!("oldest restorable time is {oldest_ms} (1970-");
                assert!(
                    message.contains(&named) && message.contains(&format!("newest {newest_ms} (1970-")),
                    "{message}"
                );
                assert_eq!(message.contains("milliseconds"), wanted == oldest_ms / 1000, "{message}");
            }
        }
        for index in oldest..=last {
            for wanted in [time_ms(index), time_ms(index) + 9] {
                let rebuilt = self.rebuild(RecoveryTarget::TimestampMs(wanted));
                if oldest_ms.is_some_and(|oldest| wanted < oldest) {
                    assert_eq!(rebuilt.err().map(|error| error.code()), Some(Code::RestorePointUnavailable));
                    continue;
                }
                let rebuilt = rebuilt.unwrap();
                let expected = (1..=last).take_while(|at| time_ms(*at) <= wanted).last().unwrap();
                // After the last change up to that time there may be records without operations.
                let expected = &self.models[usize::try_from(expected).unwrap()];
                assert_eq!(&model_of(&rebuilt.root), expected, "at {wanted}");
            }
        }
    }
}

/// Everything is retained.
fn check_complete(steps: &[Step]) {
    let history = write_history(steps, Retention { age_ms: 1 << 40, bytes: 1 << 40 });
    let before = files(history.root.path());
    history.check(1);
    let (dir, keyring) = history.open();
    let verified = verify::verify(&dir, &keyring, &Bodies).unwrap();
    assert_eq!(verified.records, steps.len() as u64);
    assert_eq!(verified.inspection.window.oldest, Some(1));
    let lock = history.root.path().join("LOCK");
    let sizes: usize =
        before.iter().filter(|(path, _)| **path != lock).map(|(_, content)| content.len()).sum();
    assert_eq!(verified.bytes, sizes as u64, "every byte was read");
    assert_eq!(files(history.root.path()), before, "the source was changed");
}

fn check_retained(steps: &[Step], retention: Retention) {
    let history = write_history(steps, retention);
    let (dir, keyring) = history.open();
    let found = verify::inspect(&dir, &keyring, &Bodies).unwrap();
    assert_eq!(found.window.newest, Some(steps.len() as u64));
    history.check(found.window.oldest.unwrap());
}

#[test]
fn a_history_that_begins_with_a_record_without_operations_is_restored() {
    for then in [Then::Continue, Then::Restart] {
        let steps =
            [Step { change: Change::None, then }, Step { change: Change::Set(0, 0), then: Then::Continue }];
        check_complete(&steps);
        check_retained(&steps, Retention { age_ms: 1, bytes: 0 });
    }
}

proptest! {
    #![proptest_config(crate::random::cases(24))]

    #[test]
    fn every_state_of_any_history_is_restored(steps in prop::collection::vec(step(), 1..40)) {
        check_complete(&steps);
    }

    #[test]
    fn what_is_retained_is_restored_and_what_is_not_is_refused(
        steps in prop::collection::vec(step(), 1..60),
        bytes in 0..40_000_u64,
        age_ms in 1..2_000_u64,
    ) {
        check_retained(&steps, Retention { age_ms, bytes });
    }
}

fn some_steps() -> Vec<Step> {
    (0..30_u8)
        .map(|nth| Step {
            change: Change::Set(nth % 6, nth),
            then: if nth % 10 == 9 { Then::Snapshot } else { Then::Continue },
        })
        .collect()
}

#[test]
fn a_directory_without_write_permission_is_enough() {
    let history = write_history(&some_steps(), Retention { age_ms: 1 << 40, bytes: 1 << 40 });
    fs::remove_file(history.root.path().join("LOCK")).unwrap();
    let directories = ["", "wal", "snapshots"].map(|name| history.root.path().join(name));
    let set = |mode| {
        for directory in &directories {
            fs::set_permissions(directory, fs::Permissions::from_mode(mode)).unwrap();
        }
    };
    set(0o500);
    history.check(1);
    let (dir, keyring) = history.open();
    let verified = verify::verify(&dir, &keyring, &Bodies);
    set(0o700);
    verified.unwrap();
    assert!(!history.root.path().join("LOCK").exists(), "nothing was created, also as root");
}

#[test]
fn damage_is_found_by_verify_wherever_it_is() {
    let history = write_history(&some_steps(), Retention { age_ms: 1 << 40, bytes: 1 << 40 });
    let mut checked = 0;
    for (path, good) in files(history.root.path()) {
        // The lock, and the marker of the newest segment, which has no content.
        if good.is_empty() || path.ends_with("LOCK") {
            continue;
        }
        for at in [0, good.len() / 3, good.len() / 2, good.len() - 1] {
            let mut bad = good.clone();
            bad[at] ^= 0x20;
            fs::write(&path, &bad).unwrap();
            let dir = DataDir::read_only(history.root.path(), LockMode::Shared).unwrap();
            let found = Keyring::open_or_create(&dir, 1)
                .and_then(|keyring| verify::verify(&dir, &keyring, &Bodies).map(|_| ()));
            let error = found.expect_err(&format!("{} byte {at}", path.display()));
            assert!(error.file().is_some() && error.advice().is_some(), "{error}");
            checked += 1;
        }
        fs::write(&path, &good).unwrap();
    }
    assert!(checked > 30, "{checked}");
    // A damaged older snapshot prevents only restores that need it.
    let older = history.root.path().join("snapshots/10.bin");
    fs::write(&older, b"damaged").unwrap();
    assert!(history.rebuild(RecoveryTarget::Sequence(25)).is_ok());
    fs::remove_file(&older).unwrap();
    assert_eq!(history.rebuild(RecoveryTarget::Sequence(15)).unwrap().base, None, "the log is complete");
}

#[test]
fn a_restore_skips_corrupt_older_snapshots() {
    let history = write_history(&some_steps(), Retention { age_ms: 1 << 40, bytes: 1 << 40 });
    for (name, base) in [("snapshots/20.bin", Some(10)), ("snapshots/10.bin", None)] {
        let path = history.root.path().join(name);
        let intact = fs::read(&path).unwrap();
        for at in (0..intact.len()).step_by(17) {
            let mut corrupt = intact.clone();
            corrupt[at] ^= 1;
            fs::write(&path, corrupt).unwrap();
            for target in [RecoveryTarget::Sequence(25), RecoveryTarget::TimestampMs(time_ms(25))] {
                let restored = history.rebuild(target).unwrap();
                assert_eq!(restored.base, base, "{name} at {at}");
                assert_eq!(model_of(&restored.root), history.models[25], "{name} at {at}");
            }
        }
    }
}

/// Flips a byte at several places of each file but the keyring, and deletes it. `check` gets the file's name and the
/// last record that is readable then. That state must be the right one, and no loss may go unreported.
fn check_each_damage(history: &TestHistory, check: impl Fn(&str, u64)) {
    let end = history.models.len() as u64 - 1;
    for (path, good) in files(history.root.path()) {
        let name = path.strip_prefix(history.root.path()).unwrap().to_str().unwrap();
        if good.is_empty() || ["LOCK", "keyring.bin"].contains(&name) {
            continue;
        }
        for at in [Some(0), Some(good.len() / 3), Some(good.len() / 2), Some(good.len() - 1), None] {
            match at {
                Some(at) => {
                    fs::write(&path, [&good[..at], &[good[at] ^ 0x20], &good[at + 1..]].concat()).unwrap()
                }
                None => fs::remove_file(&path).unwrap(),
            }
            println!("{name} at {at:?}");
            let (dir, keyring) = history.open();
            let found = readable(&dir, &keyring, &Bodies, &mut |_| ()).unwrap();
            let last = found.last.map_or(0, |last| last.index);
            assert!(last == end || found.damage.is_some(), "{found:?}");
            check(name, last);

            if last > 0 {
                let restored = history.rebuild(RecoveryTarget::Sequence(last)).unwrap();
                assert_eq!(model_of(&restored.root), history.models[usize::try_from(last).unwrap()]);
            }
            if let Some(newest_ms) = found.newest_ms.filter(|_| last > 31) {
                let restored = history.rebuild(RecoveryTarget::TimestampMs(newest_ms)).unwrap();
                assert!(restored.last.index + 2 >= last, "{found:?}");
            }
            match history.rebuild(RecoveryTarget::TimestampMs(u64::MAX)) {
                Ok(newest) => assert_eq!(newest.last.index, end),
                Err(error) => assert!(found.damage.is_some(), "{error}"),
            }
        }
        fs::write(&path, &good).unwrap();
    }
}

/// Snapshots after the records 10, 20 and 30, and several segments after that.
fn steps_with_a_long_log() -> Vec<Step> {
    let later = (0..60_u8).map(|nth| Step { change: Change::Set(nth % 6, nth), then: Then::Continue });
    some_steps().into_iter().chain(later).collect()
}

#[test]
fn damage_loses_only_the_records_from_a_damaged_one_after_the_last_snapshot() {
    let history = write_history(&steps_with_a_long_log(), Retention { age_ms: 1 << 40, bytes: 1 << 40 });
    let (dir, keyring) = history.open();
    let segments = verify::inspect(&dir, &keyring, &Bodies).unwrap().segments;
    assert!(segments.iter().filter(|segment| segment.start > 30).count() > 1, "{segments:?}");

    check_each_damage(&history, |name, last| {
        let segment = segments.iter().find(|segment| segment.path.ends_with(name));
        match segment.filter(|segment| segment.sealed_end.is_none_or(|end| end > 30)) {
            Some(needed) => assert!(last >= 30.max(needed.start - 1), "{last}"),
            None => assert_eq!(last, 90),
        }
    });
}

#[test]
fn the_first_change_after_a_time_is_found_in_any_segment() {
    let history = write_history(&steps_with_a_long_log(), Retention { age_ms: 1 << 40, bytes: 1 << 40 });
    let (dir, keyring) = history.open();
    for index in 0..=history.models.len() as u64 {
        let expected = history.changes.iter().find(|change| time_ms(**change) > time_ms(index));
        let found = first_change_after(&dir, &keyring, &Bodies, time_ms(index)).unwrap();
        assert_eq!(found, expected.map(|change| (*change, time_ms(*change))), "{index}");
    }
}

#[test]
fn a_damaged_snapshot_that_no_log_makes_up_for_is_a_loss() {
    let history = write_history(&steps_with_a_long_log(), Retention::NONE);
    check_each_damage(&history, |name, last| assert_eq!(last < 30, name == "snapshot.bin", "{last}"));
}

#[test]
fn a_restore_tells_whether_the_last_comparison_with_a_quorum_has_failed() {
    let changes = [Change::Set(1, 1), Change::Mark, Change::Check(false), Change::Mark, Change::Check(true)];
    let history =
        write_history(&changes.map(|change| Step { change, then: Then::Continue }), Retention::NONE);
    let has_diverged = |index| history.rebuild(RecoveryTarget::Sequence(index)).unwrap().has_diverged;
    assert_eq!([2, 3, 4, 5].map(has_diverged), [false, true, true, false]);
}

#[test]
fn a_damaged_segment_header_does_not_bring_back_the_records_that_it_superseded() {
    let root = scratch();
    let dir = DataDir::open_or_create(root.path()).unwrap();
    let keyring = Arc::new(Keyring::open_or_create(&dir, 1).unwrap());
    let (wal, _) = Wal::open(&dir, Config { prezero: false, ..Config::default() }, keyring.clone()).unwrap();
    let append_segment = |term, indexes: std::ops::Range<u64>| {
        let record =
            |index| Record { id: RecordId { term, leader: 7, index }, time_ms: 1, body: Vec::new().into() };
        let (sender, receiver) = channel();
        wal.append(indexes.map(record).collect(), Box::new(move |outcome| sender.send(outcome).unwrap()));
        receiver.recv().unwrap().unwrap();
    };
    append_segment(1, 1..11);
    wal.truncate_from(7).unwrap();
    append_segment(2, 7..16);
    wal.renew().unwrap();
    append_segment(2, 16..18);
    wal.close().unwrap();

    let superseding = dir.wal().join("7-15.wal");
    let mut content = fs::read(&superseding).unwrap();
    content[20] ^= 1;
    fs::write(superseding, content).unwrap();
    let found = readable(&dir, &keyring, &Bodies, &mut |_| ()).unwrap();
    assert_eq!(found.last.map(|last| last.index), Some(6), "{found:?}");
    assert!(rebuild(&dir, &keyring, &Bodies, RecoveryTarget::Sequence(8)).is_err());
}

#[test]
fn records_before_damage_in_the_newest_segment_are_restored() {
    let mut steps = some_steps();
    steps[29].then = Then::Continue;
    let history = write_history(&steps, Retention { age_ms: 1 << 40, bytes: 1 << 40 });
    let start = |path: &Path| {
        let name = path.file_name()?.to_str()?.strip_suffix("-30.wal")?;
        name.parse::<u64>().ok()
    };
    let (newest, good) =
        files(history.root.path()).into_iter().find(|(path, _)| start(path).is_some()).unwrap();
    let start = start(&newest).unwrap();
    assert!((21..29).contains(&start), "behind the last snapshot, and of several records: {start}");
    let end = good.len();
    let sector = (end - 512) / (31 - usize::try_from(start).unwrap()) / 512 * 512;
    type Edit<'a> = dyn Fn(&mut Vec<u8>) + 'a;
    // What is done, and the last intact record.
    let damages: [(&str, &Edit<'_>, u64); 7] = [
        ("last record, flipped", &|content| content[end - 100] ^= 1, 29),
        ("last record, missing", &|content| content.truncate(end - sector), 29),
        ("last record, zeroed", &|content| content[end - sector..].fill(0), 29),
        ("first record, flipped", &|content| content[600] ^= 1, start - 1),
        ("header, flipped", &|content| content[20] ^= 1, start - 1),
        ("header only", &|content| content.truncate(512), start - 1),
        ("emptied", &|content| content.clear(), start - 1),
    ];
    let check = |what: &str, last_intact: u64| {
        let (dir, keyring) = history.open();
        assert!(verify::verify(&dir, &keyring, &Bodies).is_err(), "{what}");
        let found = verify::inspect(&dir, &keyring, &Bodies).unwrap();
        let damage = found.damage.unwrap_or_else(|| panic!("{what}: no damage"));
        assert_eq!(
            (found.window.newest, found.window.newest_ms),
            (Some(last_intact), Some(time_ms(last_intact) - 1)),
            "{what}"
        );
        assert!(history.rebuild(RecoveryTarget::TimestampMs(time_ms(last_intact) - 1)).is_ok(), "{what}");
        for index in [1, 9, 15, 20, last_intact - 1, last_intact, last_intact + 1, 30] {
            let rebuilt = history.rebuild(RecoveryTarget::Sequence(index));
            if index <= last_intact {
                let model = model_of(&rebuilt.unwrap().root);
                assert_eq!(model, history.models[usize::try_from(index).unwrap()], "{what}: {index}");
            } else {
                let refused = rebuilt.err().unwrap();
                assert_eq!((refused.code(), refused.file()), (damage.code(), damage.file()), "{what}");
                assert_eq!(refused.offset(), damage.offset(), "{what}");
                assert!(
                    refused.to_string().contains(&format!("intact up to entry {last_intact}")),
                    "{refused}"
                );
            }
            let rebuilt = history.rebuild(RecoveryTarget::TimestampMs(time_ms(index)));
            // Damaged changes may have the same time.
            assert_eq!(rebuilt.is_ok(), time_ms(index) < time_ms(last_intact), "{what}: at {index}");
        }
        assert!(history.rebuild(RecoveryTarget::TimestampMs(u64::MAX)).is_err(), "{what}");
    };
    for (what, edit, last_intact) in damages {
        let mut bad = good.clone();
        edit(&mut bad);
        fs::write(&newest, &bad).unwrap();
        check(what, last_intact);
    }
    fs::remove_file(&newest).unwrap();
    check("missing", start - 1);
    fs::write(&newest, &good).unwrap();

    // Any other segment is needed for all later records.
    let before = files(history.root.path())
        .into_keys()
        .find(|path| path.to_str().is_some_and(|path| path.ends_with(&format!("-{}.wal", start - 1))))
        .unwrap();
    let good = fs::read(&before).unwrap();
    fs::write(&before, &good[..100]).unwrap();
    assert!(history.rebuild(RecoveryTarget::Sequence(30)).is_err());
    assert!(history.rebuild(RecoveryTarget::Sequence(1)).is_err(), "its header says what the order is");
    let mut bad = good.clone();
    bad[600] ^= 1;
    fs::write(&before, &bad).unwrap();
    assert!(history.rebuild(RecoveryTarget::Sequence(1)).is_ok());
    assert_eq!(
        history.rebuild(RecoveryTarget::Sequence(30)).err().and_then(|error| error.offset()),
        Some(512)
    );
}

#[test]
fn a_target_directory_is_complete_or_does_not_exist() {
    let history = write_history(&some_steps(), Retention { age_ms: 1 << 40, bytes: 1 << 40 });
    let parent = scratch();
    let (dir, _) = history.open();
    let link = parent.path().join("link");
    std::os::unix::fs::symlink(history.root.path(), &link).unwrap();
    let refused = |path: &Path| match Target::prepare(&dir, path) {
        Err(error) => error,
        Ok(_) => panic!("{} was taken", path.display()),
    };
    for path in [
        history.root.path().to_owned(),
        history.root.path().join("wal/../"),
        history.root.path().join("inside"),
        history.root.path().join("inside/missing"),
        parent.path().join("missing/../new"),
        link.join("inside"),
    ] {
        assert_eq!(refused(&path).code(), Code::InvalidStorageOperation, "{}", path.display());
    }
    fs::remove_file(link).unwrap();
    let taken = parent.path().join("taken");
    fs::create_dir(&taken).unwrap();
    fs::File::create(taken.join("something")).unwrap().write_all(b"x").unwrap();
    assert_eq!(refused(&taken).code(), Code::InvalidStorageOperation);

    let path = parent.path().join("new");
    drop(Target::prepare(&dir, &path).unwrap());
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1, "nothing is left of it");
    fs::create_dir(&path).unwrap();
    let target = Target::prepare(&dir, &path).unwrap();
    assert!(Target::prepare(&dir, &path).is_err(), "one at a time");
    target.publish().unwrap();
    let keyring = fs::read(history.root.path().join("keyring.bin")).unwrap();
    assert_eq!(fs::read(path.join("keyring.bin")).unwrap(), keyring);
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 2);
}

#[test]
fn the_root_of_a_volume_is_restored_onto_from_within() {
    let history = write_history(&some_steps(), Retention { age_ms: 1 << 40, bytes: 1 << 40 });
    let (dir, _) = history.open();
    let volume = scratch();
    let names = || {
        let mut names: Vec<_> =
            fs::read_dir(volume.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    fs::create_dir(volume.path().join("lost+found")).unwrap();
    drop(Target::prepare(&dir, volume.path()).unwrap());
    assert_eq!(names(), ["lost+found"], "an interrupted restore leaves nothing");

    let target = Target::prepare(&dir, volume.path()).unwrap();
    assert!(target.dir().root().starts_with(volume.path()), "a volume cannot be replaced, only filled");
    assert!(Target::prepare(&dir, volume.path()).is_err(), "one at a time");
    target.publish().unwrap();
    assert_eq!(names(), ["LOCK", "keyring.bin", "lost+found"]);
    let refused = Target::prepare(&dir, volume.path()).err().map(|error| error.to_string());
    assert!(refused.is_some_and(|message| message.contains("is not empty")));
}
