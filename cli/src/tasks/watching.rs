//! `watch`: prints the changes of keys, or runs a program for each.

use std::collections::VecDeque;
use std::io;
use std::process::ExitStatus;

use rustix::process::Signal;
use vaylix_client::{Error, Options};
use vaylix_proto::watch::WatchOptions;
use vaylix_proto::{Command, Text};

use crate::error::TaskError;
use crate::output::{print, warn};
use crate::render::{Renderer, notice_for_program};
use crate::tasks::changes::{Change, Changes, Notice, Told};
use crate::tasks::family::Family;
use crate::tasks::program::{Program, Signals, is_ending, status_after, status_of};

/// The bytes of changes that may wait for the program. Above that the client reads no more, and the history of the servers keeps them.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What to watch.
pub(crate) struct Subject {
    pub(crate) pattern: Text,
    /// Where to resume.
    pub(crate) after: Option<Text>,
    pub(crate) options: WatchOptions,
}

impl Subject {
    /// What a command watches, if it does.
    pub(crate) fn of(command: &Command) -> Option<Self> {
        let Command::Watch { pattern, after, options } = command else { return None };
        Some(Self { pattern: pattern.clone(), after: after.clone(), options: *options })
    }

    /// Prints the state, and then each change, until that fails.
    pub(crate) async fn print(self, options: Options, renderer: Renderer) -> Result<ExitStatus, TaskError> {
        let mut changes = Changes::open(options, &self, !self.options.skip_state).await?;
        loop {
            for (notice, token) in changes.next().await? {
                print(&renderer.notice(&notice, token.as_deref(), !self.options.keys_only))?;
            }
        }
    }

    /// Runs a program for each change, one at a time and in order; `for_state`: also for each key that exists at the beginning. Returns the exit status
    /// after the signal that has ended the client.
    pub(crate) async fn run_programs(
        self,
        options: Options,
        words: &[String],
        for_state: bool,
    ) -> Result<ExitStatus, TaskError> {
        let mut signals = Signals::catch()?;
        let mut changes = tokio::select! {
            changes = Changes::open(options, &self, for_state) => changes?,
            signal = signals.next_ending() => return Ok(status_after(signal)),
        };
        let mut queue = Queue { calls: VecDeque::new(), bytes: 0, has_values: !self.options.keys_only };
        let mut end = None;
        loop {
            let Some(call) = queue.pop() else {
                if let Some(error) = end {
                    return Err(TaskError::Library(error));
                }
                tokio::select! {
                    told = changes.next() => end = queue.push(told)?,
                    signal = signals.next_ending() => return Ok(status_after(signal)),
                }
                continue;
            };
            let what = format!("{:?} {}", call.key, call.cause);
            let mut program = match call.start(words) {
                Ok(program) => program,
                Err(error) => {
                    warn("client.watch", &format!("{what}: cannot start the program: {error}"))?;
                    continue;
                }
            };
            let mut ending = None;
            let status = loop {
                tokio::select! {
                    status = program.ended() => break status,
                    signal = signals.next() => {
                        // A terminal sends these to the whole group.
                        if program.family.leads_group() || !matches!(signal, Signal::INT | Signal::QUIT) {
                            program.pass_on(signal).iter().try_for_each(|problem| warn("client.watch", problem))?;
                        }
                        ending = ending.or(Some(signal).filter(|signal| is_ending(*signal)));
                    }
                    told = changes.next(), if end.is_none() && queue.has_room() => end = queue.push(told)?,
                }
            };
            if !status.success() {
                let status = status_of(status);
                warn("client.watch", &format!("{what}: the program exited with status {status}"))?;
            }
            if let Some(signal) = ending {
                return Ok(status_after(signal));
            }
        }
    }
}

/// Changes for which the program has not run yet.
struct Queue {
    calls: VecDeque<Call>,
    bytes: usize,
    has_values: bool,
}

impl Queue {
    fn has_room(&self) -> bool {
        self.bytes < WAITING_BYTES_MAX
    }

    /// Adds what the watch has told. Returns the error that has ended it.
    fn push(&mut self, told: Result<Vec<Told>, Error>) -> io::Result<Option<Error>> {
        let told = match told {
            Ok(told) => told,
            Err(error) => return Ok(Some(error)),
        };
        for (notice, token) in told {
            let document = notice_for_program(&notice, token.as_deref(), self.has_values);
            match notice {
                Notice::Change(Change { cause, key, revision, .. }) => {
                    self.bytes += document.len();
                    self.calls.push_back(Call { cause, key, revision, token, document });
                }
                Notice::Gap(reason) => {
                    let reason = reason.name();
                    warn(
                        "client.watch",
                        &format!(
                            "the watch missed some changes ({reason}); resynchronising with the current state"
                        ),
                    )?;
                }
                Notice::Synced { .. } => {}
            }
        }
        Ok(None)
    }

    fn pop(&mut self) -> Option<Call> {
        let call = self.calls.pop_front()?;
        self.bytes -= call.document.len();
        Some(call)
    }
}

/// A change for which the program has to run.
struct Call {
    // The environment of the program has these. Values can be too large for it.
    cause: &'static str,
    key: String,
    revision: Option<u64>,
    token: Option<String>,
    /// What the program gets on its standard input.
    document: String,
}

impl Call {
    fn start(self, words: &[String]) -> io::Result<Program> {
        let variables = [
            ("VAYLIX_WATCH_CAUSE", Some(self.cause.to_owned())),
            ("VAYLIX_WATCH_KEY", Some(self.key)),
            ("VAYLIX_WATCH_REVISION", self.revision.map(|revision| revision.to_string())),
            ("VAYLIX_WATCH_TOKEN", self.token),
        ];
        Program::start(words, Family::default(), Some((self.document + "\n").into_bytes()), |process| {
            for (name, value) in &variables {
                match value.as_ref().filter(|value| !value.contains('\0')) {
                    Some(value) => process.env(name, value),
                    None => process.env_remove(name),
                };
            }
        })
    }
}
