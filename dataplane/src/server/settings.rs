//! The settings of the listener, as plain data.

use std::time::Duration;

use vaylix_gateway::peers::RpcHandler;
use vaylix_proto::frame::FRAME_LEN_MAX;

use crate::peers::ClusterSecret;
use vaylix_tls::SharedTlsConfig;

/// How the listener treats its connections. The limits of requests belong to the gateway.
#[derive(Clone)]
pub struct Settings {
    /// Sessions served at once, counted from the completed hello.
    pub sessions_max: usize,
    /// Connections that have not completed their hello. When one more comes, the oldest of them is closed.
    pub handshakes_max: usize,
    /// Time from the accepted connection to the completed hello, TLS included.
    pub hello_timeout: Duration,
    /// A session that sends no complete request for this long is closed without a message; none: never.
    pub idle_timeout: Option<Duration>,
    /// How long requests in progress may take to be answered once the server stops.
    pub shutdown_grace: Duration,
    /// Whether zstd is granted to clients that ask for it.
    pub compression: bool,
    /// The largest frame, in bytes; at most [`FRAME_LEN_MAX`].
    pub frame_len_max: u32,
    /// Whether each request writes one line to the log.
    pub log_requests: bool,
    /// The TLS configuration for new connections; none: plaintext. A new value counts from the next connection on.
    pub tls: Option<SharedTlsConfig>,
    /// The cluster's secret and the handler for requests of other nodes; none: nodes are not accepted, as on a
    /// standalone node.
    pub peers: Option<(ClusterSecret, RpcHandler)>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sessions_max: 256,
            handshakes_max: 8192,
            hello_timeout: Duration::from_secs(5),
            idle_timeout: None,
            shutdown_grace: Duration::from_secs(10),
            compression: true,
            frame_len_max: FRAME_LEN_MAX,
            log_requests: false,
            tls: None,
            peers: None,
        }
    }
}
