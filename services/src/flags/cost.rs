//! What the evaluations of a flag set have cost lately.
//!
//! Most take microseconds, less than a thread switch. But a rule may use its whole budget, unpredictably.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The longest evaluation that may run on a thread that serves connections.
const QUICK_MAX: Duration = Duration::from_millis(1);

/// The quick evaluations that must follow a long evaluation before the set counts as quick again.
const QUICK_RUNS: u32 = 256;

/// The number of quick evaluations that still have to follow.
#[derive(Default)]
pub(super) struct Cost(AtomicU32);

impl Cost {
    pub(super) fn is_high(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    pub(super) fn measure<T>(&self, evaluate: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let result = evaluate();
        self.record(begun.elapsed());
        result
    }

    fn record(&self, time: Duration) {
        if time > QUICK_MAX {
            self.0.store(QUICK_RUNS, Ordering::Relaxed);
        } else if self.is_high() {
            self.0.update(Ordering::Relaxed, Ordering::Relaxed, |left| left.saturating_sub(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_evaluation_outweighs_many_quick_ones() {
        let cost = Cost::default();
        cost.record(QUICK_MAX);
        assert!(!cost.is_high());
        cost.record(2 * QUICK_MAX);
        for _ in 0..QUICK_RUNS {
            assert!(cost.is_high());
            cost.record(Duration::ZERO);
        }
        assert!(!cost.is_high());
    }
}
