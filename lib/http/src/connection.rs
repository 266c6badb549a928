//! One connection from accept to close.
//!
//! Besides those of the requests it has three timeouts: the handshake (and then the head of the first request), the
//! head of each further request, and idleness. HTTP/2 pings detect a client that is gone, [`WriteTimeout`] one that
//! does not read.

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};
use std::time::Instant;

use axum::body::Body;
use bytes::Bytes;
use http_body::Frame as BodyFrame;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};
use tokio_rustls::TlsAcceptor;
use vaylix_telemetry::CONNECTION;

use crate::limits::{
    CONNECTION_WINDOW_BYTES, HANDSHAKE_TIME_MAX, HEAD_BYTES_MAX, HEAD_FIELDS_MAX, HEAD_TIME_MAX,
    HEADER_LIST_BYTES_MAX, IDLE_TIME_MAX, LOCAL_RESETS_MAX, PENDING_RESETS_MAX, PING_INTERVAL, PING_TIME_MAX,
    SEND_BUFFER_BYTES, SHUTDOWN_GRACE, STREAM_WINDOW_BYTES, STREAMS_PER_CONNECTION_MAX, WRITE_STALL_MAX,
};
use crate::listener::{ClientCertificate, ConnInfo, Settings};
use crate::middleware::Middleware;
use crate::per_ip_limit::Permit;
use crate::write_timeout::WriteTimeout;

/// The activity of a connection.
pub(crate) struct Activity(watch::Sender<State>);

struct State {
    in_progress: usize,
    /// Of these, responses that wait until the client reads more of them.
    unread: usize,
    /// Whether it has ever had a request.
    has_begun: bool,
    is_evicted: bool,
    /// Time of the last change.
    since: Instant,
}

impl Default for Activity {
    fn default() -> Self {
        let since = Instant::now();
        Self(watch::Sender::new(State {
            in_progress: 0,
            unread: 0,
            has_begun: false,
            is_evicted: false,
            since,
        }))
    }
}

impl Activity {
    /// Since when the server has had nothing to do for the connection; none while it has.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let state = self.0.borrow();
        (state.in_progress == state.unread).then_some(state.since)
    }

    /// Closes the connection as soon as no request is in progress.
    pub(crate) fn evict(&self) {
        self.0.send_modify(|state| state.is_evicted = true);
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.0.borrow().is_evicted
    }

    /// Registers a request. It is in progress until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> InProgress {
        self.update(|state| {
            state.in_progress += 1;
            state.has_begun = true;
        });
        InProgress { activity: Arc::clone(self), is_unread: false }
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        self.0.send_modify(|state| {
            change(state);
            state.since = Instant::now();
        });
    }

    /// When the connection times out if nothing changes; none while the server has something to do for it.
    fn deadline(&self) -> Option<Instant> {
        let state = self.0.borrow();
        let time_max = match (state.unread, state.has_begun) {
            (1.., _) => WRITE_STALL_MAX,
            (0, true) => IDLE_TIME_MAX,
            (0, false) => HANDSHAKE_TIME_MAX,
        };
        (state.in_progress == state.unread).then(|| state.since + time_max)
    }

    /// Returns when the connection has timed out or was evicted.
    async fn expired(&self) {
        let mut changes = self.0.subscribe();
        while !self.is_evicted() {
            // After a change and at the deadline alike, the state decides.
            match self.deadline() {
                Some(at) if at <= Instant::now() => return,
                Some(at) => _ = timeout_at(at.into(), changes.changed()).await,
                None => _ = changes.changed().await,
            }
        }
    }
}

/// A request in progress.
pub(crate) struct InProgress {
    activity: Arc<Activity>,
    is_unread: bool,
}

impl InProgress {
    /// Sets whether the response waits for the client to read. HTTP/2 lets a client delay that forever.
    fn set_unread(&mut self, is_unread: bool) {
        if std::mem::replace(&mut self.is_unread, is_unread) != is_unread {
            self.activity.update(|state| if is_unread { state.unread += 1 } else { state.unread -= 1 });
        }
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.set_unread(false);
        self.activity.update(|state| state.in_progress -= 1);
    }
}

/// What the connections of a listener share.
pub(crate) struct Shared {
    pub(crate) settings: Settings,
    pub(crate) middleware: Middleware,
    /// Whether the listener is closing.
    pub(crate) closing: watch::Sender<bool>,
}

/// Handles one connection until it is closed.
pub(crate) async fn serve_connection(
    stream: TcpStream,
    (id, peer): (u64, SocketAddr),
    activity: &Arc<Activity>,
    shared: &Arc<Shared>,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(target: "admin.connection", %error, "TCP_NODELAY was not set");
    }
    let Shared { settings: Settings { tls, user_rule, .. }, middleware, .. } = &**shared;
    let span = tracing::info_span!(target: CONNECTION, parent: None, "connection", connection_id = id, %peer);
    let mut conn = ConnInfo { peer, id, is_encrypted: tls.is_some(), certificate: None, span };
    let Some(tls) = tls else {
        return serve(stream, conn, activity, shared).await;
    };
    let acceptor = TlsAcceptor::from(Arc::clone(tls.borrow().http_config()));
    match timeout(HANDSHAKE_TIME_MAX, Box::pin(acceptor.accept(stream))).await {
        Ok(Ok(stream)) => {
            let (_, session) = stream.get_ref();
            conn.certificate = user_rule.zip(session.peer_certificates()).and_then(|(rule, chain)| {
                let leaf = chain.first()?;
                Some(Arc::new(ClientCertificate {
                    user: rule.user_of(leaf),
                    fingerprint: vaylix_tls::fingerprint(leaf),
                    chain: chain.iter().map(|certificate| certificate.clone().into_owned()).collect(),
                    current: tls.clone(),
                    is_login_audited: AtomicBool::new(false),
                }))
            });
            Box::pin(serve(stream, conn, activity, shared)).await;
        }
        Ok(Err(error)) => middleware.handshake_failed(peer, &error),
        Err(_elapsed) => middleware.handshake_failed(peer, &"not finished in time"),
    }
}

async fn serve<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    conn: ConnInfo,
    activity: &Arc<Activity>,
    shared: &Arc<Shared>,
) {
    let (peer, mut closing) = (conn.peer, shared.closing.subscribe());
    let service = service_fn({
        let (activity, shared) = (Arc::clone(activity), Arc::clone(shared));
        move |request: http::Request<hyper::body::Incoming>| {
            let mut in_progress = activity.begin();
            let (shared, conn) = (Arc::clone(&shared), conn.clone());
            async move {
                let (response, permit) = shared.middleware.handle(request.map(Body::new), conn).await;
                in_progress.set_unread(true);
                let response = response.map(|body| InFlightBody { body, in_progress, _permit: permit });
                Ok::<_, std::convert::Infallible>(response)
            }
        }
    });
    let builder = protocols();
    let io = TokioIo::new(WriteTimeout::new(stream, WRITE_STALL_MAX));
    let mut connection = pin!(builder.serve_connection(io, service));
    let ended = tokio::select! {
        ended = connection.as_mut() => Some(ended),
        _ = closing.wait_for(|closing| *closing) => None,
        () = activity.expired() => None,
    };
    let ended = match ended {
        Some(ended) => ended,
        None => {
            // Announces the end, finishes the requests in progress, and does not wait long for the client to confirm.
            // Before the first request the protocol is unknown, so nothing is sent.
            connection.as_mut().graceful_shutdown();
            timeout(SHUTDOWN_GRACE, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(target: "admin.connection", %peer, %error, "connection failed");
    }
}

/// The settings of HTTP/1.1 and HTTP/2. The first bytes of a connection decide between them.
fn protocols() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIME_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEAD_FIELDS_MAX)
        .keep_alive(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .max_local_error_reset_streams(LOCAL_RESETS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIME_MAX);
    builder
}

/// The body of a response: its request is in progress until it has been sent.
struct InFlightBody {
    body: Body,
    in_progress: InProgress,
    _permit: Option<Permit>,
}

impl http_body::Body for InFlightBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<BodyFrame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        // hyper polls for more when the client can receive it.
        self.in_progress.set_unread(polled.is_ready());
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}
