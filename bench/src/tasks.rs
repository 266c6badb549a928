//! The same load through the Rust client, which all tasks share.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;
use tokio::runtime;
use vaylix_client::protocol::{ClusterConfig, Config, Endpoint};
use vaylix_client::{Client, Error, Value};

use crate::load::{Budget, COUNTER_PREFIX, KEY_PREFIX, Load};
use crate::options::{Options, Workload};
use crate::random::Random;
use crate::run::{Measurement, phases};
use crate::stats::Stats;

/// Runs the warm-up and the measured phase on `tasks` tasks.
pub(crate) fn run(options: &Options, config: &Config, tasks: u32) -> anyhow::Result<Measurement> {
    let runtime = match options.threads {
        1 => runtime::Builder::new_current_thread().enable_all().build(),
        threads => {
            runtime::Builder::new_multi_thread().worker_threads(threads.try_into()?).enable_all().build()
        }
    };
    runtime.context("cannot start a runtime")?.block_on(async {
        let server = Endpoint::new(config.host.as_str(), config.port);
        // As programs have it by default.
        let config = Config { linearizable_reads: true, ..config.clone() };
        let client = vaylix_client::Options::from(ClusterConfig::new(vec![server], config));
        let db = client.connect().await?;
        let mut last = Measurement { stats: Stats::default(), elapsed: Duration::ZERO };
        for phase in phases(options) {
            let (load, start) = (Arc::new(phase.load), Instant::now());
            let budget = Arc::new(phase.length.budget(start));
            let stats = Arc::new(Mutex::new(Stats::default()));
            let start_task = |task: u32| {
                let random = Random::new(options.seed, u64::from(task));
                let (db, load, budget) = (db.clone(), Arc::clone(&load), Arc::clone(&budget));
                tokio::spawn(work(
                    db,
                    load,
                    budget,
                    options.workload,
                    options.value_size,
                    random,
                    Arc::clone(&stats),
                ))
            };
            let running: Vec<_> = (0..tasks).map(start_task).collect();
            for task in running {
                task.await.context("a task failed")??;
            }
            last = Measurement { elapsed: start.elapsed(), stats: std::mem::take(&mut *stats.lock()) };
        }
        Ok(last)
    })
}

/// Calls one after the other until the budget is used up.
async fn work(
    db: Client,
    load: Arc<Load>,
    budget: Arc<Budget>,
    workload: Workload,
    value_size: u32,
    mut random: Random,
    stats: Arc<Mutex<Stats>>,
) -> anyhow::Result<()> {
    let value = Value::from(vec![b'x'; usize::try_from(value_size)?]);
    let mut now = Instant::now();
    while let Some((number, _)) = budget.take(1, now) {
        let (key, is_set) = load.choose(number, &mut random);
        let key = |prefix| format!("{prefix}{key:012}");
        let result = if workload == Workload::Incr {
            db.increment(key(COUNTER_PREFIX)).await.map(|_| true)
        } else if is_set {
            db.set(key(KEY_PREFIX), &value).await.map(|()| true)
        } else {
            db.get(key(KEY_PREFIX)).await.map(|value| value.is_some())
        };
        let sent = std::mem::replace(&mut now, Instant::now());
        record(&mut stats.lock(), result, now - sent);
    }
    Ok(())
}

fn record(stats: &mut Stats, result: Result<bool, Error>, latency: Duration) {
    stats.answer(latency);
    match result {
        Ok(is_found) => stats.not_found += u64::from(!is_found),
        Err(error) => stats.error(error.code()),
    }
}
