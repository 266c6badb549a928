//! The work grows with the history and no faster, so long runs can be checked. `examples/speed.rs` measures the time.

use super::atomic;
use super::*;

/// Steps for each operation of a history without violations: the ones below take 30 and 43.
const STEPS_MAX: u64 = 60;

/// Checks a history without violations.
fn check_work(history: &History) {
    let report = check(history, LIMIT);
    assert!(report.is_linearizable(), "{report}");
    assert!(report.steps <= STEPS_MAX * history.len() as u64, "{report}");
}

#[test]
fn many_keys_take_a_few_steps_for_each_operation() {
    let history = atomic::many_keys();
    assert!(history.len() >= 100_000);
    check_work(&history);
}

#[test]
fn one_long_key_takes_a_few_steps_for_each_operation() {
    check_work(&atomic::one_long_key());
}

#[test]
fn an_expired_time_limit_leaves_the_key_undecided() {
    // Many unknown writes of different values, and an answer that only a full search can refute.
    let mut operations: Vec<_> = (0..40).map(|value| unknown(1, 0, Input::Write(value))).collect();
    operations.push(ok(2, 10, 20, Input::ReadVersion, Output::Versioned(Some((1, 99)))));
    let mut history = History::new();
    for operation in operations {
        history.record("k", operation);
    }
    let report = check(&history, Duration::ZERO);
    assert_eq!(report.undecided, ["k"]);
    assert!(!report.is_linearizable());
    assert!(report.steps < 10_000, "the clock is checked regularly: {report}");
}
