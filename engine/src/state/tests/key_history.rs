//! The history of keys against the states that were, and plans.

use std::collections::BTreeMap;
use std::ops::Bound;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::op::{Guard, KeyWrite};
use crate::prefixes::{HistoryLimits, PrefixRules};
use crate::state::key_history::{At, ChangeCause, Unavailable};

const DAY_MS: u64 = 86_400_000;

impl Fixture {
    /// `bytes` 0 turns the history off; none ends the management.
    fn manage(&mut self, prefix: &str, bytes: Option<u64>) {
        let key = format!("{RECORD_PREFIX}{prefix}").into();
        let change = match bytes {
            Some(bytes) => {
                let history = (bytes > 0).then_some(HistoryLimits { age_ms: DAY_MS, bytes });
                SystemChange::Put {
                    key,
                    value: PrefixRules { history, ..PrefixRules::default() }.encode().into(),
                }
            }
            None => SystemChange::Delete { key },
        };
        self.apply(vec![Op::System { expect_revision: self.state.access_revision(), changes: vec![change] }]);
    }

    fn managed(bytes: u64) -> Self {
        let mut fixture = Self::latest();
        fixture.manage("a/", Some(bytes));
        fixture
    }

    fn by(&mut self, user: &str, op: Op<'_>) -> Outcome {
        self.apply(vec![Op::Attributed { user, token: "t", message: "why", op: Box::new(op) }]).remove(0)
    }

    fn revision(&self) -> u64 {
        self.state.root().revision()
    }

    /// The causes, users and old values of a key, the newest first.
    fn changes_of(&self, key: &str) -> Vec<(ChangeCause, String, Option<Vec<u8>>)> {
        let root = self.state.root();
        let records = root.key_history().of_key(key.as_bytes());
        let old = |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.value().to_vec());
        records.map(|record| (record.cause, record.origin.user.to_string(), old(&record.old))).collect()
    }
}

type Keys = BTreeMap<String, (Vec<u8>, Option<u64>)>;

fn keys_of<'a>(entries: impl Iterator<Item = &'a Entry>) -> Keys {
    let plain = entries.filter(|entry| entry.lease().is_none());
    plain
        .map(|entry| (entry.key_text().unwrap().to_owned(), (entry.value().to_vec(), entry.expires_at_ms())))
        .collect()
}

fn image(view: &StateView) -> Vec<u8> {
    let mut bytes = Vec::new();
    view.encode(&mut bytes).unwrap();
    bytes
}

#[derive(Clone, Debug)]
enum Step {
    Run(Vec<Command>),
    Manage(&'static str, Option<u64>),
    Restore(Vec<(String, String)>),
    Forget(String),
    Lease(String),
    Wait(u64),
    Reload,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || "(a/|a/b/|a/b/c/|b/)[xy]";
    let value = || {
        (0..3_u8, prop_oneof![4 => Just(1), 1 => Just(900)]).prop_map(|(n, len)| n.to_string().repeat(len))
    };
    let command = prop_oneof![
        12 => (key(), value()).prop_map(|(key, value)| set(&key, &value)),
        3 => (key(), value()).prop_map(|(key, value)| set_px(&key, &value, 50)),
        3 => key().prop_map(|key| del(&[&key])),
        2 => (key(), key()).prop_map(|(from, to)| rename(&from, &to)),
        2 => key().prop_map(|key| incr(&key)),
        1 => Just(Command::DelRange { pattern: text("a/b*"), limit: 0 }),
        1 => Just(Command::Clear),
    ];
    let prefix = prop::sample::select(vec!["a/", "a/b/", "a/b/c/", "b/"]);
    let bytes = prop::sample::select(vec![None, Some(0), Some(6_000), Some(20_000), Some(1 << 20)]);
    prop_oneof![
        30 => vec(command, 1..4).prop_map(Step::Run),
        4 => (prefix, bytes).prop_map(|(prefix, bytes)| Step::Manage(prefix, bytes)),
        1 => vec((key(), value()), 0..5).prop_map(Step::Restore),
        1 => key().prop_map(Step::Forget),
        1 => key().prop_map(Step::Lease),
        3 => prop::sample::select(vec![60, DAY_MS / 2]).prop_map(Step::Wait),
        2 => Just(Step::Reload),
    ]
}

fn take(fixture: &mut Fixture, step: &Step) {
    match step {
        Step::Run(commands) => {
            fixture.by(
                "ann",
                Op::Exec(commands.iter().map(|command| Op::from_command(command).unwrap()).collect()),
            );
        }
        Step::Manage(prefix, bytes) => fixture.manage(prefix, *bytes),
        Step::Restore(pairs) => {
            let entry = |(key, value): &(String, String)| RestoreEntry {
                key: key.clone().into(),
                value: value.clone().into_bytes().into(),
                expires_at_ms: None,
                version: 1,
            };
            fixture.by("bob", Op::Restore { entries: pairs.iter().map(entry).collect() });
        }
        Step::Forget(key) => _ = fixture.apply(vec![Op::Forget { key: key.as_str().into() }]),
        Step::Lease(key) => {
            fixture.apply(vec![Op::GrantLease { ttl_ms: 1000, owner: "ann" }]);
            let (lease, options) = (fixture.revision(), SetOptions::default());
            fixture.outcome(&Command::SetLease { key: text(key), lease, value: "l".into(), options });
        }
        Step::Wait(millis) => {
            fixture.now_ms += millis;
            fixture.apply(vec![Op::Sweep { limit: 2 }]);
        }
        Step::Reload => {}
    }
}

proptest! {
    #![proptest_config(crate::random::cases(150))]

    #[test]
    fn what_the_history_tells_of_a_revision_is_what_was_there(steps in vec(step(), 1..80)) {
        let (mut fixture, mut reloaded) = (Fixture::managed(1 << 20), Fixture::managed(1 << 20));
        let mut states = BTreeMap::new();
        for step in &steps {
            take(&mut fixture, step);
            take(&mut reloaded, step);
            if matches!(step, Step::Reload) {
                let bytes = image(&reloaded.state.root());
                StateView::check(&*bytes).unwrap();
                reloaded = Fixture { now_ms: fixture.now_ms, ..Fixture::from_view(StateView::decode(&*bytes).unwrap()) };
            }
            let root = fixture.state.root();
            states.insert(root.revision(), keys_of(root.iter()));
            let history = root.key_history();
            for managed in history.prefixes().iter() {
                let used = history.extent(&managed.prefix).map(|extent| extent.bytes);
                prop_assert!(used <= managed.rules.history.map(|limits| limits.bytes + limits.exempt_bytes()));
            }
            for ((revision, then), prefix) in states.iter().flat_map(|state| ["", "a/", "a/b/"].map(|prefix| (state, prefix))) {
                let Ok(past) = history.past(prefix, At::Revision(*revision)) else { continue };
                let is_told = |key: &str| key.starts_with(prefix) && history.prefixes().records(key);
                let mut expected = then.clone();
                expected.retain(|key, _| is_told(key) && past.knows(key.as_bytes()));
                let present = root.iter().filter(|entry| is_told(entry.key_text().unwrap()));
                prop_assert_eq!(keys_of(past.entries(Bound::Unbounded, present)), expected, "at {}", revision);
            }
        }
        let (root, other) = (fixture.state.root(), reloaded.state.root());
        prop_assert_eq!((root.digest(), root.key_history().bytes()), (other.digest(), other.key_history().bytes()));
        prop_assert!(image(&root) == image(&other));
    }
}

#[test]
fn a_record_has_the_author_and_the_net_effect_of_its_revision() {
    let mut fixture = Fixture::managed(1 << 20);
    fixture.by("ann", Op::from_command(&set_px("a/k", "1", 10)).unwrap());
    fixture.now_ms += 10;
    fixture.by("bob", Op::from_command(&set("a/k", "2")).unwrap());
    let steps = [set("a/k", "3"), Command::Clear, set("a/other", "4")];
    fixture.by("eve", Op::Exec(steps.iter().map(|step| Op::from_command(step).unwrap()).collect()));
    let expected = [
        (ChangeCause::Cleared, "eve", Some("2")),
        (ChangeCause::Created, "bob", None),
        (ChangeCause::Expired, "", Some("1")),
        (ChangeCause::Created, "ann", None),
    ];
    let expected =
        expected.map(|(cause, user, old)| (cause, user.to_owned(), old.map(|old| old.as_bytes().to_vec())));
    assert_eq!(fixture.changes_of("a/k"), expected);
}

#[test]
fn a_busy_key_drops_its_own_records_whether_they_are_many_or_large() {
    for value_bytes in [1, 20_000] {
        let mut fixture = Fixture::managed(1 << 20);
        fixture.run(&set("a/calm", "1"));
        let before = fixture.revision();
        fixture.run(&set("a/calm", "2"));
        (0..3000).for_each(|_| _ = fixture.outcome(&set("a/busy", &"v".repeat(value_bytes))));
        assert_eq!(fixture.changes_of("a/calm").len(), 2);
        assert!((2..=100).contains(&fixture.changes_of("a/busy").len()));
        let root = fixture.state.root();
        let past = root.key_history().past("a/", At::Revision(before)).unwrap();
        assert_eq!(past.changed["a/calm".as_bytes()].unwrap().value(), b"1");
        assert!(
            matches!(past.check_known(|_| true), Err(Unavailable::Gap(key, _)) if key == "a/busy".into())
        );
    }
}

#[test]
fn old_revisions_go_whole_and_raise_the_floor() {
    let mut fixture = Fixture::managed(1 << 20);
    fixture.run(&mset(&[("a/1", "x"), ("a/2", "x"), ("a/3", "x")]));
    let old = fixture.revision();
    fixture.now_ms += DAY_MS / 2;
    fixture.run(&set("a/1", "y"));
    fixture.now_ms += DAY_MS / 2;
    assert_eq!(fixture.state.root().key_history().first_deadline_ms(), Some(fixture.now_ms));
    fixture.apply(vec![Op::Sweep { limit: 1 }]);
    let root = fixture.state.root();
    assert_eq!((root.key_history().record_count(), root.revision()), (1, old + 1), "it takes no revision");
    assert!(root.key_history().past("a/", At::Revision(old)).is_ok());
    let too_early = root.key_history().past("a/", At::Revision(old - 1));
    assert!(matches!(too_early, Err(Unavailable::Before(floor)) if floor.revision == old));
}

#[test]
fn a_forgotten_value_is_in_no_image_and_no_watch() {
    let mut fixture = Fixture::managed(1 << 20);
    let reader = fixture.state.reader();
    reader.history().set_bytes_max(1 << 20);
    reader.history().set_durable(true);
    let has_leak = |state: &State| {
        image(&state.root().with_history(reader.history())).windows(6).any(|text| text == b"leaked")
    };
    // The second key has no history of its own.
    for key in ["a/k", "b/k"] {
        fixture.run(&set(key, "leaked"));
        fixture.run(&set(key, "new"));
        let replaced = fixture.revision();
        fixture.run(&set("other", "v"));
        assert!(has_leak(&fixture.state));
        fixture.apply(vec![Op::Forget { key: key.into() }]);
        assert!(!has_leak(&fixture.state));
        assert!(reader.history().position_after(replaced - 1).is_err());
        assert!(reader.history().position_after(replaced).is_ok(), "a watch that is up to date goes on");
    }
    assert_eq!(fixture.changes_of("a/k").len(), 2, "who and when stay");
}

#[test]
fn a_plan_fails_after_any_change_that_its_guard_covers() {
    let lock =
        Command::SetLease { key: text("a/new"), lease: 2, value: "l".into(), options: SetOptions::default() };
    // Whether the guards of the prefix, of its history and of the plan's keys still hold.
    for (changes, holds) in [
        (vec![set("b", "2")], [true; 3]),
        (vec![set("a/1", "2")], [false; 3]),
        (vec![set("a/2", "2")], [false, false, true]),
        (vec![del(&["a/2"])], [false, false, true]),
        (vec![del(&["a/2"]), set("a/3", "1")], [false, false, true]),
        (vec![expire("a/2", 100)], [false, false, true]),
        (vec![Command::Clear], [false; 3]),
        (vec![lock], [false; 3]),
    ] {
        for (kind, holds) in holds.into_iter().enumerate() {
            let mut fixture = Fixture::managed(1 << 20);
            fixture.apply(vec![Op::GrantLease { ttl_ms: 1000, owner: "ann" }]);
            fixture.run(&mset(&[("a/1", "1"), ("a/2", "1")]));
            let (prefix, revision) = (std::borrow::Cow::from("a/"), fixture.revision());
            let guards = [
                Guard::Prefix { prefix: prefix.clone(), revision, count: 2 },
                Guard::Recorded { prefix, revision },
                Guard::Keys { revision },
            ];
            changes.iter().for_each(|change| _ = fixture.run(change));
            let write = |key: &'static str, value: Option<&'static [u8]>| KeyWrite {
                key: key.into(),
                value: value.map(Into::into),
                expires_at_ms: None,
            };
            let (before, writes) = (fixture.revision(), vec![write("a/1", None), write("a/new", Some(b"n"))]);
            let outcome = fixture.by("ann", Op::Apply { guard: guards[kind].clone(), writes });
            assert_eq!(outcome, Outcome::Reply(Reply::Bool(holds)), "{changes:?}, guard {kind}");
            assert_eq!(fixture.revision(), before + u64::from(holds));
            assert_eq!(fixture.run(&get("a/new")) == value("n"), holds);
        }
    }
}

#[test]
fn one_revision_above_the_limit_stays_and_evicts_nothing() {
    let mut fixture = Fixture::latest();
    (0..300).for_each(|number| _ = fixture.run(&set(&format!("a/{number}"), "v")));
    fixture.manage("a/", Some(64 << 10));
    let first = fixture.revision();
    for command in [set("a/0", "1"), Command::Clear, set("a/0", "2")] {
        fixture.run(&command);
    }
    let root = fixture.state.root();
    assert!(root.key_history().bytes() > 64 << 10);
    assert_eq!(root.key_history().past("a/", At::Revision(first)).unwrap().changed.len(), 300);
}

#[test]
fn a_part_without_history_leaves_a_gap_for_its_own_keys_only() {
    for rules in [None, Some(1 << 20)] {
        let mut fixture = Fixture::managed(1 << 20);
        fixture.manage("a/n/", Some(0));
        let first = fixture.revision();
        fixture.run(&mset(&[("a/k", "1"), ("a/n/k", "1")]));
        fixture.manage("a/n/", rules);
        let root = fixture.state.root();
        let past = |prefix| root.key_history().past(prefix, At::Revision(first));
        assert!(past("a/k").unwrap().check_known(|_| true).is_ok());
        let whole = past("a/").unwrap();
        assert!(
            matches!(whole.check_known(|_| true), Err(Unavailable::Gap(keys, _)) if keys == "a/n/*".into())
        );
        assert!(whole.knows(b"a/k") && !whole.knows(b"a/n/k"));
        assert!(matches!(past("a/n/"), Err(Unavailable::Before(_))));
    }
}

/// Gives a key a value and a new lease, and returns the lease.
fn set_leased(fixture: &mut Fixture, user: &str, key: &str, value: &str) -> u64 {
    fixture.apply(vec![Op::GrantLease { ttl_ms: 1000, owner: user }]);
    let lease = fixture.revision();
    let value = value.to_owned().into();
    let command = Command::SetLease { key: text(key), lease, value, options: SetOptions::default() };
    fixture.by(user, Op::from_command(&command).unwrap());
    lease
}

#[test]
fn a_lease_hides_no_change_of_a_setting_and_a_registration_fills_no_history() {
    let mut fixture = Fixture::managed(1 << 20);
    fixture.by("ann", Op::from_command(&set("a/k", "ours")).unwrap());
    set_leased(&mut fixture, "eve", "a/k", "theirs");
    fixture.by("ann", Op::from_command(&del(&["a/k"])).unwrap());
    let lease = set_leased(&mut fixture, "eve", "a/k", "again");
    fixture.apply(vec![Op::EndLeases { leases: vec![lease] }]);
    let expected = [
        (ChangeCause::Expired, "", Some("again")),
        (ChangeCause::Created, "eve", None),
        (ChangeCause::Deleted, "ann", Some("theirs")),
        (ChangeCause::Updated, "eve", Some("ours")),
        (ChangeCause::Created, "ann", None),
    ];
    let expected =
        expected.map(|(cause, user, old)| (cause, user.to_owned(), old.map(|old| old.as_bytes().to_vec())));
    assert_eq!(fixture.changes_of("a/k"), expected);

    set_leased(&mut fixture, "eve", "a/hosts/1", "10.0.0.1");
    assert_eq!(fixture.run(&get("a/hosts/1")), value("10.0.0.1"));
    assert_eq!(fixture.changes_of("a/hosts/1"), []);
}

#[test]
fn a_lock_that_passes_on_has_its_new_holder_as_author() {
    let mut fixture = Fixture::managed(1 << 20);
    fixture.run(&set("a/lock", "plain"));
    let first = set_leased(&mut fixture, "ann", "a/lock", "1");
    fixture.apply(vec![Op::GrantLease { ttl_ms: 1000, owner: "bob" }]);
    fixture.apply(vec![Op::Lock { key: "a/lock", lease: fixture.revision(), value: b"2" }]);
    fixture.by("ann", Op::Unlock { key: "a/lock", lease: first });
    let authors: Vec<_> = fixture.changes_of("a/lock").into_iter().map(|(_, user, _)| user).collect();
    assert_eq!(authors[..2], ["bob", "ann"]);
}

/// Writes `count` keys under `a/pages/` at one revision.
fn write_pages(fixture: &mut Fixture, count: usize, value_bytes: usize) {
    let pair = |number| (format!("a/pages/{number}").into(), "v".repeat(value_bytes).into());
    fixture.run(&Command::MSet { pairs: (0..count).map(pair).collect() });
}

#[test]
fn a_revision_that_is_too_large_leaves_the_history_of_other_keys() {
    let delete = Command::DelRange { pattern: text("a/pages/*"), limit: 0 };
    // The records of the second revision do not fit even without values.
    for (count, value_bytes, is_recorded) in [(20, 50_000, true), (2000, 1, false)] {
        for command in [&delete, &Command::Clear] {
            let mut fixture = Fixture::latest();
            write_pages(&mut fixture, count, value_bytes);
            fixture.manage("a/", Some(64 << 10));
            fixture.run(&set("a/pool", "10"));
            let before = fixture.revision();
            fixture.by("ann", Op::from_command(command).unwrap());
            assert_eq!(fixture.changes_of("a/pool").last().unwrap().0, ChangeCause::Created);
            assert_eq!(fixture.changes_of("a/pages/0").len(), usize::from(is_recorded));
            let root = fixture.state.root();
            let past = root.key_history().past("a/", At::Revision(before));
            assert!(past.and_then(|past| past.check_known(|_| true)).is_err(), "the old values are gone");
            assert_eq!(StateView::decode(&*image(&root)).unwrap().digest(), root.digest());
        }
    }
}

#[test]
fn a_second_large_revision_takes_only_the_values_of_the_first() {
    let mut fixture = Fixture::managed(64 << 10);
    fixture.run(&set("a/pool", "10"));
    write_pages(&mut fixture, 40, 2000);
    write_pages(&mut fixture, 40, 2001);
    assert_eq!(fixture.changes_of("a/pool").len(), 1);
    let root = fixture.state.root();
    let erased: Vec<_> = root.key_history().of_key(b"a/pages/0").map(|record| record.is_erased()).collect();
    assert_eq!(erased, [false, true]);
}

#[test]
fn large_revisions_of_small_keys_take_only_the_room_of_each_other() {
    // Without their values, the first are still large, and the second are not.
    for (count, value_bytes) in [(300, 1), (70, 400)] {
        let mut fixture = Fixture::managed(64 << 10);
        fixture.run(&set("a/pool", "10"));
        let before = fixture.revision();
        fixture.run(&set("a/pool", "20"));
        for _ in 0..4 {
            write_pages(&mut fixture, count, value_bytes);
            fixture.run(&Command::DelRange { pattern: text("a/pages/*"), limit: 0 });
        }
        assert_eq!(fixture.changes_of("a/pool").len(), 2);
        let root = fixture.state.root();
        let history = root.key_history();
        assert!(!history.of_key(b"a/pages/0").next().unwrap().is_erased(), "the last one can be undone");
        let past = history.past("a/", At::Revision(before)).unwrap();
        assert_eq!(past.changed["a/pool".as_bytes()].unwrap().value(), b"10");
        assert!(past.gaps(|_| true).any(|(_, keys)| keys == "a/pages/*".into()));
        assert!(history.past("a/pool", At::Revision(before)).unwrap().check_known(|_| true).is_ok());
        assert_eq!(StateView::decode(&*image(&root)).unwrap().digest(), root.digest());
    }
}

#[test]
fn a_lease_that_the_leader_ends_with_a_message_has_not_expired() {
    let mut fixture = Fixture::managed(1 << 20);
    fixture.run(&set("a/k", "plain"));
    let lease = set_leased(&mut fixture, "eve", "a/k", "leased");
    fixture.by("", Op::EndLeases { leases: vec![lease] });
    assert_eq!(fixture.changes_of("a/k")[0].0, ChangeCause::Deleted);
}

#[test]
fn one_author_pushes_out_only_its_own_changes() {
    for (level, value_len) in [(4, 5000), (5, 5000), (5, 1)] {
        let mut fixture = Fixture::activated(FeatureLevel::new(level));
        fixture.manage("a/", Some(64 << 10));
        let write = |fixture: &mut Fixture, user, key: &str, value: &str| {
            fixture.by(user, Op::from_command(&set(key, value)).unwrap());
        };
        write(&mut fixture, "ann", "a/db/host", "old");
        let then = At::Revision(fixture.revision());
        write(&mut fixture, "ann", "a/db/host", "new");
        for number in 0..400 {
            write(&mut fixture, "eve", &format!("a/cart/{}", number * 7919 % 1000), &"v".repeat(value_len));
            if number % 100 == 99 {
                write(&mut fixture, "bob", "a/db/pool", "1");
                let before = fixture.state.root().digest();
                fixture =
                    Fixture::from_view(StateView::decode(&mut &image(&fixture.state.root())[..]).unwrap());
                assert_eq!(fixture.state.root().digest(), before);
            }
        }
        let root = fixture.state.root();
        let history = root.key_history();
        assert!(history.bytes() < 72 << 10);
        if level == 4 {
            assert_eq!(fixture.changes_of("a/db/host"), []);
            continue;
        }
        assert_eq!((fixture.changes_of("a/db/host").len(), fixture.changes_of("a/db/pool").len()), (2, 4));
        let past = history.past("a/db/", then).unwrap();
        assert_eq!(past.check_known(|_| true), Ok(()));
        assert_eq!(past.changed["a/db/host".as_bytes()].map(Entry::value), Some(&b"old"[..]));
        let is_known = history.past("a/cart/", then).is_ok_and(|past| past.check_known(|_| true).is_ok());
        assert!(!is_known, "the history admits what it has lost");
    }
}
