//! The commands of `--check` and `--exec`.

use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::timeout;

use super::variables::hide_credentials;
use crate::tasks::family::Family;
use crate::tasks::program::{Program, status_of};

/// Stands for the new file in the command of `--check`.
pub(super) const FILE: &str = "{}";

/// A command that is killed if the client stops waiting for it. What a finished command has left behind goes
/// on: a reload may start a daemon.
struct Running(Program);

impl Drop for Running {
    fn drop(&mut self) {
        let family = &mut self.0.family;
        if family.status().is_none() {
            let problems = family.send(Signal::KILL);
            problems.iter().for_each(|problem| super::tell_problem(super::render::LOG, problem));
        }
    }
}

/// Runs a command of the shell without input. The error completes "the command …".
pub(super) async fn run(command: &str, time_max: Duration) -> Result<(), String> {
    let words = ["/bin/sh", "-c", command].map(str::to_owned);
    let program = Family::without_present_children()
        .and_then(|family| Program::start(&words, family, Some(Vec::new()), hide_credentials));
    let mut running = Running(program.map_err(|error| format!("cannot be started: {error}"))?);
    match timeout(time_max, running.0.ended()).await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("exited with status {}", status_of(status))),
        Err(_) => Err(format!("timed out after {time_max:?}")),
    }
}

/// The command with the path as one word in place of each [`FILE`], also where that stands in quotes.
pub(super) fn with_file(command: &str, path: &Path) -> String {
    let path = path.to_string_lossy();
    let word = format!("'{}'", path.replace('\'', r"'\''"));
    let (mut result, mut rest, mut quote) = (String::new(), command, None);
    // A plain path also fits where the command quotes twice, as for `sh -c`.
    if path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        return command.replace(FILE, &path);
    }
    while let Some((before, after)) = rest.split_once(FILE) {
        let mut characters = before.chars();
        while let Some(character) = characters.next() {
            match (quote, character) {
                (None | Some('"'), '\\') => drop(characters.next()),
                (None, '\'' | '"') => quote = Some(character),
                (Some(open), _) if open == character => quote = None,
                _ => {}
            }
        }
        let quote = String::from_iter(quote);
        result.extend([before, &quote, &word, &quote]);
        rest = after;
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_one_word() {
        for path in ["/etc/.a.cfg.tmp", "/my files/it's $HOME; \"x\" {}"] {
            let command = with_file(r#"printf '%s\n' {} '{}' "{}" "it's \"{}""#, Path::new(path));
            let output = std::process::Command::new("sh").args(["-c", &command]).output().unwrap();
            assert_eq!(
                String::from_utf8(output.stdout).unwrap(),
                format!("{path}\n{path}\n{path}\nit's \"{path}\n")
            );
        }
    }
}
