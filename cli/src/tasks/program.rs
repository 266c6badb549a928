//! Programs that the client runs, and the signals that it passes on to them.
//!
//! Without a controlling terminal a program leads a process group of its own. With one it stays in the group
//! of the client: otherwise it could not read what the user types, and Ctrl-Z would stop the client alone.

use std::future::poll_fn;
use std::io::{self, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::task::Poll;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use crate::tasks::family::{ADOPTS, Family};

/// How often the client looks for the end of processes that are not its children.
const POLL: Duration = Duration::from_millis(100);

/// The signals that the client passes on.
const PASSED_ON: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// Those that end the client when there is no program.
const ENDING: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// What shells add to the number of the signal that has ended a program.
const SIGNALED: i32 = 128;

/// The exit statuses that shells give a program that does not exist, or cannot be executed.
const NOT_FOUND: u8 = 127;
const NOT_EXECUTABLE: u8 = 126;

/// The signals that the client receives.
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// From now on, signals do not end the client. What it ignored before, as under `nohup`, is still ignored.
    pub(crate) fn catch() -> io::Result<Self> {
        Self::catch_also(&[])
    }

    /// The same, with further signals.
    pub(crate) fn catch_also(further: &[Signal]) -> io::Result<Self> {
        Self::catch_only(&[&PASSED_ON[..], further].concat())
    }

    /// Catches these signals, unless this process ignores them.
    pub(crate) fn catch_only(signals: &[Signal]) -> io::Result<Self> {
        let caught = heeded(signals.iter().copied()).map(|signal| {
            let received = unix::signal(SignalKind::from_raw(signal.as_raw()))?;
            Ok((signal, received))
        });
        caught.collect::<io::Result<_>>().map(Self)
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            for (signal, received) in &mut self.0 {
                if received.poll_recv(cx).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Waits for the next signal that ends the client.
    pub(crate) async fn next_ending(&mut self) -> Signal {
        loop {
            let signal = self.next().await;
            if is_ending(signal) {
                return signal;
            }
        }
    }
}

/// The signals to pass on, without those that this process ignores.
pub(crate) fn passed_on() -> impl Iterator<Item = Signal> {
    heeded(PASSED_ON)
}

/// These signals, without those that this process ignores.
fn heeded(signals: impl IntoIterator<Item = Signal>) -> impl Iterator<Item = Signal> {
    let ignored = ignored_signals();
    signals.into_iter().filter(move |signal| ignored & 1 << (signal.as_raw() - 1) == 0)
}

/// A command that starts the client again under another name, so that a SIGKILL by name misses it.
pub(crate) fn own_process(name: &str) -> io::Result<Command> {
    // The link also works after an upgrade has replaced the program.
    let link = Path::new("/proc/self/exe");
    let mut command = Command::new(if link.exists() { link.into() } else { std::env::current_exe()? });
    command.arg0(name);
    Ok(command)
}

/// Whether this process has a controlling terminal. Job control follows that, and not the standard streams.
pub(crate) fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// The signals that this process ignores, as bits. None where the system does not tell.
fn ignored_signals() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// Keeps the signals of job control from suspending this process. Programs that it starts are not affected.
pub(crate) fn catch_suspensions() -> io::Result<Vec<unix::Signal>> {
    let signals = heeded([Signal::TSTP, Signal::TTIN, Signal::TTOU]);
    signals.map(|signal| unix::signal(SignalKind::from_raw(signal.as_raw()))).collect()
}

/// Whether a signal ends a process that does nothing about it, and is meant to.
pub(crate) fn is_ending(signal: Signal) -> bool {
    ENDING.contains(&signal)
}

/// The exit status of a client that a signal has ended.
pub(crate) fn status_after(signal: Signal) -> ExitStatus {
    ExitStatus::from_raw(signal.as_raw())
}

/// The exit status of a process that ends by itself.
pub(crate) fn exited(code: u8) -> ExitStatus {
    ExitStatus::from_raw(i32::from(code) << 8)
}

/// Ends the client by the signal in `status`, or returns the exit code for it. A shell ends its script after
/// Ctrl-C only if the command has died of the signal, and service managers count 143 as a failure.
pub(crate) fn end_like(status: ExitStatus) -> ExitCode {
    raise_signal_of(status);
    status_of(status).into()
}

/// Returns only if `status` has no signal by which the client may end.
pub(crate) fn raise_signal_of(status: ExitStatus) {
    // SIGQUIT would write a core file, and no signal ends the first process of a container.
    let is_raised = |signal: &i32| {
        [Signal::HUP, Signal::INT, Signal::TERM].map(Signal::as_raw).contains(signal)
            && std::process::id() != 1
    };
    if let Some(signal) = status.signal().filter(is_raised) {
        // This returns only for a signal that it does not know.
        drop(signal_hook::low_level::emulate_default_handler(signal));
    }
}

/// The exit status that a shell gives a program.
pub(crate) fn status_of(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| SIGNALED + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// The exit status that a shell gives a program that it cannot start.
pub(crate) fn status_of_failed_start(error: &io::Error) -> u8 {
    if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE }
}

/// A running program.
pub(crate) struct Program {
    pub(crate) family: Family,
    /// Some child of this process has ended.
    child_ended: unix::Signal,
}

impl Program {
    /// Starts it as the head of `family`. `input` replaces the standard input of the client.
    pub(crate) fn start(
        words: &[String],
        mut family: Family,
        input: Option<Vec<u8>>,
        set_environment: impl Fn(&mut Command),
    ) -> io::Result<Self> {
        let [program, arguments @ ..] = words else { return Err(io::ErrorKind::NotFound.into()) };
        let leads_group = !has_terminal();
        let spawn = |command: &mut Command| {
            set_environment(command);
            if leads_group {
                command.process_group(0);
            }
            command
                .args(arguments)
                .stdin(if input.is_some() { Stdio::piped() } else { Stdio::inherit() })
                .spawn()
        };
        // Before there is a child that can end.
        let child_ended = unix::signal(SignalKind::child())?;
        let mut child = match spawn(&mut Command::new(program)) {
            // A shell runs a script without `#!`, and finds it on the path.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
                spawn(Command::new("/bin/sh").args(["-c", r#"exec "$0" "$@""#, program])).or(Err(error))?
            }
            child => child?,
        };
        family.found(&child, leads_group);
        if let (Some(mut stdin), Some(input)) = (child.stdin.take(), input) {
            // The program may read late, or close its input without reading it.
            std::thread::spawn(move || drop(stdin.write_all(&input)));
        }
        Ok(Self { family, child_ended })
    }

    /// Waits until the program has ended.
    pub(crate) async fn ended(&mut self) -> ExitStatus {
        loop {
            if let Some(status) = self.family.status() {
                return status;
            }
            self.child_ended.recv().await;
        }
    }

    /// Waits until all processes that it has started have ended too.
    pub(crate) async fn all_ended(&mut self) -> ExitStatus {
        let status = self.ended().await;
        while !self.family.is_gone() {
            if ADOPTS {
                self.child_ended.recv().await;
            } else {
                sleep(POLL).await;
            }
        }
        status
    }

    /// Passes on a signal that the client has received. Returns what has failed.
    pub(crate) fn pass_on(&mut self, signal: Signal) -> Vec<String> {
        if !is_ending(signal) {
            return Vec::from_iter(self.family.send_to_program(signal));
        }
        let problems = self.family.send(signal);
        // A stopped process acts on a signal only when it continues. What fails here has failed above.
        self.family.send(Signal::CONT);
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_statuses_are_those_of_shells() {
        assert_eq!(status_of(ExitStatus::from_raw(3 << 8)), 3);
        assert_eq!(status_of(ExitStatus::from_raw(9)), 137);
        assert_eq!(status_of(status_after(Signal::INT)), 130);
        assert_eq!(exited(75).code(), Some(75));
        assert_eq!(status_of_failed_start(&io::ErrorKind::NotFound.into()), 127);
        assert_eq!(status_of_failed_start(&io::ErrorKind::PermissionDenied.into()), 126);
    }
}
