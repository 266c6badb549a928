//! Tasks that share one client, as the manual recommends. Each task has its own key, and checks every response.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use tokio::task::JoinSet;
use vaylix_client::Client;

/// The benchmark's user has permissions on this prefix.
const PREFIX: &str = "/registry/bench/";
const VALUE_BYTES: usize = 64;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// URL of the cluster, with the login and the CA certificate
    #[arg(long)]
    url: String,
    /// What each task repeats
    #[arg(long, value_enum)]
    workload: Workload,
    /// Number of tasks, each with one call at a time
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    tasks: u32,
    /// Milliseconds of load before the measurement
    #[arg(long)]
    warmup_ms: u32,
    /// Seconds to measure
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    duration: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    /// A linearizable read
    Get,
    /// A write
    Put,
    /// A read, and a write on the condition that the key is unchanged
    Update,
    /// Taking and releasing a lock
    Lock,
    /// Holding a lock for the whole run
    Hold,
}

struct Task {
    client: Client,
    key: String,
    value: String,
}

impl Task {
    async fn call(&self, workload: Workload, end: Instant) -> Result<()> {
        let Self { client, key, value } = self;
        match workload {
            Workload::Get => {
                let found = client.get(key).await?.context("a key is missing")?;
                ensure!(found.as_str()? == value, "{key} has another value");
            }
            Workload::Put => {
                client.set(key, value.as_str()).await?;
            }
            Workload::Update => {
                let entry = client.entry(key).await?.context("a key is missing")?;
                let is_written = client.set(key, value.as_str()).if_revision(entry.revision()).await?;
                ensure!(is_written, "the read of {key} was stale");
            }
            Workload::Lock => client.lock(format!("{key}/lock")).await?.release().await?,
            Workload::Hold => {
                let lock = client.lock(format!("{key}/lock")).await?;
                lock.during(tokio::time::sleep_until(end.into())).await.context("a lock was lost")?;
                lock.release().await?;
            }
        }
        Ok(())
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = runtime.block_on(measure(options))?;
    Ok(writeln!(std::io::stdout(), "{report}")?)
}

/// Measures like the generator with etcd's Go client, and reports the same fields.
async fn measure(options: &Options) -> Result<serde_json::Value> {
    let client = vaylix_client::Options::new(&options.url)?.connect().await?;
    drive(&client, options.tasks, Workload::Put, Duration::ZERO).await?;
    drive(&client, options.tasks, options.workload, Duration::from_millis(options.warmup_ms.into())).await?;

    let begun = Instant::now();
    let duration = Duration::from_secs(options.duration.into());
    let mut latencies = drive(&client, options.tasks, options.workload, duration).await?;
    let elapsed = begun.elapsed();

    latencies.sort_unstable();
    let p99 = latencies[(latencies.len() * 99 - 1) / 100];
    Ok(serde_json::json!({
        "calls_per_second": latencies.len() as f64 / elapsed.as_secs_f64(),
        "latency_ms": { "p99": p99.as_secs_f64() * 1e3 },
    }))
}

/// Repeats the call of each task for this long, and at least once. Returns the latencies of all calls.
async fn drive(client: &Client, tasks: u32, workload: Workload, duration: Duration) -> Result<Vec<Duration>> {
    let end = Instant::now() + duration;
    let mut running = JoinSet::new();
    for number in 0..tasks {
        let key = format!("{PREFIX}{number:08}");
        let task = Task { client: client.clone(), key, value: format!("{number:0VALUE_BYTES$}") };
        running.spawn(async move {
            let mut latencies = Vec::new();
            while latencies.is_empty() || Instant::now() < end {
                let sent = Instant::now();
                task.call(workload, end).await?;
                latencies.push(sent.elapsed());
            }
            anyhow::Ok(latencies)
        });
    }

    let mut latencies = Vec::new();
    while let Some(ended) = running.join_next().await {
        latencies.extend(ended??);
    }
    Ok(latencies)
}
