//! `vaylix healthcheck`: checks a running server, for supervisors.
//!
//! Liveness is a `PING`, which needs no login. Readiness is the result of `HEALTH`, which needs one unless
//! authentication is disabled.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use vaylix_client::protocol::{ClientIdentity, Config, Connection, Credentials, Error, TlsOptions};
use vaylix_proto::{Code, Command, Reply};

use crate::control_plane;
use crate::error::{ServerError, refuse};
use crate::options::{Healthcheck, HealthcheckKind, Options, ParsedSettings};

/// The client name by which the server recognizes a health check.
const CLIENT_NAME: &str = "vaylix-healthcheck";

pub(crate) fn run(arguments: &Healthcheck, parsed: &ParsedSettings) -> Result<(), ServerError> {
    let config = config(arguments, parsed)?;
    let (kind, ms) = (arguments.kind, arguments.timeout_ms);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let check = async { tokio::time::timeout(Duration::from_millis(ms), probe(kind, &config)).await };
    let answer = runtime.map_err(ServerError::Runtime)?.block_on(check);
    match answer {
        // Only a running server rejects a certificate. The rejection of one that was chosen for this check is an error.
        Ok(Err(ServerError::Probe(Error::ClientCertificate(_))))
            if kind == HealthcheckKind::Liveness && arguments.tls_client_cert.is_none() =>
        {
            Ok(())
        }
        Ok(result) => result,
        Err(_elapsed) => Err(failed(format!("no response from {} within {ms} ms", config.address()))),
    }
}

fn config(arguments: &Healthcheck, parsed: &ParsedSettings) -> Result<Config, ServerError> {
    let options = &parsed.options;
    let user = arguments.user.clone().or_else(|| parsed.user_configured.then(|| options.user.clone()));
    let password = match &arguments.password {
        _ if arguments.kind == HealthcheckKind::Liveness => None,
        Some(password) => Some(password.clone()),
        None => parsed.password()?,
    };
    let host = match &arguments.host {
        Some(host) => control_plane::host("--host", "--port", host)?,
        None => own_host(&options.bind)?,
    };
    let credentials = match (arguments.kind, user, password) {
        (HealthcheckKind::Liveness, ..) | (_, None, None) => None,
        (HealthcheckKind::Readiness, Some(user), Some(password)) => {
            Some(Credentials::new(user, password.expose()))
        }
        // The server gives its own password to the default user.
        (HealthcheckKind::Readiness, None, Some(password)) if arguments.password.is_none() => {
            Some(Credentials::new(options.user.clone(), password.expose()))
        }
        (HealthcheckKind::Readiness, ..) => {
            return refuse("healthcheck authentication requires both username and password");
        }
    };
    Ok(Config {
        tls: tls(arguments, options, &host),
        host,
        port: arguments.port.unwrap_or(options.port),
        credentials,
        compression: false,
        client_name: CLIENT_NAME.to_owned(),
        // Longer than the timeout of the whole check, which therefore applies.
        connect_timeout: Duration::from_millis(arguments.timeout_ms).saturating_mul(2),
        ..Config::default()
    })
}

/// Where a server with this `--bind` is reached from its own machine.
fn own_host(bind: &str) -> Result<String, ServerError> {
    let host = control_plane::host("--bind", "--port", bind)?;
    let is_every_address = host.parse().is_ok_and(|address: IpAddr| address.is_unspecified());
    Ok(if is_every_address { Ipv4Addr::LOCALHOST.to_string() } else { host })
}

/// The TLS settings, by default those of the server. A server on the same machine is not verified: its certificate may
/// name only other addresses, and the files may be about to be replaced. A local process that can impersonate the
/// server could do so without TLS too.
fn tls(arguments: &Healthcheck, options: &Options, host: &str) -> Option<TlsOptions> {
    if !arguments.ssl.unwrap_or_else(|| arguments.tls_ca_cert.is_some() || crate::tls::is_on(options)) {
        return None;
    }
    let server_identity =
        options.tls_client_ca.as_ref().and_then(|_| options.tls_cert.as_ref().zip(options.tls_key.as_ref()));
    let identity =
        arguments.tls_client_cert.as_ref().zip(arguments.tls_client_key.as_ref()).or(server_identity);
    let is_same_machine = arguments.host.is_none() || control_plane::is_loopback(host);
    Some(TlsOptions {
        ca_cert: arguments.tls_ca_cert.clone(),
        identity: identity.map(|(cert, key)| ClientIdentity { cert: cert.clone(), key: key.clone() }),
        trusts_anybody: is_same_machine && arguments.tls_ca_cert.is_none(),
    })
}

async fn probe(kind: HealthcheckKind, config: &Config) -> Result<(), ServerError> {
    let address = config.address();
    if let Err(error) = vaylix_client::protocol::resolver::resolve(&config.host, config.port).await {
        return Err(failed(format!("failed to resolve {address}: {error}")));
    }
    let mut connection = match Connection::connect(config).await {
        Err(Error::Connect { address, source }) => {
            return Err(failed(format!("failed to connect to {address}: {source}")));
        }
        result => result.map_err(ServerError::Probe)?,
    };
    match kind {
        HealthcheckKind::Liveness => match connection.call(&Command::Ping { message: None }).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(failed("liveness probe returned status Error".to_owned())),
            Err(error) => Err(ServerError::Probe(error)),
        },
        HealthcheckKind::Readiness => readiness(&mut connection, config).await,
    }
}

async fn readiness(connection: &mut Connection, config: &Config) -> Result<(), ServerError> {
    if connection.log_in(config).await.map_err(ServerError::Probe)?.is_err() {
        return Err(failed("authentication probe returned status Error".to_owned()));
    }
    let reply = connection.call(&Command::Health).await.map_err(ServerError::Probe)?;
    let entries = match reply {
        Ok(Reply::Entries(entries)) => entries,
        Err(refused) if refused.known_code() == Some(Code::AuthenticationRequired) => {
            let message = "readiness probe returned status Error: this server requires authentication; set --user and \
                 --password (VAYLIX_HEALTHCHECK_USER, VAYLIX_HEALTHCHECK_PASSWORD)";
            return Err(failed(message.to_owned()));
        }
        Ok(_) | Err(_) => return Err(failed("readiness probe returned status Error".to_owned())),
    };
    let ready = entries.iter().find(|entry| entry.name == "ready").map(|entry| &entry.value);
    match ready {
        Some(value) if value.as_ref() == b"true" => Ok(()),
        Some(value) => {
            Err(failed(format!("readiness probe returned ready={}", String::from_utf8_lossy(value))))
        }
        None => Err(failed("readiness probe returned no `ready` field".to_owned())),
    }
}

fn failed(detail: String) -> ServerError {
    ServerError::Healthcheck(detail)
}
