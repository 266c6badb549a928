//! `vaylix-bench-leases`: many leases that are renewed, each with a key, while another program measures ordinary requests.
//!
//! Prints a line when all leases are granted, and ends when its standard input does. By then no lease may have been lost.

use std::io::{Read, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use vaylix_client::{Client, Lease};

/// Keeps many leases.
#[derive(Clone, Debug, Parser)]
#[command(name = "vaylix-bench-leases", version)]
struct Options {
    /// Server, as vaylix://user:password@host:port
    #[arg(long)]
    url: String,
    /// Number of leases, each with a key
    #[arg(long, default_value_t = 100_000)]
    leases: usize,
    /// TTL in seconds; each lease is renewed after a third of it
    #[arg(long, default_value_t = 30)]
    ttl: u64,
    /// Clients that share the leases
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    clients: u32,
}

/// Leases that each client grants at once.
const GRANTS_AT_ONCE: usize = 64;

fn main() -> ExitCode {
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| {
        let result = runtime.block_on(keep(&options));
        // The leases end with their TTL. Ending each of them would delay the end of the program.
        runtime.shutdown_background();
        result
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            drop(writeln!(std::io::stderr().lock(), "vaylix-bench-leases: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

async fn keep(options: &Options) -> Result<()> {
    let mut granting = Vec::new();
    for number in 0..options.clients as usize {
        let db = vaylix_client::connect(&options.url).await?;
        let (ttl, clients, leases) =
            (Duration::from_secs(options.ttl), options.clients as usize, options.leases);
        granting.push(tokio::spawn(async move {
            let numbers: Vec<usize> = (number..leases).step_by(clients).collect();
            let mut granted = Vec::with_capacity(numbers.len());
            for some in numbers.chunks(GRANTS_AT_ONCE) {
                let tasks: Vec<_> =
                    some.iter().map(|lease| tokio::spawn(grant(db.clone(), *lease, ttl))).collect();
                for task in tasks {
                    granted.push(task.await??);
                }
            }
            anyhow::Ok(granted)
        }));
    }
    let mut leases = Vec::with_capacity(options.leases);
    for task in granting {
        leases.extend(task.await??);
    }
    writeln!(std::io::stdout().lock(), "{} leases", leases.len())?;
    let end = tokio::task::spawn_blocking(|| std::io::stdin().lock().read_to_end(&mut Vec::new()));
    end.await?.context("cannot read standard input")?;
    let lost = leases.iter().filter(|lease| lease.is_lost()).count();
    // Dropping them would end each of them in the state.
    std::mem::forget(leases);
    ensure!(lost == 0, "{lost} leases were lost");
    Ok(())
}

async fn grant(db: Client, number: usize, ttl: Duration) -> Result<Lease> {
    let lease = db.lease(ttl).await?;
    db.set(format!("worker/{number:06}"), "10.0.0.1:8000").lease(&lease).await?;
    Ok(lease)
}
