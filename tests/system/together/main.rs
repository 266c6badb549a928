//! All features together: random steps on all four listeners, by users and by an operator, over so few keys
//! that they collide. After each step the product's own views are compared, so there is no second
//! implementation.
//!
//! | Kind of finding | Promise | Checked in |
//! |---|---|---|
//! | `listeners/` | all listeners and nodes show the same keys | [`world`] |
//! | `streams/` | a watch has the keys, goes on, and resumes after a restart | [`streams`], [`world`] |
//! | `sessions/` | every stream is listed, and ends with the access of its user | [`world`] |
//! | `history/` | the history has every change with its author, or tells of a gap | [`history`] |
//! | `flags/` | every protocol serves the stored flags, and none loses its rule | [`checks`] |
//! | `refusal/` | what is refused changes nothing | [`checks`] |
//! | `audit/` | the audit log reports a change exactly when one has happened | [`audit`] |
//! | `rights/` | no key changes for a user without `write`, also not by a lease or a queue | [`checks`] |
//! | `locks/` | a lock has one holder that believes so | [`checks`], [`streams`] |
//! | `secrets/` | a masked or forgotten value is in no view that promises so | [`world`] |
//! | `recovery/` | a restart, the archive and a backup give what there was | [`checks`] |
//!
//! A failure prints its seed, and the fewest steps that were found to fail, as commands for bash.
//!
//! - `VAYLIX_TOGETHER_STEPS` takes fresh seeds instead of the fixed ones, until each test has taken so many
//!   steps.
//! - `VAYLIX_TOGETHER_SEED` takes this seed alone, or as the first of a long run.
//! - `VAYLIX_TOGETHER_GO_ON`, if it is set, lets further seeds follow one with a finding.
//! - `VAYLIX_TOGETHER_SHRINK` names the kinds to shrink by their beginnings, with commas between them; `none`
//!   names none. By default it is the finding that takes the fewest steps.

mod audit;
mod checks;
mod clients;
mod excuses;
mod history;
mod nodes;
mod rivals;
mod rows;
mod run;
mod shell;
mod steps;
mod streams;
mod views;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::time::Instant;

use anyhow::Result;

use crate::run::Failure;
use crate::world::Taken;

#[test]
fn features_keep_their_promises_on_one_node() -> Result<()> {
    explore(1, &[1])
}

#[test]
fn features_keep_their_promises_on_three_nodes() -> Result<()> {
    explore(3, &[3])
}

/// What the seeds have shown of one kind of finding.
struct Sighting {
    seed_count: usize,
    /// The seed that takes the fewest steps to it.
    seed: u64,
    failure: Failure,
}

fn explore(node_count: usize, fixed_seeds: &[u64]) -> Result<()> {
    let steps_wanted = number("VAYLIX_TOGETHER_STEPS");
    let seeds: Box<dyn Iterator<Item = u64>> = match (steps_wanted, number("VAYLIX_TOGETHER_SEED")) {
        (None, None) => Box::new(fixed_seeds.iter().copied()),
        (None, Some(seed)) => Box::new(std::iter::once(seed)),
        (Some(_), first) => Box::new(first.unwrap_or_else(|| RandomState::new().hash_one(0) >> 24)..),
    };
    let goes_on = std::env::var_os("VAYLIX_TOGETHER_GO_ON").is_some();
    let begun = Instant::now();
    let mut step_count = 0;
    let mut accepted_count = 0;
    let mut never_accepted: BTreeSet<_> = steps::draw(0).iter().map(|step| step.row.text).collect();
    let mut sightings = BTreeMap::<String, Sighting>::new();
    for seed in seeds {
        let steps = steps::draw(seed);
        let run = run::take(node_count, &steps, None)?;
        for (step, taken) in steps.iter().zip(&run.taken) {
            step_count += u64::from(*taken != Taken::LeftOut);
            if *taken == Taken::Accepted {
                accepted_count += 1;
                never_accepted.remove(step.row.text);
            }
        }
        for failure in run.failures {
            let first = || Sighting { seed_count: 0, seed, failure: failure.clone() };
            let sighting = sightings.entry(failure.finding.kind.clone()).or_insert_with(first);
            sighting.seed_count += 1;
            if failure.steps.len() < sighting.failure.steps.len() {
                sighting.seed = seed;
                sighting.failure = failure;
            }
        }
        let counts =
            format!("{step_count} steps, {accepted_count} accepted, {} kinds found", sightings.len());
        println!("{node_count} node(s), up to seed {seed}, in {:.0?}: {counts}", begun.elapsed());
        if steps_wanted.is_some_and(|wanted| step_count >= wanted) || !sightings.is_empty() && !goes_on {
            break;
        }
    }
    // After many seeds, such a row is either meant to be refused or has a mistake.
    if steps_wanted.is_some() {
        println!("rows that were never accepted: {never_accepted:#?}");
    }
    report(&sightings)?;
    assert!(sightings.is_empty(), "promises are broken: {:?}", sightings.keys());
    Ok(())
}

fn report(sightings: &BTreeMap<String, Sighting>) -> Result<()> {
    for (kind, Sighting { seed_count, seed, failure }) in sightings {
        let step_count = failure.steps.len();
        println!("{kind}: {seed_count} seed(s), as {seed} at step {step_count}: {}", failure.finding.detail);
    }
    let chosen: Vec<_> = match std::env::var("VAYLIX_TOGETHER_SHRINK") {
        Ok(words) => {
            let is_chosen = |kind: &str| words.split(',').any(|word| kind.starts_with(word));
            sightings.values().filter(|sighting| is_chosen(&sighting.failure.finding.kind)).collect()
        }
        Err(_) => {
            sightings.values().min_by_key(|sighting| sighting.failure.steps.len()).into_iter().collect()
        }
    };
    for Sighting { seed, failure, .. } in chosen {
        let shrunk = run::shrink(failure.clone())?;
        println!(
            "\n# VAYLIX_TOGETHER_SEED={seed} on {} node(s), shrunk:\n{}",
            failure.node_count,
            shrunk.commands()
        );
    }
    Ok(())
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|error| panic!("{variable}: {error}")))
}
