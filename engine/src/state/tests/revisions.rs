//! Revisions: each change has one, and they never repeat or decrease.

use proptest::collection::vec;
use proptest::prelude::*;

use super::digest::{Other, other};
use super::model::{history, op};
use super::*;

impl Fixture {
    /// The revisions at which a key was created and last modified.
    #[track_caller]
    fn revisions(&self, key: &str) -> (u64, u64) {
        let record = self.state.reader().record(key, self.now_ms).expect("the key exists");
        (record.created, record.modified)
    }

    /// By how much a command raises the revision.
    fn raises(&mut self, command: &Command) -> u64 {
        let before = self.state.root().revision();
        self.run(command);
        self.state.root().revision() - before
    }
}

#[test]
fn a_change_takes_one_revision_and_nothing_else_takes_any() {
    let mut fixture = Fixture::latest();
    assert_eq!(fixture.state.root().revision(), 1, "the first revision is that of the empty state");
    for (command, revisions) in [
        (set("a", "1"), 1),
        (set("a", "1"), 1),
        (set_with("a", "2", when(Condition::IfMissing)), 0),
        (get("a"), 0),
        (mset(&[("a", "1"), ("b", "2"), ("c", "3")]), 1),
        (del(&["none"]), 0),
        (del(&["b", "c", "none"]), 1),
        (Command::Persist { key: text("a") }, 0),
        (Command::Expire { key: text("a"), seconds: 9 }, 1),
        (Command::Rename { source: text("a"), destination: text("a") }, 0),
        (Command::Rename { source: text("a"), destination: text("b") }, 1),
        (Command::Clear, 1),
        (Command::Clear, 0),
    ] {
        assert_eq!(fixture.raises(&command), revisions, "{command:?}");
    }
    let before = fixture.state.root().revision();
    fixture.exec(&[set("a", "1"), set("b", "1"), incr("a")]);
    assert_eq!(fixture.state.root().revision(), before + 1);
    fixture.exec(&[set("a", "text"), incr("a")]);
    assert_eq!(fixture.state.root().revision(), before + 1, "a transaction that fails changes nothing");
}

#[test]
fn a_key_knows_when_it_was_created_and_modified() {
    let mut fixture = Fixture::latest();
    fixture.run(&set("a", "1"));
    fixture.run(&set("b", "1"));
    fixture.run(&incr("a"));
    assert_eq!((fixture.revisions("a"), fixture.revisions("b")), ((2, 4), (3, 3)));
    fixture.run(&Command::Expire { key: text("b"), seconds: 9 });
    assert_eq!(fixture.revisions("b"), (3, 5));
    fixture.run(&del(&["a"]));
    fixture.run(&set("a", "1"));
    assert_eq!(fixture.revisions("a"), (7, 7), "another life of the key");
    fixture.run(&Command::Rename { source: text("a"), destination: text("b") });
    assert_eq!(fixture.revisions("b"), (3, 8), "renaming writes the destination");
}

#[test]
fn the_end_of_an_expired_key_has_a_revision_before_the_write_that_replaces_it() {
    let mut fixture = Fixture::latest();
    fixture.run(&set_px("a", "1", 5));
    fixture.now_ms += 5;
    fixture.apply(vec![]);
    assert_eq!(fixture.raises(&get("a")), 0);
    assert_eq!(fixture.raises(&set("a", "2")), 2);
    assert_eq!(fixture.revisions("a"), (4, 4));
    // It has ended even if the write fails.
    fixture.run(&set_px("a", "1", 5));
    fixture.now_ms += 5;
    fixture.apply(vec![]);
    fixture.exec(&[set("a", "text"), incr("a")]);
    assert_eq!((fixture.state.root().revision(), fixture.state.root().len()), (6, 0));
    assert_eq!(fixture.state.reader().record("a", 0).map(|record| record.modified), None);
}

#[test]
fn a_condition_on_the_revision_never_matches_another_life_of_a_key() {
    let mut fixture = Fixture::latest();
    assert_eq!(fixture.run(&set_if("a", "1", 1)), Reply::Bool(false));
    assert_eq!(fixture.run(&set_if("a", "1", 0)), Reply::Bool(true), "0: there is no such key");
    assert_eq!(fixture.run(&set_if("a", "1", 0)), Reply::Bool(false));
    let (_, first) = fixture.revisions("a");
    fixture.run(&del(&["a"]));
    fixture.run(&set("a", "1"));
    assert_eq!(fixture.run(&set_if("a", "2", first)), Reply::Bool(false));
    let (_, second) = fixture.revisions("a");
    assert_eq!(fixture.run(&set_if("a", "2", second)), Reply::Bool(true));
    let delete = |revision| Command::DelIf { key: text("a"), revision };
    for stale in [0, first, second] {
        assert_eq!(fixture.run(&delete(stale)), Reply::Bool(false));
    }
    let (_, third) = fixture.revisions("a");
    assert_eq!(fixture.run(&delete(third)), Reply::Bool(true));
    assert_eq!(fixture.run(&delete(third)), Reply::Bool(false));
}

#[test]
fn a_restore_gives_all_keys_a_revision_beyond_the_abandoned_ones() {
    let entries = |key: &'static str| {
        vec![RestoreEntry { key: key.into(), value: b"v"[..].into(), expires_at_ms: None, version: 3 }]
    };
    let mut fixture = Fixture::activated(FeatureLevel::IDENTITY);
    fixture.run(&set("old", "1"));
    fixture.apply(vec![Op::Restore { entries: entries("a") }]);
    let restored = fixture.now_ms;
    assert_eq!((fixture.state.root().revision(), fixture.revisions("a")), (restored, (restored, restored)));
    fixture.run(&incr("n"));
    fixture.run(&Command::Expire { key: text("a"), seconds: 9 });
    assert_eq!((fixture.revisions("n").0, fixture.revisions("a")), (restored + 1, (restored, restored + 2)));
    // In parts, and within the same millisecond.
    fixture.apply(vec![
        Op::RestorePart { restore: 1, part: 0, entries: entries("b"), remaining: 0 },
        Op::RestoreCommit { restore: 1, parts: 1 },
    ]);
    assert_eq!(fixture.revisions("b"), (restored + 3, restored + 3));
}

#[test]
fn restored_keys_are_created_in_the_order_of_their_entries_from_level_eight_on() {
    let entries = |keys: &[&'static str]| {
        let entry = |key: &&'static str| RestoreEntry {
            key: (*key).into(),
            value: b"1"[..].into(),
            expires_at_ms: (*key == "expired").then_some(1),
            version: 1,
        };
        keys.iter().map(entry).collect()
    };
    let mut fixture = Fixture::activated(FeatureLevel::CREATION_ORDER);
    fixture.apply(vec![Op::Restore { entries: entries(&["z", "a"]) }]);
    let first = fixture.now_ms;
    assert_eq!([fixture.revisions("z"), fixture.revisions("a")], [(first - 2, first), (first - 1, first)]);

    // In parts, with a snapshot between them. The clock has not moved, and still no revision is used twice.
    let part =
        |part, keys, remaining| Op::RestorePart { restore: 1, part, entries: entries(keys), remaining };
    fixture.apply(vec![part(0, &["c", "expired"], 4)]);
    let mut fixture = fixture.reloaded();
    fixture.apply(vec![part(1, &["a", "b"], 2), Op::RestoreCommit { restore: 1, parts: 2 }]);
    let mut fixture = fixture.reloaded();
    let second = first + 5;
    assert_eq!(
        ["c", "a", "b"].map(|key| fixture.revisions(key)),
        [(first + 1, second), (first + 3, second), (first + 4, second)]
    );

    fixture.run(&incr("c"));
    fixture.run(&Command::Expire { key: text("a"), seconds: 9 });
    assert_eq!(
        ["c", "a"].map(|key| fixture.reloaded().revisions(key)),
        [(first + 1, second + 1), (first + 3, second + 2)]
    );
}

#[test]
fn a_jump_has_fourteen_digits_from_level_five_on_unless_an_earlier_one_had_more() {
    const YEAR_2027_MS: u64 = 1_798_761_600_000;
    const YEAR_2050_MS: u64 = 2_524_608_000_000;
    let jump = |fixture: &mut Fixture, now_ms| {
        fixture.now_ms = now_ms;
        fixture.apply(vec![Op::Restore { entries: Vec::new() }]);
        fixture.state.root().revision()
    };
    let mut fixture = Fixture::latest();
    let first = jump(&mut fixture, YEAR_2027_MS);
    assert_eq!(first, 22_092_480_000_000);
    assert_eq!(jump(&mut fixture, YEAR_2027_MS + 1000), first + 100_000);
    assert!(jump(&mut fixture, YEAR_2050_MS) < 10_u64.pow(14));

    let mut upgraded = Fixture::new();
    upgraded.apply(vec![Op::Activate { level: 4 }]);
    assert_eq!(jump(&mut upgraded, YEAR_2027_MS), YEAR_2027_MS * 1024);
    upgraded.apply(vec![Op::Activate { level: 5 }]);
    assert_eq!(jump(&mut upgraded, YEAR_2050_MS), YEAR_2050_MS * 1024);
}

#[test]
fn keys_from_before_the_feature_have_a_revision_from_its_activation_on() {
    let mut fixture = Fixture::new();
    fixture.run(&set("a", "1"));
    assert_eq!((fixture.state.root().revision(), fixture.revisions("a")), (0, (0, 0)));
    fixture.apply(vec![Op::Mark]);
    let mark = fixture.state.root().mark().unwrap();
    fixture.apply(vec![Op::Activate { level: 1 }]);
    let base = fixture.now_ms * 1024;
    assert_eq!((fixture.state.root().revision(), fixture.revisions("a")), (base, (base, base)));
    assert_eq!(fixture.run(&set_if("a", "2", base)), Reply::Bool(true));
    assert_eq!(fixture.revisions("a"), (base, base + 1));
    // A check of an earlier checkpoint still compares.
    let check = Op::Check { at: mark.at.get(), digest: mark.digest.as_bytes() };
    assert_eq!(fixture.apply(vec![check]), [Outcome::Reply(Reply::Bool(true))]);
    fixture.apply(vec![Op::Activate { level: 1 }]);
    assert_eq!(fixture.state.root().revision(), base + 1, "only the first activation counts");
}

proptest! {
    #![proptest_config(crate::random::cases(200))]

    #[test]
    fn revisions_never_repeat_or_decrease(
        history in history(),
        others in vec(other(), 25),
        activated_after in 0..5_usize,
    ) {
        let mut fixture = Fixture::new();
        let mut last = 0;
        for (at, ((passed, events), other)) in history.iter().zip(&others).enumerate() {
            fixture.now_ms = fixture.now_ms.saturating_add_signed(*passed);
            if at == activated_after {
                fixture.apply(vec![Op::Activate { level: 1 }]);
            }
            for op in events.iter().map(op).chain([Other::op(other, fixture.state.access_revision())]) {
                let before = fixture.state.root();
                fixture.apply(vec![op.clone()]);
                let after = fixture.state.root();
                prop_assert!(after.revision() >= last, "{op:?}");
                prop_assert_eq!(fixture.state.revisions(), &[after.revision()]);
                let has_changed = before.len() != after.len()
                    || before.iter().zip(after.iter()).any(|(one, other)| !same(one, other));
                if after.feature_level() > FeatureLevel::BASE && has_changed {
                    prop_assert!(after.revision() > last, "{op:?} changed a key");
                }
                last = after.revision();
                for entry in after.iter() {
                    let record = fixture.state.reader().record(entry.key_text().unwrap(), 0);
                    let Some(record) = record else { continue };
                    prop_assert!(record.created <= record.modified && record.modified <= last);
                    let is_new = before.get(entry.key_text().unwrap(), 0).is_none_or(|held| !same(held, entry));
                    if is_new && after.feature_level() > FeatureLevel::BASE {
                        prop_assert_eq!(record.modified, last, "{:?} modified {}", op, entry.key_text().unwrap());
                    }
                }
            }
        }
    }
}

fn same(one: &Entry, other: &Entry) -> bool {
    (one.key_bytes(), one.value(), one.version(), one.expires_at_ms())
        == (other.key_bytes(), other.value(), other.version(), other.expires_at_ms())
}
