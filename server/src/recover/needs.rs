//! What a server needs for another start, besides its Raft files. A recovery checks it before it stops the cluster.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use vaylix_access::audit::{self, VerifyError};
use vaylix_engine::{BackupDir, DataDir, Keyring};

use super::restart::Program;
use crate::kek::KekSource;
use crate::options::Options;

pub(crate) struct Needs {
    /// `None` if the server does not execute itself again, because it has a [single-use file](single_use_file).
    program: Option<Result<PathBuf, String>>,
    /// The files of the settings that were regular files at the start.
    files: Vec<PathBuf>,
    kek_file: Option<PathBuf>,
    backups: PathBuf,
    audit_log: PathBuf,
}

impl Needs {
    pub(crate) fn of(options: &Options, program: &Program, backups: PathBuf, audit_log: PathBuf) -> Self {
        let store = &options.archive.store;
        let others = [
            &options.tls_cert,
            &options.tls_ca,
            &options.tls_client_ca,
            &store.archive_ca_cert,
            &store.archive_credentials_file,
        ];
        let files = private_files(options).chain(others.into_iter().flatten());

        Self {
            program: single_use_file(options).is_none().then(|| program.path()),
            files: files.filter(|file| file.is_file()).cloned().collect(),
            kek_file: options.kek_file.clone().filter(|file| file.is_file()),
            backups,
            audit_log,
        }
    }

    /// Repeats the checks that a start makes before it reads the Raft files. Blocks.
    pub(super) fn check(&self, dir: &DataDir) -> Result<(), String> {
        for file in &self.files {
            File::open(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
        }
        if let Some(file) = &self.kek_file {
            let kek = KekSource::current(Some(file)).read().map_err(|error| error.to_string())?;
            Keyring::open(dir, kek)
                .map_err(|error| format!("with {}: {}", file.display(), error.summary()))?;
        }
        if let Some(program) = self.program.clone() {
            check_settings(&program?)?;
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
}

/// A file of the settings that a second start could not read, because it is a pipe or was deleted.
pub(crate) fn single_use_file(options: &Options) -> Option<&Path> {
    private_files(options).map(PathBuf::as_path).find(|file| !file.is_file())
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

/// Lets the program read the settings of this server. Both may have been replaced since the start.
fn check_settings(program: &Path) -> Result<(), String> {
    let mut command = Command::new(program);
    command
        .arg("--print-config")
        .args(std::env::args_os().skip(1))
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    let output =
        command.output().map_err(|error| format!("cannot execute {}: {error}", program.display()))?;
    if output.status.success() {
        return Ok(());
    }

    let errors = String::from_utf8_lossy(&output.stderr);
    let cause = errors.lines().next().map_or_else(|| output.status.to_string(), str::to_owned);
    Err(format!("{} fails with its settings: {cause}", program.display()))
}
