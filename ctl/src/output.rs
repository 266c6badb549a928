//! Standard output and standard error: no other module writes to them.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Instant;

use serde::Serialize;
use serde_json::Value;

use crate::error::Error;
use crate::options::Output;
use crate::password;
use crate::render::{bytes, table, yaml};

/// Prints results in the chosen format, and asks for confirmations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ui {
    output: Output,
    /// Whether to skip confirmation prompts.
    yes: bool,
}

impl Ui {
    pub(crate) fn new(output: Output, yes: bool) -> Self {
        Self { output, yes }
    }

    /// Prints a response; `text` is its form for people.
    pub(crate) fn show(self, answer: &impl Serialize, text: &str) -> Result<(), Error> {
        match self.output {
            Output::Table => print(text),
            Output::Json => print(&serde_json::to_string_pretty(answer).map_err(io::Error::from)?),
            Output::Yaml => print(yaml::document(&value(answer)?).trim_end()),
        }
    }

    /// Prints one of several responses: a line for people, a JSON document on one line or a YAML document for programs.
    pub(crate) fn show_next(self, answer: &impl Serialize, line: &str) -> Result<(), Error> {
        match self.output {
            Output::Table => print(line),
            Output::Json => print(&serde_json::to_string(answer).map_err(io::Error::from)?),
            Output::Yaml => print(&format!("---\n{}", yaml::document(&value(answer)?).trim_end())),
        }
    }

    /// Prints the headings above such lines, if the output is for people.
    pub(crate) fn show_heads(self, widths: &[usize], heads: &[&str]) -> Result<(), Error> {
        if self.is_table() { print(&table::line(widths, heads)) } else { Ok(()) }
    }

    /// Whether the output is a table, which needs headings.
    pub(crate) fn is_table(self) -> bool {
        self.output == Output::Table
    }

    /// Whether the output is a table on a terminal, which can be redrawn.
    pub(crate) fn can_redraw(self) -> bool {
        self.is_table() && io::stdout().is_terminal()
    }

    /// Whether the user is asked before a change.
    pub(crate) fn asks(self) -> bool {
        !self.yes
    }

    /// Asks at the terminal for something that the operation can do without. Enter accepts it.
    pub(crate) async fn offer(self, question: &'static str) -> Result<bool, Error> {
        tokio::task::spawn_blocking(move || password::offer(question)).await.map_err(io::Error::from)?
    }

    /// Fails if a dangerous operation needs a confirmation and there is no terminal to ask for it.
    pub(crate) fn check_can_confirm(self, what: &str) -> Result<(), Error> {
        if self.yes || can_ask() {
            return Ok(());
        }
        Err(Error::Usage(format!("{what}: confirmation is required, but there is no terminal: use --yes")))
    }

    /// Tells the effect of an operation, and asks for a confirmation. Connections are kept alive meanwhile.
    pub(crate) async fn confirm(self, cluster: &str, effect: &str, question: &str) -> Result<(), Error> {
        if self.yes {
            return Ok(print_status(&format!("at {cluster}:\n{effect}"))?);
        }
        print_status(effect)?;
        self.check_can_confirm(question)?;
        let question = format!("{question} at {cluster}");
        let answer = tokio::task::spawn_blocking(move || password::confirm(&question)).await;
        if answer.map_err(io::Error::from)?? {
            Ok(())
        } else {
            Err(Error::Local("cancelled; nothing was changed".to_owned()))
        }
    }
}

/// Whether there is a terminal for a question.
pub(crate) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

fn value<T: Serialize>(answer: &T) -> Result<Value, Error> {
    Ok(serde_json::to_value(answer).map_err(io::Error::from)?)
}

/// Writes to standard output.
pub(crate) fn print(text: &str) -> Result<(), Error> {
    Ok(writeln!(io::stdout().lock(), "{text}")?)
}

/// Writes to standard output without a line feed, and flushes it.
pub(crate) fn write(bytes: impl AsRef<[u8]>) -> Result<(), Error> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes.as_ref())?;
    Ok(stdout.flush()?)
}

/// Writes to standard error. The command goes on if the reader has gone or the disk is full. Otherwise a broken
/// pipe would end it with the status 0 before its work is done, and a warning could fail a completed change.
pub(crate) fn print_status(text: &str) -> io::Result<()> {
    use io::ErrorKind::{BrokenPipe, QuotaExceeded, StorageFull};

    match writeln!(io::stderr().lock(), "{text}") {
        Err(error) if matches!(error.kind(), BrokenPipe | StorageFull | QuotaExceeded) => Ok(()),
        outcome => outcome,
    }
}

const BAR_WIDTH: u64 = 30;

/// The progress of a long operation, on one line of standard error that is redrawn; silent without a terminal.
pub(crate) struct Progress {
    what: String,
    /// None for a transfer of unknown size.
    total: Option<u64>,
    done: u64,
    /// Whether the unit is the byte. The line then shows the amount too.
    is_transfer: bool,
    shown_line: Option<String>,
    is_terminal: bool,
}

impl Progress {
    /// The progress of work with `total` steps.
    pub(crate) fn new(what: String, total: u64) -> Self {
        let is_terminal = io::stderr().is_terminal();
        Self { what, total: Some(total), done: 0, is_transfer: false, shown_line: None, is_terminal }
    }

    /// The progress of a transfer, in bytes.
    pub(crate) fn of_transfer(what: String, total_bytes: Option<u64>) -> Self {
        let mut progress = Self::new(what, 0);
        progress.total = total_bytes;
        progress.is_transfer = true;
        progress
    }

    /// Adds steps or bytes to the progress.
    pub(crate) fn add(&mut self, count: u64) {
        self.done += count;
        self.redraw();
    }

    /// Sets the progress.
    pub(crate) fn set(&mut self, done: u64, total: u64) {
        self.done = done;
        self.total = Some(total);
        self.redraw();
    }

    fn line(&self) -> String {
        let mut parts = vec![self.what.clone()];
        if let Some(total) = self.total {
            let percent = (self.done.min(total) * 100).checked_div(total).unwrap_or(100);
            parts.push(format!("{} {percent:3} %", bar(percent)));
        }
        if self.is_transfer {
            parts.push(bytes(self.done));
        }
        parts.join(" ")
    }

    fn redraw(&mut self) {
        if !self.is_terminal {
            return;
        }
        let line = self.line();
        if self.shown_line.as_ref() != Some(&line) {
            let mut stderr = io::stderr().lock();
            // The work goes on when its terminal has closed.
            self.is_terminal = write!(stderr, "\r{line}\u{1b}[K").and_then(|()| stderr.flush()).is_ok();
            self.shown_line = self.is_terminal.then_some(line);
        }
    }

    /// Ends the current line, so that other output can follow; the next progress starts a new one.
    pub(crate) fn interrupt(&mut self) -> io::Result<()> {
        if self.shown_line.take().is_some() { print_status("") } else { Ok(()) }
    }
}

/// The waiting time for an operation without progress information, on a line of standard error that is removed at the
/// end; silent without a terminal.
pub(crate) struct Waiting {
    since: Instant,
    is_shown: bool,
}

impl Waiting {
    pub(crate) fn begin() -> Self {
        Self { since: Instant::now(), is_shown: false }
    }

    /// Redraws the line.
    pub(crate) fn refresh(&mut self) {
        let mut stderr = io::stderr().lock();
        if stderr.is_terminal() {
            self.is_shown = true;
            // The operation continues even if standard error is gone.
            drop(write!(stderr, "\rwaiting, {} s so far", self.since.elapsed().as_secs()));
        }
    }

    /// Removes the line.
    pub(crate) fn clear(&mut self) {
        if std::mem::take(&mut self.is_shown) {
            // If standard error is gone, there is no line to remove.
            drop(write!(io::stderr().lock(), "\r\u{1b}[K"));
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.clear();
    }
}

/// A progress bar that is `percent` full.
fn bar(percent: u64) -> String {
    (0..BAR_WIDTH).map(|cell| if cell * 100 < percent * BAR_WIDTH { '#' } else { '.' }).collect()
}

impl Drop for Progress {
    fn drop(&mut self) {
        // The next output must start on a new line. If standard error is gone, there is none.
        drop(self.interrupt());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_shows_its_bytes_and_a_bar_if_its_size_is_known() {
        let line = |total_bytes| {
            let mut progress = Progress::of_transfer("a.json".to_owned(), total_bytes);
            progress.done = 3 << 20;
            progress.line()
        };
        assert_eq!(line(None), format!("a.json {}", bytes(3 << 20)));
        assert_eq!(line(Some(6 << 20)), format!("a.json {}  50 % {}", bar(50), bytes(3 << 20)));
    }

    #[test]
    fn a_bar_is_as_full_as_the_work_is_done() {
        let full = |percent| bar(percent).chars().filter(|cell| *cell == '#').count();
        assert_eq!([0, 1, 50, 99, 100].map(full), [0, 1, 15, 30, 30]);
        assert!([0, 33, 100].iter().all(|percent| bar(*percent).len() == 30));
    }
}
