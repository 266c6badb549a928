//! The control plane as the service of a listener.

use std::io;
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::response::Response;
use http::Request;
use tokio::task::JoinSet;
use vaylix_http::{Client, Failure, Limits, Permit, Service, Socket};
use vaylix_services::{BoxFuture, Metric};
use vaylix_tls::{SharedTlsConfig, UserRule};

use crate::api::{self, Scope};
use crate::conn_info::ConnInfo;
use crate::console::ClusterLabel;
use crate::lifecycle::Lifecycle;
use crate::limits::{
    CONNECTION_WINDOW_BYTES, CONNECTIONS_MAX, FILES_PER_STREAM, FRAME_BYTES_MAX, STREAM_WINDOW_BYTES,
    STREAMS_DEFAULT_MAX, STREAMS_DEFAULT_MIN, STREAMS_PER_CONNECTION_MAX,
};
use crate::middleware::Middleware;
use crate::{metrics_history, recent_delays};

/// The settings of a listener.
#[derive(Clone, Debug)]
pub struct Settings {
    /// What it offers.
    pub scope: Scope,
    /// The certificate, when it speaks TLS.
    pub tls: Option<SharedTlsConfig>,
    /// The rule that maps a client's certificate to a user; without one, certificates do not authenticate
    /// users.
    pub user_rule: Option<UserRule>,
    /// Concurrent watches and requests that wait for a change.
    pub streams_max: usize,
    /// The name and color of the cluster in the console.
    pub label: ClusterLabel,
}

/// The default of [`Settings::streams_max`] for a process that may have `files_max` open files.
#[must_use]
pub fn default_streams_max(files_max: usize) -> usize {
    (files_max / FILES_PER_STREAM).clamp(STREAMS_DEFAULT_MIN, STREAMS_DEFAULT_MAX)
}

/// The connections of a listener with this [`Settings::streams_max`]. Each takes an open file.
#[must_use]
pub fn connections_max(streams_max: usize) -> usize {
    CONNECTIONS_MAX.saturating_add(streams_max.saturating_sub(STREAMS_DEFAULT_MIN))
}

/// Serves `socket` until `shutdown` completes, then gives requests in progress a short time to finish.
///
/// # Errors
/// When the socket cannot be registered with the runtime.
pub fn serve(
    socket: Socket,
    settings: Settings,
    lifecycle: Lifecycle,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(async move {
        let mut recorder = JoinSet::new();
        if matches!(settings.scope, Scope::Everything { .. }) {
            recorder.spawn(metrics_history::record_loop(lifecycle.clone()));
            recorder.spawn(recent_delays::record_loop(lifecycle.clone()));
        }
        let listener = vaylix_http::Settings {
            tls: settings.tls.clone(),
            limits: Limits {
                connections_max: connections_max(settings.streams_max),
                streams_per_connection_max: STREAMS_PER_CONNECTION_MAX,
                connection_window_bytes: CONNECTION_WINDOW_BYTES,
                stream_window_bytes: STREAM_WINDOW_BYTES,
                frame_bytes_max: FRAME_BYTES_MAX,
                ..Limits::DEFAULT
            },
            connection_id_base: vaylix_services::Listener::ControlPlane.connection_id_base(),
        };
        let router =
            api::router(settings.scope, &lifecycle).layer(Extension(Arc::new(settings.label.clone())));
        let middleware = Middleware::new(lifecycle.clone(), router, settings.streams_max);
        socket.serve(ControlPlane { settings, lifecycle, middleware }, listener, shutdown).await
    })
}

struct ControlPlane {
    settings: Settings,
    lifecycle: Lifecycle,
    middleware: Middleware,
}

impl Service for ControlPlane {
    type Connection = ConnInfo;

    fn connect(&self, client: Client<'_>) -> ConnInfo {
        ConnInfo::new(client, self.settings.tls.as_ref(), self.settings.user_rule)
    }

    async fn handle(&self, request: Request<Body>, connection: ConnInfo) -> (Response, Option<Permit>) {
        self.middleware.handle(request, connection).await
    }

    fn report(&self, failure: Failure<'_>) {
        if let Failure::Handshake(..) = failure
            && let Some(gateway) = self.lifecycle.gateway()
        {
            gateway.counters().increment(Metric::TlsHandshakeFailures);
        }
        vaylix_http::log_failure!(failure, "admin", full: debug "admin.connection");
    }
}
