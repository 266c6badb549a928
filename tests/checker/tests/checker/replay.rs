//! Histories with revisions: right ones pass, and each kind of fault is found.

use proptest::prelude::*;
use vaylix_checker::replay::{Replay, Saw, Step};

fn change(time: u64, revision: u64, saw: &[(&str, Saw)], wrote: &[(&str, Option<i64>)]) -> Step {
    Step {
        invoked: time * 10,
        returned: time * 10 + 5,
        revision,
        is_read: false,
        saw: saw.iter().map(|(key, saw)| ((*key).to_owned(), *saw)).collect(),
        wrote: wrote.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect(),
    }
}

fn read(time: u64, revision: u64, saw: &[(&str, Saw)]) -> Step {
    Step { is_read: true, ..change(time, revision, saw, &[]) }
}

fn faults(steps: Vec<Step>) -> Vec<String> {
    Replay { steps, ..Replay::default() }.judge().faults
}

#[track_caller]
fn is_found(expected: &str, steps: Vec<Step>) {
    let faults = faults(steps);
    assert!(faults.len() == 1 && faults[0].starts_with(expected), "{faults:?}");
}

fn value(value: i64) -> Saw {
    Saw::Value(Some(value))
}

#[test]
fn a_right_history_passes() {
    let steps = vec![
        change(1, 2, &[], &[("a", Some(1)), ("b", Some(1))]),
        read(2, 2, &[("a", value(1)), ("b", value(1))]),
        change(3, 3, &[("a", value(1))], &[("a", Some(2))]),
        // It saw a later change than the revision in its answer.
        read(4, 2, &[("a", value(2)), ("a", Saw::Modified(3, true))]),
        change(5, 3, &[("a", Saw::Modified(2, false))], &[]),
        change(6, 9, &[("a", Saw::Exists(true))], &[("a", None)]),
        read(7, 9, &[("a", Saw::Value(None)), ("b", value(1)), ("a", Saw::Modified(0, true))]),
    ];
    assert_eq!(faults(steps), Vec::<String>::new());
}

#[test]
fn every_kind_of_fault_is_found() {
    let written = || change(1, 2, &[], &[("a", Some(1)), ("b", Some(1))]);
    is_found("two changes have one revision", vec![written(), change(1, 2, &[], &[("c", Some(1))])]);
    is_found(
        "a change has a revision that had passed",
        vec![change(1, 5, &[], &[("c", Some(1))]), change(2, 2, &[], &[("a", Some(1))])],
    );
    is_found(
        "a change saw another state",
        vec![written(), change(2, 3, &[("a", value(7))], &[("a", Some(8))])],
    );
    is_found("no state explains a read", vec![written(), read(2, 2, &[("a", Saw::Value(None))])]);
    // Half of a change is visible.
    is_found(
        "no state explains a read",
        vec![written(), read(2, 0, &[("a", value(1)), ("b", Saw::Value(None))])],
    );
    // A stale read: the second change had returned before.
    let again = change(2, 3, &[], &[("a", Some(2))]);
    is_found("no state explains a read", vec![written(), again.clone(), read(3, 2, &[("a", value(1))])]);
    is_found(
        "a write without effect saw another state",
        vec![written(), change(2, 2, &[("a", Saw::Exists(false))], &[])],
    );
    is_found(
        "a write without effect saw a state that had passed",
        vec![written(), again, change(3, 2, &[("a", value(1))], &[])],
    );
}

#[test]
fn keys_of_writes_without_an_answer_are_not_judged() {
    let steps = vec![
        change(1, 2, &[], &[("a", Some(1)), ("b", Some(1))]),
        read(2, 2, &[("a", value(7)), ("b", value(1))]),
    ];
    let uncertain = ["a".to_owned()].into();
    assert!(Replay { steps, uncertain }.judge().is_right());
}

proptest! {
    #![proptest_config(crate::random::cases(256))]

    /// What a store with one copy answers is always right, and a changed answer never is.
    #[test]
    fn a_store_with_one_copy_is_right(operations in proptest::collection::vec((0..3_u8, 0..3_usize, any::<bool>()), 1..40), wrong in 0..40_usize) {
        let keys = ["a", "b", "c"];
        let mut held = [None; 3];
        let mut revision = 1;
        let mut steps = Vec::new();
        for (time, (kind, key, both)) in (1_u64..).zip(&operations) {
            let (one, two) = (*key, (*key + 1) % 3);
            let saw = [(keys[one], Saw::Value(held[one])), (keys[two], Saw::Value(held[two]))];
            let saw = if *both { &saw[..] } else { &saw[..1] };
            if *kind == 0 {
                steps.push(read(time, revision, saw));
                continue;
            }
            revision += 1;
            let next = Some(i64::try_from(revision).unwrap());
            held[one] = next;
            steps.push(change(time, revision, saw, &[(keys[one], next)]));
        }
        prop_assert_eq!(faults(steps.clone()), Vec::<String>::new());
        let wrong = wrong % steps.len();
        steps[wrong].saw[0].1 = Saw::Value(Some(-1));
        prop_assert_eq!(faults(steps).len(), 1);
    }
}
