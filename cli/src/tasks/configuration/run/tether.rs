//! A process that kills the program if the client is killed.
//!
//! A program that outlived its client would hold its ports with old variables. The client writes the id of each
//! program to a pipe, and an empty line when that has ended. The system closes the pipe however the client ends.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{ChildStdin, ExitCode, Stdio};

use rustix::process::Pid;

use super::LOG;
use crate::tasks::configuration::tell_problem;
use crate::tasks::configuration::variables::hide_credentials;
use crate::tasks::family::kill_tree;
use crate::tasks::program::own_process;

/// The only argument of that process.
pub(crate) const TETHER_OPTION: &str = "--internal-tether";

/// The pipe; none without that process. The service runs also then.
pub(super) struct Tether(Option<ChildStdin>);

impl Tether {
    /// Starts the process. A family that is founded later does not count it as a member.
    pub(super) fn start() -> Self {
        let started = own_process("vaylix-tether").and_then(|mut command| {
            hide_credentials(&mut command);
            // In a group of its own, it outlives a SIGKILL for the group of the client.
            command.arg(TETHER_OPTION).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()
        });
        Self(started.inspect_err(warn).ok().and_then(|process| process.stdin))
    }

    pub(super) fn attach(&mut self, program: Pid) {
        if let Err(error) = self.send(&format!("{}\n", program.as_raw_pid())) {
            warn(&error);
        }
    }

    /// The program has ended, so its id may become that of another process.
    pub(super) fn detach(&mut self) {
        // A process that is gone kills nothing, and the next `attach` reports it.
        drop(self.send("\n"));
    }

    fn send(&mut self, line: &str) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |pipe| pipe.write_all(line.as_bytes()))
    }
}

fn warn(error: &io::Error) {
    tell_problem(
        LOG,
        &format!(
            "cannot set up the watchdog, so the program will keep running if the client is killed: {error}"
        ),
    );
}

/// The life of the process.
pub(crate) fn serve() -> io::Result<ExitCode> {
    let mut program = None;
    for line in io::stdin().lines() {
        // As a group, 1 would stand for all processes.
        program = line?.parse().ok().filter(|id| *id > 1).and_then(Pid::from_raw);
    }
    if let Some(program) = program {
        kill_tree(program).iter().for_each(|problem| tell_problem(LOG, problem));
        tell_problem(LOG, "the client exited unexpectedly: killing its program");
    }
    Ok(ExitCode::SUCCESS)
}
