//! Runs `vaylixctl` as the default administrator.

use std::process::Command;

use crate::outcome::{Outcome, outcome};
use crate::wire::DEFAULT_LOGIN;
use crate::{Server, binary, control};

/// The command, for a test that changes its environment or its streams.
pub fn program(endpoints: &str, arguments: &[&str]) -> Command {
    let mut command = binary::CTL.command().expect("the programs are built");
    command.env("VAYLIX_PASSWORD", DEFAULT_LOGIN.1).args(["--endpoint", endpoints]).args(arguments);
    command
}

/// Runs a command against these endpoints.
pub fn ctl(endpoints: &str, arguments: &[&str]) -> Outcome {
    outcome(program(endpoints, arguments))
}

/// Runs a command against a server. Each space in `line` ends an argument.
pub fn run(server: &Server, line: &str) -> Outcome {
    ctl(&admin_address(server), &line.split(' ').collect::<Vec<_>>())
}

/// The value of `--endpoint` for a server.
pub fn admin_address(server: &Server) -> String {
    control::admin_address(server).to_string()
}
