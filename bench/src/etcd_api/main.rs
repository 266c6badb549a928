//! `vaylix-bench-etcd`: one load over etcd's gRPC API, for any server that speaks it.
//!
//! Each client sends its next call when it has the answer to the last. One thread drives all clients, because
//! it runs beside the servers. The result is one JSON object. A refused or wrong answer fails the run.

mod client;
#[path = "../random.rs"]
mod random;
#[path = "../stats.rs"]
#[allow(dead_code, reason = "a refusal fails this program, so it counts none")]
mod stats;

use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};
use tokio::task::JoinSet;

use self::client::{Client, Connection};
use self::stats::Stats;

/// Measures a server through etcd's API.
#[derive(Clone, Debug, Parser)]
#[command(name = "vaylix-bench-etcd", version)]
struct Options {
    /// Nodes; the connections go to them in turn
    #[arg(long, default_value = "127.0.0.1:2379")]
    node: Vec<SocketAddr>,
    /// Connect with TLS, and trust this CA
    #[arg(long)]
    ca_cert: Option<PathBuf>,
    /// Log in as this user on each connection
    #[arg(long, requires = "password")]
    user: Option<String>,
    /// The password of the user
    #[arg(long, requires = "user")]
    password: Option<String>,
    /// What the clients do
    #[arg(long, value_enum, default_value = "put")]
    workload: Workload,
    /// Clients, each with one call at a time
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Connections that the clients share [default: one for each]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    connections: Option<u16>,
    /// Number of keys; they are written before the measurement
    #[arg(long, default_value_t = 1_000)]
    keys: usize,
    /// Bytes per value
    #[arg(long, default_value_t = 64)]
    value_size: usize,
    /// Milliseconds of load before the measurement
    #[arg(long, default_value_t = 0)]
    warmup_ms: u64,
    /// Seconds to measure
    #[arg(long, default_value_t = 5)]
    duration: u32,
    /// Ends earlier, when each client has made this many calls
    #[arg(long)]
    calls: Option<u64>,
    /// Processes whose processor time is measured
    #[arg(long)]
    process: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// Put
    Put,
    /// The update of Kubernetes: a Txn that puts a key if its revision is the known one, and else reads it
    ComparePut,
    /// A linearizable Range of one key
    Get,
    /// A linearizable Range of all keys
    List,
    /// A call reads all keys, in pages of 500 at one revision
    Pages,
    /// Each key has a watch on a stream of its own; a call is a Put and the wait for its event
    Watch,
}

/// The unit of the times in `/proc`, on all architectures that Vaylix is built for.
const TICK: Duration = Duration::from_millis(10);
/// Streams of watches on one connection.
const WATCHES_PER_CONNECTION: usize = 100;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let options = Options::parse();
    let clients = prepare(&options).await?;
    let (clients, warmup) = drive(clients, Duration::from_millis(options.warmup_ms), None).await?;
    let own = [std::process::id()];
    let (start, servers, generator) =
        (Instant::now(), processor_time(&options.process)?, processor_time(&own)?);
    let (_, stats) = drive(clients, Duration::from_secs(options.duration.into()), options.calls).await?;
    let calls = stats.answered as f64;
    let micros_per_call = |time: Duration| time.as_secs_f64() * 1e6 / calls;
    let report = serde_json::json!({
        "calls_per_second": calls / start.elapsed().as_secs_f64(),
        "calls_with_warmup": warmup.answered + stats.answered,
        "latency_ms": stats.latencies(),
        "server_us_per_call": micros_per_call(processor_time(&options.process)? - servers),
        "generator_us_per_call": micros_per_call(processor_time(&own)? - generator),
    });
    Ok(writeln!(std::io::stdout(), "{report}")?)
}

/// Connects the clients, and gives each its share of the keys.
async fn prepare(options: &Options) -> Result<Vec<Client>> {
    let count = usize::from(options.clients);
    ensure!(options.keys >= count, "there are fewer keys than clients");
    let connections = connect(options, options.connections.unwrap_or(options.clients).into()).await?;
    let watches = if options.workload == Workload::Watch { options.keys } else { 0 };
    let watching = connect(options, watches.div_ceil(WATCHES_PER_CONNECTION)).await?;
    let mut preparing = JoinSet::new();
    for (number, connection) in (0..count).zip(connections.iter().cycle()) {
        let keys = (number..options.keys).step_by(count);
        let keys: Vec<_> =
            keys.map(|key| (key, watching.get(key / WATCHES_PER_CONNECTION).cloned())).collect();
        preparing.spawn(Client::prepare(options.clone(), connection.clone(), keys));
    }
    preparing.join_all().await.into_iter().collect()
}

async fn connect(options: &Options, count: usize) -> Result<Vec<Connection>> {
    let mut connections = Vec::new();
    for node in options.node.iter().cycle().take(count) {
        connections.push(
            Connection::open(*node, options).await.with_context(|| format!("cannot connect to {node}"))?,
        );
    }
    Ok(connections)
}

/// Lets each client call for this time, or this often.
async fn drive(clients: Vec<Client>, time: Duration, calls: Option<u64>) -> Result<(Vec<Client>, Stats)> {
    let (end, mut running) = (Instant::now() + time, JoinSet::new());
    for mut client in clients {
        running.spawn(async move {
            let (mut stats, mut now) = (Stats::default(), Instant::now());
            while now < end && Some(stats.answered) != calls {
                client.call().await?;
                let sent = std::mem::replace(&mut now, Instant::now());
                stats.answer(now - sent);
            }
            anyhow::Ok((client, stats))
        });
    }
    let (mut clients, mut all) = (Vec::new(), Stats::default());
    while let Some(ended) = running.join_next().await {
        let (client, stats) = ended??;
        clients.push(client);
        all.add(&stats);
    }
    Ok((clients, all))
}

/// The time that these processes have spent in their programs and in the kernel.
fn processor_time(processes: &[u32]) -> Result<Duration> {
    let mut ticks = 0;
    for process in processes {
        let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
        let (_, fields) = stat.rsplit_once(')').context("/proc has another form")?;
        for field in fields.split_whitespace().skip(11).take(2) {
            ticks += field.parse::<u32>()?;
        }
    }
    Ok(TICK * ticks)
}
