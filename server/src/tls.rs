//! Converts the settings of TLS into the source of the node's certificate.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use vaylix_dataplane::peers::ClusterSecret;
use vaylix_settings::Address;
use vaylix_tls::{Automatic, Identity, Source, TlsConfig, is_host_name};

use crate::cluster::{self, Cluster};
use crate::error::ServerError;
use crate::options::Options;
use crate::own_files;

/// The file in the data directory with the authority of automatic certificates.
pub(crate) const AUTHORITY_FILE: &str = "ca.pem";

/// The file in the data directory with the secret of a single server that was given none.
pub(crate) const SECRET_FILE: &str = "tls-secret";

/// Whether the listeners speak TLS.
pub(crate) fn is_on(options: &Options) -> bool {
    options.tls_auto || options.ssl == Some(true)
}

/// Refuses settings that contradict each other, and one for a TLS file without TLS, instead of starting unencrypted.
pub(crate) fn check(options: &Options) -> Result<(), ServerError> {
    let has_files = options.tls_cert.is_some() || options.tls_key.is_some();
    let problem = match (options.tls_auto, options.ssl) {
        (true, Some(false)) => "--tls-auto cannot be combined with --ssl=false",
        (true, _) if has_files || options.tls_ca.is_some() => {
            "--tls-auto issues its own certificates and cannot be combined with --tls-cert, --tls-key or \
             --tls-ca"
        }
        (true, _) if options.replication_password.is_some() => {
            "--tls-auto requires --cluster-secret-file instead of --replication-password: the public \
             certificate would let any client guess the password"
        }
        (false, _) if !options.tls_name.is_empty() => "--tls-name needs --tls-auto",
        (false, Some(true)) if options.tls_cert.is_none() || options.tls_key.is_none() => {
            "--ssl needs --tls-cert and --tls-key"
        }
        (false, None | Some(false)) if has_files || options.tls_client_ca.is_some() => {
            "--tls-cert, --tls-key and --tls-client-ca need --ssl"
        }
        (false, None | Some(false)) if options.tls_ca.is_some() => "--tls-ca needs --ssl",
        (false, None | Some(false)) if options.etcd_client_ca.is_some() => {
            "--etcd-client-ca needs --tls-auto or --ssl"
        }
        _ if options.admin_cert_user.is_some() && options.tls_client_ca.is_none() => {
            "--admin-cert-user needs --tls-client-ca"
        }
        _ => return Ok(()),
    };
    Err(ServerError::TlsSettings(problem))
}

/// None without TLS. `advertised` is where clients and other nodes are told to connect. A single server with
/// `--tls-auto` and without a secret generates one in its data directory.
pub(crate) fn source(
    options: &Options,
    cluster: Option<&Cluster>,
    advertised: &str,
) -> Result<Option<Source>, ServerError> {
    let identity = match (&options.tls_cert, &options.tls_key) {
        _ if options.tls_auto => {
            let secret = match cluster {
                Some(cluster) => cluster.secret.clone(),
                None => secret_of_single_server(options)?,
            };
            Identity::Automatic(Arc::new(automatic(&secret, names(options, advertised))?))
        }
        (Some(cert), Some(key)) => {
            Identity::Files { cert: cert.clone(), key: key.clone(), node_ca: options.tls_ca.clone() }
        }
        _ => return Ok(None),
    };
    Ok(Some(Source {
        identity,
        client_ca: options.tls_client_ca.clone(),
        etcd_client_ca: options.etcd_client_ca.clone(),
        host: host_of(advertised),
        has_peers: cluster.is_some(),
    }))
}

/// The issuer of certificates with these names, for the nodes that have this secret.
pub(crate) fn automatic(secret: &ClusterSecret, names: Vec<String>) -> Result<Automatic, ServerError> {
    let others: Vec<_> = secret.accepted().skip(1).map(ClusterSecret::for_tls).collect();
    Automatic::new(&secret.for_tls(), others.iter().map(|key| &**key), names).map_err(ServerError::Tls)
}

/// Writes the authority of automatic certificates into the data directory, for clients.
pub(crate) fn publish_authority(source: &Source, data_dir: &Path) -> Result<(), ServerError> {
    let Identity::Automatic(automatic) = &source.identity else { return Ok(()) };
    let path = data_dir.join(AUTHORITY_FILE);
    let pem = automatic.authority_pem();
    match own_files::read(&path)? {
        Some(present) if present == pem.as_bytes() => return Ok(()),
        Some(_) => tracing::warn!(
            "the CA has changed because the cluster secret changed: distribute {} or a new connection URL \
             to all clients",
            path.display()
        ),
        None => {}
    }
    own_files::write(&path, pem.as_bytes(), own_files::Readers::All)
}

/// What the status of the node says of a configuration from this source.
pub(crate) fn for_status(source: &Source, config: &TlsConfig) -> vaylix_services::Certificate {
    let vaylix_tls::Certificate { subject, fingerprint, not_before_ms, not_after_ms } =
        config.certificate().clone();
    let of_authorities = config.first_authority_to_expire().map_or(u64::MAX, |first| first.not_after_ms);
    let automatic = match &source.identity {
        Identity::Automatic(automatic) => Some(automatic),
        Identity::Files { .. } => None,
    };
    vaylix_services::Certificate {
        subject,
        fingerprint,
        not_before_ms,
        not_after_ms,
        all_valid_until_ms: not_after_ms.min(of_authorities),
        automatic_authority: automatic.map(|automatic| automatic.authority_der().to_vec()),
        authority_names: automatic.map(|automatic| automatic.authority_names()).unwrap_or_default(),
    }
}

fn secret_of_single_server(options: &Options) -> Result<ClusterSecret, ServerError> {
    let mut warnings = Vec::new();
    let configured = cluster::configured_secret(options, std::env::var_os, &mut warnings)?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    if let Some(secret) = configured {
        return Ok(secret);
    }
    let path = options.data_dir.join(SECRET_FILE);
    let bytes = match own_files::read(&path)? {
        Some(bytes) => bytes,
        None => {
            let bytes = own_files::new_secret()?.into_bytes();
            own_files::create_directory(&options.data_dir, 0o700)?;
            own_files::write(&path, &bytes, own_files::Readers::Owner)?;
            bytes
        }
    };
    cluster::secret_from(&path.display().to_string(), &bytes, true)
}

/// All hosts under which clients may reach this node.
fn names(options: &Options, advertised: &str) -> Vec<String> {
    let addresses = [&options.admin_advertise_addr, &options.etcd_advertise_addr, &options.metrics_bind];
    let hosts = [&options.bind, &options.admin_bind, &options.etcd_bind, &options.openfeature.flags_bind];
    let machine = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    let own = std::iter::once(advertised)
        .chain(addresses.into_iter().flatten().map(String::as_str))
        .chain(hosts.map(String::as_str))
        .chain(machine.as_deref())
        .chain(["localhost", "127.0.0.1", "::1"]);
    own.filter_map(host_of)
        .filter(|host| is_host_name(host))
        .chain(options.tls_name.iter().cloned())
        .collect()
}

/// The host of an address; none if it stands for all addresses of the machine.
fn host_of(address: &str) -> Option<String> {
    let host = Address::parse(address).ok()?.host;
    let is_everywhere = host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified());
    (!is_everywhere).then_some(host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::tests::parse;

    #[test]
    fn settings_that_contradict_automatic_certificates_are_refused() {
        for (arguments, expected) in [
            ("--tls-auto --ssl=false", "cannot be combined with --ssl=false"),
            ("--tls-auto --ssl --tls-cert a --tls-key b", "issues its own certificates"),
            ("--tls-auto --tls-ca a", "issues its own certificates"),
            ("--tls-auto --replication-password x", "guess the password"),
            ("--tls-name db", "needs --tls-auto"),
            ("--tls-ca a", "needs --ssl"),
            ("--etcd-port 2379 --etcd-client-ca a", "needs --tls-auto or --ssl"),
        ] {
            let options = parse(&arguments.split(' ').collect::<Vec<_>>()).unwrap().options;
            let error = check(&options).unwrap_err().to_string();
            assert!(error.contains(expected), "{arguments}: {error}");
        }
        check(&parse(&["--tls-auto", "--tls-client-ca", "a"]).unwrap().options).unwrap();
    }

    #[test]
    fn a_certificate_names_every_host_of_the_node() {
        let arguments =
            "--bind 0.0.0.0 --admin-bind 10.0.0.1 --etcd-advertise-addr etcd:2379 --tls-name lb,*.db";
        let names =
            names(&parse(&arguments.split(' ').collect::<Vec<_>>()).unwrap().options, "[fd00::1]:9173");
        for name in ["fd00::1", "10.0.0.1", "etcd", "lb", "*.db", "localhost", "::1"] {
            assert!(names.iter().any(|found| found == name), "{name}: {names:?}");
        }
        assert!(!names.iter().any(|found| found == "0.0.0.0"));
    }
}
