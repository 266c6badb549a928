//! Stops the program of a lock when the client ends without doing so: SIGKILL or a crash gives it no chance.
//!
//! The watchdog is a second process of the client. The client writes the program's id into a pipe and keeps that open. The system
//! closes the pipe however the client ends, and the watchdog then stops the program as the client would have.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};

use crate::program::{Program, Target};

/// The only argument of a watchdog.
const ARGUMENT: &str = "--internal-watchdog";

/// How often the watchdog looks whether the program has ended.
const POLL: Duration = Duration::from_millis(10);

/// The watchdog, for the client. When this is dropped, the watchdog stops the program.
pub(crate) struct Watchdog(Child);

impl Watchdog {
    /// Starts it, before there is a program that could be left behind.
    pub(crate) fn start() -> io::Result<Self> {
        // The link also leads to a file that an upgrade has replaced while the client waited.
        let client =
            if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
        let mut command = Command::new(client);
        // In a group of its own, so that a signal for the client's group does not end it too.
        command.arg0("vaylix-client").arg(ARGUMENT).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Self)
    }

    /// Names the program, and the time that it has between SIGTERM and SIGKILL.
    pub(crate) fn watch(&mut self, program: &Program, grace: Duration) -> io::Result<()> {
        let Target { id, is_group } = program.target();
        let order = format!("{} {is_group} {}", id.as_raw_pid(), grace.as_millis());
        self.0.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(order.as_bytes())
    }

    /// Ends the watchdog. That must come before [`Program::finish`], which frees the program's id for other processes.
    pub(crate) fn dismiss(mut self) -> io::Result<()> {
        self.0.kill()?;
        self.0.wait().map(drop)
    }
}

/// Whether this process was started as a watchdog.
pub(crate) fn is_this_process() -> bool {
    std::env::args_os().skip(1).eq([ARGUMENT])
}

/// The life of a watchdog.
pub(crate) fn run() -> ExitCode {
    let Some((target, grace)) = io::read_to_string(io::stdin()).ok().as_deref().and_then(parse_order) else {
        // The client has started no program.
        return ExitCode::FAILURE;
    };
    let terminated = Instant::now();
    target.send(Signal::TERM);
    while target.exists() {
        if terminated.elapsed() >= grace {
            target.send(Signal::KILL);
            break;
        }
        sleep(POLL);
    }
    ExitCode::SUCCESS
}

fn parse_order(order: &str) -> Option<(Target, Duration)> {
    let [id, is_group, grace_ms] = *order.split(' ').collect::<Vec<_>>() else { return None };
    // A signal for the group 1 would reach all processes of the user.
    let id = Pid::from_raw(id.parse().ok().filter(|id| *id > 1)?)?;
    Some((Target { id, is_group: is_group.parse().ok()? }, Duration::from_millis(grace_ms.parse().ok()?)))
}
