//! `run --restart`: starts the program for each set of variables, until it ends by itself or a signal ends it.

use std::io;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use super::relay::Relay;
use super::releases::{Release, Releases};
use super::rollout::Turn;
use super::tether::Tether;
use super::{LOG, Run};
use crate::tasks::configuration::{tell, tell_problem};
use crate::tasks::family::Family;
use crate::tasks::program::{Program, status_after, status_of};

pub(super) struct Supervisor<'a> {
    run: &'a Run,
    relay: Relay,
    tether: Tether,
    /// What the program has, or starts with.
    running: Release,
    /// A start that can be taken back, until the program has run for `--min-uptime`.
    trial: Option<Trial>,
}

struct Trial {
    /// None for the first start, which waits for no lock.
    turn: Option<Turn>,
    /// What the program had before. None once it has gone back to that.
    previous: Option<Release>,
}

/// Why the client stops attending to a program.
enum End {
    /// It has ended by itself.
    Exited(ExitStatus),
    /// It has ended after a signal to the client.
    Asked(ExitStatus),
    Restart(Option<Turn>),
}

impl<'a> Supervisor<'a> {
    /// `previous` is what the program gets if it refuses `first`.
    pub(super) fn new(run: &'a Run, first: Release, previous: Option<Release>) -> io::Result<Self> {
        let trial = previous.is_some().then_some(Trial { turn: None, previous });
        Ok(Self { run, relay: Relay::catch(run.grace / 2)?, tether: Tether::start(), running: first, trial })
    }

    /// Returns the exit status of the last program.
    pub(super) async fn run(mut self, mut releases: Releases<'_>) -> io::Result<ExitStatus> {
        loop {
            let mut program = match self.start()? {
                Ok(program) => program,
                Err(status) if self.go_back(status) => continue,
                Err(status) => return Ok(status),
            };
            match self.attend(&mut program, &mut releases).await {
                End::Exited(status) => {
                    // A service manager signals both, and the program may be faster.
                    if self.stop(&mut program).await.is_some() {
                        self.end_trial();
                        return Ok(status);
                    }
                    if !self.go_back(status) {
                        if !status.success() {
                            releases.report_open_trial().await;
                        }
                        return Ok(status);
                    }
                }
                End::Asked(status) => {
                    self.stop(&mut program).await;
                    self.end_trial();
                    return Ok(status);
                }
                End::Restart(turn) => {
                    tell(LOG, "the variables have changed: restarting the program");
                    self.begin_trial(turn);
                    if let Some(signal) = self.stop_and_follow(&mut program, &mut releases).await {
                        self.end_trial();
                        return Ok(status_after(signal));
                    }
                    self.running = releases.newest.clone();
                }
            }
        }
    }

    /// The inner error is the exit status of a program that cannot be started.
    fn start(&mut self) -> io::Result<Result<Program, ExitStatus>> {
        let started = Program::start(&self.run.program, Family::adopt()?, None, |process| {
            self.running.variables.give_to(process);
        });
        let program = match started {
            Ok(program) => program,
            Err(error) => return self.run.failed_start(&error).map(Err),
        };
        if let Some(id) = program.family.program() {
            self.tether.attach(id);
        }
        Ok(Ok(program))
    }

    /// Passes signals on, until the program has ended or is to restart.
    async fn attend(&mut self, program: &mut Program, releases: &mut Releases<'_>) -> End {
        let variables = self.running.variables.clone();
        let mut uptime = pin!(sleep(self.run.min_uptime));
        let mut is_accepted = false;
        // When a restart is possible. It must not undo a stop that the operator has asked for.
        let mut restarts_from = Some(Instant::now());
        loop {
            let time = restarts_from;
            // Other signals must not cost the place in the queue of the lock.
            let mut restart = pin!(async {
                until(time).await;
                releases.await_restart(&variables).await
            });
            let ending = loop {
                let others_due = self.relay.others_due;
                tokio::select! {
                    biased;
                    status = program.ended() => {
                        let is_asked = time.is_none_or(|time| Instant::now() < time);
                        return if is_asked { End::Asked(status) } else { End::Exited(status) };
                    }
                    signal = self.relay.signals.next() => if self.relay.pass_on(program, signal) {
                        break signal;
                    },
                    () = until(others_due) => self.relay.end_others(program),
                    () = &mut uptime, if !is_accepted => {
                        is_accepted = true;
                        self.run.save(&self.running.snapshot);
                        self.end_trial();
                    }
                    turn = &mut restart => return End::Restart(turn),
                }
            };
            // Programs also survive SIGINT and SIGQUIT: the JVM prints its threads.
            let may_survive = restarts_from.is_some() && ending != Signal::TERM;
            restarts_from = may_survive.then(|| Instant::now() + self.run.grace);
        }
    }

    fn begin_trial(&mut self, turn: Option<Turn>) {
        // After a lost lock a trial may still be open. Its variables have not proved good.
        let proved = self.trial.take().and_then(|trial| trial.previous);
        let previous = Some(proved.unwrap_or_else(|| self.running.clone()));
        self.trial = turn.is_some().then_some(Trial { turn, previous });
    }

    /// Gives the lock back. The other instances go on, unless the program has refused its variables.
    fn end_trial(&mut self) {
        if let Some(Trial { turn: Some(turn), previous: Some(_) }) = self.trial.take() {
            tokio::spawn(turn.end_trial());
        }
    }

    /// Takes the previous variables after a program has refused those of a trial. Returns whether there are some.
    fn go_back(&mut self, status: ExitStatus) -> bool {
        let Some(previous) = self.trial.as_mut().and_then(|trial| trial.previous.take()) else {
            return false;
        };
        let status = status_of(status);
        tell_problem(
            LOG,
            &format!(
                "the program exited with status {status} shortly after starting: rolling back to the \
                 previous variables"
            ),
        );
        self.running = previous;
        true
    }

    /// As [`stop`](Self::stop). The next program starts with the variables of the time when this one has ended.
    async fn stop_and_follow(
        &mut self,
        program: &mut Program,
        releases: &mut Releases<'_>,
    ) -> Option<Signal> {
        let mut stopping = pin!(self.stop(program));
        loop {
            tokio::select! {
                ending = &mut stopping => return ending,
                () = releases.update() => tell(LOG, "the variables have changed again"),
            }
        }
    }

    /// Ends the program and all that it has started, which may hold its ports. Returns a signal that has asked
    /// the client to end meanwhile.
    async fn stop(&mut self, program: &mut Program) -> Option<Signal> {
        self.relay.others_due = None;
        self.relay.pass_on(program, Signal::TERM);
        let mut grace = pin!(sleep(self.run.grace));
        let mut ending = None;
        loop {
            let others_due = self.relay.others_due;
            let ended = async {
                if others_due.is_some() { program.ended().await } else { program.all_ended().await }
            };
            tokio::select! {
                biased;
                signal = self.relay.signals.next() => if self.relay.pass_on(program, signal) {
                    ending = Some(signal);
                },
                _ = ended => match others_due {
                    Some(_) => self.relay.end_others(program),
                    None => break,
                },
                () = until(others_due) => self.relay.end_others(program),
                () = &mut grace => {
                    tell_problem(LOG, &format!("the program did not exit within {:?}: killing it", self.run.grace));
                    program.family.stop(Duration::ZERO).iter().for_each(|problem| tell_problem(LOG, problem));
                    break;
                }
            }
        }
        self.relay.others_due = None;
        self.tether.detach();
        ending
    }
}

/// Never returns without a time.
async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
