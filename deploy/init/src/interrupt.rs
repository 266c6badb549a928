//! `interrupt`: sends SIGINT to the container's server, which ends its wait for the quorum.
//!
//! The image has no `kill`, and the kubelet does not shorten the grace period of a pod that is already terminating.

use std::{fs, io};

use rustix::process::{Pid, Signal, kill_process};

use crate::SERVER;

/// The first argument of `vaylix-init` that selects this command.
pub(crate) const COMMAND: &str = "interrupt";

pub(crate) fn run() -> io::Result<()> {
    // Outside the server's container, SIGINT to process 1 could reboot the machine.
    if fs::read_to_string("/proc/1/comm")?.trim_end() != SERVER {
        return Err(io::Error::other("it is not process 1"));
    }
    Ok(kill_process(Pid::INIT, Signal::INT)?)
}
