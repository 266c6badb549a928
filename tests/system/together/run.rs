//! Takes a list of steps on a new cluster, and shrinks a list that breaks a promise.

use anyhow::Result;

use crate::checks::Finding;
use crate::rows::Effect;
use crate::shell;
use crate::steps::{PREFIXES, Step, USERS};
use crate::world::{Taken, World};

/// The kind of finding that ends a run.
const CANNOT_GO_ON: &str = "run/cannot-go-on";

/// Each attempt starts a cluster, so the list may stay longer than it has to.
const SHRINK_ATTEMPTS_MAX: usize = 150;

/// A finding, and how to get there.
#[derive(Clone)]
pub(crate) struct Failure {
    pub(crate) finding: Finding,
    pub(crate) node_count: usize,
    /// Up to the step that shows it.
    pub(crate) steps: Vec<(Step, Taken)>,
    transcript: Vec<String>,
}

impl Failure {
    /// The steps as commands, and what is wrong after the last.
    pub(crate) fn commands(&self) -> String {
        let Finding { kind, detail } = &self.finding;
        format!("{}\n{}\n# {kind}: {detail}", shell::beginning(self.node_count), self.transcript.join("\n"))
    }
}

pub(crate) struct Run {
    /// What has become of each step. There are fewer than steps if the run has ended early.
    pub(crate) taken: Vec<Taken>,
    /// The first of each kind.
    pub(crate) failures: Vec<Failure>,
}

/// Takes steps, and goes on after findings, but for one of the kind `last`.
pub(crate) fn take(node_count: usize, steps: &[Step], last: Option<&str>) -> Result<Run> {
    let mut world = World::start(node_count)?;
    let mut run = Run { taken: Vec::new(), failures: Vec::new() };
    for step in steps {
        run.taken.push(world.take(step).unwrap_or_else(|error| {
            let detail = format!("{error:#}\n{}", world.log_ends());
            world.findings.0.push(Finding { kind: CANNOT_GO_ON.to_owned(), detail });
            Taken::Accepted
        }));
        for finding in std::mem::take(&mut world.findings.0) {
            if run.failures.iter().all(|known| known.finding.kind != finding.kind) {
                let steps = steps.iter().cloned().zip(run.taken.iter().copied()).collect();
                run.failures.push(Failure {
                    finding,
                    node_count,
                    steps,
                    transcript: world.transcript.clone(),
                });
            }
        }
        if run
            .failures
            .iter()
            .any(|known| known.finding.kind == CANNOT_GO_ON || Some(&*known.finding.kind) == last)
        {
            break;
        }
    }
    Ok(run)
}

/// Takes steps away while a finding of the same kind remains.
pub(crate) fn shrink(failure: Failure) -> Result<Failure> {
    // A hang takes a minute in each attempt.
    let attempts_left = if failure.finding.kind == CANNOT_GO_ON { 10 } else { SHRINK_ATTEMPTS_MAX };
    let mut shrinker = Shrinker { smallest: failure, attempts_left };
    if shrinker.smallest.node_count > 1 {
        shrinker.attempt(1, |_, _, _| true)?;
    }
    // Most steps fall into a few groups that seldom matter, and each group takes only one attempt.
    let node_count = shrinker.smallest.node_count;
    shrinker.attempt(node_count, |_, _, taken| taken == Taken::Accepted)?;
    for effect in [Effect::NewLeader, Effect::Nothing, Effect::Lapse, Effect::Keys, Effect::NewPassword] {
        shrinker.attempt(node_count, |_, step, _| step.row.effect != effect)?;
    }
    for user in USERS {
        shrinker.attempt(node_count, |_, step, _| step.user != user)?;
    }
    for prefix in PREFIXES {
        shrinker.attempt(node_count, |_, step, _| {
            step.row.effect == Effect::NewToken || !step.text.contains(prefix)
        })?;
    }
    let mut len = shrinker.smallest.steps.len().next_power_of_two();
    while len > 1 {
        len /= 2;
        // From the end: the first steps make what the others need.
        let mut end = shrinker.smallest.steps.len() - 1;
        while end > 0 {
            let start = end.saturating_sub(len);
            shrinker.attempt(node_count, |at, _, _| !(start..end).contains(&at))?;
            end = start.min(shrinker.smallest.steps.len() - 1);
        }
    }
    Ok(shrinker.smallest)
}

struct Shrinker {
    smallest: Failure,
    attempts_left: usize,
}

impl Shrinker {
    /// Tries the last step after those that `stays` selects by position, step and outcome.
    fn attempt(&mut self, node_count: usize, stays: impl Fn(usize, &Step, Taken) -> bool) -> Result<()> {
        let known = &self.smallest.steps;
        let staying = known
            .iter()
            .enumerate()
            .filter(|(at, (step, taken))| at + 1 == known.len() || stays(*at, step, *taken));
        let steps: Vec<_> = staying.map(|(_, (step, _))| step.clone()).collect();
        if self.attempts_left == 0 || steps.len() == known.len() && node_count == self.smallest.node_count {
            return Ok(());
        }
        self.attempts_left -= 1;
        let kind = &self.smallest.finding.kind;
        let failures = take(node_count, &steps, Some(kind))?.failures;
        if let Some(smaller) = failures.into_iter().find(|failure| failure.finding.kind == *kind) {
            self.smallest = smaller;
        }
        Ok(())
    }
}
