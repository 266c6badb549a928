//! How long histories without violations take.
//!
//! `cargo run --release -p vaylix-checker --example speed`

#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a program that measures and prints")]

#[path = "../tests/checker/atomic.rs"]
mod atomic;

use std::time::Duration;

use vaylix_checker::check;

const LIMIT: Duration = Duration::from_secs(600);

fn main() {
    for (name, history) in [("many keys", atomic::many_keys()), ("one long key", atomic::one_long_key())] {
        let report = check(&history, LIMIT);
        let rate = history.len() as f64 / report.elapsed.as_secs_f64();
        print!("{name}: {rate:.0} operations/s; {report}");
    }
}
