//! Restores that are too large for one log entry.

use std::borrow::Cow;

use super::*;
use crate::op::import::{ImportedLease, ImportedLeases};

fn entry(key: &'static str, expires_at_ms: Option<u64>) -> RestoreEntry<'static> {
    RestoreEntry { key: key.into(), value: b"restored"[..].into(), expires_at_ms, version: 3 }
}

fn part<'a>(restore: u64, part: u32, entries: Vec<RestoreEntry<'a>>) -> Op<'a> {
    Op::RestorePart { restore, part, entries, remaining: 0 }
}

fn commit(restore: u64, parts: u32) -> Op<'static> {
    Op::RestoreCommit { restore, parts }
}

const INTERRUPTED: Outcome = Outcome::Failed(ApplyError::RestoreInterrupted);

fn counted(count: u64) -> Outcome {
    Outcome::Reply(Reply::Count(count))
}

#[test]
fn nothing_changes_before_the_last_part_and_everything_with_it() {
    let mut fixture = Fixture::new();
    fixture.run(&set("old", "1"));
    let (over, soon) = (fixture.now_ms, fixture.now_ms + 1);
    let entries = vec![entry("a", None), entry("over", Some(over))];
    assert_eq!(fixture.apply(vec![part(1, 0, entries)]), [counted(1)]);
    let entries = vec![entry("a", None), entry("soon", Some(soon)), entry("z", Some(soon + 1))];
    assert_eq!(fixture.apply(vec![part(1, 1, entries)]), [counted(4)]);
    assert_eq!(fixture.run(&Command::Count), Reply::Count(1));
    fixture.run(&set("old", "2"));
    fixture.now_ms = soon;
    assert_eq!(fixture.apply(vec![commit(1, 2)]), [counted(4)]);
    assert_eq!(fixture.run(&Command::Count), Reply::Count(2));
    assert_eq!(fixture.run(&get("old")), Reply::NotFound);
    assert_eq!((fixture.run(&get("a")), fixture.version("a")), (value("restored"), Some(3)));
    assert_eq!(fixture.apply(vec![commit(1, 2)]), [INTERRUPTED]);
    assert_eq!(fixture.apply(vec![Op::Sweep { limit: 9 }]), [counted(1)]);
}

#[test]
fn a_restore_with_missing_parts_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.run(&set("old", "1"));
    let outcomes = fixture.apply(vec![
        commit(1, 0),
        part(1, 1, vec![]),
        part(1, 0, vec![entry("a", None)]),
        part(1, 2, vec![]),
        part(2, 1, vec![]),
        commit(1, 2),
        commit(2, 1),
        // Another restore takes the place of this one.
        part(2, 0, vec![entry("b", None)]),
        commit(1, 1),
        commit(2, 1),
    ]);
    let expected = [
        INTERRUPTED,
        INTERRUPTED,
        counted(1),
        INTERRUPTED,
        INTERRUPTED,
        INTERRUPTED,
        INTERRUPTED,
        counted(1),
        INTERRUPTED,
        counted(1),
    ];
    assert_eq!(outcomes, expected);
    assert_eq!(fixture.run(&Command::List), {
        let name = text("b");
        Reply::Entries(vec![vaylix_proto::NamedValue { name, value: "restored".into() }])
    });
}

#[test]
fn an_idle_restore_is_discarded() {
    let mut fixture = Fixture::new();
    fixture.apply(vec![part(1, 0, vec![entry("a", None)])]);
    fixture.now_ms += 10 * 60 * 1000;
    assert_eq!(fixture.apply(vec![part(1, 1, vec![])]), [counted(1)]);
    fixture.now_ms += 10 * 60 * 1000 + 1;
    assert_eq!(fixture.apply(vec![commit(1, 2)]), [INTERRUPTED]);
}

#[test]
fn an_import_takes_no_id_of_a_native_lease_and_its_keys_end_with_their_leases() {
    let mut fixture = Fixture::latest();
    let granted = fixture.apply(vec![Op::GrantLease { ttl_ms: 5000, owner: "ann" }]);
    let [Outcome::Reply(Reply::Count(native))] = granted[..] else { panic!("{granted:?}") };
    let import = |id: u64| {
        let id = id.try_into().unwrap();
        let leases = vec![ImportedLease { id, ttl_ms: 5000, owner: "bob".to_owned() }];
        let leases = Cow::Owned(ImportedLeases { leases, keys: vec![("a".into(), id), ("gone".into(), id)] });
        vec![Op::ImportCommit { restore: 1, parts: 1, leases }]
    };
    fixture.apply(vec![part(1, 0, vec![entry("a", None), entry("b", None)])]);
    assert_eq!(fixture.apply(import(native)), [Outcome::Failed(ApplyError::LeaseExists { lease: native })]);
    assert_eq!(fixture.run(&Command::Count), Reply::Count(0));
    assert_eq!(fixture.apply(import(77)), [counted(2)]);
    assert_eq!(fixture.version("a"), Some(3));
    fixture.apply(vec![Op::EndLeases { leases: vec![77] }]);
    assert_eq!((fixture.run(&get("a")), fixture.run(&get("b"))), (Reply::NotFound, value("restored")));
}
