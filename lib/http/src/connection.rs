//! One connection from accept to close.
//!
//! Besides those of the requests it has three timeouts: the handshake (and then the head of the first request), the
//! head of each further request, and idleness. HTTP/2 pings detect a client that is gone, [`WriteTimeout`] one that
//! does not read.

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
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
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;
use vaylix_tls::SharedTlsConfig;

use crate::authority::MendedAuthority;
use crate::grpc_gate;
use crate::limits::{
    HEAD_BUFFER_BYTES_MIN, HEAD_FIELDS_MAX, LOCAL_RESETS_MAX, Limits, PENDING_RESETS_MAX, PING_INTERVAL,
    PING_TIME_MAX, SEND_BUFFER_BYTES, STREAM_WINDOW_BYTES,
};
use crate::service::{Client, Failure, Service};
use crate::share_limit::Permit;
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

    /// The result of `opening`; none if the connection is evicted before.
    async fn unless_evicted<T>(&self, opening: impl Future<Output = T>) -> Option<T> {
        let mut changes = self.0.subscribe();
        tokio::select! {
            opened = opening => Some(opened),
            _ = changes.wait_for(|state| state.is_evicted) => None,
        }
    }

    /// Whether it was evicted before its first request.
    fn is_evicted_unused(&self) -> bool {
        let state = self.0.borrow();
        state.is_evicted && !state.has_begun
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
    fn deadline(&self, limits: &Limits) -> Option<Instant> {
        let state = self.0.borrow();
        let time_max = match (state.unread, state.has_begun) {
            (1.., _) => limits.write_stall_max,
            (0, true) => limits.idle_time_max,
            (0, false) => limits.handshake_time_max,
        };
        (state.in_progress == state.unread).then(|| state.since + time_max)
    }

    /// Returns when the connection has timed out or was evicted.
    async fn expired(&self, limits: &Limits) {
        let mut changes = self.0.subscribe();
        while !self.is_evicted() {
            // After a change and at the deadline alike, the state decides.
            match self.deadline(limits) {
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
pub(crate) struct Shared<S> {
    pub(crate) service: S,
    pub(crate) tls: Option<SharedTlsConfig>,
    pub(crate) limits: Limits,
    /// Whether the listener is closing.
    pub(crate) closing: watch::Sender<bool>,
}

/// Handles one connection until it is closed.
pub(crate) async fn serve_connection<S: Service>(
    stream: TcpStream,
    (id, peer): (u64, SocketAddr),
    activity: &Arc<Activity>,
    shared: &Arc<Shared<S>>,
) {
    let Shared { service, tls, limits, .. } = &**shared;
    if let Err(error) = stream.set_nodelay(true) {
        service.report(Failure::Connection(peer, &error));
    }
    let deadline = Instant::now() + limits.handshake_time_max;
    let Some(tls) = tls else {
        let passed = timeout_at(deadline.into(), grpc_gate::pass_plain(&stream, service));
        if activity.unless_evicted(passed).await.is_some_and(|passed| passed.is_ok()) {
            let conn = service.connect(Client { id, peer, certificates: &[] });
            serve(stream, peer, conn, activity, shared).await;
        }
        return;
    };
    let mut was_held = false;
    let handshake = async {
        let started = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        if grpc_gate::offers_only_http2(&started.client_hello()) {
            was_held = !service.takes_grpc();
            grpc_gate::wait(service).await;
        }
        let config = Arc::clone(tls.borrow().http_config());
        started.into_stream(config).await
    };
    let handshake = timeout_at(deadline.into(), Box::pin(handshake));
    let Some(outcome) = activity.unless_evicted(handshake).await else { return };
    match outcome {
        Ok(Ok(stream)) => {
            let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let conn = service.connect(Client { id, peer, certificates });
            Box::pin(serve(stream, peer, conn, activity, shared)).await;
        }
        // A client that was held may have given up. It has done nothing wrong, and connects again.
        _ if was_held => {}
        Ok(Err(error)) => service.report(Failure::Handshake(peer, &error)),
        Err(_elapsed) => service.report(Failure::Handshake(peer, &"not finished in time")),
    }
}

async fn serve<S: Service>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    peer: SocketAddr,
    conn: S::Connection,
    activity: &Arc<Activity>,
    shared: &Arc<Shared<S>>,
) {
    let (limits, mut closing) = (&shared.limits, shared.closing.subscribe());
    let service = service_fn({
        let (activity, shared) = (Arc::clone(activity), Arc::clone(shared));
        move |request: http::Request<hyper::body::Incoming>| {
            let mut in_progress = activity.begin();
            let (shared, conn) = (Arc::clone(&shared), conn.clone());
            async move {
                let (response, permit) = shared.service.handle(request.map(Body::new), conn).await;
                in_progress.set_unread(true);
                let response = response.map(|body| InFlightBody { body, in_progress, _permit: permit });
                Ok::<_, std::convert::Infallible>(response)
            }
        }
    });
    let builder = protocols(limits);
    let stream = MendedAuthority::new(stream, S::MENDS_AUTHORITY);
    let io = TokioIo::new(WriteTimeout::new(stream, limits.write_stall_max));
    let mut connection = pin!(builder.serve_connection(io, service));
    let ended = tokio::select! {
        ended = connection.as_mut() => Some(ended),
        _ = closing.wait_for(|closing| *closing) => None,
        () = activity.expired(limits) => None,
    };
    let ended = match ended {
        Some(ended) => ended,
        // Its place is taken, and waiting for such clients would let them use up the file descriptors.
        None if activity.is_evicted_unused() => Ok(()),
        None => {
            // Announces the end, finishes the requests in progress, and does not wait long for the client to confirm.
            // Before the first request the protocol is unknown, so nothing is sent.
            connection.as_mut().graceful_shutdown();
            timeout(limits.shutdown_grace, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        shared.service.report(Failure::Connection(peer, &error));
    }
}

/// The settings of HTTP/1.1 and HTTP/2. The first bytes of a connection decide between them.
fn protocols(limits: &Limits) -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.head_time_max)
        .max_buf_size(HEAD_BUFFER_BYTES_MIN.max(limits.head_bytes_max as usize))
        .max_headers(HEAD_FIELDS_MAX)
        .keep_alive(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams_per_connection_max)
        .max_header_list_size(limits.head_bytes_max)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .max_local_error_reset_streams(LOCAL_RESETS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(limits.connection_window_bytes)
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
