//! `vaylix-bench-distance`: puts a distance between the nodes of a cluster, and measures the writes of
//! clients that think for random times. `bench/distance` runs both.

#[path = "../etcd_client.rs"]
mod etcd_client;
#[path = "../random.rs"]
mod random;
mod relay;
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
    /// Writes, and prints the rate and the latencies as one JSON object
    Write(writers::Options),
}

fn main() -> ExitCode {
    let result = match Options::parse() {
        Options::Relay(options) => relay::run(&options),
        Options::Write(options) => writers::run(&options),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    // Standard error may be gone; the exit status still says that it failed.
    drop(writeln!(std::io::stderr(), "vaylix-bench-distance: {error:#}"));
    ExitCode::FAILURE
}
