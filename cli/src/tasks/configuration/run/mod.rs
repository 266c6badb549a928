//! `run --prefix P -- PROGRAM`: starts a program with keys as its variables.

mod relay;
mod releases;
mod rollout;
mod supervisor;
pub(crate) mod tether;

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser};
use rustix::process::Signal;
use vaylix_client::Options;

use self::releases::{Release, Releases};
use self::rollout::Rollout;
use self::supervisor::Supervisor;
use super::keys::{Keys, Selection, Snapshot, Voice};
use super::tell_problem;
use super::variables::{Naming, Variables, hide_own_environment, is_inherited};
use crate::error::TaskError;
use crate::output::print_error;
use crate::tasks::locking::settle;
use crate::tasks::program::{Signals, exited, status_of_failed_start};
use crate::tasks::words::duration;

const LOG: &str = "client.run";

/// What stays as it is when new keys do not arrive, or are refused.
const UNCHANGED: &str = "the program keeps its variables";

/// Start a program with the keys of a prefix as its variables
#[derive(Debug, Parser)]
#[command(
    name = "vaylix-client run",
    bin_name = "vaylix-client run",
    override_usage = "vaylix-client [OPTIONS] run --prefix PREFIX... [--override] [--restart [--lock KEY]] -- PROGRAM [ARGUMENT]...",
    after_help = "With --prefix shop/, the key shop/db/host is the variable DB_HOST: letters become capitals without --keep-case, and other signs than \
                  digits become _. The client refuses two keys of a prefix with one name, names that are not ASCII, NUL bytes, PATH, \
                  LD_*, DYLD_*, BASH_ENV and GCONV_PATH. Other variables can load code too, such as NODE_OPTIONS: a user who may write \
                  the prefix controls the program. The program does not inherit the variables with the client's login.\n\n\
                  Without --restart, the program replaces the client. With it, the client passes signals on, and ends when the program \
                  ends by itself. The program keeps running while no server can be reached, and when the new keys are refused. \
                  If the client is killed, its second process kills the program.\n\n\
                  With --lock, instances restart one at a time. A program that ends within --min-uptime has refused its new variables: \
                  it starts again with the old ones, and the other instances keep theirs. They go on after the next change, or when \
                  the key KEY/trial is deleted. The user must be able to read and write both keys.\n\n\
                  The exit status is that of the program; 127 if it does not exist, and 126 if it cannot be executed."
)]
pub(crate) struct Run {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    naming: Naming,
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
    /// Restart only while the client has this lock, and stop rolling when a program refuses its variables
    #[arg(long, value_name = "KEY", requires = "restart", value_parser = lock)]
    lock: Option<String>,
    /// How long the program must run until its variables count as good, for --lock and --cache
    #[arg(long, value_name = "SECONDS", default_value = "10", requires = "restart",
          value_parser = |text: &str| duration(text, 1))]
    min_uptime: Duration,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    program: Vec<String>,
}

fn lock(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains(['*', '?']) {
        return Err("expected a key without * and ?");
    }
    Ok(text.to_owned())
}

impl Run {
    /// Reads the words of the command line.
    ///
    /// # Errors
    /// Also when the user asks for help.
    pub(crate) fn read(words: &[String]) -> Result<Self, clap::Error> {
        let mut run = Self::try_parse_from(words)?;
        run.selection.naming = run.naming.clone();
        // That key begins with the name of the lock.
        if run.lock.as_ref().is_some_and(|lock| run.selection.contains(&rollout::trial_key(lock))) {
            let message = "the keys of --lock would be variables: choose a lock outside of the prefixes";
            return Err(Self::command().error(ErrorKind::ArgumentConflict, message));
        }
        Ok(run)
    }

    pub(crate) fn starts_without_server(&self) -> bool {
        self.selection.starts_without_server()
    }

    /// Returns the exit status of the program. Without `--restart`, it returns only if the program does not start.
    pub(crate) async fn run(self, options: Options) -> Result<ExitStatus, TaskError> {
        let voice = Voice { log: LOG, consequence: UNCHANGED.to_owned() };
        // A service manager may ask for a reload while the client waits, and no program is there to take it.
        let hangups = self.restart.then(|| Signals::catch_only(&[Signal::HUP])).transpose()?;
        let mut keys = Keys::open(options.clone(), &self.selection, voice).await?;
        let mut copy = keys.take_copy().and_then(|snapshot| self.release(snapshot).ok());
        let first = self.release(keys.latest()).or_else(|reason| {
            let copy = copy.take().ok_or_else(|| TaskError::Configuration(reason.clone()))?;
            tell_problem(LOG, &format!("starting from the local copy of the keys: {reason}"));
            Ok::<_, TaskError>(copy)
        })?;
        self.warn_of_contested(&first.snapshot);
        if self.restart {
            hide_own_environment()?;
            let rollout = self.lock.as_ref().map(|lock| Rollout::new(options, lock));
            let previous = copy.filter(|copy| rollout.is_some() && copy.variables != first.variables);
            let releases = Releases::new(&self, keys, rollout, first.clone());
            let supervisor = Supervisor::new(&self, first, previous)?;
            drop(hangups);
            return Ok(Box::pin(supervisor.run(releases)).await?);
        }
        let Release { variables, snapshot } = first;
        self.save(&snapshot);
        drop(keys);
        // A server that does not answer takes no farewell either.
        if !snapshot.is_local_copy() {
            settle().await;
        }
        let (program, arguments) = self.program.split_first().expect("clap requires a program");
        let mut command = Command::new(program);
        variables.give_to(&mut command);
        Ok(self.failed_start(&command.args(arguments).exec())?)
    }

    fn release(&self, snapshot: Arc<Snapshot>) -> Result<Release, String> {
        Ok(Release { variables: self.variables(&snapshot)?, snapshot })
    }

    fn variables(&self, snapshot: &Snapshot) -> Result<Variables, String> {
        let is_kept = |name: &str| !self.overrides && is_inherited(name);
        Variables::new(&snapshot.layers(&self.selection)?, &self.naming, is_kept)
    }

    fn warn_of_contested(&self, snapshot: &Snapshot) {
        if !self.overrides
            && let Ok(layers) = snapshot.layers(&self.selection)
            && let Ok(all) = Variables::new(&layers, &self.naming, |_| false)
            && let names @ [_, ..] = &*all.contested()
        {
            let names = names.join(", ");
            tell_problem(
                LOG,
                &format!("the environment wins over the keys for {names}; --override changes that"),
            );
        }
    }

    fn save(&self, snapshot: &Snapshot) {
        if let Some(cache) = self.selection.cache(LOG) {
            cache.save(snapshot);
        }
    }

    fn failed_start(&self, error: &io::Error) -> io::Result<ExitStatus> {
        print_error(&format!("cannot start {}: {error}", self.program[0]))?;
        Ok(exited(status_of_failed_start(error)))
    }
}
