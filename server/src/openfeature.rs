//! The listener for feature flags: bound first, and served when the node is ready. It has threads of its own, so
//! that a change for thousands of streams, or a costly rule, delays no client of the other listeners.

use clap::Args;
use tokio::runtime::{Builder, Handle};
use tracing::info;
use vaylix_http::Socket;
use vaylix_openfeature::{Settings, connections_within, parse_origin};
use vaylix_services::{Services, TokenKey};
use vaylix_settings::Unit;
use vaylix_tls::SharedTlsConfig;

use crate::error::{ServerError, refuse};
use crate::listeners::Listeners;
use crate::open_files;
use crate::value_parser::{port, positive, text};

const HEADING: &str = "Feature flags";

/// The options of the listener.
#[derive(Clone, Debug, Args)]
pub(crate) struct OpenFeatureOptions {
    /// Serve feature flags to OpenFeature providers on this port (0: any free port). The listener supports
    /// the flagd protocols and OFREP, and uses the server's TLS settings. flagd providers connect to port
    /// 8013 by default, or to 8015 for in-process evaluation [default: no listener].
    #[arg(long, help_heading = HEADING, value_parser = port)]
    pub(crate) flags_port: Option<u16>,

    /// Address that the feature flag listener binds to.
    #[arg(long, default_value = "127.0.0.1", help_heading = HEADING, value_parser = text)]
    pub(crate) flags_bind: String,

    /// Comma-separated origins that may evaluate flags from a browser (CORS). https://*.example.com matches
    /// every subdomain, and * matches any origin [default: only the listener's own origin].
    #[arg(long, help_heading = HEADING, value_delimiter = ',', value_parser = parse_origin)]
    flags_origins: Vec<String>,

    /// Maximum number of concurrent connections and streams on the feature flag listener. A single user can
    /// use up to 75% of the streams [default: 1/4 of the open file limit, at most 16384].
    #[arg(long, help_heading = HEADING, value_parser = positive::<usize>(Unit::Count))]
    flags_max_connections: Option<usize>,
}

/// The address of the listener, bound; none if it is off.
pub(crate) struct Bound(Option<(Socket, Settings)>);

impl Bound {
    /// Clients can connect already; they wait in the kernel's backlog.
    pub(crate) fn bind(options: &OpenFeatureOptions) -> Result<Self, ServerError> {
        let Some(port) = options.flags_port else { return Ok(Self(None)) };
        let files_max = open_files::limit();
        let default = connections_within(files_max);
        let connections_max = options.flags_max_connections.unwrap_or(default);
        if connections_max > default.max(files_max / 4 * 3) {
            return refuse(format!(
                "--flags-max-connections {connections_max} is more than three quarters of the open file \
                 limit of {files_max}: raise the limit (ulimit -n, LimitNOFILE)"
            ));
        }
        let socket = Socket::bind("feature flags", &options.flags_bind, port, "choose another --flags-port")?;
        Ok(Self(Some((
            socket,
            Settings { tls: None, origins: options.flags_origins.clone(), connections_max },
        ))))
    }

    /// The connections that it can have.
    pub(crate) fn connections_max(&self) -> usize {
        self.0.as_ref().map_or(0, |(_, settings)| open_files::with_guests(settings.connections_max))
    }

    /// Serves from now on.
    pub(crate) fn serve(
        self,
        listeners: &mut Listeners,
        services: &Services,
        tls: Option<SharedTlsConfig>,
        key: TokenKey,
    ) {
        let Some((socket, settings)) = self.0 else { return };
        info!("feature flags listen on {} (flagd's protocols and OFREP)", socket.local_addr());
        let name = "the feature flag listener";
        listeners.start(&Handle::current(), name, socket, tls.is_none(), |socket, shutdown| {
            let settings = Settings { tls, ..settings };
            let served = vaylix_openfeature::serve(socket, settings, services, key, shutdown);
            let run =
                || Builder::new_multi_thread().thread_name("flags").enable_all().build()?.block_on(served);
            Box::pin(async { tokio::task::spawn_blocking(run).await? })
        });
    }
}
