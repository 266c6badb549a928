//! Runs of seeds, and their summary.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use vaylix_consensus::host::simulated::Fault as InjectedFault;

use crate::clients::{Clients, Operator};
use crate::damage::Damage;
use crate::false_alarms::FalseAlarms;
use crate::journal::Journal;
use crate::judge::Judge;
use crate::nemesis::Nemesis;
use crate::plan::{Ending, FAULTY_TIME, Plan, RECOVERY_SEEDS, SECOND_CLUSTER_SEEDS};
use crate::world::{World, seconds};
use crate::{old_copies, recovery, second_cluster};

/// After the faults, the cluster is whole and has answered all clients within this time.
const RECOVERY_TIME_MAX: Duration = seconds(60);

/// The lines of the journal that a failure shows.
const LINES_SHOWN: usize = 150;

pub(crate) struct Run {
    plan: Plan,
    pub(crate) journal: Journal,
    simulated: Duration,
}

impl Run {
    pub(crate) fn of(seed: u64, injected_fault: Option<InjectedFault>) -> Self {
        Self::of_plan(Plan::draw(seed), injected_fault)
    }

    pub(crate) fn of_plan(plan: Plan, injected_fault: Option<InjectedFault>) -> Self {
        let seed = plan.seed;
        let world = World::new(plan.shape, seed);
        let operator = Arc::new(Operator::default());
        let is_only_ending = RECOVERY_SEEDS.contains(&seed) || SECOND_CLUSTER_SEEDS.contains(&seed);
        let clients = (!is_only_ending).then(|| Clients::start(&world, &operator));
        let mut nemesis = Nemesis::new(&world, &plan, operator, injected_fault);
        if let Some(clients) = &clients {
            suffer_faults(&world, clients, &mut nemesis, seed);
        }
        match plan.ending {
            _ if world.has_finding() => {}
            Ending::Nothing => {}
            Ending::OldCopies => old_copies::restore(&world, &mut nemesis),
            Ending::Recovery => recovery::run(&world, &mut nemesis),
            Ending::SecondCluster => second_cluster::run(&world, &mut nemesis, seed),
        }
        let journal = std::mem::take(&mut *world.journal.lock());
        Self { plan, journal, simulated: world.now() }
    }
}

/// Carries out the incidents of the plan, waits until the cluster is whole, and judges the clients.
fn suffer_faults(world: &Arc<World>, clients: &Clients, nemesis: &mut Nemesis, seed: u64) {
    let mut judge = Judge::new(world);
    let mut damage = Damage::new(world, clients.operator.clone(), seed);
    let mut false_alarms = FalseAlarms::new(world, seed);
    while !world.has_finding() {
        damage.step(nemesis);
        false_alarms.step(nemesis);
        nemesis.step();
        clients.take_turn();
        world.advance();
        judge.step(clients);
        if world.now() <= FAULTY_TIME {
            continue;
        }
        let waiting =
            if judge.is_whole && damage.is_over() { clients.unfinished() } else { Some("a member") };
        match waiting {
            None => {
                clients.judge();
                break;
            }
            Some(who) if world.now() > FAULTY_TIME + RECOVERY_TIME_MAX => {
                world.fail(format_args!("{who} still waits {RECOVERY_TIME_MAX:?} after the last fault"));
            }
            Some(_) => {}
        }
    }
}

/// The finding comes first, because CI cuts long output short.
impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { seed, shape, .. } = &self.plan;
        let lines = &self.journal.lines;
        writeln!(f, "seed {seed}: {}", self.journal.finding.as_deref().unwrap_or("no finding"))?;
        writeln!(f, "{shape:?}")?;
        write!(f, "{}", lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n"))
    }
}

#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) runs: u64,
    pub(crate) simulated: Duration,
    counts: BTreeMap<&'static str, u64>,
    findings: Vec<String>,
}

impl Summary {
    pub(crate) fn has_reached(&self, state: &str) -> bool {
        self.counts.contains_key(state)
    }

    /// Whether a finding has one of these phrases.
    pub(crate) fn has_found(&self, phrases: &[&str]) -> bool {
        self.findings.iter().any(|finding| phrases.iter().any(|phrase| finding.contains(phrase)))
    }

    pub(crate) fn add(&mut self, run: &Run) {
        self.runs += 1;
        self.findings.extend(run.journal.finding.clone());
        self.simulated += run.simulated;
        for (what, count) in &run.journal.counts {
            *self.counts.entry(what).or_default() += count;
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.simulated.as_secs_f64() / 3_600.0;
        write!(f, "{} runs, {hours:.2} simulated hours, {} findings", self.runs, self.findings.len())?;
        self.counts.iter().try_for_each(|(what, count)| write!(f, "\n{count:10} {what}"))
    }
}
