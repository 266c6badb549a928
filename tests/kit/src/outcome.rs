//! Runs a program to its end, and checks what it has printed.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{ErrorKind, Write as _};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// The result of a program that has ended without a signal.
#[derive(Debug)]
pub struct Outcome {
    /// The exit status.
    pub status: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Runs a program.
pub fn outcome(mut command: Command) -> Outcome {
    Outcome::of(command.output().unwrap())
}

/// Runs a program with this on standard input.
pub fn outcome_with_input(mut command: Command, input: &[u8]) -> Outcome {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // A program that refuses does not read to the end.
    if let Err(error) = child.stdin.take().unwrap().write_all(input) {
        assert_eq!(error.kind(), ErrorKind::BrokenPipe);
    }
    Outcome::of(child.wait_with_output().unwrap())
}

impl Outcome {
    fn of(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self {
            status: output.status.code().unwrap(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }

    /// The output of a program that has succeeded.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.status, 0, "{self:?}");
        self.stdout
    }

    /// The JSON of a program that has succeeded.
    #[track_caller]
    pub fn json(self) -> Value {
        serde_json::from_str(&self.ok()).unwrap()
    }

    /// The output of a comparison that has found a difference.
    #[track_caller]
    pub fn different(self) -> String {
        assert_eq!(self.status, 1, "{self:?}");
        self.stdout
    }

    /// Checks the status and one text of standard error. Returns standard error.
    #[track_caller]
    pub fn failed(self, status: i32, expected: &str) -> String {
        self.fails(status, &[expected]);
        self.stderr
    }

    /// Checks the status, and that standard error contains all of these texts.
    #[track_caller]
    pub fn fails(&self, status: i32, expected: &[&str]) {
        assert_eq!(self.status, status, "{self:?}");
        for text in expected {
            assert!(self.stderr.contains(text), "{text:?} is not said: {self:?}");
        }
    }
}
