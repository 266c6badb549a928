//! When changed files are worth an attempt to use them.

use std::time::{Duration, Instant};

use crate::source::Digest;

/// Files that could not be used are tried again after this time although they have not changed: the certificate may
/// have become valid, or a file readable again.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// What a check of the files found: the digest of their contents, or why they could not be read.
pub(crate) type CheckResult = Result<Digest, String>;

/// What to do after a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Nothing: nothing has changed, or the files are still changing.
    Wait,
    /// They are new, and have been the same twice.
    Load,
    /// They have failed before, and are due for another attempt. A failure is not reported again.
    Retry,
}

/// What the checks have found so far.
pub(crate) struct ChangeDetector {
    in_force: CheckResult,
    last: CheckResult,
    failed: Option<(CheckResult, Instant)>,
}

impl ChangeDetector {
    /// Starts with the contents in force, which were just read.
    pub(crate) fn new(in_force: Digest) -> Self {
        Self { in_force: Ok(in_force), last: Ok(in_force), failed: None }
    }

    /// Records a check.
    pub(crate) fn record(&mut self, found: CheckResult, now: Instant) -> Action {
        let is_stable = std::mem::replace(&mut self.last, found.clone()) == found;
        if found == self.in_force {
            self.failed = None;
            return Action::Wait;
        }
        match &self.failed {
            _ if !is_stable => Action::Wait,
            Some((failed, at)) if *failed == found => {
                let is_due = now.saturating_duration_since(*at) >= RETRY_INTERVAL;
                if is_due { Action::Retry } else { Action::Wait }
            }
            _ => Action::Load,
        }
    }

    /// These contents are in force now.
    pub(crate) fn succeeded(&mut self, digest: Digest) {
        *self = Self::new(digest);
    }

    /// An attempt failed at `now`; `found` is what was tried.
    pub(crate) fn failed(&mut self, found: CheckResult, now: Instant) {
        self.failed = Some((found, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: CheckResult = Ok([1; 32]);
    const B: CheckResult = Ok([2; 32]);

    fn unreadable() -> CheckResult {
        Err("no such file".to_owned())
    }

    #[test]
    fn contents_are_tried_when_they_have_been_the_same_twice() {
        let now = Instant::now();
        let mut detector = ChangeDetector::new([1; 32]);
        assert_eq!(detector.record(A, now), Action::Wait);
        assert_eq!(detector.record(unreadable(), now), Action::Wait, "between two files");
        assert_eq!(detector.record(B, now), Action::Wait);
        assert_eq!(detector.record(B, now), Action::Load);
        detector.succeeded([2; 32]);
        assert_eq!(detector.record(B, now), Action::Wait);
        assert_eq!(detector.record(A, now), Action::Wait, "going back is a change too");
        assert_eq!(detector.record(A, now), Action::Load);
    }

    #[test]
    fn failed_contents_are_retried_later_and_new_ones_at_once() {
        let now = Instant::now();
        let mut detector = ChangeDetector::new([1; 32]);
        detector.record(unreadable(), now);
        assert_eq!(detector.record(unreadable(), now), Action::Load);
        detector.failed(unreadable(), now);
        assert_eq!(detector.record(unreadable(), now + RETRY_INTERVAL / 2), Action::Wait);
        assert_eq!(detector.record(unreadable(), now + RETRY_INTERVAL), Action::Retry);
        detector.failed(unreadable(), now + RETRY_INTERVAL);
        assert_eq!(detector.record(unreadable(), now + RETRY_INTERVAL), Action::Wait);
        detector.record(B, now + RETRY_INTERVAL);
        assert_eq!(detector.record(B, now + RETRY_INTERVAL), Action::Load);
        detector.failed(B, now + RETRY_INTERVAL);
        assert_eq!(detector.record(A, now), Action::Wait, "what is in force");
        detector.record(B, now);
        assert_eq!(detector.record(B, now), Action::Load, "the operator tries once more");
    }
}
