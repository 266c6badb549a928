//! Both protocols as the service of a listener, and what their requests share.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use http::header::ORIGIN;
use http::{Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use tokio::sync::watch;
use vaylix_access::{BoxFuture, Bucket, Gateway, Metric, SharedConnection};
use vaylix_http::{Client, Failure, Limits, PendingBodies, Permit, Service, ShareLimit, Socket, grpc};
use vaylix_proto::{Code, ErrorReply, Text};
use vaylix_tls::SharedTlsConfig;

use crate::limits::{
    CALLS_PER_CONNECTION_MAX, LARGE_RESPONSES_MAX, PENDING_BODIES_MAX, RESPONSES_MAX, WARNINGS, share_of,
};
use crate::{cors, ofrep, sync};

const LISTENER: vaylix_access::Listener = vaylix_access::Listener::Flags;

/// The settings of the listener.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The certificate, when it speaks TLS.
    pub tls: Option<SharedTlsConfig>,
    /// The pages that may call it, as [`parse_origin`](crate::parse_origin) returns them.
    pub origins: Vec<String>,
    /// Concurrent connections, and streams.
    pub connections_max: usize,
}

/// Serves until `shutdown` completes, then ends the streams and gives requests a short time to finish.
///
/// # Errors
/// When the socket cannot be registered with the runtime.
pub fn serve(
    socket: Socket,
    Settings { tls, origins, connections_max }: Settings,
    gateway: Gateway,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, io::Result<()>> {
    let limits =
        Limits { connections_max, streams_per_connection_max: CALLS_PER_CONNECTION_MAX, ..Limits::DEFAULT };
    let shared_limit = |all| ShareLimit::new(all, share_of(all));
    let stopping = watch::Sender::new(false);
    let listener = Listener {
        gateway: gateway.clone(),
        origins,
        bodies: PendingBodies::new(PENDING_BODIES_MAX),
        streams: shared_limit(connections_max),
        responses: shared_limit(RESPONSES_MAX),
        large_responses: shared_limit(LARGE_RESPONSES_MAX),
        stopping: stopping.subscribe(),
        warnings: Mutex::new(Bucket::new(WARNINGS, Instant::now())),
    };
    let shutdown = async move {
        tokio::select! {
            () = shutdown => {}
            () = gateway.follow_flags() => {}
        }
        stopping.send_replace(true);
    };
    let http = vaylix_http::Settings { tls, limits, connection_id_base: LISTENER.connection_id_base() };
    Box::pin(socket.serve(listener, http, shutdown))
}

/// What all requests share.
pub(crate) struct Listener {
    pub(crate) gateway: Gateway,
    origins: Vec<String>,
    pub(crate) bodies: PendingBodies,
    /// These three count by user.
    pub(crate) streams: ShareLimit<Text>,
    pub(crate) responses: ShareLimit<Text>,
    pub(crate) large_responses: ShareLimit<Text>,
    pub(crate) stopping: watch::Receiver<bool>,
    warnings: Mutex<Bucket>,
}

/// A response, and what it holds until it has been sent.
pub(crate) type Answer = (Response<Body>, Option<Permit>);

impl Service for Listener {
    type Connection = Arc<SharedConnection>;

    fn takes_grpc(&self) -> bool {
        self.gateway.is_caught_up()
    }

    fn connect(&self, client: Client<'_>) -> Self::Connection {
        Arc::new(SharedConnection::new(&self.gateway, LISTENER.connection(client.id, client.peer)))
    }

    async fn handle(&self, request: Request<Body>, connection: Self::Connection) -> Answer {
        if grpc::is_grpc(request.headers()) {
            let is_expected = request.uri().path() == sync::GET_METADATA;
            let answer = Box::pin(sync::answer(self, &connection, request)).await;
            // flagd's providers retry without a word, so this is the only trace of a wrong setting.
            if let Err(refusal) = &answer
                && !is_expected
                && self.warnings.lock().take(Instant::now())
            {
                tracing::warn!(target: "flags.sync", peer = %connection.client.peer, "refused a provider: {refusal}");
            }
            return answer.unwrap_or_else(|refusal| (grpc::refusal(sync::status(&refusal)), None));
        }
        let origin = request.headers().get(ORIGIN).cloned();
        if origin.as_ref().is_some_and(|origin| !cors::is_allowed(&self.origins, origin)) {
            const MESSAGE: &str = "permission denied: the origin of this page is not in --flags-origins";
            return (ofrep::refusal(&ErrorReply::new(Code::PermissionDenied, MESSAGE)), None);
        }
        let (mut response, permit) = if request.method() == Method::OPTIONS {
            (ofrep::without_body(StatusCode::NO_CONTENT), None)
        } else {
            let answer = Box::pin(ofrep::answer(self, &connection, request)).await;
            answer.unwrap_or_else(|refusal| (ofrep::refusal(&refusal), None))
        };
        if let Some(origin) = origin {
            cors::allow(response.headers_mut(), origin);
        }
        (response, permit)
    }

    fn report(&self, failure: Failure<'_>) {
        if let Failure::Handshake(..) = failure {
            self.gateway.counters().increment(Metric::TlsHandshakeFailures);
        }
        vaylix_http::log_failure!(failure, "flags", full: warn "flags.accept");
    }
}
