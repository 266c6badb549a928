//! The listener for etcd's API: bound first, and served when the node is ready. It runs on the threads of the
//! data plane, because a write then reaches the log without waking another thread.

use tokio::runtime::Handle;
use tracing::info;
use vaylix_access::Gateway;
use vaylix_access::etcd::TokenKey;
use vaylix_etcd::{Settings, VALUE_BYTES_DEFAULT, connections_within};
use vaylix_http::Socket;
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
        "max_value_bytes" => option.default_value(VALUE_BYTES_DEFAULT.to_string()),
        "watch_history_bytes" => option.default_value(HISTORY_BYTES_DEFAULT.to_string()),
        _ => option,
    })
}

/// Checks the settings, without binding an address.
pub(crate) fn check(options: &Options) -> Result<(), ServerError> {
    if options.etcd_port.is_some() && options.watch_history_bytes == 0 {
        return refuse("--etcd-port needs a history: leave out --watch-history-bytes 0");
    }
    Ok(())
}

/// The address of the listener, bound; none if it is off.
pub(crate) struct Bound(Option<Socket>);

impl Bound {
    /// Clients can connect already; they wait in the kernel's backlog.
    pub(crate) fn bind(options: &Options) -> Result<Self, ServerError> {
        let bind = |port| Socket::bind("etcd's API", &options.etcd_bind, port, "choose another --etcd-port");
        Ok(Self(options.etcd_port.map(bind).transpose()?))
    }

    /// The connections that it can have.
    pub(crate) fn connections_max(&self) -> usize {
        self.0.as_ref().map_or(0, |_| connections_within(open_files::limit()))
    }

    /// Serves from now on. `advertised` is where other nodes reach this one.
    pub(crate) fn serve(
        self,
        listeners: &mut Listeners,
        options: &Options,
        gateway: &Gateway,
        (tls, token_key): (Option<SharedTlsConfig>, TokenKey),
        advertised: &str,
    ) {
        let connections_max = self.connections_max();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let address = self.0.as_ref().map(Socket::local_addr);
        let url = address
            .and_then(|bound| advertised_address(options.etcd_advertise_addr.as_ref(), bound, advertised));
        let url = url.map(|address| format!("{scheme}://{address}"));
        gateway.announce_etcd_url(url.clone());
        let Some(socket) = self.0 else { return };
        info!("etcd's API listens on {} (gRPC and JSON)", socket.local_addr());
        let user_rule = options.admin_cert_user.map(Into::into);
        listeners.start(&Handle::current(), "etcd's API", socket, tls.is_none(), |socket, shutdown| {
            let settings = Settings { tls, user_rule, token_key, url, connections_max };
            vaylix_etcd::serve(socket, settings, gateway.clone(), shutdown)
        });
    }
}
