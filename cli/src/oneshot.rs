//! `vaylix-client set city paris`: a single command, with an exit status for its result.
//!
//! Standard output contains only the reply. Errors go to standard error, except with `--json-replies`, where they are
//! the reply.
//!
//! The command may stand behind `--`. That form is older, and its results stay as they are: a missing key is the answer
//! `NOT_FOUND` and a failed condition the answer `false`, both with status 0, and every failure has status 1. Without
//! `--`, both have status 1, a missing key prints nothing, and failures have the status that `vaylixctl` gives them.

use std::io::{self, IsTerminal, Read as _};
use std::path::Path;
use std::process::ExitCode;

use vaylix_client::ErrorKind;
use vaylix_client::protocol::is_retryable;
use vaylix_proto::text::{Line, TextError, USAGES, parse_line, parse_words};
use vaylix_proto::{Code, Command, Reply, Retry};

use crate::arguments;
use crate::condition;
use crate::error::{Error, TaskError};
use crate::help;
use crate::options::{Options, Output};
use crate::output::{Log, print, print_error, warn};
use crate::render::{Escape, Renderer};
use crate::repl;
use crate::session::{self, Answer, Outcome, Session};
use crate::settings::Settings;
use crate::tasks::guard::Guard;
use crate::tasks::locking::settle;
use crate::tasks::program::end_like;
use crate::tasks::watching::Subject;
use crate::tasks::words::{Task, is_task_only};

/// No server can be reached.
pub(crate) const UNREACHABLE: u8 = 3;
/// A change was sent, and its answer is lost.
const OUTCOME_UNKNOWN: u8 = 4;
/// The command is not understood.
const USAGE: u8 = 2;

/// The longest file of `--value-file`, in bytes: more than a request can carry.
const VALUE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// A command, and how it was given.
pub(crate) struct Invocation<'a> {
    pub options: &'a Options,
    /// Whether it stands behind `--`.
    pub has_separator: bool,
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

    fn refuse_usage(&self, message: &str) -> Result<ExitCode, Error> {
        self.refuse(&self.renderer.failure(Code::InvalidCommandOption, message), USAGE)
    }

    /// Parses and executes the words of one command.
    pub(crate) fn run(self, settings: Settings) -> Result<ExitCode, Error> {
        if !self.has_separator {
            let words = match &self.options.command[..] {
                [help, task] if help.eq_ignore_ascii_case("help") && is_task_only(task) => {
                    &[task.clone(), "--help".to_owned()]
                }
                words => words,
            };
            match Task::read(words) {
                Ok(Some(task)) => return self.work(task, settings),
                Ok(None) => {}
                Err(error) => {
                    error.print()?;
                    return Ok(if error.use_stderr() { ExitCode::from(USAGE) } else { ExitCode::SUCCESS });
                }
            }
        }
        let words: Vec<_> = self.options.command.iter().map(String::as_str).collect();
        let topic = match words[..] {
            [command, "--help" | "-h"] if !self.has_separator => &["help", command][..],
            _ => &words,
        };
        match help::about(topic, self.renderer) {
            Some(Ok(text)) => return succeed(&text),
            Some(Err(text)) => return self.refuse(&text, USAGE),
            None => {}
        }
        let words = if self.has_separator {
            Ok(self.options.command.clone())
        } else {
            arguments::checked(&self.options.command)
        };
        let mut words = match words {
            Ok(words) => words,
            Err(message) => return self.refuse_usage(&message),
        };
        if self.options.value_file.is_some() {
            if !matches!(&words[..], [command, _, ..] if ["set", "setnx"].contains(&&*command.to_ascii_lowercase()))
            {
                return self.refuse_usage("--value-file can only be used with set KEY or setnx KEY");
            }
            words.insert(2, String::new());
        }
        match parse(&words) {
            Ok(Line::Command(mut command)) => match Subject::of(&command) {
                Some(subject) => {
                    let task =
                        Task::Watch { subject, json_replies: false, for_state: false, program: Vec::new() };
                    self.work(task, settings)
                }
                None => {
                    match (arguments::value_of(&mut command), &self.options.value_file) {
                        (Some(value), Some(file)) => *value = read_value(file)?.into(),
                        (Some(value), None) if !self.has_separator => {
                            if let Err(message) = arguments::check_value(value) {
                                return self.refuse_usage(&message);
                            }
                        }
                        _ => {}
                    }
                    self.execute(&command, settings)
                }
            },
            Ok(Line::Help) => succeed(&self.renderer.help(&USAGES)),
            Ok(Line::Exit) => Ok(ExitCode::SUCCESS),
            Err(error) => {
                let message = format!("{error}{}", self.advice(&error));
                self.refuse(&self.renderer.failure(error.code(), &message), USAGE)
            }
        }
    }

    /// Does what takes more than one command.
    fn work(mut self, task: Task, settings: Settings) -> Result<ExitCode, Error> {
        let (runtime, client) = if task.starts_without_server() {
            (session::runtime()?, settings.into_library())
        } else {
            match self.open(settings)? {
                Ok(session) => session.into_library(),
                Err(status) => return Ok(status),
            }
        };
        let end = runtime.block_on(async {
            let end = match task {
                Task::Watch { subject, json_replies, program, .. } if program.is_empty() => {
                    self.renderer.json_replies |= json_replies;
                    subject.print(client, self.renderer).await
                }
                Task::Watch { subject, for_state, program, .. } => {
                    subject.run_programs(client, &program, for_state).await
                }
                Task::Lock(job) => {
                    let guard = self.options.internal_guard.expect("without a guard, `main` becomes one");
                    job.run(client, Guard(guard)).await
                }
                Task::Run(run) => run.run(client).await,
                Task::Render(render) => render.run(client).await,
            };
            settle().await;
            end
        });
        match end {
            Ok(status) => Ok(end_like(status)),
            Err(TaskError::Io(error)) => Err(error.into()),
            Err(TaskError::Configuration(message)) => {
                let message = Escape::All.apply(&message);
                self.refuse(&self.renderer.failure(Code::InvalidClientConfiguration, &message), 1)
            }
            Err(error @ TaskError::NoState(_)) => {
                self.refuse(&self.renderer.failure(Code::TransportIoFailure, &error.to_string()), UNREACHABLE)
            }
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
        let has_option = self.options.command.iter().any(|word| word.starts_with("--"));
        match error {
            TextError::Arity(usage) if usage.starts_with("lock ") && !self.has_separator => {
                "; to run a program while holding the lock, use lock NAME -- PROGRAM"
            }
            TextError::Arity(_) | TextError::Option { .. } if self.options.value_file.is_some() => {
                "; with --value-file, omit the value"
            }
            TextError::Arity(_) | TextError::Option { .. } if has_option && !self.has_separator => {
                "; put client options before the command"
            }
            _ => "",
        }
    }

    fn execute(&self, command: &Command, settings: Settings) -> Result<ExitCode, Error> {
        if !self.has_separator && condition::hidden(command).is_some() {
            return self.refuse_usage(
                "with get, the response does not say whether the version or revision matched: remove get, or \
                 put -- before the command",
            );
        }

        let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
        let mut session = match self.open(settings)? {
            Ok(session) => session,
            Err(status) => return Ok(status),
        };
        if !self.has_separator
            && !self.options.yes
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
        // An empty line is no JSON.
        if !(text.is_empty() && self.renderer.output == Output::Jsonl) {
            print(&text)?;
        }
        if let Some(warning) = self.renderer.warning(command, &answer) {
            warn("client.command", &warning)?;
        }
        if self.ignores_output(command, &answer) {
            let hint = "--output has no effect on this response: use --json to print it as JSON, or --output jsonl \
                 to print one object per key";
            warn("client.command", hint)?;
        }
        Ok(if self.is_failure(command, &answer) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }

    /// Whether an answer that is no refusal still has status 1.
    fn is_failure(&self, command: &Command, answer: &Answer) -> bool {
        let Answer::Received { reply: Ok(reply), .. } = answer else { return false };
        if condition::has_failed(command, reply) {
            return self.options.exit_on_false || !self.has_separator;
        }
        self.options.exit_on_false && *reply == Reply::Bool(false)
    }

    /// Whether the user has asked for a format that a list does not have.
    fn ignores_output(&self, command: &Command, answer: &Answer) -> bool {
        matches!(self.options.output, Some(Output::Json | Output::Table))
            && !self.renderer.json_replies
            && matches!(command, Command::Range { .. })
            && matches!(answer, Answer::Received { reply: Ok(Reply::Strings(_)), .. })
    }
}

fn read_value(file: &Path) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    let limit = VALUE_BYTES_MAX + 1;
    let read = match file == Path::new("-") {
        true => io::stdin().take(limit).read_to_end(&mut value),
        false => std::fs::File::open(file).and_then(|opened| opened.take(limit).read_to_end(&mut value)),
    };
    match read {
        Ok(_) if value.len() as u64 <= VALUE_BYTES_MAX => Ok(value),
        Ok(_) => Err(io::Error::other(format!("{} is too large to store as a value", file.display()))),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", file.display()))),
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
