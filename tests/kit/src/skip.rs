//! Tests that lack an outside program or a right pass, and say so.
//!
//! Every test may use `sh`, `bash`, `grep` and the core utilities. It asks [`can_run`] before it uses another
//! program. `.ci/run` fails on a skip that it does not expect.

use std::fmt::Display;
use std::io::Write as _;

use crate::process::isolated;

/// A command that succeeds where curl is installed.
pub const CURL: &[&str] = &["curl", "--disable", "--version"];
/// A command that succeeds where OpenSSL is installed.
pub const OPENSSL: &[&str] = &["openssl", "version"];
/// A command that succeeds where `script` can give a program a terminal.
pub const TERMINAL: &[&str] = &["script", "--quiet", "--return", "--command", "true", "/dev/null"];
/// A command that succeeds where `strace` may trace a program that it starts.
pub const STRACE: &[&str] = &["strace", "-o", "/dev/null", "true"];

/// Prints `SKIPPED: `, the reason and the name of the running test, as one line. The test then returns, or
/// leaves out a part.
///
/// # Panics
/// When standard error is closed.
pub fn report(reason: impl Display) {
    let reason = reason.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    let line = format!("SKIPPED: {reason} ({})\n", std::thread::current().name().unwrap_or("a test"));
    // The test harness hides what `eprintln!` prints in a test that passes, but not this.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}

/// Whether this command succeeds. If it does not, that is [reported](report).
#[must_use]
pub fn can_run(command: &[&str]) -> bool {
    let problem = match isolated(command[0]).args(&command[1..]).output() {
        Ok(output) if output.status.success() => return true,
        Ok(output) if output.status.code() == Some(NOT_FOUND) => "is not installed".to_owned(),
        Ok(output) => format!("does not work here: {}", String::from_utf8_lossy(&output.stderr)),
        Err(error) => format!("cannot be started: {error}"),
    };
    report(format_args!("{} {problem}", command[0]));
    false
}

/// The exit status of a shell that does not find the program.
const NOT_FOUND: i32 = 127;
