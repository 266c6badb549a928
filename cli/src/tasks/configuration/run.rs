//! `run --prefix P -- PROGRAM`: starts a program with keys as its variables.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use clap::Parser;
use rustix::process::Signal;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::time::{Instant, sleep, sleep_until};
use vaylix_client::Options;

use super::keys::{Keys, Selection};
use super::variables::{Variables, is_inherited};
use super::{PAUSE_MAX, PAUSE_MIN, tell, tell_problem};
use crate::error::TaskError;
use crate::output::print_error;
use crate::tasks::family::Family;
use crate::tasks::locking::settle;
use crate::tasks::program::{
    Program, Signals, exited, is_ending, passed_on, status_after, status_of_failed_start,
};
use crate::tasks::words::duration;

const LOG: &str = "client.run";

/// Start a program with the keys of a prefix as its variables
#[derive(Debug, Parser)]
#[command(
    name = "vaylix-client run",
    bin_name = "vaylix-client run",
    override_usage = "vaylix-client [OPTIONS] run --prefix PREFIX... [--override] [--restart] -- PROGRAM [ARGUMENT]...",
    after_help = "With --prefix shop/, the key shop/db/host is the variable DB_HOST: letters become capitals, and other signs than \
                  digits become _. The client refuses two keys of a prefix with one name, names that are not ASCII, NUL bytes, PATH, \
                  LD_*, DYLD_*, BASH_ENV and GCONV_PATH. Other variables can load code too, such as NODE_OPTIONS: a user who may write \
                  the prefix controls the program. The program does not inherit the variables with the client's login.\n\n\
                  Without --restart, the program replaces the client. With it, the client passes signals on, and ends when the program \
                  ends by itself. The program keeps running while no server can be reached, and when the new keys are refused. \
                  It outlives a client that gets SIGKILL.\n\n\
                  The exit status is that of the program; 127 if it does not exist, and 126 if it cannot be executed."
)]
pub(crate) struct Run {
    #[command(flatten)]
    selection: Selection,
    /// Let keys replace variables that the environment already has
    #[arg(long = "override")]
    overrides: bool,
    /// Stop the program and start it again when one of its variables changes
    #[arg(long)]
    restart: bool,
    /// The time between SIGTERM and SIGKILL, in seconds or with a unit: 2m
    #[arg(long, value_name = "SECONDS", default_value = "30", requires = "restart",
          value_parser = |text: &str| duration(text, 0))]
    grace: Duration,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    program: Vec<String>,
}

impl Run {
    /// Returns the exit status of the program. Without `--restart`, it returns only if the program does not start.
    pub(crate) async fn run(self, options: Options) -> Result<ExitStatus, TaskError> {
        let keys = Keys::open(options, &self.selection).await?;
        let variables = self.variables(&keys).map_err(TaskError::Configuration)?;
        if !self.overrides
            && let Ok(all) = keys.layers().and_then(|layers| Variables::new(&layers, |_| false))
            && let names @ [_, ..] = &*all.contested()
        {
            let names = names.join(", ");
            tell_problem(
                LOG,
                &format!("the environment wins over the keys for {names}; --override changes that"),
            );
        }
        if self.restart {
            return Ok(self.supervise(keys, variables).await?);
        }
        drop(keys);
        settle().await;
        let (program, arguments) = self.program.split_first().expect("clap requires a program");
        let mut command = Command::new(program);
        variables.give_to(&mut command);
        Ok(self.failed_start(&command.args(arguments).exec())?)
    }

    fn variables(&self, keys: &Keys) -> Result<Variables, String> {
        Variables::new(&keys.layers()?, |name| !self.overrides && is_inherited(name))
    }

    fn failed_start(&self, error: &io::Error) -> io::Result<ExitStatus> {
        print_error(&format!("cannot start {}: {error}", self.program[0]))?;
        Ok(exited(status_of_failed_start(error)))
    }

    /// Starts the program for each set of variables, until it ends by itself or a signal ends it.
    async fn supervise(&self, mut keys: Keys, mut variables: Variables) -> io::Result<ExitStatus> {
        let mut relay = Relay::catch()?;
        loop {
            let started = Program::start(&self.program, Family::adopt()?, None, |process| {
                variables.give_to(process);
            });
            let mut program = match started {
                Ok(program) => program,
                Err(error) => return self.failed_start(&error),
            };
            // When a restart is possible. It must not undo a stop that the operator has asked for.
            let mut restarts_from = Some(Instant::now());
            let status = loop {
                let changed = async {
                    let Some(time) = restarts_from else { return std::future::pending().await };
                    sleep_until(time).await;
                    self.update(&mut keys, &mut variables).await;
                };
                tokio::select! {
                    biased;
                    status = program.ended() => break Some(status),
                    signal = relay.signals.next() => if relay.pass_on(&mut program, signal) {
                        // Programs also survive SIGINT and SIGQUIT: the JVM prints its threads.
                        let may_survive = restarts_from.is_some() && signal != Signal::TERM;
                        restarts_from = may_survive.then(|| Instant::now() + self.grace);
                    },
                    () = changed => break None,
                }
            };
            if let Some(status) = status {
                self.stop(&mut program, &mut relay).await;
                return Ok(status);
            }
            tell(LOG, "the variables have changed: restarting the program");
            // The program starts with the variables of the time when its predecessor has ended.
            let mut stopping = std::pin::pin!(self.stop(&mut program, &mut relay));
            loop {
                tokio::select! {
                    ending = &mut stopping => match ending {
                        Some(signal) => return Ok(status_after(signal)),
                        None => break,
                    },
                    () = self.update(&mut keys, &mut variables) => tell(LOG, "the variables have changed again"),
                }
            }
        }
    }

    /// Waits until the keys give other variables, and takes those.
    async fn update(&self, keys: &mut Keys, variables: &mut Variables) {
        let mut pause = PAUSE_MIN;
        loop {
            match keys.changed().await.map(|()| self.variables(keys)) {
                Ok(Ok(next)) if next == *variables => {}
                Ok(Ok(next)) => return *variables = next,
                Ok(Err(reason)) => tell_problem(LOG, &format!("the program keeps its variables: {reason}")),
                // An administrator may give the right back.
                Err(error) => {
                    tell_problem(LOG, &format!("the program keeps its variables: {error}"));
                    sleep(pause).await;
                    pause = PAUSE_MAX.min(2 * pause);
                }
            }
        }
    }

    /// Ends the program and all that it has started, which may hold its ports. Returns a signal that has asked
    /// the client to end meanwhile.
    async fn stop(&self, program: &mut Program, relay: &mut Relay) -> Option<Signal> {
        relay.pass_on(program, Signal::TERM);
        let mut grace = std::pin::pin!(sleep(self.grace));
        let mut ending = None;
        loop {
            tokio::select! {
                biased;
                signal = relay.signals.next() => if relay.pass_on(program, signal) {
                    ending = Some(signal);
                },
                _ = program.all_ended() => return ending,
                () = &mut grace => break,
            }
        }
        tell_problem(LOG, &format!("the program has not ended within {:?}: killing it", self.grace));
        program.family.stop(Duration::ZERO).iter().for_each(|problem| tell_problem(LOG, problem));
        ending
    }
}

/// The signals of the client, on their way to the program.
struct Relay {
    signals: Signals,
    /// Tells who has sent SIGINT and SIGQUIT.
    senders: SignalsInfo<WithRawSiginfo>,
}

impl Relay {
    fn catch() -> io::Result<Self> {
        let typed = passed_on().filter(|signal| matches!(*signal, Signal::INT | Signal::QUIT));
        // Handlers run in the order of their registration, so the sender is known when `signals` wakes.
        let senders = SignalsInfo::new(typed.map(Signal::as_raw))?;
        Ok(Self { signals: Signals::catch()?, senders })
    }

    /// Passes a signal on. Returns whether it asks for the end: many servers reload after SIGHUP.
    fn pass_on(&mut self, program: &mut Program, signal: Signal) -> bool {
        let asks_for_end = is_ending(signal) && signal != Signal::HUP;
        // Linux gives the signals of processes a code of 0 or less. Elsewhere the sender is unknown.
        let is_typed = matches!(signal, Signal::INT | Signal::QUIT)
            && (self.senders.pending().filter(|info| info.si_code > 0).count() > 0
                || !cfg!(target_os = "linux"));
        // A terminal sends its signals to the whole group.
        if !is_typed || program.family.leads_group() {
            let problems = match asks_for_end {
                true => program.pass_on(signal),
                false => Vec::from_iter(program.family.send_to_program_alone(signal)),
            };
            problems.iter().for_each(|problem| tell_problem(LOG, problem));
        }
        asks_for_end
    }
}
