//! `vaylix provision`: generates the files that the nodes of a cluster share, for test clusters and for operators
//! without a certificate authority.
//!
//! These are the secret of the cluster, and on request [certificates](super::certificates) and settings that refer to
//! them. Existing files are kept, so the command can run before each start, also concurrently.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use vaylix_archive::Location;
use vaylix_settings::FileError;

use super::certificates::{self, authority_file, authority_key_file, pair};
use super::line;
use crate::error::{ServerError, refuse};
use crate::options::{DEFAULT_PASSWORD, Provision, ProvisionSettings};
use crate::own_files::{self, Readers, exists, failed, new_secret};
use crate::{cluster, tls};

/// The lock file of the directory.
const LOCK: &str = ".lock";

/// Where vaylix-client and vaylixctl find their settings, below XDG_CONFIG_HOME.
const CLIENT_SETTINGS_DIR: &str = "vaylix";

/// The first line of settings.
const HEADER: &str = "# Written by `vaylix provision --settings`.\n";

/// The line that enables TLS in settings.
const WITH_TLS: &str = "ssl = true";

/// The lines that the settings of each node get for an archive. They outlast a change to TLS, which replaces
/// those settings.
const ARCHIVE_SETTINGS: &str = "archive-settings";

/// The file with the cluster secret.
const SECRET: &str = "cluster-secret";

/// The file with the password of the administrator.
const PASSWORD: &str = "password";

/// Exists once a run has created the bootstrap file, which the nodes delete.
const BOOTSTRAP_RECORD: &str = "bootstrap-file-created";

/// The file with the authority of `--tls-auto`.
const AUTOMATIC_AUTHORITY: &str = "auto-ca.pem";

pub(super) fn run(arguments: &Provision) -> Result<String, ServerError> {
    let dir = &arguments.dir;
    create(dir)?;
    let _lock = lock_directory(&dir.join(LOCK))?;
    let mut out = String::new();
    let secret = dir.join(SECRET);
    if !exists(&secret)? {
        write(&secret, &new_secret()?)?;
    }
    line(&mut out, "cluster_secret", secret.display());
    if arguments.save_password {
        line(&mut out, "password_file", save_password(dir)?.display());
    }
    if let Some(file) = &arguments.bootstrap_file {
        create_bootstrap_file_once(dir, file)?;
    }
    if !arguments.tls_hosts.is_empty() {
        match (certificates::provide(arguments)?, arguments.settings) {
            (None, _) | (_, Some(ProvisionSettings::Auto)) => {}
            // The nodes may not use the certificates at all.
            (Some(problem), Some(ProvisionSettings::Plain)) => tracing::warn!("{problem}"),
            (Some(problem), _) => return refuse(problem),
        }
        line(&mut out, "certificate_authority", authority_file(dir).display());
        if exists(&authority_key_file(dir))? {
            line(&mut out, "certificate_authority_key", authority_key_file(dir).display());
        }
        for host in &arguments.tls_hosts {
            let (certificate, key) = pair(dir, host);
            line(&mut out, &format!("certificate.{host}"), certificate.display());
            line(&mut out, &format!("key.{host}"), key.display());
        }
    }
    if let Some(location) = &arguments.archive {
        line(&mut out, "archive_key", prepare_archive(dir, location)?.display());
    }
    if let Some(wanted) = arguments.settings {
        let with_tls = write_settings(arguments, wanted)?;
        add_archive(dir, &arguments.tls_hosts)?;
        for host in &arguments.tls_hosts {
            line(&mut out, &format!("settings.{host}"), settings_of(dir, host).display());
        }
        line(&mut out, "tls", if with_tls { "on" } else { "off" });
    }
    Ok(out)
}

/// Returns the path of the file. A run without the variable must not bring back the default password.
fn save_password(dir: &Path) -> Result<PathBuf, ServerError> {
    let path = dir.join(PASSWORD);
    match std::env::var_os("VAYLIX_PASSWORD").filter(|value| vaylix_settings::is_set(value)) {
        Some(password) => own_files::write(&path, password.as_encoded_bytes(), Readers::Owner)?,
        None if exists(&path)? => {}
        None => write(&path, DEFAULT_PASSWORD)?,
    }
    Ok(path)
}

/// A later run must not let nodes that have lost their volumes bootstrap again.
fn create_bootstrap_file_once(dir: &Path, file: &Path) -> Result<(), ServerError> {
    let record = dir.join(BOOTSTRAP_RECORD);
    if exists(&record)? {
        return Ok(());
    }
    write(file, "")?;
    write(&record, "")
}

/// Waits for the lock of the directory. It is released when the file is dropped, or when the process ends.
fn lock_directory(path: &Path) -> Result<File, ServerError> {
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path);
    file.and_then(|file| file.lock().map(|()| file)).map_err(failed(path))
}

fn create(dir: &Path) -> Result<(), ServerError> {
    own_files::create_directory(dir, 0o700)
}

/// The path of a host's server settings.
fn settings_of(dir: &Path, host: &str) -> PathBuf {
    dir.join(format!("{host}.toml"))
}

/// Writes settings for each host and for the clients, either all with TLS or all without; returns which. TLS in
/// existing settings is kept: running the command again with `plain` must not disable it.
fn write_settings(arguments: &Provision, wanted: ProvisionSettings) -> Result<bool, ServerError> {
    let dir = std::path::absolute(&arguments.dir).map_err(failed(&arguments.dir))?;
    let clients = dir.join(CLIENT_SETTINGS_DIR);
    create(&clients)?;
    let mut paths = vec![clients.join("client.toml"), clients.join("ctl.toml")];
    paths.extend(arguments.tls_hosts.iter().map(|host| settings_of(&dir, host)));
    let found = paths.iter().map(|path| kind_of(path)).collect::<Result<Vec<_>, _>>()?;
    let kind = match wanted {
        ProvisionSettings::Plain => {
            found.iter().flatten().copied().find(|found| *found != wanted).unwrap_or(wanted)
        }
        ProvisionSettings::Tls | ProvisionSettings::Auto => wanted,
    };
    let is_automatic = kind == ProvisionSettings::Auto;
    let authority = if is_automatic { write_automatic_authority(&dir)? } else { authority_file(&dir) };
    let value = |path: &Path| toml::Value::from(path.display().to_string());
    let authority = value(&authority);
    let context = "current = \"cluster\"\n\n[contexts.cluster]\n";
    // For each file, what it always has, and what it has with TLS.
    let mut texts =
        vec![("", format!("tls-ca-cert = {authority}\n")), (context, format!("tls_ca_cert = {authority}\n"))];
    for host in &arguments.tls_hosts {
        let (certificate, key) = pair(&dir, host);
        texts.push(match is_automatic {
            true => (
                "",
                format!("tls-auto = true\ntls-name = {}\n", toml::Value::from(arguments.tls_names.clone())),
            ),
            false => ("", format!("tls-cert = {}\ntls-key = {}\n", value(&certificate), value(&key))),
        });
    }
    let with_tls = kind != ProvisionSettings::Plain;
    for ((path, (always, lines)), found) in paths.iter().zip(texts).zip(found) {
        if found != Some(kind) {
            let lines = if with_tls { format!("{WITH_TLS}\n{lines}") } else { String::new() };
            write(path, &format!("{HEADER}{always}{lines}"))?;
        }
    }
    Ok(with_tls)
}

/// Writes the authority that the nodes derive from the secret, and returns its path.
fn write_automatic_authority(dir: &Path) -> Result<PathBuf, ServerError> {
    let file = dir.join(SECRET);
    let bytes = std::fs::read(&file).map_err(failed(&file))?;
    let secret = cluster::secret_from(&file.display().to_string(), &bytes, true)?;
    let path = dir.join(AUTOMATIC_AUTHORITY);
    own_files::write(&path, tls::automatic(&secret, Vec::new())?.authority_pem().as_bytes(), Readers::All)?;
    Ok(path)
}

/// Writes the key and the settings of an archive, and returns the path of the key.
fn prepare_archive(dir: &Path, location: &Location) -> Result<PathBuf, ServerError> {
    let key = std::path::absolute(dir.join("archive-key")).map_err(failed(dir))?;
    if !exists(&key)? {
        write(&key, &new_secret()?)?;
    }
    let [location, file] = [location.to_string(), key.display().to_string()].map(toml::Value::from);
    let (path, lines) =
        (dir.join(ARCHIVE_SETTINGS), format!("archive = {location}\narchive-key-file = {file}\n"));
    if !exists(&path)? {
        write(&path, &lines)?;
    } else if read(&path)? != lines {
        return refuse(format!(
            "{} specifies another archive: edit that file and each node's settings",
            path.display()
        ));
    }
    Ok(key)
}

/// Adds the settings of the archive, if there is one, to those of each host that lack them.
fn add_archive(dir: &Path, hosts: &[String]) -> Result<(), ServerError> {
    let archive = dir.join(ARCHIVE_SETTINGS);
    if !exists(&archive)? {
        return Ok(());
    }
    for path in hosts.iter().map(|host| settings_of(dir, host)) {
        let text = read(&path)?;
        if !text.lines().any(|line| line.split('=').next().is_some_and(|name| name.trim() == "archive")) {
            write(&path, &format!("{}\n{}", text.trim_end(), read(&archive)?))?;
        }
    }
    Ok(())
}

fn read(path: &Path) -> Result<String, ServerError> {
    vaylix_settings::read_text(path).or_else(|error| refuse(error.to_string()))
}

/// Which TLS settings have; none if they do not exist.
fn kind_of(path: &Path) -> Result<Option<ProvisionSettings>, ServerError> {
    let text = match vaylix_settings::read_text(path) {
        Ok(text) => text,
        Err(FileError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(FileError::Io { source, .. }) => return Err(failed(path)(source)),
        Err(error) => return refuse(error.to_string()),
    };
    // A person may have edited them: blanks and comments make no difference.
    let plain = |line: &str| line.split('#').next().unwrap_or_default().replace([' ', '\t'], "");
    let lines: Vec<_> = text.lines().map(plain).collect();
    Ok(Some(if lines.iter().any(|line| line == "tls-auto=true" || line.contains(AUTOMATIC_AUTHORITY)) {
        ProvisionSettings::Auto
    } else if lines.contains(&plain(WITH_TLS)) {
        ProvisionSettings::Tls
    } else {
        ProvisionSettings::Plain
    }))
}

/// Writes a file that only its owner can read.
fn write(path: &Path, text: &str) -> Result<(), ServerError> {
    own_files::write(path, text.as_bytes(), Readers::Owner)
}
