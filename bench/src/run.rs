//! The phases of a run, on a few threads that each drive many connections.
//!
//! All threads begin each phase together, so that nothing is measured while another thread still connects or preloads.
//! A thread that failed still takes part in this synchronization, without connections.

use std::sync::{Arc, Barrier, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use parking_lot::Mutex;
use vaylix_client::protocol as client;

use crate::connection::Connection;
use crate::load::{Budget, Load};
use crate::options::Options;
use crate::random::Random;
use crate::stats::Stats;

/// Requests in flight per connection while preloading.
const PRELOAD_DEPTH: u32 = 64;

/// Requests to measure when neither a number nor a duration is given.
const REQUESTS_DEFAULT: u64 = 100_000;

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Measurement {
    pub stats: Stats,
    /// From the common start to the last answer.
    pub elapsed: Duration,
}

pub(crate) struct Phase {
    pub(crate) load: Load,
    depth: u32,
    pub(crate) length: Length,
    budget: OnceLock<Budget>,
    /// Whether an error response ends the run.
    all_must_succeed: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum Length {
    Requests(u64),
    Time(Duration),
}

impl Phase {
    fn new(load: Load, depth: u32, length: Length) -> Self {
        Self { load, depth, length, budget: OnceLock::new(), all_must_succeed: false }
    }

    /// The budget; a duration starts with the first call.
    fn budget(&self) -> &Budget {
        self.budget.get_or_init(|| self.length.budget(Instant::now()))
    }
}

impl Length {
    pub(crate) fn budget(self, start: Instant) -> Budget {
        match self {
            Self::Requests(count) => Budget::requests(count),
            Self::Time(duration) => Budget::Until(start + duration),
        }
    }
}

/// Runs all phases according to the options. The last phase is the measured one.
pub(crate) fn run(options: &Options, config: &client::Config) -> anyhow::Result<Measurement> {
    let phases: Vec<_> = phases(options).into_iter().map(Arc::new).collect();
    let threads = options.threads.min(options.connections);
    let barrier = Barrier::new(usize::try_from(threads)?);
    let mut total = Measurement { stats: Stats::default(), elapsed: Duration::ZERO };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads)
            .map(|thread| {
                let streams = (thread..options.connections).step_by(threads as usize).collect();
                let (phases, barrier) = (&phases, &barrier);
                scope.spawn(move || work(options, config, streams, phases, barrier))
            })
            .collect();
        for worker in workers {
            let part = worker.join().map_err(|_| anyhow::anyhow!("a load thread panicked"))??;
            total.stats.add(&part.stats);
            total.elapsed = total.elapsed.max(part.elapsed);
        }
        Ok(total)
    })
}

/// The phases of a run, the measured one last.
pub(crate) fn phases(options: &Options) -> Vec<Phase> {
    let mut phases = Vec::new();
    if options.preload > 0 {
        let preload = Phase::new(Load::preload(options), PRELOAD_DEPTH, Length::Requests(options.preload));
        phases.push(Phase { all_must_succeed: true, ..preload });
    }
    if options.warmup > 0 {
        let time = Duration::from_secs(options.warmup);
        phases.push(Phase::new(Load::measured(options), options.depth, Length::Time(time)));
    }
    let length = match (options.requests, options.duration) {
        (Some(count), _) => Length::Requests(count),
        (None, Some(seconds)) => Length::Time(Duration::from_secs(seconds)),
        (None, None) => Length::Requests(REQUESTS_DEFAULT),
    };
    phases.push(Phase::new(Load::measured(options), options.depth, length));
    phases
}

/// One thread: opens its connections, then takes part in every phase. Returns the result of the last phase.
fn work(
    options: &Options,
    config: &client::Config,
    streams: Vec<u32>,
    phases: &[Arc<Phase>],
    barrier: &Barrier,
) -> anyhow::Result<Measurement> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let mut failure = None;
    let mut connections = Vec::new();
    match &runtime {
        Err(error) => failure = Some(anyhow::anyhow!("cannot start a runtime: {error}")),
        Ok(runtime) => match runtime.block_on(open(options, config, &streams)) {
            Ok(opened) => connections = opened,
            Err(error) => failure = Some(error),
        },
    }
    let mut last = Measurement { stats: Stats::default(), elapsed: Duration::ZERO };
    for phase in phases {
        barrier.wait();
        let Ok(runtime) = &runtime else { continue };
        let start = Instant::now();
        match runtime.block_on(drive(std::mem::take(&mut connections), phase)) {
            Ok((stats, still_open)) => {
                last = Measurement { stats, elapsed: start.elapsed() };
                connections = still_open;
            }
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    failure.map_or(Ok(last), Err)
}

async fn open(
    options: &Options,
    config: &client::Config,
    streams: &[u32],
) -> anyhow::Result<Vec<Connection>> {
    let mut connections = Vec::with_capacity(streams.len());
    for &stream in streams {
        connections.push(Connection::open(config, Random::new(options.seed, u64::from(stream))).await?);
    }
    Ok(connections)
}

/// One phase on all connections of a thread.
async fn drive(connections: Vec<Connection>, phase: &Arc<Phase>) -> anyhow::Result<(Stats, Vec<Connection>)> {
    let stats = Arc::new(Mutex::new(Stats::default()));
    let tasks: Vec<_> = connections
        .into_iter()
        .map(|mut connection| {
            let (phase, stats) = (Arc::clone(phase), Arc::clone(&stats));
            tokio::spawn(async move {
                connection.run(&phase.load, phase.budget(), phase.depth, &stats).await?;
                anyhow::Ok(connection)
            })
        })
        .collect();
    let mut connections = Vec::with_capacity(tasks.len());
    for task in tasks {
        connections.push(task.await.context("a connection's task failed")??);
    }
    let stats = std::mem::take(&mut *stats.lock());
    if phase.all_must_succeed
        && let Some((code, count)) = stats.errors.first_key_value()
    {
        bail!("the server rejected the initial data: {count} times {code}");
    }
    Ok((stats, connections))
}

#[cfg(test)]
mod tests;
