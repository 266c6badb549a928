//! `vaylix-bench-distance`: puts a distance between the nodes of a cluster, and generates the loads of
//! `bench/distance` and `bench/compare-etcd`.

#[path = "../etcd_client.rs"]
mod etcd_client;
#[path = "../random.rs"]
mod random;
mod relay;
mod shared;
mod writers;

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;

/// Measures Vaylix or etcd with nodes at a distance.
#[derive(Debug, Parser)]
#[command(name = "vaylix-bench-distance", version)]
enum Options {
    /// Passes connections on, with a delay in both directions
    Relay(relay::Options),
    /// Runs tasks on one shared client, and prints the rate and the latency as one JSON object
    Share(shared::Options),
    /// Writes, and prints the rate and the latencies as one JSON object
    Write(writers::Options),
}

fn main() -> ExitCode {
    let result = match Options::parse() {
        Options::Relay(options) => relay::run(&options),
        Options::Share(options) => shared::run(&options),
        Options::Write(options) => writers::run(&options),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    // Standard error may be gone; the exit status still says that it failed.
    drop(writeln!(std::io::stderr(), "vaylix-bench-distance: {error:#}"));
    ExitCode::FAILURE
}
