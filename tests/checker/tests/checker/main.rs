//! The checker catches what it is for, and nothing else.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod atomic;
mod brute_force;
mod etcd;
mod properties;
#[path = "../../../../proto/tests/it/random.rs"]
mod random;
mod replay;
mod violations;
mod work;

use std::time::Duration;

use atomic::{ok, refused, unknown};
use vaylix_checker::{History, Input, Operation, Outcome, Output, Report, check};

/// More than any test needs.
const LIMIT: Duration = Duration::from_secs(60);

fn check_operations(operations: &[Operation]) -> Report {
    let mut history = History::new();
    for operation in operations {
        history.record("k", *operation);
    }
    let report = check(&history, LIMIT);
    assert_eq!(report.undecided, Vec::<String>::new());
    report
}
