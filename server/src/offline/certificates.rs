//! The certificates of `vaylix provision`: an authority, and one for each host.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _,
};
use vaylix_client::protocol::certificates as pem_files;
use vaylix_settings::timestamp::now_ms;
use vaylix_tls::{Identity, Source};

use crate::error::{ServerError, refuse};
use crate::options::Provision;
use crate::own_files::{self, Readers, exists};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Validity of the certificate of a host, and of an authority whose key is discarded.
const VALIDITY: Duration = DAY.saturating_mul(365);

/// Validity of an authority whose key is kept.
const KEPT_AUTHORITY_VALIDITY: Duration = DAY.saturating_mul(3650);

/// How far the clocks of nodes may be behind that of this machine.
const CLOCK_SKEW_MAX: Duration = DAY;

/// The certificate of the authority.
pub(super) fn authority_file(dir: &Path) -> PathBuf {
    dir.join("ca.pem")
}

/// The key of the authority, if it is kept.
pub(super) fn authority_key_file(dir: &Path) -> PathBuf {
    dir.join("ca.key")
}

/// The files of a host: its certificate and its key.
pub(super) fn pair(dir: &Path, host: &str) -> (PathBuf, PathBuf) {
    (dir.join(format!("{host}.pem")), dir.join(format!("{host}.key")))
}

/// Issues the certificates that are missing or unfit. Returns why some stay unfit: the authority's key was not kept.
pub(super) fn provide(arguments: &Provision) -> Result<Option<String>, ServerError> {
    let dir = &arguments.dir;
    if arguments.renew {
        for host in &arguments.tls_hosts {
            if let Some(file) = missing_file(dir, host)? {
                return refuse(format!(
                    "{} is missing, so nothing was renewed: to add a host, omit --renew",
                    file.display()
                ));
            }
        }
    }
    if !exists(&authority_file(dir))? {
        return create_all(arguments).map(|()| None);
    }
    let remedy = format!(
        "the CA key was not kept: to regenerate the certificates for all hosts, delete {}",
        authority_file(dir).display()
    );
    if !exists(&authority_key_file(dir))? {
        if arguments.renew || arguments.keep_ca_key {
            return refuse(remedy);
        }
        for host in &arguments.tls_hosts {
            if let Some(file) = missing_file(dir, host)? {
                return refuse(format!("{} is missing, and {remedy}", file.display()));
            }
        }
        let problem = arguments.tls_hosts.iter().find_map(|host| problem_of(arguments, host));
        return Ok(problem.map(|problem| format!("{problem}; {remedy}")));
    }
    let issuer = kept_issuer(dir)?;
    for host in &arguments.tls_hosts {
        if arguments.renew || missing_file(dir, host)?.is_some() || problem_of(arguments, host).is_some() {
            issue(arguments, host, &issuer, present_names(&pair(dir, host).0))?;
            tracing::info!("issued a certificate for {host}");
        }
    }
    Ok(None)
}

/// Writes a certificate for each host, and last that of a new authority, which marks the set as complete.
fn create_all(arguments: &Provision) -> Result<(), ServerError> {
    let dir = &arguments.dir;
    // An interrupted run has left it, or the operator has deleted the certificate alone.
    let keeps_key = arguments.keep_ca_key || exists(&authority_key_file(dir))?;
    let params = authority_params(if keeps_key { KEPT_AUTHORITY_VALIDITY } else { VALIDITY })?;
    let key = KeyPair::generate().map_err(not_created)?;
    let certificate = params.self_signed(&key).map_err(not_created)?;
    if keeps_key {
        own_files::write(&authority_key_file(dir), key.serialize_pem().as_bytes(), Readers::Owner)?;
    }
    let issuer = Issuer::new(params, key);
    for host in &arguments.tls_hosts {
        issue(arguments, host, &issuer, Vec::new())?;
    }
    own_files::write(&authority_file(dir), certificate.pem().as_bytes(), Readers::All)
}

/// The authority whose key was kept.
fn kept_issuer(dir: &Path) -> Result<Issuer<'static, KeyPair>, ServerError> {
    let file = authority_file(dir);
    let key_file = authority_key_file(dir);
    let text = vaylix_settings::read_text(&key_file).or_else(|error| refuse(error.to_string()))?;
    let key = KeyPair::from_pem(&text).or_else(|error| refuse(format!("{}: {error}", key_file.display())))?;
    let certificates = pem_files::read(&file).and_then(|bytes| pem_files::parse(&file, &bytes));
    let has_key = |der: &[u8]| der.windows(key.der_bytes().len()).any(|part| part == key.der_bytes());
    let own = certificates
        .map_err(|error| ServerError::Tls(error.into()))?
        .into_iter()
        .find(|found| has_key(&found.der));
    match own.and_then(|own| vaylix_tls::not_after_ms(&own.der)) {
        None => refuse(format!("{} is not the private key for {}", key_file.display(), file.display())),
        Some(end_ms) if end_ms < now_ms() => refuse(format!(
            "the CA has expired: to regenerate the certificates for all hosts, delete {}",
            file.display()
        )),
        Some(_) => Ok(Issuer::new(authority_params(KEPT_AUTHORITY_VALIDITY)?, key)),
    }
}

/// Writes the certificate of a host. It has the names that were asked for, and those in `kept_names`.
fn issue(
    arguments: &Provision,
    host: &str,
    issuer: &Issuer<'_, KeyPair>,
    kept_names: Vec<String>,
) -> Result<(), ServerError> {
    let mut names = [host, "localhost", "127.0.0.1"].map(str::to_owned).to_vec();
    for name in arguments.tls_names.iter().cloned().chain(kept_names) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let mut params = params(host, names, VALIDITY)?;
    // In connections between nodes, both sides present it.
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate().map_err(not_created)?;
    let issued = params.signed_by(&key, issuer).map_err(not_created)?;
    let (certificate_file, key_file) = pair(&arguments.dir, host);
    own_files::write(&key_file, key.serialize_pem().as_bytes(), Readers::Owner)?;
    own_files::write(&certificate_file, issued.pem().as_bytes(), Readers::All)
}

fn authority_params(validity: Duration) -> Result<CertificateParams, ServerError> {
    let mut params = params("Vaylix cluster authority", Vec::new(), validity)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn params(name: &str, names: Vec<String>, validity: Duration) -> Result<CertificateParams, ServerError> {
    let now = SystemTime::now();
    let mut params = CertificateParams::new(names).map_err(not_created)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (now - CLOCK_SKEW_MAX).into();
    params.not_after = (now + validity).into();
    Ok(params)
}

fn missing_file(dir: &Path, host: &str) -> Result<Option<PathBuf>, ServerError> {
    let (certificate, key) = pair(dir, host);
    for file in [certificate, key] {
        if !exists(&file)? {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// Why the server, its peers or its clients would refuse the present certificate of a host.
fn problem_of(arguments: &Provision, host: &str) -> Option<String> {
    let (cert, key) = pair(&arguments.dir, host);
    let file = cert.display().to_string();
    let identity = Identity::Files { cert, key, node_ca: Some(authority_file(&arguments.dir)) };
    let source = Source { identity, client_ca: None, etcd_client_ca: None, host: None, has_peers: true };
    let config = match source.load(now_ms()) {
        Ok(config) => config,
        Err(error) => return Some(error.to_string()),
    };
    if !config.doubts().is_empty() {
        return Some(format!("{file} was not issued by this CA"));
    }
    let mut wanted = arguments.tls_names.iter().map(String::as_str).chain([host]);
    wanted.find(|name| !config.names(name)).map(|name| format!("{file} is not valid for {name}"))
}

/// The names in the certificate that is about to be replaced; none if it is missing or damaged.
fn present_names(file: &Path) -> Vec<String> {
    let certificates =
        pem_files::read(file).and_then(|bytes| pem_files::parse(file, &bytes)).unwrap_or_default();
    certificates.first().and_then(|own| vaylix_tls::host_names(&own.der)).unwrap_or_default()
}

fn not_created(error: rcgen::Error) -> ServerError {
    ServerError::Arguments(format!("cannot create a certificate: {error}"))
}
