//! When a client retries a refused login by itself.
//!
//! By default, a server locks out a user name at an address after five failed logins within five minutes. A retry
//! is never the fifth, whichever connections of the client have caused the others.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The pause after the first refusal, after the second, and after each later one.
const PAUSES: [Duration; 3] = [Duration::from_secs(5), Duration::from_secs(30), Duration::from_secs(120)];

/// The longest pause for an API token, which servers never lock out.
const TOKEN_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The failed logins that a server allows within [`WINDOW`].
const FAILURES_MAX: usize = 4;

/// How long a server counts a failed login, with a margin.
const WINDOW: Duration = Duration::from_secs(310);

/// The times of the last [`FAILURES_MAX`] refusals, the oldest first.
#[derive(Default)]
pub(super) struct Backoff(VecDeque<Instant>);

impl Backoff {
    /// Counts a refusal, and returns the time of the next retry.
    pub(super) fn after_refusal(&mut self, now: Instant, is_api_token: bool) -> Instant {
        let pause = PAUSES[self.0.len().min(PAUSES.len() - 1)];
        if self.0.len() == FAILURES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(now);

        if is_api_token {
            now + pause.min(TOKEN_PAUSE_MAX)
        } else if self.0.len() == FAILURES_MAX {
            (now + pause).max(self.0[0] + WINDOW)
        } else {
            now + pause
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(list: &str) -> Vec<u64> {
        list.split_whitespace().map(|number| number.parse().unwrap()).collect()
    }

    /// The first retries after these refusals, if all of them are refused too.
    fn retries(refusals: &[u64], count: usize, is_api_token: bool) -> Vec<u64> {
        let start = Instant::now();
        let mut backoff = Backoff::default();
        let mut due = start;
        for at in refusals {
            due = backoff.after_refusal(start + Duration::from_secs(*at), is_api_token);
        }

        let mut retries = Vec::new();
        for _ in 0..count {
            retries.push((due - start).as_secs());
            due = backoff.after_refusal(due, is_api_token);
        }
        retries
    }

    #[test]
    fn a_password_is_retried_at_the_times_that_cause_no_lockout() {
        let schedules = include_str!("../../../conformance/login-retries.txt");
        for line in schedules.lines().filter(|line| !line.starts_with('#')) {
            let (refusals, expected) = line.split_once(':').unwrap();
            let expected = seconds(expected);
            assert_eq!(retries(&seconds(refusals), expected.len(), false), expected, "{line}");
        }
    }

    #[test]
    fn an_api_token_is_retried_every_30_seconds() {
        assert_eq!(retries(&[0], 6, true), [5, 35, 65, 95, 125, 155]);
    }
}
