//! What a server needs for another start, besides its Raft files. A recovery checks it before it stops the cluster.
//!
//! The program, its settings and its key files may all have been replaced since the start. So the server runs its
//! program in a child process, which loads what a start would load.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use vaylix_engine::{BackupDir, DataDir, Kek};
use vaylix_services::audit::{self, VerifyError};

use super::local::LocalNode;
use super::restart::Program;
use crate::error::{ServerError, refuse};
use crate::kek::KekSource;
use crate::options::{Options, ParsedSettings};
use crate::{archive, startup};

/// Turns `--print-config` into the child's check. Its value names the key-encryption key of the keyring. An earlier
/// release ignores it, and only parses its settings.
const CHECK_VARIABLE: &str = "_VAYLIX_CHECK_START_WITH_KEK";

/// Well below the time for which the command waits for a report.
const CHILD_TIME_MAX: Duration = Duration::from_secs(20);
const CHILD_POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Needs {
    restart: Restart,
    /// See [`name_of`].
    kek: String,
    backups: PathBuf,
    audit_log: PathBuf,
}

enum Restart {
    /// The server executes this program, or does not know its file for this reason.
    Itself(Result<PathBuf, String>),
    /// The operator must supply a [single-use file](single_use_file). These other files must still be there.
    ByOperator(Vec<PathBuf>),
}

impl Needs {
    pub(crate) fn of(
        options: &Options,
        program: &Program,
        kek: Option<&Kek>,
        backups: PathBuf,
        audit_log: PathBuf,
    ) -> Self {
        let restart = match single_use_file(options) {
            Some(_) => {
                Restart::ByOperator(private_files(options).filter(|file| file.is_file()).cloned().collect())
            }
            None => Restart::Itself(program.path()),
        };
        Self { restart, kek: name_of(kek), backups, audit_log }
    }

    /// Repeats the checks that a start makes before it reads the Raft files. Blocks.
    pub(super) fn check(&self, dir: &DataDir) -> Result<(), String> {
        match &self.restart {
            Restart::Itself(program) => self.run_child(&program.clone()?)?,
            Restart::ByOperator(files) => {
                for file in files {
                    File::open(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
                }
            }
        }
        BackupDir::check(&self.backups, dir).map_err(|error| error.to_string())?;

        audit::check_reopen(&self.audit_log).map_err(|error| match error {
            VerifyError::Broken { .. } => {
                let log = self.audit_log.display();
                format!("{error} (to start a new log, move {log}* aside, and restart the node)")
            }
            error => error.to_string(),
        })
    }

    fn run_child(&self, program: &Path) -> Result<(), String> {
        let mut command = Command::new(program);
        command.arg("--print-config").args(std::env::args_os().skip(1)).env(CHECK_VARIABLE, &self.kek);
        // Standard input stays, because a setting can name it as a file.
        let output = output_within(command.stdout(Stdio::null()).stderr(Stdio::piped()), CHILD_TIME_MAX)
            .map_err(|error| format!("cannot execute {}: {error}", program.display()))?;
        if output.status.success() {
            return Ok(());
        }

        let errors = String::from_utf8_lossy(&output.stderr);
        Err(errors
            .lines()
            .next()
            .map_or_else(|| format!("{}: {}", program.display(), output.status), str::to_owned))
    }
}

/// Kills a child that takes too long, as when it reads from a hanging mount. Its output must fit in the pipe.
fn output_within(command: &mut Command, time_max: Duration) -> io::Result<Output> {
    let deadline = Instant::now() + time_max;
    let mut child = command.spawn()?;
    while child.try_wait()?.is_none() {
        if Instant::now() >= deadline {
            child.kill()?;
            // The kill takes effect only when the hanging call returns.
            std::thread::spawn(move || child.wait());
            return Err(io::Error::other(format!(
                "it has not read its settings and keys within {time_max:?}"
            )));
        }
        std::thread::sleep(CHILD_POLL_INTERVAL);
    }
    child.wait_with_output()
}

/// The key-encryption key that this process must find, if it is the child of a check.
pub(crate) fn expected_kek() -> Option<String> {
    std::env::var(CHECK_VARIABLE).ok()
}

/// The child's part: loads the secrets, keys and certificates. Binds no port, and changes nothing.
pub(crate) fn load_as_a_start(parsed: ParsedSettings, expected_kek: &str) -> Result<(), ServerError> {
    let options = &parsed.options;
    let kek = KekSource::current(options.kek_file.as_deref()).read()?;
    if name_of(kek.as_ref()) != expected_kek {
        let source = options
            .kek_file
            .as_ref()
            .map_or_else(|| "its settings".to_owned(), |file| file.display().to_string());
        return refuse(format!("the key-encryption key in {source} is no longer that of the keyring"));
    }
    archive::Setup::open(&options.archive)?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(ServerError::Runtime)?.block_on(LocalNode::new(&options.data_dir, &parsed))?;
    startup::Config::check(parsed).map(drop)
}

/// The public id of the key, or `none`.
fn name_of(kek: Option<&Kek>) -> String {
    kek.map_or_else(|| "none".to_owned(), |kek| kek.id().to_string())
}

/// A file of the settings that a second start could not read, because it is a pipe or was deleted.
pub(crate) fn single_use_file(options: &Options) -> Option<&Path> {
    let store = &options.archive.store;
    let others = [
        &options.tls_cert,
        &options.tls_ca,
        &options.tls_client_ca,
        &store.archive_ca_cert,
        &store.archive_credentials_file,
    ];
    // A start ignores some of these when their feature is off, so they need not exist.
    let others = others.into_iter().flatten().filter(|file| file.exists());
    private_files(options).chain(others).map(PathBuf::as_path).find(|file| !file.is_file())
}

/// The files that may hold secrets, which operators also pass through pipes.
fn private_files(options: &Options) -> impl Iterator<Item = &PathBuf> {
    let single = [&options.config, &options.kek_file, &options.password_file, &options.tls_key];
    single
        .into_iter()
        .flatten()
        .chain(&options.cluster_secret_file)
        .chain(&options.archive.store.archive_key_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_that_hangs_is_an_error() {
        let error = output_within(Command::new("sleep").arg("3600"), Duration::ZERO).unwrap_err();
        assert!(error.to_string().contains("has not read its settings"), "{error}");
    }
}
