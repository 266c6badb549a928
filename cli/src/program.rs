//! Programs that the client runs, and the signals that it passes on to them.
//!
//! Without a terminal a program leads a process group of its own, so that its children get its signals too. At a terminal it stays in the group
//! of the client: otherwise it could not read what the user types, and Ctrl-Z would stop the client alone.

use std::future::poll_fn;
use std::io::{self, IsTerminal, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::task::Poll;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, test_kill_process,
    test_kill_process_group, waitid,
};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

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
        let ignored = ignored_signals();
        let caught = PASSED_ON.into_iter().filter(|signal| ignored & 1 << (signal.as_raw() - 1) == 0);
        let caught = caught.map(|signal| {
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

/// The signals that this process ignores, as bits. None where the system does not tell.
fn ignored_signals() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// Whether a signal ends a process that does nothing about it, and is meant to.
pub(crate) fn is_ending(signal: Signal) -> bool {
    ENDING.contains(&signal)
}

/// The exit status of a client that a signal has ended.
pub(crate) fn status_after(signal: Signal) -> u8 {
    u8::try_from(SIGNALED + signal.as_raw()).unwrap_or(1)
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

/// What gets the signals for a program: its process, or the group that it leads.
#[derive(Clone, Copy)]
pub(crate) struct Target {
    pub(crate) id: Pid,
    pub(crate) is_group: bool,
}

impl Target {
    pub(crate) fn send(self, signal: Signal) {
        let send = if self.is_group { kill_process_group } else { kill_process };
        // It fails only if the program has ended.
        let _ = send(self.id, signal);
    }

    pub(crate) fn exists(self) -> bool {
        let test = if self.is_group { test_kill_process_group } else { test_kill_process };
        test(self.id).is_ok()
    }
}

/// A running program.
pub(crate) struct Program {
    child: Child,
    /// Some child of this process has ended.
    child_ended: unix::Signal,
    leads_group: bool,
}

impl Program {
    /// Starts it.
    pub(crate) fn start(command: &mut Command) -> io::Result<Self> {
        let at_terminal =
            io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal();
        if !at_terminal {
            command.process_group(0);
        }
        // Before there is a child that can end.
        let child_ended = unix::signal(SignalKind::child())?;
        Ok(Self { child: command.spawn()?, child_ended, leads_group: !at_terminal })
    }

    /// The same, with `input` as its standard input.
    pub(crate) fn start_with_input(command: &mut Command, input: Vec<u8>) -> io::Result<Self> {
        let mut program = Self::start(command.stdin(Stdio::piped()))?;
        if let Some(mut stdin) = program.child.stdin.take() {
            // The program may read late, or close its input without reading it.
            std::thread::spawn(move || drop(stdin.write_all(&input)));
        }
        Ok(program)
    }

    /// Waits until the program has ended. Its process id stays its own until [`finish`](Self::finish).
    pub(crate) async fn ended(&mut self) {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        while let Ok(None) = waitid(WaitId::Pid(self.id()), options) {
            self.child_ended.recv().await;
        }
    }

    /// The exit status. Waits for the end of the program.
    pub(crate) fn finish(mut self) -> io::Result<ExitStatus> {
        self.child.wait()
    }

    /// Passes on a signal that the client has received.
    pub(crate) fn pass_on(&self, signal: Signal) {
        // A terminal sends these to the whole group.
        if self.leads_group || signal != Signal::INT && signal != Signal::QUIT {
            self.target().send(signal);
        }
    }

    /// Ends the program: it has this time to do so by itself.
    pub(crate) async fn stop(&mut self, grace: Duration) {
        self.target().send(Signal::TERM);
        let _ = timeout(grace, self.ended()).await;
        // Also for what the program has started, and left behind.
        self.target().send(Signal::KILL);
        self.ended().await;
    }

    pub(crate) fn target(&self) -> Target {
        Target { id: self.id(), is_group: self.leads_group }
    }

    fn id(&self) -> Pid {
        Pid::from_child(&self.child)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_statuses_are_those_of_shells() {
        assert_eq!(status_of(ExitStatus::from_raw(3 << 8)), 3);
        assert_eq!(status_of(ExitStatus::from_raw(9)), 137);
        assert_eq!(status_after(Signal::INT), 130);
        assert_eq!(status_of_failed_start(&io::ErrorKind::NotFound.into()), 127);
        assert_eq!(status_of_failed_start(&io::ErrorKind::PermissionDenied.into()), 126);
    }
}
