//! Standard output and standard error: no other module writes to them.

use std::io::{self, IsTerminal as _, Write};

use vaylix_proto::api_token::redact;

use crate::render::Escape;

/// The destination of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Log {
    /// Standard output, together with the replies.
    Stdout,
    /// Standard error, so that programs can read the replies.
    Stderr,
    /// Log lines are dropped.
    Off,
}

impl Log {
    /// Writes `[INFO] [target] message`.
    pub(crate) fn info(self, target: &str, message: &str) -> io::Result<()> {
        self.line(&format!("[INFO] [{target}] {message}"))
    }

    /// Writes `text` to the destination of log lines.
    pub(crate) fn line(self, text: &str) -> io::Result<()> {
        match self {
            Self::Stdout => print(text),
            Self::Stderr => print_error(text),
            Self::Off => Ok(()),
        }
    }
}

/// Writes one reply to standard output.
pub(crate) fn print(text: &str) -> io::Result<()> {
    writeln!(io::stdout().lock(), "{text}")
}

/// Writes a text to standard output, and adds nothing. At a terminal, control characters are escapes.
pub(crate) fn print_document(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    let escape = if stdout.is_terminal() { Escape::KeepLines } else { Escape::Off };
    // Tabs are layout, as line feeds are.
    let parts: Vec<_> = text.split('\t').map(|part| escape.apply(part)).collect();
    stdout.write_all(parts.join("\t").as_bytes())?;
    stdout.flush()
}

/// Writes one line to standard error, without any API token or JWT that it repeats.
pub(crate) fn print_error(text: &str) -> io::Result<()> {
    writeln!(io::stderr().lock(), "{}", redact(text))
}

/// Writes `[WARN] [target] message` to standard error.
pub(crate) fn warn(target: &str, message: &str) -> io::Result<()> {
    print_error(&format!("[WARN] [{target}] {message}"))
}
