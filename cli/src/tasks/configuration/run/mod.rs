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
const UNCHANGED: &str = "the program keeps its current environment";

/// Run a program with the keys under a prefix as environment variables
#[derive(Debug, Parser)]
#[command(
    name = "vaylix-client run",
    bin_name = "vaylix-client run",
    override_usage = "vaylix-client [OPTIONS] run --prefix PREFIX... [--override] [--restart [--lock KEY]] -- PROGRAM [ARGUMENT]...",
    after_help = "With --prefix shop/, the key shop/db/host becomes the environment variable DB_HOST. \
                  Letters are converted to upper case unless you pass --keep-case, and characters other \
                  than letters and digits become underscores. The program does not inherit the environment \
                  variables that hold the client's credentials.\n\n\
                  The client rejects non-ASCII names, values with NUL bytes, and keys under one prefix that \
                  map to the same variable. It also refuses to set PATH, LD_*, DYLD_*, BASH_ENV and \
                  GCONV_PATH. Other variables, such as NODE_OPTIONS, can also load code, so anyone who can \
                  write to the prefix can control the program.\n\n\
                  Without --restart, the program replaces the client process. With --restart, the client \
                  supervises the program, forwards signals to it, and exits when the program exits on its \
                  own. The program keeps running if no server is reachable or the new keys are invalid. If \
                  the client is killed, a watchdog process kills the program.\n\n\
                  With --lock KEY, instances restart one at a time. If a restarted program exits within \
                  --min-uptime, it is rolled back to its previous environment, and the other instances are \
                  not restarted. The rolling restart resumes after the next change, or when you delete the \
                  key KEY/trial. The user needs the read and write permissions on both KEY and \
                  KEY/trial.\n\n\
                  The client returns the program's exit status, 127 if the program is not found, or 126 if \
                  it cannot be executed.\n\n\
                  Examples:\n  \
                  # Print the environment that a program would receive\n  \
                  vaylix-client run --prefix shop/ -- env\n  \
                  # Override shared defaults with production values\n  \
                  vaylix-client run --prefix shop/default/ --prefix shop/prod/ -- ./server\n  \
                  # Restart one instance at a time whenever a key changes\n  \
                  vaylix-client run --prefix shop/ --restart --lock locks/shop -- ./server"
)]
pub(crate) struct Run {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    naming: Naming,
    /// Let keys override environment variables that are already set
    #[arg(long = "override")]
    overrides: bool,
    /// Restart the program when one of its variables changes
    #[arg(long)]
    restart: bool,
    /// Grace period between SIGTERM and SIGKILL, in seconds or with a unit, such as 2m
    #[arg(long, value_name = "SECONDS", default_value = "30", requires = "restart",
          value_parser = |text: &str| duration(text, 0))]
    grace: Duration,
    /// Use this lock to restart instances one at a time, and halt the rolling restart if one fails
    #[arg(long, value_name = "KEY", requires = "restart", value_parser = lock)]
    lock: Option<String>,
    /// How long the program must stay up before --lock and --cache treat its environment as working
    #[arg(long, value_name = "SECONDS", default_value = "10", requires = "restart",
          value_parser = |text: &str| duration(text, 1))]
    min_uptime: Duration,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    program: Vec<String>,
}

fn lock(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains(['*', '?']) {
        return Err("expected a key without the wildcards * or ?");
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
            let message = "the --lock keys would become environment variables: choose a lock key outside every --prefix";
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
        let mut keys = Keys::open(options, &self.selection, voice).await?;
        let mut copy = keys.take_copy().and_then(|snapshot| self.release(snapshot).ok());
        let first = self.release(keys.latest()).or_else(|reason| {
            let copy = copy.take().ok_or_else(|| TaskError::Configuration(reason.clone()))?;
            tell_problem(LOG, &format!("starting with the cached keys: {reason}"));
            Ok::<_, TaskError>(copy)
        })?;
        self.warn_of_contested(&first.snapshot);
        if self.restart {
            hide_own_environment()?;
            let rollout = self.lock.as_ref().map(|lock| Rollout::new(keys.client.clone(), lock));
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
                &format!(
                    "existing environment variables take precedence over the keys for {names}; pass \
                     --override to replace them"
                ),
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
