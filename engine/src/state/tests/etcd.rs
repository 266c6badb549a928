//! etcd's data model. `tests/etcd` compares its answers with etcd's; here is what only Vaylix has.

use std::borrow::Cow;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::etcd::{Answer, Change, KeyValue, Put, Range, Refusal, Span, Step, Txn, Write};

fn span(key: &str, end: &str) -> Span {
    Span { key: key.to_owned().into(), end: end.to_owned().into() }
}

fn put(key: &str, value: &str, lease: u64) -> Step {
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

fn change(fixture: &mut Fixture, user: &str, change: Change) -> Result<Answer, Refusal> {
    let write = Cow::Owned(Write { user: user.into(), change });
    match fixture.apply(vec![Op::Etcd(write)]).remove(0) {
        Outcome::Etcd(result) => *result,
        other => panic!("{other:?}"),
    }
}

fn steps(fixture: &mut Fixture, success: Vec<Step>) -> Result<Answer, Refusal> {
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
            seen.push((fixture.state.root().revision(), keys_at(&fixture.state, 0).unwrap()));
        }
        let other = installed(&fixture.state);
        for (revision, keys) in seen {
            for state in [&fixture.state, &other] {
                match keys_at(state, revision) {
                    Err(error) if is_small => prop_assert_eq!(error, Refusal::Compacted.into()),
                    read => prop_assert_eq!(read.as_ref(), Ok(&keys), "at {}", revision),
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
