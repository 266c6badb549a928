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
    let lease = fixture.state.shared.index.find("a", 0, |found, _| found?.lease());
    assert_eq!(lease.map(u64::from), Some(77));
    fixture.apply(vec![Op::EndLeases { leases: vec![77] }]);
    assert_eq!((fixture.run(&get("a")), fixture.run(&get("b"))), (Reply::NotFound, value("restored")));
}

#[test]
fn point_reads_find_exactly_the_restored_keys_whatever_came_between_the_parts() {
    let numbered = |numbers: std::ops::Range<u64>| -> Vec<_> {
        numbers.map(|number| RestoreEntry { key: format!("k{number}").into(), ..entry("", None) }).collect()
    };
    let interruptions: [fn(&mut Fixture); 4] = [
        |_| {},
        |fixture| *fixture = Fixture::from_view(fixture.state.root()),
        |fixture| fixture.state.replace(fixture.state.root()),
        |fixture| _ = fixture.apply(vec![Op::Clear, Op::Restore { entries: vec![entry("inline", None)] }]),
    ];
    for interrupt in interruptions {
        let mut fixture = Fixture::latest();
        fixture.run(&set("old", "1"));
        fixture.apply(vec![part(1, 0, vec![entry("abandoned", None)])]);
        fixture.apply(vec![Op::RestorePart {
            restore: 2,
            part: 0,
            entries: numbered(0..3000),
            remaining: 6001,
        }]);
        interrupt(&mut fixture);
        let mut entries = numbered(3000..6000);
        entries.push(RestoreEntry { value: b"again"[..].into(), ..entry("k7", None) });
        fixture.apply(vec![Op::RestorePart { restore: 2, part: 1, entries, remaining: 3001 }]);
        assert_eq!(fixture.run(&get("k1")), Reply::NotFound);

        assert_eq!(fixture.apply(vec![commit(2, 2)]), [counted(6001)]);
        for gone in ["old", "abandoned", "inline"] {
            assert_eq!(fixture.run(&get(gone)), Reply::NotFound);
        }
        assert_eq!(fixture.run(&get("k7")), value("again"));
        let root = fixture.state.root();
        for entry in root.iter() {
            fixture.state.shared.index.find(entry.key_bytes(), 0, |found, base_revision| {
                assert_eq!(found.map(Entry::attributes), Some(entry.attributes()));
                assert_eq!(base_revision, root.base_revision());
            });
        }
    }
}

#[test]
fn the_revision_of_a_restore_counts_only_the_ages_of_keys_that_remain() {
    for (keys, age_max) in [(["a", "b", "c"], 3), (["a", "b", "b"], 3), (["a", "b", "a"], 2), (["a"; 3], 1)] {
        let mut fixture = Fixture::latest();
        // Beyond the clock, so that the ages decide the revision.
        let before = 2 * fixture.now_ms;
        fixture.apply(vec![Op::RaiseRevision { to: before }]);
        let entries = keys.map(|key| entry(key, None)).into();
        fixture.apply(vec![Op::RestorePart { restore: 1, part: 0, entries, remaining: 3 }, commit(1, 1)]);
        assert_eq!(fixture.state.root().revision(), before + age_max + 1, "{keys:?}");
    }
}
