//! `vaylix-bench-watch`: many sessions that watch keys, and how long changes take to reach them.
//!
//! Each session has some watches, each on a prefix of its own. Writers change keys at a steady rate, one for one watch at a time, and each
//! value is the number of its write. So the program knows for every write when it was sent, when it was acknowledged, and when its
//! watcher had it. The sessions and the writers share one process with few threads, because they run beside the server.

mod vaylix;

use std::io::Write;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use hdrhistogram::Histogram;

/// Measures watches over VTP2.
#[derive(Clone, Debug, Parser)]
#[command(name = "vaylix-bench-watch", version)]
struct Options {
    /// Server that takes the writes: the leader
    #[arg(long, default_value = "127.0.0.1:9173")]
    leader: SocketAddr,
    /// Servers that are watched, each by the same number of sessions [default: the leader]
    #[arg(long)]
    watched: Vec<SocketAddr>,
    /// Number of sessions
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    sessions: u32,
    /// Watches of each session
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    watches: u32,
    /// Writes per second
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Seconds to measure
    #[arg(long, default_value_t = 20)]
    duration: u64,
    /// Bytes per value
    #[arg(long, default_value_t = 64)]
    value_size: usize,
    /// Process of the watched server, whose memory is printed
    #[arg(long)]
    process: Option<u32>,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

/// Connections that write.
const WRITERS: u32 = 16;

/// How long everything that was written may take to arrive in the end.
const ARRIVAL_MAX: Duration = Duration::from_secs(60);

/// What is known of each write, in microseconds since the start; 0: nothing yet.
struct Times {
    start: Instant,
    sent: Vec<AtomicU64>,
    acknowledged: Vec<AtomicU64>,
    seen: Vec<AtomicU64>,
    seen_count: AtomicU64,
}

impl Times {
    fn new(writes: usize) -> Self {
        let times = || std::iter::repeat_with(AtomicU64::default).take(writes).collect();
        Self {
            start: Instant::now(),
            sent: times(),
            acknowledged: times(),
            seen: times(),
            seen_count: AtomicU64::new(0),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX).max(1)
    }

    fn record(&self, times: &[AtomicU64], write: usize) {
        if let Some(time) = times.get(write) {
            time.store(self.now(), Ordering::Relaxed);
        }
    }

    /// A watcher has a change with this value.
    fn arrived(&self, value: &[u8]) {
        let digits = value.split(|byte| *byte == b' ').next().unwrap_or_default();
        let Some(write) = std::str::from_utf8(digits).ok().and_then(|text| text.parse().ok()) else { return };
        self.record(&self.seen, write);
        self.seen_count.fetch_add(1, Ordering::Relaxed);
    }
}

/// The key of a write: one of some watch of some session.
fn key(options: &Options, write: usize) -> String {
    // Neighbouring writes are for watches that are far apart.
    let watches = u64::from(options.sessions) * u64::from(options.watches);
    let watch = (write as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) % watches;
    format!("{}x", prefix(watch / u64::from(options.watches), watch % u64::from(options.watches)))
}

/// The prefix that a session watches.
fn prefix(session: u64, watch: u64) -> String {
    format!("watch/{session}/{watch}/")
}

fn value(options: &Options, write: usize) -> String {
    format!("{write} {}", "x".repeat(options.value_size.saturating_sub(8)))
}

fn main() -> ExitCode {
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(measure(&options)));
    let outcome = match &result {
        Ok(text) => writeln!(std::io::stdout().lock(), "{text}"),
        Err(error) => writeln!(std::io::stderr().lock(), "vaylix-bench-watch: {error:#}"),
    };
    if result.is_ok() && outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn measure(options: &Options) -> Result<String> {
    let writes = usize::try_from(u64::from(options.rate) * options.duration)?;
    let times = Arc::new(Times::new(writes));
    let watched = if options.watched.is_empty() { vec![options.leader] } else { options.watched.clone() };
    let before = memory(options.process);
    vaylix::watch(options, &watched, &times).await?;
    let idle = memory(options.process);
    let begun = Instant::now();
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let (options, times) = (options.clone(), Arc::clone(&times));
            tokio::spawn(async move {
                let writes = (writer as usize..writes).step_by(WRITERS as usize);
                vaylix::write(&options, writes, begun, &times).await
            })
        })
        .collect();
    for writer in writers {
        writer.await??;
    }
    let taken = begun.elapsed();
    while times.seen_count.load(Ordering::Relaxed) < writes as u64 && begun.elapsed() < taken + ARRIVAL_MAX {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    report(options, &times, taken, [before, idle, memory(options.process)])
}

/// Waits until a write is due.
async fn wait_until_due(options: &Options, write: usize, begun: Instant) {
    let due = begun + Duration::from_secs_f64(write as f64 / f64::from(options.rate));
    tokio::time::sleep_until(due.into()).await;
}

fn report(options: &Options, times: &Times, taken: Duration, memory: [Option<u64>; 3]) -> Result<String> {
    let mut after_commit = Histogram::<u64>::new(3)?;
    let mut after_sending = Histogram::<u64>::new(3)?;
    let mut missing = 0;
    for ((sent, acknowledged), seen) in times.sent.iter().zip(&times.acknowledged).zip(&times.seen) {
        let [sent, acknowledged, seen] = [sent, acknowledged, seen].map(|time| time.load(Ordering::Relaxed));
        if seen == 0 {
            missing += 1;
            continue;
        }
        after_commit.record(seen.saturating_sub(acknowledged))?;
        after_sending.record(seen.saturating_sub(sent))?;
    }
    ensure!(missing == 0, "{missing} changes did not arrive");
    let millis = |histogram: &Histogram<u64>, quantile| histogram.value_at_quantile(quantile) as f64 / 1000.0;
    let rate = after_sending.len() as f64 / taken.as_secs_f64();
    let mebibytes = memory.map(|bytes| bytes.map_or(0, |bytes| bytes >> 20));
    if options.json {
        return Ok(serde_json::json!({
            "sessions": options.sessions,
            "watches": options.watches,
            "writes_per_second": rate,
            "commit_to_watcher_ms": { "p50": millis(&after_commit, 0.5), "p99": millis(&after_commit, 0.99) },
            "send_to_watcher_ms": { "p50": millis(&after_sending, 0.5), "p99": millis(&after_sending, 0.99) },
            "memory_mib": { "before": mebibytes[0], "watched": mebibytes[1], "after": mebibytes[2] },
        })
        .to_string());
    }
    Ok(format!(
        "{} sessions with {} watches, {rate:.0} writes/s\n\
         commit to watcher   p50 {:.2} ms   p99 {:.2} ms\n\
         sent to watcher     p50 {:.2} ms   p99 {:.2} ms\n\
         memory of the server: {} MiB, with all watches {} MiB, after the writes {} MiB",
        options.sessions,
        options.watches,
        millis(&after_commit, 0.5),
        millis(&after_commit, 0.99),
        millis(&after_sending, 0.5),
        millis(&after_sending, 0.99),
        mebibytes[0],
        mebibytes[1],
        mebibytes[2],
    ))
}

/// The resident memory of a process, in bytes.
fn memory(process: Option<u32>) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process?)).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kibibytes << 10)
}
