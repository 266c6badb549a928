//! Checks all keys of a history, one after the other.

use std::fmt;
use std::time::{Duration, Instant};

use crate::explain::Violation;
use crate::history::History;
use crate::search::{Answer, Search};

/// The minimum time for explaining a violation, if finding it took all the time.
const EXPLAIN_TIME_MIN: Duration = Duration::from_secs(5);

/// The result of checking a history.
#[derive(Debug)]
pub struct Report {
    /// How many keys the history has.
    pub keys: usize,
    /// How many operations were acknowledged, refused, and left unknown.
    pub outcomes: (usize, usize, usize),
    /// The violations; none for a linearizable history.
    pub violations: Vec<Violation>,
    /// Keys that could not be checked within the time limit.
    pub undecided: Vec<String>,
    /// How many steps the search for orders took: the same for the same history, unless time ran out.
    pub steps: u64,
    /// How long it took.
    pub elapsed: Duration,
}

impl Report {
    /// Whether every key was checked and is linearizable.
    #[must_use]
    pub fn is_linearizable(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (acknowledged, refused, unknown) = self.outcomes;
        writeln!(
            f,
            "{} operations ({acknowledged} acknowledged, {refused} refused, {unknown} unknown) on {} keys, \
             checked in {} steps and {:.1?}: {} violations, {} keys undecided",
            acknowledged + refused + unknown,
            self.keys,
            self.steps,
            self.elapsed,
            self.violations.len(),
            self.undecided.len(),
        )?;
        for violation in &self.violations {
            write!(f, "{violation}")?;
        }
        if !self.undecided.is_empty() {
            writeln!(f, "undecided: {}", self.undecided.join(", "))?;
        }
        Ok(())
    }
}

/// Checks every key of `history`, within `limit` in total.
#[must_use]
pub fn check(history: &History, limit: Duration) -> Report {
    let start = Instant::now();
    let deadline = start + limit;
    let mut report = Report {
        keys: history.keys.len(),
        outcomes: history.outcomes(),
        violations: Vec::new(),
        undecided: Vec::new(),
        steps: 0,
        elapsed: Duration::ZERO,
    };
    for (key, operations) in &history.keys {
        let (answer, steps) = Search::new(operations).run(deadline);
        report.steps += steps;
        match answer {
            Answer::Found => {}
            Answer::None => {
                let deadline = deadline.max(Instant::now() + EXPLAIN_TIME_MIN);
                report.violations.push(Violation::explain(key, operations, deadline));
            }
            Answer::OutOfTime => report.undecided.push(key.clone()),
        }
    }
    report.elapsed = start.elapsed();
    report
}
