//! `vaylix-bench-fleet`: many clients, each with a mirror of one prefix. `bench/fleet` runs it, and describes the
//! lines of standard input and output.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::io::Write as _;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;
use vaylix_client::Mirror;

const PREFIX: &str = "/registry/bench/";

/// Runs a fleet of clients until standard input ends.
#[derive(Debug, Parser)]
#[command(name = "vaylix-bench-fleet", version)]
struct Options {
    /// Address of a node; may be given again
    #[arg(long, required = true)]
    node: Vec<String>,
    /// Number of clients, which share no connections
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// The key whose values are reported
    #[arg(long)]
    changed_key: String,
}

/// The keys and values that every mirror must have.
type Expected = Arc<BTreeMap<String, String>>;

#[tokio::main]
async fn main() -> Result<()> {
    let Options { node: mut nodes, clients, changed_key } = Options::parse();
    let (lines, mut reported) = mpsc::unbounded_channel();
    let checks = broadcast::Sender::new(1);

    let mut fleet = JoinSet::new();
    for _ in 0..clients {
        // A client watches at the first address that answers.
        nodes.rotate_left(1);
        let url = format!("vaylix://{}", nodes.join(","));
        fleet.spawn(follow(url, changed_key.clone(), checks.subscribe(), lines.clone()));
    }

    let mut input = standard_input();
    let mut counts = HashMap::<String, u32>::new();
    loop {
        tokio::select! {
            Some(line) = reported.recv() => {
                let count = counts.entry(line.clone()).or_default();
                *count += 1;
                if count.is_multiple_of(clients) {
                    writeln!(std::io::stdout(), "{line}")?;
                }
            }
            line = input.recv() => {
                let Some(line) = line else { return Ok(()) };
                checks.send(Arc::new(serde_json::from_str(&line?)?))?;
            }
            Some(ended) = fleet.join_next() => match ended?? {},
        }
    }
}

/// The lines of standard input. They have a thread of their own, because a runtime does not end during a read.
fn standard_input() -> mpsc::UnboundedReceiver<std::io::Result<String>> {
    let (sender, receiver) = mpsc::unbounded_channel();
    std::thread::spawn(move || std::io::stdin().lines().try_for_each(|line| sender.send(line)));
    receiver
}

/// Runs one client. It sends each new value of `changed_key` to `lines`, and `verified` after each check.
async fn follow(
    url: String,
    changed_key: String,
    mut checks: broadcast::Receiver<Expected>,
    lines: mpsc::UnboundedSender<String>,
) -> Result<Infallible> {
    let client = vaylix_client::connect(&url).await?;
    let mut mirror = client.mirror(PREFIX).await?;

    let mut reported = String::new();
    loop {
        let entry = mirror.get(&changed_key).context("the changed key is missing")?;
        let value = entry.value().as_str()?;
        if value != reported {
            value.clone_into(&mut reported);
            lines.send(reported.clone())?;
        }

        tokio::select! {
            changed = mirror.changed() => changed?,
            expected = checks.recv() => {
                ensure!(has(&mirror, &expected?), "a client has other keys or values");
                lines.send("verified".to_owned())?;
            }
        }
    }
}

fn has(mirror: &Mirror, expected: &Expected) -> bool {
    mirror.read(|entries| {
        let found = entries.iter().map(|(key, entry)| (key, entry.value().as_str().ok()));
        found.eq(expected.iter().map(|(key, value)| (key, Some(value.as_str()))))
    })
}
