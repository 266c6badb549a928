//! `vaylixctl`: the command line client of the control plane.

mod access;
mod commands;
mod connect;
mod connection;
mod contexts;
mod error;
mod examples;
mod files;
mod help;
mod interruption;
mod options;
mod output;
mod password;
mod password_file;
mod render;
mod settings;

use std::process::ExitCode;

use error::Error;

fn main() -> ExitCode {
    let options = help::parse_or_exit();
    match commands::run(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is_broken_pipe() => ExitCode::SUCCESS,
        Err(error) => {
            if !matches!(error, Error::Negative) {
                // If standard error is gone too, the error cannot be reported.
                drop(output::print_status(&format!("vaylixctl: {error}")));
            }
            if let Some(hint) = commands::hint(&options.command, &error) {
                drop(output::print_status(hint));
            }
            ExitCode::from(error.exit_status())
        }
    }
}
