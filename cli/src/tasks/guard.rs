//! The two processes of `lock NAME -- PROGRAM`.
//!
//! The process that the user has started is the guard. It starts the client again as the holder, which takes
//! the lock, starts the program, and then leaves the session of the terminal. So Ctrl-Z stops the guard and
//! the program as one job, while the holder goes on renewing the lock.
//!
//! The guard passes signals on to the holder, and ends as the holder does. When one of the two is killed, the
//! other one stops the program.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitCode};
use std::time::Duration;

use rustix::process::{Signal, getppid, kill_process};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use crate::output::warn;
use crate::tasks::family::Family;
use crate::tasks::program::{end_like, has_terminal, own_process, passed_on, status_of};

/// Tells the holder that the terminal has sent SIGINT or SIGQUIT to the job. Processes ignore this signal
/// until they catch it.
pub(crate) const INTERRUPTED: Signal = Signal::URG;

/// The guard, for the holder: its process id.
#[derive(Clone, Copy)]
pub(crate) struct Guard(pub(crate) i32);

impl Guard {
    pub(crate) fn is_gone(self) -> bool {
        getppid().is_none_or(|parent| parent.as_raw_pid() != self.0)
    }
}

/// The holder's only argument, before the id of its guard.
const HOLDER_OPTION: &str = "--internal-guard=";

/// The holder gets the user's arguments in these variables, so that a SIGKILL by command line leaves one of
/// the two.
fn argument_names() -> impl Iterator<Item = String> {
    (1_u32..).map(|position| format!("_VAYLIX_ARGUMENT_{position}"))
}

/// The arguments of this process; for a holder, also those of its guard.
pub(crate) fn arguments() -> Vec<OsString> {
    let mut arguments: Vec<_> = std::env::args_os().collect();
    if matches!(&*arguments, [_, only] if only.as_encoded_bytes().starts_with(HOLDER_OPTION.as_bytes())) {
        arguments.extend(argument_names().map_while(std::env::var_os));
    }
    arguments
}

/// Keeps the holder's arguments from its program: they can have a password.
pub(crate) fn hide_arguments(program: &mut Command) {
    for name in argument_names().take_while(|name| std::env::var_os(name).is_some()) {
        program.env_remove(name);
    }
}

/// The life of the guard. `grace` is the time that the program has between SIGTERM and SIGKILL.
pub(crate) fn run(arguments: &[OsString], grace: Duration) -> io::Result<ExitCode> {
    let caught = passed_on().chain([Signal::CHILD, Signal::CONT]);
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(caught.map(Signal::as_raw))?;
    let mut family = Family::adopt()?;
    let mut command = own_process("vaylix-holder")?;
    command.arg(format!("{HOLDER_OPTION}{}", std::process::id()));
    command.envs(argument_names().zip(arguments.iter().skip(1)));
    let holder = family.found(&command.spawn()?, false);
    let mut received = Vec::new();
    let status = loop {
        if let Some(status) = family.status() {
            break status;
        }
        for info in signals.wait() {
            let Some(signal) =
                Signal::from_named_raw(info.si_signo).filter(|signal| *signal != Signal::CHILD)
            else {
                continue;
            };
            if !received.contains(&info.si_signo) {
                received.push(info.si_signo);
            }
            // Linux gives the signals of processes a code of 0 or less. Elsewhere the sender is unknown.
            let is_typed = matches!(signal, Signal::INT | Signal::QUIT)
                && if cfg!(target_os = "linux") { info.si_code > 0 } else { has_terminal() };
            // The id is still that of the holder, which has not been reaped. Some systems refuse signals for
            // a process that has ended.
            let _ = kill_process(holder, if is_typed { INTERRUPTED } else { signal });
        }
    };
    let Some(signal) = status.signal() else { return Ok(status_of(status).into()) };
    for problem in family.stop(grace) {
        warn("client.lock", &problem)?;
    }
    Ok(if received.contains(&signal) { end_like(status) } else { status_of(status).into() })
}
