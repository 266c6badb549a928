//! `vaylix-init`: the entry point of the container image.
//!
//! A volume that is mounted for the first time belongs to root, and a restored one may have any owner. So the container
//! starts as root: this program creates the data directory and the backup directory, changes their owner to the user
//! that the server runs as, switches to that user without supplementary groups, and replaces itself by the given
//! command. The server then is process 1 and receives signals directly.
//!
//! Options without a program before them are passed to the server: `docker run vaylix --log-format json`.
//!
//! | Variable | Meaning | Default |
//! |---|---|---|
//! | `VAYLIX_DATA_DIR` | the data directory | `/var/lib/vaylix` |
//! | `VAYLIX_BACKUP_DIR` | the directory of backup files | `backups` in the data directory |
//! | `VAYLIX_RUNTIME_UID`, `VAYLIX_RUNTIME_GID` | owner of the directories, and user and group of the command | 65532 |
//!
//! If it is not started as root, because the orchestrator does not allow that, it creates the directories if it can and
//! changes no owners. Errors are one line, `[vaylix-init] …`, on standard error, with status 1.
//!
//! Two commands are built in: [`kubernetes-setup`](kubernetes), the Job of the Helm chart, and [`interrupt`].

mod identity;
mod interrupt;
mod kubernetes;
mod ownership;

use std::ffi::OsString;
use std::io;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::Parser as _;

use crate::identity::Identity;

/// The data directory of the image.
const DATA_DIR_DEFAULT: &str = "/var/lib/vaylix";

/// The program to run if the command does not name one.
const SERVER: &str = "vaylix";

/// Why the command was not started.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("no command given: specify the program to start, as in `vaylix-init vaylix`")]
    NoCommand,
    #[error("{variable}: {source}")]
    Directory { variable: &'static str, source: vaylix_settings::ValueError },
    #[error("{variable} is not a numeric user or group id: {value:?}")]
    BadId { variable: &'static str, value: OsString },
    #[error(transparent)]
    Ownership(#[from] ownership::Error),
    #[error("cannot {what}: {source}")]
    Identity { what: &'static str, source: io::Error },
    #[error("cannot start {program:?}: {source}")]
    Exec { program: OsString, source: io::Error },
    #[error("cannot set up the release: {0}")]
    Setup(io::Error),
    #[error("cannot interrupt the server: {0}")]
    Interrupt(io::Error),
}

fn main() -> ExitCode {
    let command: Vec<_> = std::env::args_os().skip(1).collect();
    let result = match command.first().and_then(|program| program.to_str()) {
        Some(kubernetes::COMMAND) => kubernetes::Setup::parse_from(&command).run().map_err(Error::Setup),
        Some(interrupt::COMMAND) if command.len() == 1 => interrupt::run().map_err(Error::Interrupt),
        // Returns only on failure.
        _ => run(command).map(drop),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    // Standard error may be gone; the exit status still reports the failure.
    let _ = writeln!(io::stderr(), "[vaylix-init] {error}");
    ExitCode::FAILURE
}

fn run(command: Vec<OsString>) -> Result<std::convert::Infallible, Error> {
    let mut words = command.into_iter().peekable();
    let is_option = |word: &OsString| word.as_encoded_bytes().starts_with(b"-");
    let program = if words.peek().is_some_and(is_option) { Some(SERVER.into()) } else { words.next() };
    let program = program.ok_or(Error::NoCommand)?;
    let identity = Identity::read(|name| std::env::var_os(name))?;
    let data_dir = directory("VAYLIX_DATA_DIR")?.unwrap_or_else(|| PathBuf::from(DATA_DIR_DEFAULT));
    let backup_dir = directory("VAYLIX_BACKUP_DIR")?.unwrap_or_else(|| data_dir.join("backups"));
    let as_root = rustix::process::geteuid().is_root();
    for path in [&data_dir, &backup_dir] {
        ownership::create(path, as_root)?;
    }
    if as_root {
        ownership::change_owner(&data_dir, &identity)?;
        if !backup_dir.starts_with(&data_dir) {
            ownership::change_owner(&backup_dir, &identity)?;
        }
        identity.drop_privileges()?;
    }
    let mut command = Command::new(&program);
    if as_root {
        // Other users cannot read the home directory of root.
        match identity.home() {
            Some(home) => command.env("HOME", home),
            None => command.env_remove("HOME"),
        };
    }
    // The server must find the directories that were made for it, also where a variable is empty or has another form.
    for (variable, path) in [("VAYLIX_DATA_DIR", &data_dir), ("VAYLIX_BACKUP_DIR", &backup_dir)] {
        if std::env::var_os(variable).is_some() {
            command.env(variable, path);
        }
    }
    let source = command.args(words).exec();
    Err(Error::Exec { program, source })
}

/// The directory in a variable, by the rules of the server; none if it is empty.
fn directory(variable: &'static str) -> Result<Option<PathBuf>, Error> {
    match std::env::var_os(variable).filter(|value| vaylix_settings::is_set(value)) {
        Some(value) => {
            let path = vaylix_settings::path(&value);
            path.map(Some).map_err(|source| Error::Directory { variable, source })
        }
        None => Ok(None),
    }
}
