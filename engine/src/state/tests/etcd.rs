//! etcd's data model. `tests/etcd` compares its answers with etcd's; here is what only Vaylix has.

use std::borrow::Cow;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::etcd::{
    Answer, Change, Compare, Content, KeyValue, Operand, Put, Range, Refusal, Sort, Span, Step, Txn, Write,
};
use crate::key::Key;
use crate::op::Relation;
use crate::state::budget::{COMPARED_BYTES_PER_KEY, KEYS_EXAMINED_MAX};

fn span(key: &str, end: &str) -> Span {
    Span { key: key.to_owned().into(), end: end.to_owned().into() }
}

pub(super) fn put(key: &str, value: &str, lease: u64) -> Step {
    let value = Some(value.to_owned().into());
    Step::Put(Put { key: key.into(), value, lease: Some(lease), returns_previous: false })
}

fn erase(key: &str, end: &str) -> Step {
    Step::Delete { span: span(key, end), returns_previous: false }
}

fn recording() -> Fixture {
    let fixture = Fixture::latest();
    fixture.state.reader().history().set_bytes_max(1 << 20);
    fixture.state.reader().history().set_durable(true);
    fixture
}

pub(super) fn change(fixture: &mut Fixture, user: &str, change: Change) -> Result<Answer, Refusal> {
    let write = Cow::Owned(Write { user: user.into(), change });
    match fixture.apply(vec![Op::Etcd(write)]).remove(0) {
        Outcome::Etcd(result) => *result,
        other => panic!("{other:?}"),
    }
}

pub(super) fn steps(fixture: &mut Fixture, success: Vec<Step>) -> Result<Answer, Refusal> {
    change(fixture, "ann", Change::Txn(Txn { success, ..Txn::default() }))
}

fn keys_at(state: &State, revision: u64) -> Result<Vec<KeyValue>, EtcdError> {
    let range = Step::Range(Range { span: span("\0", "\0"), revision, ..Range::default() });
    match state.root().read_etcd(&Txn::of(range), state.reader().history(), &mut ample())? {
        Answer::Txn { mut answers, .. } => match answers.remove(0) {
            Answer::Range { keys, .. } => Ok(keys),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

/// The same, read in parts of one or two keys.
fn keys_in_parts(state: &State, revision: u64) -> Vec<KeyValue> {
    let mut rest = Range { span: Span::all(), revision, ..Range::default() };
    let mut keys = Vec::new();
    loop {
        let part = state.root().first_of_range(&rest, state.reader().history(), 300).unwrap();
        let Some(last) = part.last() else { return keys };
        assert!(part.len() <= 2, "{part:?}");
        rest.span.key = [&last.key[..], &[0]].concat().into();
        keys.extend(part);
    }
}

/// Another node that has installed a snapshot of this state.
fn installed(state: &State) -> State {
    let mut image = Vec::new();
    state.root().with_history(state.reader().history()).encode(&mut image).unwrap();
    let mut other = recording().state;
    other.replace(StateView::decode(&image[..]).unwrap());
    other
}

#[test]
fn a_transaction_that_is_refused_changes_nothing() {
    let mut fixture = recording();
    change(&mut fixture, "bob", Change::Grant { id: 7, ttl_ms: 5000 }).unwrap();
    let before = fixture.state.root().revision();
    for (lease, refusal) in [(7, Refusal::ForeignLease), (8, Refusal::LeaseNotFound)] {
        assert_eq!(steps(&mut fixture, vec![put("a", "1", 0), put("b", "2", lease)]), Err(refusal));
    }
    assert_eq!((fixture.state.root().revision(), fixture.state.root().len()), (before, 0));
}

#[test]
fn the_end_of_a_grant_spares_a_later_lease_with_the_same_id() {
    let mut fixture = recording();
    let grant = Change::Grant { id: u64::MAX, ttl_ms: 5000 };
    change(&mut fixture, "ann", grant.clone()).unwrap();
    let first = fixture.state.root().revision();
    assert_eq!(change(&mut fixture, "ann", grant.clone()), Err(Refusal::LeaseExists));
    change(&mut fixture, "ann", Change::Revoke { id: u64::MAX, of_any_user: false }).unwrap();
    change(&mut fixture, "ann", grant).unwrap();
    let second = fixture.state.root().revision();
    steps(&mut fixture, vec![put("a", "1", u64::MAX)]).unwrap();
    for (granted, keys_left) in [(first, 1), (second, 0)] {
        fixture.apply(vec![Op::EndGrants { grants: vec![granted] }]);
        assert_eq!(fixture.state.root().len(), keys_left);
    }
}

#[test]
fn a_lease_without_a_chosen_id_does_not_replace_one_with_it() {
    let mut fixture = recording();
    let taken = fixture.state.root().revision() + 2;
    change(&mut fixture, "ann", Change::Grant { id: taken, ttl_ms: 5000 }).unwrap();
    let granted = fixture.apply(vec![Op::GrantLease { ttl_ms: 9000, owner: "bob" }]).remove(0);
    assert_eq!(granted, Outcome::Reply(Reply::Count(taken + 1)));
    assert_eq!(&*installed(&fixture.state).reader().lease(taken).unwrap().owner, "ann");
}

#[test]
fn a_put_keeps_the_revision_of_the_creation_unless_it_takes_a_native_lock() {
    let mut fixture = recording();
    let created = |fixture: &Fixture| keys_at(&fixture.state, 0).unwrap()[0].created;
    let native = fixture.state.root().revision() + 1;
    fixture.apply(vec![
        Op::GrantLease { ttl_ms: 9000, owner: "ann" },
        Op::Lock { key: "a", lease: native, value: b"" },
    ]);
    let token = created(&fixture);
    let chosen = fixture.state.root().revision() + 1;
    change(&mut fixture, "ann", Change::Grant { id: chosen, ttl_ms: 5000 }).unwrap();
    let Ok(Answer::Lease { id, .. }) = change(&mut fixture, "ann", Change::Grant { id: 0, ttl_ms: 5000 })
    else {
        panic!("no lease");
    };
    let tokens = [native, chosen, id, 0].map(|lease| {
        steps(&mut fixture, vec![put("a", "", lease)]).unwrap();
        created(&fixture)
    });
    assert!(tokens[0] == token && tokens[1] > token && tokens[1..] == [tokens[1]; 3], "{tokens:?}");
}

#[test]
fn a_put_does_not_bring_an_expired_value_back() {
    let mut fixture = recording();
    fixture.run(&set_px("a", "secret", 10));
    fixture.now_ms += 20;
    let keeping = Step::Put(Put { key: "a".into(), value: None, lease: Some(0), returns_previous: false });
    assert_eq!(steps(&mut fixture, vec![keeping]), Err(Refusal::KeyNotFound));
}

#[test]
fn a_snapshot_gets_each_key_once_in_the_order_of_revisions_and_the_last_deletions() {
    let mut fixture = recording();
    for round in 0..20 {
        let puts = (0..3).map(|step| put(&format!("k{}", (round * 7 + step * 11) % 37), "v", 0));
        steps(&mut fixture, puts.collect()).unwrap();
    }
    assert!(fixture.state.root().last_deleted(fixture.state.reader().history()).is_empty());
    steps(&mut fixture, vec![erase("k7", "k8"), put("a", "v", 0), erase("k0", "")]).unwrap();
    let root = fixture.state.root();
    let deleted = root.last_deleted(fixture.state.reader().history());
    assert_eq!(deleted.iter().map(Entry::key_bytes).collect::<Vec<_>>(), [b"k0", b"k7"]);

    // Each revision has keys in several leaves, and some in the same one.
    for round in 0..100 {
        let puts = (0..12)
            .map(|step| put(&format!("m{:03}", (round * 37 + step / 2 * 101 + step % 2) % 701), "v", 0));
        steps(&mut fixture, puts.collect()).unwrap();
    }
    for root in [StateView::default(), root, fixture.state.root()] {
        let mut expected: Vec<_> = root.iter().collect();
        expected.sort_by_key(|entry| root.revisions_of(entry).1);
        assert_eq!(root.iter_by_revision().collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_history_that_does_not_lead_to_the_keys_is_left_out() {
    let mut fixture = recording();
    for key in ["a", "a", "a", "b"] {
        steps(&mut fixture, vec![put(key, "1", 0)]).unwrap();
    }
    let is_kept_without = |missing| {
        let mut view = fixture.state.root().with_history(fixture.state.reader().history());
        std::sync::Arc::make_mut(view.past.as_mut().unwrap()).events.remove(missing);
        let mut image = Vec::new();
        view.encode(&mut image).unwrap();
        StateView::decode(&image[..]).unwrap().past.is_some()
    };
    assert_eq!([1, 2, usize::MAX].map(is_kept_without), [false, false, true]);
}

#[test]
fn a_compaction_travels_with_a_snapshot() {
    let mut fixture = recording();
    let mut revisions = Vec::new();
    for value in ["1", "2", "3"] {
        steps(&mut fixture, vec![put("a", value, 0)]).unwrap();
        revisions.push(fixture.state.root().revision());
    }
    change(&mut fixture, "ann", Change::Compact(revisions[1].cast_signed())).unwrap();
    let other = installed(&fixture.state);
    assert_eq!(keys_at(&other, revisions[0]), Err(Refusal::Compacted.into()));
    assert_eq!(keys_at(&other, revisions[1]).unwrap()[0].value, "2");
}

proptest! {
    #[test]
    fn each_revision_reads_as_it_did_or_is_compacted(
        changes in vec((0..7_u8, "[a-d]", "[0-9]{0,40}"), 1..60),
        is_small in any::<bool>(),
    ) {
        let mut fixture = recording();
        if is_small {
            fixture.state.reader().history().set_bytes_max(2000);
        }
        let mut seen = Vec::new();
        let mut hashes = std::collections::BTreeMap::new();
        for (kind, key, value) in &changes {
            let outcome = match kind {
                0 => steps(&mut fixture, vec![put(key, value, 0), put("e", value, 0)]),
                1 => steps(&mut fixture, vec![put(key, value, 9)]),
                2 => steps(&mut fixture, vec![erase(key, "\0")]),
                3 => change(&mut fixture, "ann", Change::Grant { id: 9, ttl_ms: 5000 }),
                4 => change(&mut fixture, "ann", Change::Revoke { id: 9, of_any_user: false }),
                native => {
                    fixture.outcome(&if *native == 5 { set(key, value) } else { rename(key, "b") });
                    Ok(Answer::Done)
                }
            };
            prop_assert!(matches!(outcome, Ok(_) | Err(Refusal::LeaseNotFound | Refusal::LeaseExists)));
            let root = fixture.state.root();
            seen.push((root.revision(), keys_at(&fixture.state, 0).unwrap()));
            hashes.insert(root.revision(), root.hash_of_keys(root.revision(), fixture.state.reader().history()).unwrap());
        }
        for pair in seen.windows(2) {
            prop_assert_eq!(hashes[&pair[0].0] == hashes[&pair[1].0], pair[0].1 == pair[1].1);
        }
        let other = installed(&fixture.state);
        for (revision, keys) in seen {
            for state in [&fixture.state, &other] {
                match keys_at(state, revision) {
                    Err(error) if is_small => prop_assert_eq!(error, Refusal::Compacted.into()),
                    read => {
                        prop_assert_eq!(read.as_ref(), Ok(&keys), "at {}", revision);
                        prop_assert_eq!(&keys_in_parts(state, revision), &keys);
                        for span in [span("b", "d"), span("c", "\0"), span("d", "b"), span("b", "")] {
                            let count = keys.iter().filter(|key| span.contains(&key.key)).count() as u64;
                            let page = Range { span, revision, limit: 1, ..Range::default() };
                            let page = state.root().list_etcd(&page, state.reader().history(), &mut ample());
                            prop_assert_eq!(page.map(|page| (page.count, page.has_more)), Ok((count, count > 1)));
                        }
                        let hash = state.root().hash_of_keys(revision, state.reader().history());
                        prop_assert_eq!(hash, Ok(hashes[&revision]));
                    }
                }
            }
        }
    }
}

#[test]
fn whatever_replaces_all_keys_ends_the_leases_of_this_api_from_level_5_on() {
    let replacements = [Op::Clear, Op::Exec(vec![Op::Clear]), Op::Restore { entries: Vec::new() }];
    for (level, ends) in [(FeatureLevel::ETCD, false), (FeatureLevel::ENDED_LEASES, true)] {
        for op in &replacements {
            let mut fixture = Fixture::activated(level);
            change(&mut fixture, "ann", Change::Grant { id: 77, ttl_ms: 1000 }).unwrap();
            fixture.apply(vec![Op::GrantLease { ttl_ms: 1000, owner: "ann" }]);
            let native = fixture.state.root().revision();
            fixture.apply(vec![op.clone()]);
            let reader = fixture.state.reader();
            assert_eq!([reader.lease(77).is_none(), reader.root().lease(77).is_none()], [ends; 2], "{op:?}");
            assert!(reader.lease(native).is_some(), "its client watches its keys");
        }
    }
}

#[test]
fn a_rebuilt_cluster_knows_the_leases_that_it_has_taken_over() {
    let mut fixture = Fixture::latest();
    change(&mut fixture, "ann", Change::Grant { id: 77, ttl_ms: 1000 }).unwrap();
    let mut root = fixture.state.root();
    assert!(!root.is_inherited(77));
    root.begin_rebuilt(fixture.now_ms);
    let mut rebuilt = Fixture::from_view(root);
    change(&mut rebuilt, "ann", Change::Grant { id: 78, ttl_ms: 1000 }).unwrap();
    assert_eq!([77, 78].map(|id| rebuilt.state.root().is_inherited(id)), [true, false]);
    // A node that gets the state as a snapshot knows them too.
    fixture.state.replace(rebuilt.state.root());
    for reader in [rebuilt.state.reader(), fixture.state.reader()] {
        assert_eq!([77, 78].map(|id| reader.is_inherited(id)), [true, false]);
    }
}

/// A state with so many keys of this prefix and value.
fn filled(level: FeatureLevel, count: usize, prefix: &str, value: &str) -> Fixture {
    let mut fixture = Fixture::activated(level);
    steps(&mut fixture, (0..count).map(|number| put(&format!("{prefix}{number}"), value, 0)).collect())
        .unwrap();
    fixture
}

/// Checks that level 5 takes a transaction with `within` repetitions and no more, and that level 4 takes
/// more.
#[track_caller]
fn check_budget(fill: impl Fn(FeatureLevel) -> Fixture, within: usize, txn: impl Fn(usize) -> Txn) {
    let write = |fixture: &mut Fixture, count| change(fixture, "ann", Change::Txn(txn(count)));
    let mut fixture = fill(FeatureLevel::WEIGHED_BUDGETS);
    assert!(matches!(write(&mut fixture, within), Ok(Answer::Txn { succeeded: true, .. })));
    assert!(matches!(write(&mut fixture, within + 1), Err(Refusal::OverBudget(_))));
    assert!(write(&mut fill(FeatureLevel::ETCD), within + 1).is_ok());
}

#[test]
fn from_level_5_on_the_compared_bytes_of_values_count() {
    let value = "v".repeat(49 * COMPARED_BYTES_PER_KEY);
    let operand = Operand::Value(value.clone().into());
    let compare = Compare { span: span("k", "l"), relation: Relation::Equal, operand };
    let txn = |count| Txn { compares: vec![compare.clone(); count], ..Txn::of(put("a", "", 0)) };
    check_budget(|level| filled(level, 100, "k", &value), KEYS_EXAMINED_MAX / (100 * 50), txn);

    let state = filled(FeatureLevel::ETCD, 100, "k", &value).state;
    let read = Txn { compares: vec![compare], ..Txn::default() };
    let is_read = |keys_max| {
        state
            .root()
            .read_etcd(&read, state.reader().history(), &mut ample().with_keys_examined(keys_max))
            .is_ok()
    };
    assert_eq!([is_read(100 * 50), is_read(100 * 50 - 1)], [true, false], "a read counts them at each level");
}

#[test]
fn from_level_5_on_long_bounds_and_the_passes_of_a_sort_count() {
    let repeated = |range: Range| {
        move |count| Txn { success: vec![Step::Range(range.clone()); count], ..Txn::default() }
    };
    let prefix = "k".repeat(3 * COMPARED_BYTES_PER_KEY);
    let long = Range { span: span("k", &format!("{prefix}z")), content: Content::Count, ..Range::default() };
    check_budget(|level| filled(level, 1000, &prefix, ""), KEYS_EXAMINED_MAX / (1000 * 4), repeated(long));
    let sorted = Range { span: span("k", "l"), sort: Sort::Value, limit: 1, ..Range::default() };
    check_budget(|level| filled(level, 1024, "k", ""), KEYS_EXAMINED_MAX / (1024 * 11), repeated(sorted));
}

#[test]
fn the_work_of_the_end_of_a_lease_is_that_of_its_keys() {
    let mut fixture = Fixture::latest();
    change(&mut fixture, "ann", Change::Grant { id: 77, ttl_ms: 1000 }).unwrap();
    let granted = fixture.state.root().revision();
    steps(&mut fixture, (0..3000).map(|number| put(&number.to_string(), "", 77)).collect()).unwrap();
    let revoke = Write { user: "ann".into(), change: Change::Revoke { id: 77, of_any_user: false } };
    let ends = [
        Op::Etcd(Cow::Owned(revoke)),
        Op::EndLeases { leases: vec![77] },
        Op::EndGrants { grants: vec![granted] },
    ];
    assert_eq!(ends.map(|op| op.work(&fixture.state.reader())), [3000; 3]);
}

#[test]
fn only_the_key_that_etcd_gives_a_lease_is_a_contender() {
    assert_eq!(lock_of(b"a/\xff/1f", 31), Some(&b"a/\xff/"[..]));
    assert_eq!(lock_of(b"a/-1f", (-31_i64).cast_unsigned()), Some(&b"a/"[..]));
    assert_eq!(
        ["1f", "a/1F", "a/01f", "a/+1f", "a/-1f", "a/31", "a/"].map(|key| lock_of(key.as_bytes(), 31)),
        [None; 7]
    );
}

proptest! {
    #[test]
    fn the_index_of_contenders_follows_from_the_keys(
        changes in vec((0..6_u8, "[ab]/", 101..106_u64), 1..60),
    ) {
        let mut fixture = recording();
        let owner = |lease: u64| if lease.is_multiple_of(2) { "ann" } else { "bob" };
        for (kind, lock, lease) in changes {
            let key = format!("{lock}{lease:x}");
            let write = match kind {
                0 => Change::Revoke { id: lease, of_any_user: true },
                1 => Change::Txn(Txn::of(erase(&key, ""))),
                2 => Change::Txn(Txn::of(put(&key, "", 0))),
                _ => Change::Txn(Txn::of(put(&key, "", lease))),
            };
            let granted = change(&mut fixture, owner(lease), Change::Grant { id: lease, ttl_ms: 1000 });
            prop_assert!(matches!(granted, Ok(_) | Err(Refusal::LeaseExists)));
            change(&mut fixture, owner(lease), write).unwrap();
        }
        let mut keys = keys_at(&fixture.state, 0).unwrap();
        keys.retain(|key| key.lease != 0);
        keys.sort_by_key(|key| key.created);
        for state in [&fixture.state, &installed(&fixture.state)] {
            let mut waiters = Vec::new();
            for (at, key) in keys.iter().enumerate() {
                let lock = std::str::from_utf8(&key.key[..2]).unwrap();
                let before = keys[..at].iter().rfind(|other| other.key.starts_with(lock.as_bytes()));
                let found = state.root().contender_before(&lock.into(), key.created).cloned();
                prop_assert_eq!(found.map(Key::into_bytes), before.map(|before| before.key.clone()));
                waiters.extend(before.map(|_| owner(key.lease)));
            }
            for user in ["ann", "bob"] {
                let count = waiters.iter().filter(|waiter| **waiter == user).count();
                prop_assert_eq!(state.reader().leases_of(user).waiters, count);
            }
            prop_assert_eq!(state.reader().usage().waiters, waiters.len());
        }
    }
}

#[test]
fn a_page_examines_only_its_keys_and_the_changes_since_its_revision() {
    let mut fixture = recording();
    steps(&mut fixture, (0..5000).map(|number| put(&format!("k{number}"), "", 0)).collect()).unwrap();
    let before = fixture.state.root().revision();
    steps(&mut fixture, vec![erase("k7", ""), erase("k8", ""), put("knew", "", 0)]).unwrap();
    for (revision, count) in [(0, 4999), (before, 5000)] {
        for (content, limit) in [(Content::All, 10), (Content::Count, 0)] {
            let range = Range { span: span("k", "l"), revision, content, limit, ..Range::default() };
            let budget = &mut ample().with_keys_examined(15);
            let page =
                fixture.state.root().list_etcd(&range, fixture.state.reader().history(), budget).unwrap();
            assert_eq!((page.keys_from(0).len() as u64, page.count), (limit, count));
        }
    }
}

#[test]
fn a_listing_beyond_its_bytes_ends_early_only_if_it_has_a_limit() {
    let mut fixture = recording();
    let value = "v".repeat(1000);
    steps(&mut fixture, ["a", "b", "c"].map(|key| put(key, &value, 0)).into()).unwrap();
    let list = |limit, bytes_max| {
        let range = Range { span: span("a", "z"), limit, ..Range::default() };
        let (state, budget) = (&fixture.state, &mut ReadBudget::bytes(bytes_max));
        let listing = state.root().list_etcd(&range, state.reader().history(), budget).ok()?;
        Some((listing.keys_from(0).len(), listing.has_more, listing.count))
    };
    assert_eq!(list(0, 4000), Some((3, false, 3)));
    assert_eq!(list(10, 2500), Some((2, true, 3)));
    assert_eq!([list(0, 2500), list(10, 500)], [None, None]);
}

#[test]
fn a_transaction_that_nodes_of_level_4_cannot_decode_needs_level_5() {
    let level = |levels| {
        let txn = (1..levels).fold(Txn::of(put("a", "", 0)), |inner, _| Txn::of(Step::Txn(inner)));
        Change::Txn(txn).feature_level().get()
    };
    assert_eq!([level(8), level(9)], [4, 5]);
}
