//! The listener for etcd's API: bound first, and served when the node is ready. It runs on the threads of the
//! data plane, because a write then reaches the log without waking another thread.

use std::net::{IpAddr, SocketAddr};

use tokio::runtime::Handle;
use tracing::{info, warn};
use vaylix_etcd::{KEY_BYTES_DEFAULT, Settings, VALUE_BYTES_DEFAULT, connections_within};
use vaylix_http::Socket;
use vaylix_services::{Services, TokenKey};
use vaylix_tls::SharedTlsConfig;

use crate::control_plane::advertised_address;
use crate::error::{ServerError, refuse};
use crate::listeners::Listeners;
use crate::open_files;
use crate::options::Options;

/// The history for reads at earlier revisions, unless an eighth of the memory limit is less.
const HISTORY_BYTES_DEFAULT: usize = 256 << 20;

/// The options with the defaults that etcd's clients expect.
pub(crate) fn with_defaults(command: clap::Command) -> clap::Command {
    // `mut_arg` would move the option to the end of the list.
    command.mut_args(|option| match option.get_id().as_str() {
        "max_key_bytes" => option.default_value(KEY_BYTES_DEFAULT.to_string()),
        "max_value_bytes" => option.default_value(VALUE_BYTES_DEFAULT.to_string()),
        "watch_history_bytes" => option.default_value(HISTORY_BYTES_DEFAULT.to_string()),
        _ => option,
    })
}

/// Checks the settings, without binding an address.
pub(crate) fn check(options: &Options) -> Result<(), ServerError> {
    if options.etcd_port.is_some() && options.watch_history_bytes == 0 {
        return refuse("--etcd-port requires the watch history: remove --watch-history-bytes 0");
    }
    Ok(())
}

/// The address of the listener, bound; none if it is off.
pub(crate) struct Bound(Option<Socket>);

impl Bound {
    /// Clients can connect already; they wait in the kernel's backlog.
    pub(crate) fn bind(options: &Options) -> Result<Self, ServerError> {
        let bind =
            |port| Socket::bind("the etcd API", &options.etcd_bind, port, "choose another --etcd-port");
        Ok(Self(options.etcd_port.map(bind).transpose()?))
    }

    /// The connections that it can have.
    pub(crate) fn connections_max(&self) -> usize {
        self.0.as_ref().map_or(0, |_| open_files::with_guests(connections_within(open_files::limit())))
    }

    /// Serves from now on. `advertised` is where other nodes reach this one.
    pub(crate) fn serve(
        self,
        listeners: &mut Listeners,
        options: &Options,
        services: &Services,
        (tls, token_key): (Option<SharedTlsConfig>, TokenKey),
        advertised: &str,
    ) {
        let connections_max = connections_within(open_files::limit());
        let scheme = if tls.is_some() { "https" } else { "http" };
        let Some(socket) = self.0 else {
            if options.etcd_client_ca.is_some() {
                warn!("--etcd-client-ca has no effect without --etcd-port");
            }
            return services.etcd.announce_url(None);
        };
        let addresses = match &options.etcd_advertise_addr {
            Some(given) => [Some(given.clone()), Some(given.clone())],
            None => listed_addresses(socket.local_addr(), advertised),
        };
        let [announced, url] =
            addresses.map(|address| address.map(|address| format!("{scheme}://{address}")));
        services.etcd.announce_url(announced);
        let branch_len_max = options.etcd_max_txn_ops;
        info!("etcd's API listens on {} (gRPC and JSON)", socket.local_addr());
        let tls = tls.map(SharedTlsConfig::for_etcd);
        let user_rule = options.admin_cert_user.map(Into::into);
        listeners.start(&Handle::current(), "the etcd API", socket, tls.is_none(), |socket, shutdown| {
            let settings = Settings { tls, user_rule, token_key, url, connections_max, branch_len_max };
            vaylix_etcd::serve(socket, settings, services, shutdown)
        });
    }
}

/// The addresses with which other nodes list this one, and with which it lists itself. Without the second it
/// takes the one that its client has used.
fn listed_addresses(bound: SocketAddr, advertised: &str) -> [Option<String>; 2] {
    let Some(address) = advertised_address(None, bound, advertised) else { return [None, None] };
    let host = address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
    let ip = host.parse::<IpAddr>().ok();
    let is_local = host == "localhost" || ip.is_some_and(|ip| ip.is_loopback());
    if bound.ip().is_unspecified() {
        let announced = ip.is_none_or(|ip| !ip.is_unspecified()).then(|| address.clone());
        return [announced.clone(), announced.filter(|_| !is_local)];
    }
    let listens_there = ip.map_or(is_local == bound.ip().is_loopback(), |ip| ip == bound.ip());
    let address = if listens_there { address } else { bound.to_string() };
    [Some(address.clone()), Some(address)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_listed_only_with_an_address_at_which_it_listens() {
        for (bound, advertised, by_others, by_itself) in [
            ("127.0.0.1:2379", "127.0.0.1:9173", "127.0.0.1:2379", "127.0.0.1:2379"),
            ("127.0.0.1:2379", "db-1:9173", "", ""),
            ("0.0.0.0:2379", "db-1:9173", "db-1:2379", "db-1:2379"),
            ("0.0.0.0:2379", "0.0.0.0:9173", "", ""),
            ("[::]:2379", "[::]:9173", "", ""),
            ("0.0.0.0:2379", "127.0.0.1:9173", "127.0.0.1:2379", ""),
            ("10.0.0.1:2379", "db-1:9173", "db-1:2379", "db-1:2379"),
            ("10.0.0.1:2379", "10.1.0.1:9173", "10.0.0.1:2379", "10.0.0.1:2379"),
            ("10.0.0.1:2379", "0.0.0.0:9173", "10.0.0.1:2379", "10.0.0.1:2379"),
            ("10.0.0.1:2379", "localhost:9173", "10.0.0.1:2379", "10.0.0.1:2379"),
        ] {
            let found = listed_addresses(bound.parse().unwrap(), advertised).map(Option::unwrap_or_default);
            assert_eq!(found, [by_others, by_itself], "{bound} {advertised}");
        }
    }
}
