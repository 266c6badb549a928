//! `vaylix-bench`: puts load on a server and reports throughput and latencies.
//!
//! The generator runs on the same machine as the server it measures, so it must use little processor time: see
//! [`template`] for how requests are created and [`connection`] for how they are sent. With `--tasks` it does what programs do, and uses
//! the Rust client.

mod connection;
mod load;
mod options;
mod random;
mod report;
mod run;
mod stats;
mod tasks;
mod template;

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use vaylix_client::protocol::{Config, Credentials, TlsOptions};

use options::Options;
use report::Report;

fn main() -> ExitCode {
    let options = Options::parse();
    let result = measure(&options);
    let outcome = match &result {
        Ok(text) => writeln!(std::io::stdout().lock(), "{text}"),
        Err(error) => writeln!(std::io::stderr().lock(), "vaylix-bench: {error:#}"),
    };
    if result.is_ok() && outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn measure(options: &Options) -> anyhow::Result<String> {
    let config = Config {
        host: options.host.clone(),
        port: options.port,
        tls: options
            .ssl
            .then(|| TlsOptions { ca_cert: options.tls_ca_cert.clone(), ..TlsOptions::default() }),
        credentials: (!options.disable_auth)
            .then(|| Credentials::new(options.user.clone(), options.password.clone())),
        compression: false,
        client_name: "vaylix-bench".to_owned(),
        ..Config::default()
    };
    let measurement = match options.tasks {
        Some(tasks) => tasks::run(options, &config, tasks)?,
        None => run::run(options, &config)?,
    };
    let report = Report::new(options, &measurement);
    Ok(if options.json { report.json()? } else { report.text()? })
}
