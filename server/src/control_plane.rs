//! The listeners of the control plane: bound first, and served by threads of their own.
//!
//! They have their own runtime, so administration and the data plane do not delay each other, except by the load on the
//! machine.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tokio::runtime::Handle;
use tracing::info;
use vaylix_controlplane::{
    Lifecycle, Scope, Settings, StartupProgress, connections_max, default_streams_max,
};
use vaylix_engine::progress::ProgressTracker;
use vaylix_http::Socket;
use vaylix_settings::{Address, AddressError};
use vaylix_tls::SharedTlsConfig;

use crate::error::{ServerError, refuse};
use crate::listeners::Listeners;
use crate::open_files;
use crate::options::Options;

const NAME: &str = "the control plane";
const ADVICE: &str = "choose another --admin-port, or disable the control plane with --disable-admin";
const METRICS_ADVICE: &str = "choose another --metrics-bind";

/// The configured addresses, bound.
pub(crate) struct BoundListeners {
    admin: Option<Socket>,
    metrics: Option<Socket>,
    streams_max: usize,
}

impl BoundListeners {
    /// Binds them. Clients can connect already; they wait in the kernel's backlog.
    ///
    /// # Errors
    /// The first address that cannot be bound (`SRV-001`), or is invalid (`SRV-030`); more streams than
    /// the open files allow (`SRV-030`).
    pub(crate) fn bind(options: &Options) -> Result<Self, ServerError> {
        let admin = match options.disable_admin {
            false => Some(Socket::bind(NAME, &options.admin_bind, options.admin_port, ADVICE)?),
            true => None,
        };
        let metrics = match &options.metrics_bind {
            Some(address) => {
                let (host, port) = host_and_port("--metrics-bind", address)?;
                Some(Socket::bind(NAME, &or_ipv4(host), port, METRICS_ADVICE)?)
            }
            None => None,
        };
        let streams_max = if admin.is_some() { streams_max(options)? } else { 0 };
        Ok(Self { admin, metrics, streams_max })
    }

    /// The connections that they can have together.
    pub(crate) fn connections_max(&self) -> usize {
        let files = |streams_max| open_files::with_guests(connections_max(streams_max));
        let admin = self.admin.as_ref().map_or(0, |_| files(self.streams_max));
        admin + self.metrics.as_ref().map_or(0, |_| files(0))
    }

    /// The advertised address of this node's control plane: the configured one, or else its port on the host in
    /// `advertised`, where other nodes reach this one. None if other nodes cannot connect to it.
    pub(crate) fn advertised(&self, options: &Options, advertised: &str) -> Option<String> {
        advertised_address(
            options.admin_advertise_addr.as_ref(),
            self.admin.as_ref()?.local_addr(),
            advertised,
        )
    }

    /// Serves them on `runtime` from now on, also during recovery.
    pub(crate) fn serve(
        self,
        runtime: &Handle,
        lifecycle: &Lifecycle,
        tls: Option<&SharedTlsConfig>,
        options: &Options,
    ) -> Listeners {
        let (user_rule, console) = (options.admin_cert_user.map(Into::into), !options.disable_console);
        let mut listeners = Listeners::new(options);
        for (socket, scope) in
            [(self.admin, Scope::Everything { console }), (self.metrics, Scope::MetricsOnly)]
        {
            let Some(socket) = socket else { continue };
            let tls = tls.filter(|_| scope != Scope::MetricsOnly || !options.metrics_without_tls);
            announce(socket.local_addr(), scope, tls.is_some());
            let streams_max = if scope == Scope::MetricsOnly { 0 } else { self.streams_max };
            let (label, lifecycle) = (crate::console::label(options), lifecycle.clone());
            let settings = Settings { scope, tls: tls.cloned(), user_rule, streams_max, label };
            let has_clear_logins = tls.is_none() && scope != Scope::MetricsOnly;
            listeners.start(runtime, "control plane", socket, has_clear_logins, |socket, shutdown| {
                vaylix_controlplane::serve(socket, settings, lifecycle, shutdown)
            });
        }
        listeners
    }
}

/// The advertised address of a listener: the `given` one, or else its port on the host in `advertised`. None
/// if other machines cannot connect to it there.
pub(crate) fn advertised_address(
    given: Option<&String>,
    bound: SocketAddr,
    advertised: &str,
) -> Option<String> {
    if given.is_some() {
        return given.cloned();
    }
    let (host, _) = advertised.rsplit_once(':')?;
    let has_loopback_host = is_loopback(host.trim_matches(['[', ']']));
    (has_loopback_host || !bound.ip().is_loopback()).then(|| format!("{host}:{}", bound.port()))
}

/// The streams that the control plane serves at once. Its connections leave half of the open files to the
/// data plane and the log.
fn streams_max(options: &Options) -> Result<usize, ServerError> {
    let files_max = open_files::limit();
    let default = default_streams_max(files_max);
    match options.admin_max_streams {
        Some(given) if given > default && connections_max(given) > files_max / 2 => refuse(format!(
            "--admin-max-streams {given} requires a limit of {} open files, but the current limit is \
             {files_max}: raise it (ulimit -n, LimitNOFILE)",
            connections_max(given).saturating_mul(2)
        )),
        given => Ok(given.unwrap_or(default)),
    }
}

fn announce(address: SocketAddr, scope: Scope, encrypted: bool) {
    let scheme = if encrypted { "https" } else { "http" };
    match scope {
        Scope::Everything { console } => {
            info!("control plane listens on {address} (gRPC and {scheme})");
            if console {
                // Clients cannot connect to an unspecified address.
                let ip = address.ip();
                let host = if ip.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { ip };
                info!("console for browsers: {scheme}://{}/", SocketAddr::new(host, address.port()));
            }
        }
        Scope::MetricsOnly => info!("probes and metrics listen on {address} ({scheme}, unauthenticated)"),
    }
}

/// The progress of the start, for the control plane.
pub(crate) fn startup_progress(tracker: &ProgressTracker) -> Option<StartupProgress> {
    let step = tracker.step()?;
    Some(StartupProgress { what: step.what, unit: step.unit, done: step.done, total: step.total })
}

/// Whether the listeners that accept logins are bound to loopback addresses only.
pub(crate) fn is_local(options: &Options) -> bool {
    is_loopback(&options.bind)
        && (options.disable_admin || is_loopback(&options.admin_bind))
        && (options.etcd_port.is_none() || is_loopback(&options.etcd_bind))
}

/// Whether only this machine reaches the host.
pub(crate) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

fn host_and_port(option: &str, address: &str) -> Result<(String, u16), ServerError> {
    Address::parse_with_port(address).map_err(|error| ServerError::Arguments(format!("{option}: {error}")))
}

/// The host of an option that has another one for the port: without brackets.
///
/// # Errors
/// [`ServerError::Arguments`] for something else than a host.
pub(crate) fn host(option: &str, port_option: &str, text: &str) -> Result<String, ServerError> {
    match Address::parse(text) {
        Ok(Address { host, port: None }) => Ok(or_ipv4(host)),
        Ok(Address { host, port: Some(port) }) => {
            refuse(format!("{option} does not accept a port: use {option} {host} {port_option} {port}"))
        }
        Err(error) => refuse(format!("{option}: {error}")),
    }
}

/// `::` means all addresses, also on a machine without IPv6.
fn or_ipv4(host: String) -> String {
    let lacks_ipv6 = || tokio::net::TcpSocket::new_v6().is_err();
    if host == "::" && lacks_ipv6() { Ipv4Addr::UNSPECIFIED.to_string() } else { host }
}

/// Checks the settings, without binding an address.
///
/// # Errors
/// [`ServerError::Arguments`] for an invalid address.
pub(crate) fn check(options: &Options) -> Result<(), ServerError> {
    for (option, address) in [
        ("--metrics-bind", &options.metrics_bind),
        ("--admin-advertise-addr", &options.admin_advertise_addr),
        ("--etcd-advertise-addr", &options.etcd_advertise_addr),
    ] {
        if let Some(address) = address {
            host_and_port(option, address)?;
        }
    }
    // A node that is alone only shows this one, and has always taken any text. A login must not be shown.
    if let Some(address) = &options.replication_advertise_addr
        && let Err(error @ (AddressError::Login | AddressError::Scheme { .. })) = Address::parse(address)
    {
        return refuse(format!("--replication-advertise-addr: {error}"));
    }
    Ok(())
}
