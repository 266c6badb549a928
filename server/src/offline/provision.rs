//! `vaylix provision`: generates the files that the nodes of a cluster share, for test clusters and for operators
//! without a certificate authority.
//!
//! These are the secret of the cluster, and on request an authority, of which only the certificate is kept, with a
//! certificate for each node, and settings that refer to these files. Existing files are kept, so the command can run
//! before each start, also concurrently.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use vaylix_archive::Location;
use vaylix_settings::FileError;

use super::line;
use crate::error::{ServerError, refuse};
use crate::options::{Provision, ProvisionSettings};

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

/// Random bytes in a secret.
const SECRET_BYTES: usize = 32;

/// Validity of the certificates.
const VALIDITY: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// How far the clocks of nodes may be behind that of this machine.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) fn run(arguments: &Provision) -> Result<String, ServerError> {
    let dir = &arguments.dir;
    create(dir)?;
    let _lock = lock_directory(&dir.join(LOCK))?;
    let mut out = String::new();
    let secret = dir.join("cluster-secret");
    if !exists(&secret)? {
        write(&secret, &new_secret()?)?;
    }
    line(&mut out, "cluster_secret", secret.display());
    if !arguments.tls_hosts.is_empty() {
        let authority = dir.join("ca.pem");
        if exists(&authority)? {
            check_complete(dir, &arguments.tls_hosts)?;
        } else {
            issue(dir, &authority, &arguments.tls_hosts, &arguments.tls_names)?;
        }
        line(&mut out, "certificate_authority", authority.display());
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
        let with_tls = write_settings(dir, &arguments.tls_hosts, wanted)?;
        add_archive(dir, &arguments.tls_hosts)?;
        for host in &arguments.tls_hosts {
            line(&mut out, &format!("settings.{host}"), settings_of(dir, host).display());
        }
        line(&mut out, "tls", if with_tls { "on" } else { "off" });
    }
    Ok(out)
}

/// Waits for the lock of the directory. It is released when the file is dropped, or when the process ends.
fn lock_directory(path: &Path) -> Result<File, ServerError> {
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path);
    file.and_then(|file| file.lock().map(|()| file)).map_err(failed(path))
}

fn create(dir: &Path) -> Result<(), ServerError> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed(dir))
}

/// The files of a host: its certificate and its key.
fn pair(dir: &Path, host: &str) -> (PathBuf, PathBuf) {
    (dir.join(format!("{host}.pem")), dir.join(format!("{host}.key")))
}

/// Writes a certificate for each host, and last that of the authority, which marks the set as complete. The authority's
/// key is discarded.
fn issue(
    dir: &Path,
    authority: &Path,
    hosts: &[String],
    additional_names: &[String],
) -> Result<(), ServerError> {
    let certificate_error =
        |error: rcgen::Error| ServerError::Arguments(format!("cannot create a certificate: {error}"));
    let mut params = certificate("Vaylix cluster authority", Vec::new()).map_err(certificate_error)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().map_err(certificate_error)?)
        .map_err(certificate_error)?;
    for host in hosts {
        let mut names = vec![host.clone(), "localhost".to_owned(), "127.0.0.1".to_owned()];
        names.extend_from_slice(additional_names);
        let mut params = certificate(host, names).map_err(certificate_error)?;
        // In connections between nodes, both sides present it.
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(certificate_error)?;
        let issued = params.signed_by(&key, &issuer).map_err(certificate_error)?;
        let (certificate_file, key_file) = pair(dir, host);
        write(&key_file, &key.serialize_pem())?;
        write(&certificate_file, &issued.pem())?;
    }
    write(authority, &issuer.pem())
}

fn certificate(name: &str, names: Vec<String>) -> Result<CertificateParams, rcgen::Error> {
    let now = SystemTime::now();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (now - CLOCK_SKEW_MAX).into();
    params.not_after = (now + VALIDITY).into();
    Ok(params)
}

/// Checks that all certificates exist: an existing authority has no key to issue more.
fn check_complete(dir: &Path, hosts: &[String]) -> Result<(), ServerError> {
    for host in hosts {
        let (certificate, key) = pair(dir, host);
        for file in [certificate, key] {
            if !exists(&file)? {
                return refuse(format!(
                    "{} is missing, and the key of its authority was not kept: to create all certificates again, for \
                     all hosts at once, delete {}",
                    file.display(),
                    dir.join("ca.pem").display()
                ));
            }
        }
    }
    Ok(())
}

/// The path of a host's server settings.
fn settings_of(dir: &Path, host: &str) -> PathBuf {
    dir.join(format!("{host}.toml"))
}

/// Writes settings for each host and for the clients, either all with TLS or all without; returns which. TLS in
/// existing settings is kept: running the command again without `tls` must not disable it.
fn write_settings(dir: &Path, hosts: &[String], wanted: ProvisionSettings) -> Result<bool, ServerError> {
    let dir = std::path::absolute(dir).map_err(failed(dir))?;
    let value = |path: &Path| toml::Value::from(path.display().to_string());
    let authority = value(&dir.join("ca.pem"));
    let clients = dir.join(CLIENT_SETTINGS_DIR);
    create(&clients)?;
    let context = "current = \"cluster\"\n\n[contexts.cluster]\n";
    // Each file, what it always has, and what it has with TLS.
    let mut files = vec![
        (clients.join("client.toml"), "", format!("{WITH_TLS}\ntls-ca-cert = {authority}\n")),
        (clients.join("ctl.toml"), context, format!("{WITH_TLS}\ntls_ca_cert = {authority}\n")),
    ];
    for host in hosts {
        let (certificate, key) = pair(&dir, host);
        let lines = format!("{WITH_TLS}\ntls-cert = {}\ntls-key = {}\n", value(&certificate), value(&key));
        files.push((settings_of(&dir, host), "", lines));
    }
    let found = files.iter().map(|(path, ..)| has_tls(path)).collect::<Result<Vec<_>, _>>()?;
    let with_tls = wanted == ProvisionSettings::Tls || found.contains(&Some(true));
    for ((path, always, lines), found) in files.iter().zip(found) {
        if found != Some(with_tls) {
            write(path, &format!("{HEADER}{always}{}", if with_tls { lines } else { "" }))?;
        }
    }
    Ok(with_tls)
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
            "{} names another archive: edit it and the settings of the nodes",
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

/// Whether settings enable TLS; none if they do not exist.
fn has_tls(path: &Path) -> Result<Option<bool>, ServerError> {
    // A person may have edited them: blanks and comments make no difference.
    let plain = |line: &str| line.split('#').next().unwrap_or_default().replace([' ', '\t'], "");
    match vaylix_settings::read_text(path) {
        Ok(text) => Ok(Some(text.lines().any(|line| plain(line) == plain(WITH_TLS)))),
        Err(FileError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(FileError::Io { source, .. }) => Err(failed(path)(source)),
        Err(error) => refuse(error.to_string()),
    }
}

fn new_secret() -> Result<String, ServerError> {
    let mut random = [0; SECRET_BYTES];
    getrandom::fill(&mut random).map_err(ServerError::Randomness)?;
    Ok(random.iter().map(|byte| format!("{byte:02x}")).chain(["\n".to_owned()]).collect())
}

fn exists(path: &Path) -> Result<bool, ServerError> {
    path.try_exists().map_err(failed(path))
}

/// Writes a file that only its owner can read, atomically.
fn write(path: &Path, text: &str) -> Result<(), ServerError> {
    let next = path.with_added_extension("tmp");
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&next);
    let mut file = file.map_err(failed(&next))?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(failed(&next))?;
    std::fs::rename(&next, path).map_err(failed(path))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> ServerError {
    move |source| ServerError::Provision { path: path.to_owned(), source }
}
