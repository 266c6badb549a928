//! `vaylix-client set city paris`: a single command, with an exit status for its result.
//!
//! Standard output contains only the reply. Errors go to standard error, except with `--json-replies`, where they are
//! the reply.
//!
//! The command may stand behind `--`. That form is older, and its results stay as they are: a missing key is the answer
//! `NOT_FOUND` with status 0, and every failure has status 1. Without `--`, a missing key prints nothing and has status 1,
//! so that a script can tell it from a value, and failures have the status that `vaylixctl` gives them.

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use vaylix_client::ErrorKind;
use vaylix_client::protocol::is_retryable;
use vaylix_proto::text::{Line, TextError, USAGES, parse_line, parse_words};
use vaylix_proto::{Command, Reply, Retry};

use crate::error::{Error, TaskError};
use crate::help;
use crate::locking::{Job, settle};
use crate::output::{Log, print, print_error};
use crate::render::Renderer;
use crate::repl;
use crate::session::{Answer, Outcome, Session};
use crate::settings::Settings;
use crate::watching::Subject;
use crate::words::Task;

/// No server can be reached.
const UNREACHABLE: u8 = 3;
/// A change was sent, and its answer is lost.
const OUTCOME_UNKNOWN: u8 = 4;
/// The command is not understood.
const USAGE: u8 = 2;

/// A command, and how it was given.
pub(crate) struct Invocation<'a> {
    pub words: &'a [String],
    /// Whether it stands behind `--`.
    pub has_separator: bool,
    /// Whether to delete everything without a question.
    pub yes: bool,
    pub renderer: Renderer,
}

impl Invocation<'_> {
    /// The status of a failure, which is 1 in the older form.
    fn failure(&self, status: u8) -> ExitCode {
        if self.has_separator { ExitCode::FAILURE } else { ExitCode::from(status) }
    }

    /// Prints why the command has failed, and returns the status of that.
    fn refuse(&self, text: &str, status: u8) -> Result<ExitCode, Error> {
        if self.renderer.json_replies { print(text) } else { print_error(text) }?;
        Ok(self.failure(status))
    }

    /// Parses and executes the words of one command.
    pub(crate) fn run(self, settings: Settings) -> Result<ExitCode, Error> {
        if !self.has_separator {
            match Task::read(self.words) {
                Ok(Some(task)) => return self.work(task, settings),
                Ok(None) => {}
                Err(error) => {
                    error.print()?;
                    return Ok(if error.use_stderr() { ExitCode::from(USAGE) } else { ExitCode::SUCCESS });
                }
            }
        }
        let words: Vec<_> = self.words.iter().map(String::as_str).collect();
        match help::about(&words, self.renderer) {
            Some(Ok(text)) => return succeed(&text),
            Some(Err(text)) => return self.refuse(&text, USAGE),
            None => {}
        }
        match parse(self.words) {
            Ok(Line::Command(command)) => match Subject::of(&command) {
                Some(subject) => {
                    let task =
                        Task::Watch { subject, json_replies: false, for_state: false, program: Vec::new() };
                    self.work(task, settings)
                }
                None => self.execute(&command, settings),
            },
            Ok(Line::Help) => succeed(&self.renderer.help(&USAGES)),
            Ok(Line::Exit) => Ok(ExitCode::SUCCESS),
            Err(error) => {
                let message = format!("{error}{}", self.advice(&error));
                self.refuse(&self.renderer.failure(error.code(), &message), USAGE)
            }
        }
    }

    /// Watches, or runs a program under a lock.
    fn work(mut self, task: Task, settings: Settings) -> Result<ExitCode, Error> {
        let session = match self.open(settings)? {
            Ok(session) => session,
            Err(status) => return Ok(status),
        };
        let (runtime, options) = session.into_library();
        let end = runtime.block_on(async {
            let end = match task {
                Task::Watch { subject, json_replies, program, .. } if program.is_empty() => {
                    self.renderer.json_replies |= json_replies;
                    subject.print(options, self.renderer).await
                }
                Task::Watch { subject, for_state, program, .. } => {
                    subject.run_programs(options, &program, for_state).await
                }
                Task::Lock { name, value, ttl, program } => {
                    Job { name: &name, value: &value, ttl, program: &program }.run(options).await
                }
            };
            settle().await;
            end
        });
        match end {
            Ok(status) => Ok(ExitCode::from(status)),
            Err(TaskError::Io(error)) => Err(error.into()),
            Err(TaskError::Library(error)) => {
                let is_lost = matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutcomeUnknown);
                self.refuse(&self.renderer.library_error(&error), if is_lost { UNREACHABLE } else { 1 })
            }
        }
    }

    /// Connects and logs in. The inner error is the exit status if that fails.
    fn open(&self, settings: Settings) -> Result<Result<Session, ExitCode>, Error> {
        match Session::open(settings, self.renderer, Log::Off) {
            Err(error) if !error.is_broken_pipe() => {
                print_error(&error.line())?;
                Ok(Err(self.failure(UNREACHABLE)))
            }
            Err(error) => Err(error),
            Ok((_, Outcome::Refused)) => Ok(Err(ExitCode::FAILURE)),
            Ok((session, _)) => Ok(Ok(session)),
        }
    }

    /// The end of the message, if an option of the client has been taken for a part of the command.
    fn advice(&self, error: &TextError) -> &'static str {
        let has_option = self.words.iter().any(|word| word.starts_with("--"));
        match error {
            TextError::Arity(usage) if usage.starts_with("lock ") && !self.has_separator => {
                "; to run a program while the client has the lock: lock NAME -- PROGRAM"
            }
            TextError::Arity(_) | TextError::Option { .. } if has_option && !self.has_separator => {
                "; options of the client stand before the command"
            }
            _ => "",
        }
    }

    fn execute(&self, command: &Command, settings: Settings) -> Result<ExitCode, Error> {
        let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
        let mut session = match self.open(settings)? {
            Ok(session) => session,
            Err(status) => return Ok(status),
        };
        if !self.has_separator
            && !self.yes
            && is_terminal
            && let Some(question) = repl::question_before(command, &session.address())
            && !repl::confirm(&question)
        {
            return Ok(ExitCode::FAILURE);
        }
        let answer = match session.call(command) {
            Err(error @ Error::Client(_)) => {
                print_error(&error.line())?;
                return Ok(self.failure(if is_retryable(command) { UNREACHABLE } else { OUTCOME_UNKNOWN }));
            }
            answer => answer?,
        };
        let text = self.renderer.show(command, &answer);
        if answer.outcome() == Outcome::Refused {
            let is_unknown = answer.refusal().is_some_and(|code| code.retry() == Retry::OutcomeUnknown);
            let status = if is_unknown && !is_retryable(command) { OUTCOME_UNKNOWN } else { 1 };
            return self.refuse(&text, status);
        }
        if !self.has_separator && is_missing_key(command, &answer) {
            if self.renderer.json_replies {
                print(&text)?;
            }
            return Ok(ExitCode::FAILURE);
        }
        succeed(&text)
    }
}

fn succeed(text: &str) -> Result<ExitCode, Error> {
    print(text)?;
    Ok(ExitCode::SUCCESS)
}

/// Parses the words of a command. `set … if lock` is a transaction in one line, and only the parser of lines accepts transactions.
fn parse(words: &[String]) -> Result<Line, TextError> {
    match parse_words(words) {
        Err(TextError::SeveralLines) if words.len() > 1 => {
            let quoted = words.iter().map(|word| word.replace('\\', r"\\").replace('"', r#"\""#));
            let quoted: Vec<_> = quoted.map(|word| format!("\"{word}\"")).collect();
            parse_line(&quoted.join(" "))
        }
        line => line,
    }
}

/// Whether the command asked for the value of a key that does not exist. `set … get` answers the same when it has made one.
fn is_missing_key(command: &Command, answer: &Answer) -> bool {
    matches!(command, Command::Get { .. } | Command::GetDel { .. } | Command::GetEx { .. })
        && matches!(answer, Answer::Received { reply: Ok(Reply::NotFound), .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_under_a_lock_is_one_command() {
        let parse = |words: &[&str]| parse(&words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>());
        for value in ["", "say \"hi\" \\o/", "two\nlines ", "{\"a\": 1", "\\n"] {
            let Ok(Line::Command(Command::Txn { then, .. })) =
                parse(&["set", "k", value, "if", "lock", "j", "5"])
            else {
                panic!("{value}")
            };
            assert!(
                matches!(&then[..], [Command::Set { value: written, .. }] if written == value.as_bytes())
            );
        }
        assert_eq!(parse(&["txn"]), Err(TextError::SeveralLines));
    }
}
