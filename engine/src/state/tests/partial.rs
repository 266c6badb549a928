//! A partial state against the whole one.

use proptest::prelude::*;

use super::leases::set_leased;
use super::model::{history, op};
use super::*;
use crate::etcd::{Compare, Operand, Span, Step, Txn, Write};
use crate::op::{Guard, KeyWrite, Relation};
use crate::quotas::Quota;

/// Applies `ops` to the state and to its partial copy, and returns how many keys the copy began with.
#[track_caller]
fn apply_to_both(whole: &mut Fixture, ops: Vec<Op<'_>>) -> usize {
    let batch = Batch { time_ms: whole.now_ms, access_revision: whole.state.access_revision(), ops };
    let mut used = UsedKeys::default();
    used.add(&batch);
    let mut image = Vec::new();
    whole.state.root().encode(&mut image).unwrap();
    let mut partial = Fixture::from_view(StateView::decode_partial(&image[..], &used).unwrap());
    let held = partial.state.root().len();

    assert_eq!(partial.apply_batch(&batch), whole.apply_batch(&batch));
    assert_eq!(partial.state.root().digest(), whole.state.root().digest());
    assert_eq!(partial.state.root().len_with_omitted(), whole.state.root().len() as u64);
    held
}

fn filled() -> Fixture {
    let mut fixture = Fixture::latest();
    fixture.run(&mset(&[("a/1", "1"), ("a/2", "2"), ("a0", "3"), ("b/1", "4"), ("b/2", "5"), ("c", "6")]));
    fixture
}

fn held_for(fixture: &mut Fixture, command: &Command) -> usize {
    apply_to_both(fixture, vec![Op::from_command(command).unwrap()])
}

#[test]
fn a_partial_state_holds_only_the_keys_that_the_log_names() {
    assert_eq!(held_for(&mut filled(), &set("new", "1")), 0);
    assert_eq!(held_for(&mut filled(), &rename("a/1", "c")), 2);
    assert_eq!(held_for(&mut filled(), &Command::DelRange { pattern: text("a/*"), limit: 1 }), 2);
    assert_eq!(held_for(&mut filled(), &Command::Clear), 6);

    let span = |key: &'static str, end: &'static str| Span { key: key.into(), end: end.into() };
    let compare = Compare { span: span("b", "\0"), relation: Relation::Equal, operand: Operand::Version(1) };
    let deletes = [span("a/", "a/3"), span("a/1", "a/2")];
    let success = deletes.map(|span| Step::Delete { span, returns_previous: true }).to_vec();
    let txn = Txn { compares: vec![compare], success, failure: Vec::new() };
    let write = Write { user: "ann".into(), change: Change::Txn(txn) };
    assert_eq!(apply_to_both(&mut filled(), vec![Op::Etcd(std::borrow::Cow::Owned(write))]), 5);

    let guard = Guard::Prefix { prefix: "b/".into(), revision: u64::MAX, count: 2 };
    let writes = vec![KeyWrite { key: "c".into(), value: None, expires_at_ms: None }];
    assert_eq!(apply_to_both(&mut filled(), vec![Op::Apply { guard, writes }]), 3);
}

#[test]
fn a_partial_state_holds_the_keys_that_can_end_without_being_named() {
    let mut fixture = filled();
    let lease = fixture.grant("ann");
    fixture.run(&set_leased("leased", "1", lease));
    fixture.run(&set_px("soon", "1", 10));
    fixture.run(&set_px("late", "1", 11));
    fixture.now_ms += 10;
    let ops = vec![Op::Sweep { limit: 9 }, Op::EndLeases { leases: vec![lease] }];
    assert_eq!(apply_to_both(&mut fixture, ops), 2);
}

#[test]
fn omitted_keys_count_towards_their_quota() {
    let mut fixture = filled();
    let used_bytes = fixture.state.root().usage_under("a/").bytes;
    let changes = vec![SystemChange::Put { key: "quota/a/".into(), value: Quota::encode(used_bytes).into() }];
    let quota = Op::System { expect_revision: fixture.state.access_revision(), changes };
    assert_eq!(apply_to_both(&mut fixture, vec![quota]), 2);

    assert_eq!(held_for(&mut fixture, &set("a/3", "7")), 0);
    assert_eq!(fixture.version("a/3"), None, "the quota has refused it");
}

proptest! {
    #![proptest_config(crate::random::cases(100))]

    #[test]
    fn a_partial_state_gives_the_same_answers_and_digests(history in history(), level in 0..2_u8) {
        let mut fixture = Fixture::at_level(level);
        for (passed, events) in &history {
            fixture.now_ms = fixture.now_ms.saturating_add_signed(*passed);
            apply_to_both(&mut fixture, events.iter().map(op).collect());
        }
    }
}
