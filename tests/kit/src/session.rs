//! An interactive client process, which gets one line at a time.

use std::io::Write;
use std::net::SocketAddr;
use std::process::{ChildStdin, Command, ExitStatus, Stdio};

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::binary;
use crate::process::Process;

/// A running client. Its input is a pipe, so it prints no prompt.
#[derive(Debug)]
pub struct Session {
    process: Process,
    stdin: Option<ChildStdin>,
    markers: u64,
    /// Whether the lines belong to a transaction that `txn` began. The client answers to its end.
    in_txn: bool,
    /// The home directory for the client's history, so that a test never changes that of the user.
    _home: TempDir,
}

/// The answer to a line.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    /// The lines that were printed, complete.
    Lines(Vec<String>),
    /// The lines that were printed before the client exited.
    Exited(Vec<String>, Option<i32>),
}

impl Session {
    /// Starts a client against `server` with these flags. Returns it with its output up to the reply of its automatic
    /// login, without the two start-up log lines.
    ///
    /// # Errors
    /// When it cannot be started, or does not answer.
    pub fn open(server: SocketAddr, flags: &[&str]) -> Result<(Self, Answer)> {
        let mut command = command(flags)?;
        command.arg("--host").arg(server.ip().to_string());
        command.arg("--port").arg(server.port().to_string());
        let home = TempDir::new().context("no temporary directory")?;
        command.env("HOME", home.path());
        command.stdin(Stdio::piped());
        let mut process = Process::spawn(command)?;
        let stdin = process.take_stdin();
        let mut session = Self { process, stdin, markers: 0, in_txn: false, _home: home };
        let answer = match session.read_to_marker()? {
            Answer::Lines(lines) => Answer::Lines(without_log(lines)),
            Answer::Exited(lines, status) => Answer::Exited(without_log(lines), status),
        };
        Ok((session, answer))
    }

    /// Sends one line and collects the output.
    ///
    /// # Errors
    /// When the client does not answer in time.
    pub fn type_line(&mut self, line: &str) -> Result<Answer> {
        self.write(line)?;
        self.in_txn = line == "txn" || self.in_txn && line != "commit";
        if self.in_txn { Ok(Answer::Lines(Vec::new())) } else { self.read_to_marker() }
    }

    /// Ends the input and collects the rest of the output and the exit status.
    ///
    /// # Errors
    /// When the client does not end in time.
    pub fn close(mut self) -> Result<(Vec<String>, ExitStatus)> {
        drop(self.stdin.take());
        let mut lines = Vec::new();
        while let Some(line) = self.process.next_line()? {
            lines.push(line);
        }
        Ok((lines, self.process.wait()?))
    }

    /// Collects output up to a marker: the client's own error for an invalid line, whose text appears nowhere else and
    /// which needs no answer of the server. It looks like a comment, because any other invalid line aborts an open `multi`.
    fn read_to_marker(&mut self) -> Result<Answer> {
        self.markers += 1;
        let marker = format!("//mark{}", self.markers);
        self.write(&marker)?;
        let marker = format!("[CMD-002] Unknown Command: unknown command: {marker}");
        let mut lines = Vec::new();
        loop {
            match self.process.next_line()? {
                Some(line) if line == marker => return Ok(Answer::Lines(lines)),
                Some(line) => lines.push(line),
                None => return Ok(Answer::Exited(lines, self.process.wait()?.code())),
            }
        }
    }

    fn write(&mut self, line: &str) -> Result<()> {
        let stdin = self.stdin.as_mut().context("the session's input is closed")?;
        match stdin.write_all(format!("{line}\n").as_bytes()).and_then(|()| stdin.flush()) {
            // The client has exited; its last output is still to be read.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
            other => other.context("cannot type into the client"),
        }
    }
}

/// The client's command line with these flags, [isolated](crate::process::isolated) from the machine.
///
/// # Errors
/// When the binary cannot be found or built.
pub fn command(flags: &[&str]) -> Result<Command> {
    let mut command = binary::CLIENT.command()?;
    command.args(flags);
    Ok(command)
}

fn without_log(lines: Vec<String>) -> Vec<String> {
    lines.into_iter().filter(|line| !line.starts_with("[INFO] [client.startup] ")).collect()
}
