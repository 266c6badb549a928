//! The subcommands.
//!
//! Results go to standard output as `key=value` lines, and those of [`setup`] and `recover` as text;
//! progress, warnings and errors go to standard error.

mod archive;
mod audit;
mod certificates;
mod healthcheck;
mod pitr;
mod provision;
mod rewrap;
mod rotate;
pub(crate) mod setup;
mod storage;

use std::fmt::Display;
use std::io::Write;
use std::path::PathBuf;

use vaylix_consensus::offline;

use crate::error::ServerError;
use crate::kek::KekSource;
use crate::logging;
use crate::options::{AuditCommand, Command, Directory, ParsedSettings, PitrCommand, StorageCommand};

/// Runs the subcommand.
///
/// # Errors
/// The error of the subcommand.
pub(crate) fn run(mut command: Command, parsed: &ParsedSettings) -> Result<(), ServerError> {
    logging::start_offline(&command);
    for warning in &parsed.warnings {
        tracing::warn!("{warning}");
    }
    if let Some(file) = kek_file(&mut command).filter(|file| file.is_none()) {
        file.clone_from(&parsed.options.kek_file);
    }
    let kek = |arguments: &Directory| KekSource::current(arguments.kek_file.as_deref()).read();
    match command {
        Command::Init(arguments) => print(&setup::init(&arguments)?),
        Command::Invite(arguments) => print(&setup::invite(&arguments)?),
        Command::Join(arguments) => print(&setup::join(&arguments)?),
        Command::Recover(arguments) => crate::recover::run(&arguments, parsed),
        Command::Storage(StorageCommand::Verify(arguments)) => {
            print(&storage::verification_report(&offline::verify(&arguments.data_dir, kek(&arguments)?)?))
        }
        Command::Storage(StorageCommand::Migrate(arguments)) => {
            let found = offline::migrate(&arguments.data_dir, kek(&arguments)?)?;
            tracing::warn!("nothing to migrate: the files already use the current format");
            print(&storage::inspection_report(&found))
        }
        Command::Storage(StorageCommand::RewrapKeys(arguments)) => print(&rewrap::run(&arguments)?),
        Command::Storage(StorageCommand::RotateKey(arguments)) => print(&rotate::run(&arguments)?),
        Command::Pitr(PitrCommand::Inspect(arguments)) => {
            print(&pitr::inspection_report(&offline::inspect(&arguments.data_dir, kek(&arguments)?)?))
        }
        Command::Pitr(PitrCommand::Restore(restore)) => print(&pitr::restore(&restore)?),
        Command::Archive(command) => print(&archive::run(*command, &parsed.options.archive)?),
        Command::Audit(AuditCommand::Verify(arguments)) => print(&audit::run(&arguments)?),
        Command::Healthcheck(healthcheck) => healthcheck::run(&healthcheck, parsed),
        Command::Provision(arguments) => print(&provision::run(&arguments)?),
    }
}

/// The option `--kek-file` of a subcommand that reads a data directory. The server's setting is its default.
fn kek_file(command: &mut Command) -> Option<&mut Option<PathBuf>> {
    match command {
        Command::Storage(StorageCommand::Verify(arguments) | StorageCommand::Migrate(arguments))
        | Command::Pitr(PitrCommand::Inspect(arguments)) => Some(&mut arguments.kek_file),
        Command::Storage(StorageCommand::RewrapKeys(arguments)) => Some(&mut arguments.kek_file),
        Command::Storage(StorageCommand::RotateKey(arguments)) => Some(&mut arguments.kek_file),
        Command::Pitr(PitrCommand::Restore(arguments)) => Some(&mut arguments.kek_file),
        _ => None,
    }
}

/// Prints a result.
pub(crate) fn print(lines: &str) -> Result<(), ServerError> {
    let mut out = std::io::stdout().lock();
    out.write_all(lines.as_bytes()).and_then(|()| out.flush()).map_err(ServerError::Output)
}

/// A value that may be missing.
fn or_none(value: Option<impl Display>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}

/// Adds `key=value` to a result.
fn line(out: &mut String, key: &str, value: impl Display) {
    *out += &format!("{key}={value}\n");
}
