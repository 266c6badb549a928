//! Runs the commands of a manual page in one Bash session, and compares their output with the page.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{ChildStdin, Stdio};

use tempfile::TempDir;
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::{Server, binary, scratch, skip};

use crate::manual::split;

/// A command that succeeds where grpcurl is installed.
const GRPCURL: &[&str] = &["grpcurl", "-version"];
/// Follows the output of each command.
const STATUS_MARK: &str = "<exit status>";

/// Bash in an empty directory, with the binaries under test on its path.
pub(crate) struct Shell {
    process: Process,
    input: ChildStdin,
    directory: TempDir,
}

impl Shell {
    pub(crate) fn start() -> Self {
        let directory = scratch::directory().unwrap();
        let mut bash = isolated("bash");
        bash.current_dir(directory.path()).stdin(Stdio::piped());
        bash.env("BINARIES", binary::CTL.path().unwrap().parent().unwrap());
        let mut process = Process::spawn(bash).unwrap();
        let input = process.take_stdin().unwrap();
        let mut shell = Self { process, input, directory };
        shell.run("set -o pipefail; PATH=$BINARIES:$PATH; trap 'kill -9 $(jobs -p); wait' EXIT");
        shell
    }

    /// A shell in which `vaylixctl` connects to this server.
    pub(crate) fn connected_to(server: &Server) -> Self {
        let mut shell = Self::start();
        shell.run(&format!("export VAYLIXCTL_ENDPOINTS={}", server.admin_address().unwrap()));
        shell
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(crate) fn run(&mut self, command: &str) -> String {
        self.run_expecting(0, command)
    }

    /// Runs a command that must exit with this status, and returns its standard output.
    pub(crate) fn run_expecting(&mut self, status: u8, command: &str) -> String {
        writeln!(self.input, "{{ {command}\n}} </dev/null 2>.stderr; echo \"{STATUS_MARK}$?\"").unwrap();
        let mut output = String::new();
        loop {
            let line = self.process.next_line().expect(command).expect(command);
            if let Some((last_line, actual)) = line.split_once(STATUS_MARK) {
                output.push_str(last_line);
                let errors = fs::read_to_string(self.file(".stderr")).unwrap();
                assert_eq!(actual, status.to_string(), "{command}\n{output}\n{errors}");
                return output;
            }
            output.push_str(&line);
            output.push('\n');
        }
    }

    /// Runs the `sh` and `console` blocks of a text. Where the text shows output, the output must match.
    pub(crate) fn follow(&mut self, text: &str) {
        let steps = steps(text);
        assert!(!steps.is_empty(), "no commands in {text}");
        for (command, shown) in steps {
            let is_missing = |tool: &[&str]| command.starts_with(tool[0]) && !skip::can_run(tool);
            if is_missing(skip::CURL) || is_missing(GRPCURL) {
                continue;
            }
            let shows_differences =
                command.starts_with("vaylixctl key diff") || command.contains("vaylixctl access diff");
            let output = self.run_expecting(u8::from(shows_differences), &command);
            let printed: Vec<_> = output.lines().map(str::trim).collect();
            assert!(
                shown.is_empty() || fits(&shown, &printed),
                "{command}\n{shown:#?}\nbut it prints:\n{output}"
            );
        }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // Unlike SIGKILL, this lets the trap stop the background jobs.
        let _ = self.process.signal("TERM");
        let _ = self.process.wait();
    }
}

/// The text between a heading and the next heading.
pub(crate) fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("# {heading}\n")).expect(heading);
    rest.split("\n##").next().unwrap()
}

/// Each command of a text, with the output that is shown below it.
fn steps(text: &str) -> Vec<(String, Vec<&str>)> {
    let mut steps: Vec<(String, Vec<&str>)> = Vec::new();
    for block in split(text).1.into_iter().filter(|block| matches!(block.language, "sh" | "console")) {
        let prompt = if block.language == "sh" { "" } else { "$ " };
        for line in block.lines {
            if let Some((command, _)) = steps.last_mut().filter(|(command, _)| command.ends_with('\\')) {
                command.pop();
                command.push_str(line);
            } else if let Some(command) = line.strip_prefix(prompt) {
                steps.push((command.to_owned(), Vec::new()));
            } else {
                steps.last_mut().unwrap().1.push(line);
            }
        }
    }
    steps
}

/// `…` matches any text within a line, or any number of lines if it stands alone.
fn fits(shown: &[&str], printed: &[&str]) -> bool {
    match (shown, printed) {
        (["…", rest @ ..], _) => (0..=printed.len()).any(|skipped| fits(rest, &printed[skipped..])),
        ([pattern, shown @ ..], [line, printed @ ..]) => {
            let line_fits = match pattern.split_once('…') {
                Some((start, end)) => line.starts_with(start) && line.ends_with(end),
                None => pattern == line,
            };
            line_fits && fits(shown, printed)
        }
        _ => shown.is_empty() && printed.is_empty(),
    }
}

#[test]
fn output_that_differs_from_the_page_is_noticed() {
    assert!(fits(&["a…c", "…", "f"], &["abc", "d", "e", "f"]));
    for printed in [&["abd", "f"][..], &["abc"], &["abc", "f", "g"], &[]] {
        assert!(!fits(&["a…c", "…", "f"], printed), "{printed:?}");
    }
}
