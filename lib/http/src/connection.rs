//! One connection from accept to close.
//!
//! Besides those of the requests it has three timeouts: the handshake (and then the head of the first request), the
//! head of each further request, and idleness. HTTP/2 pings detect a client that is gone, [`WriteTimeout`] one that
//! does not read. No timeout limits the total time of a response.
//!
//! A client that the service sends away gets the end of its responses and of the connection first. If it does not
//! react, the connection is reset: behind a firewall that drops its acknowledgements, nothing else reaches it.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http_body::Frame as BodyFrame;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;
use tokio_util::io::InspectReader;
use vaylix_fairness::{ProbedSocket, Reset, User};
use vaylix_tls::SharedTlsConfig;

use crate::authority::{MendedAuthority, PREFACE};
use crate::client_certificate::expiry;
use crate::connection_tracker::{ConnectionTracker, InProgress};
use crate::gathered::Gathered;
use crate::grpc_gate;
use crate::limits::{
    HEAD_BUFFER_BYTES_MIN, HEAD_FIELDS_MAX, LOCAL_RESETS_MAX, Limits, PIECE_BYTES, PING_INTERVAL,
    PING_TIME_MAX, REACTION_TIME_MAX, SEND_BUFFER_BYTES, UNSENT_BYTES_MAX, WHOLE_BYTES_MAX,
};
use crate::ping_timer::PingTimer;
use crate::places::Place;
use crate::proxies::{Forwarded, Network};
use crate::read_grace::ReadGrace;
use crate::request_body::Rests;
use crate::service::{Client, Failure, Service};
use crate::share_limit::Permit;
use crate::streams::{Executor, Step};
use crate::write_timeout::WriteTimeout;

/// What the connections of a listener share.
pub(crate) struct Shared<S> {
    pub(crate) service: S,
    pub(crate) tls: Option<SharedTlsConfig>,
    pub(crate) limits: Limits,
    pub(crate) proxies: Vec<Network>,
    /// Whether the listener is closing.
    pub(crate) closing: watch::Sender<bool>,
    pub(crate) rests: Arc<Rests>,
}

/// Handles one connection until it is closed.
pub(crate) async fn serve_connection<S: Service>(
    stream: TcpStream,
    peer: SocketAddr,
    place: &Place,
    shared: &Arc<Shared<S>>,
) {
    let tracker = place.tracker();
    let Shared { service, tls, limits, .. } = &**shared;
    let local = match stream.local_addr() {
        Ok(local) => local,
        Err(error) => return service.report(Failure::Connection(peer, &error)),
    };
    let client = || Client { id: place.id(), peer, local, place: place.clone(), certificates: &[] };
    if let Err(error) = stream.set_nodelay(true) {
        service.report(Failure::Connection(peer, &error));
    }
    let deadline = Instant::now() + limits.handshake_time_max;
    let limit_unsent = |stream: &TcpStream| {
        if let Err(error) = set_unsent_max(stream, UNSENT_BYTES_MAX) {
            service.report(Failure::Connection(peer, &error));
        }
    };
    let reset = Reset::default();
    let probed = |stream| ProbedSocket::new(stream).with_reset(reset.clone());
    let Some(tls) = tls else {
        let opening = async {
            grpc_gate::pass_plain(&stream, service).await;
            if begins_as_http2(&stream, shared.closing.subscribe()).await {
                limit_unsent(&stream);
            }
        };
        if tracker.unless_evicted(timeout_at(deadline, opening)).await.is_some_and(|opened| opened.is_ok()) {
            let conn = service.connect(client());
            serve(probed(stream), &reset, peer, conn, place, shared).await;
        }
        return;
    };
    let mut was_held = false;
    let handshake = async {
        let started = LazyConfigAcceptor::new(Acceptor::default(), probed(stream)).await?;
        if grpc_gate::offers_only_http2(&started.client_hello()) {
            was_held = !service.takes_grpc();
            grpc_gate::wait(service).await;
        }
        let config = Arc::clone(tls.borrow().http_config());
        started.into_stream(config).await
    };
    let handshake = timeout_at(deadline, Box::pin(handshake));
    let Some(outcome) = tracker.unless_evicted(handshake).await else { return };
    match outcome {
        Ok(Ok(stream)) => {
            let (socket, session) = stream.get_ref();
            if session.alpn_protocol() == Some(b"h2") {
                limit_unsent(socket.stream());
            }
            let certificates = session.peer_certificates().unwrap_or_default();
            let conn = service.connect(Client { certificates, ..client() });
            let expiry = expiry(tls.borrow().connection_end_ms(certificates));
            let mut served = Box::pin(serve(stream, &reset, peer, conn, place, shared));
            tokio::select! {
                () = &mut served => return,
                () = expiry => tracker.lapse(),
            }
            served.await;
        }
        // A client that was held may have given up. It has done nothing wrong, and connects again.
        _ if was_held => {}
        Ok(Err(error)) => service.report(Failure::Handshake(peer, &vaylix_tls::accept_error(&error))),
        Err(_elapsed) => service.report(Failure::Handshake(peer, &"not finished in time")),
    }
}

#[cfg(target_os = "linux")]
fn set_unsent_max(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes)
}

/// The socket library offers this option only on Linux.
#[cfg(not(target_os = "linux"))]
fn set_unsent_max(_: &TcpStream, _: u32) -> io::Result<()> {
    Ok(())
}

/// Waits for the first bytes of a connection without TLS, unless the listener closes. Reads nothing from it.
async fn begins_as_http2(stream: &TcpStream, mut closing: watch::Receiver<bool>) -> bool {
    let mut start = [0; 4];
    let peeked = tokio::select! {
        peeked = stream.peek(&mut start) => peeked,
        _ = closing.wait_for(|closing| *closing) => return false,
    };
    peeked.is_ok() && PREFACE.starts_with(&start)
}

async fn serve<S: Service>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    reset: &Reset,
    peer: SocketAddr,
    conn: S::Connection,
    place: &Place,
    shared: &Arc<Shared<S>>,
) {
    let tracker = place.tracker();
    let (limits, mut closing) = (&shared.limits, shared.closing.subscribe());
    let service = service_fn({
        let tracker = Arc::clone(tracker);
        let shared = Arc::clone(shared);
        move |request: http::Request<hyper::body::Incoming>| {
            let mut in_progress = tracker.begin();
            let (shared, conn) = (Arc::clone(&shared), conn.clone());
            let is_http2 = request.version() == http::Version::HTTP_2;
            let mut request =
                request.map(|body| if is_http2 { shared.rests.guard(body) } else { Body::new(body) });
            // Boxed, because the future is large and is moved about ten times on its way into a task.
            Box::pin(async move {
                if let Some(forwarded) = Forwarded::read(&shared.proxies, peer, request.headers()) {
                    // The previous request of this connection may have been another client's.
                    vaylix_fairness::work_for(User::at(forwarded.peer.ip()));
                    request.extensions_mut().insert(forwarded);
                }
                let (response, mut permit) = shared.service.handle(request, conn).await;
                if let Some(permit) = &mut permit {
                    permit.begin_response();
                }
                // With HTTP/1.1, the socket itself shows the client's progress.
                let grace_max = if is_http2 { shared.limits.read_grace_max } else { Duration::ZERO };
                let mut grace = ReadGrace::new(grace_max);
                in_progress.wait_for_client(grace.extend(0));

                let rest = Bytes::new();
                let response = response.map(|body| InFlightBody {
                    body,
                    rest,
                    is_http2,
                    grace,
                    in_progress,
                    _permit: permit,
                });
                Ok::<_, std::convert::Infallible>(response)
            })
        }
    });
    let builder = protocols(limits, tracker);
    let stream = InspectReader::new(stream, tracker.inspect_reads());
    let stream = MendedAuthority::new(stream, S::MENDS_AUTHORITY);
    let stream = Gathered::new(WriteTimeout::new(stream, limits.write_stall_max, Arc::clone(tracker)));
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream.clone()), service));
    // The streams of HTTP/2 have tasks of their own, and this one reads and writes their bytes.
    let for_user = stream.drive(|context| {
        vaylix_fairness::work_for(place.user());
        connection.as_mut().poll(context)
    });
    let ended = tokio::select! {
        ended = for_user => Some(ended),
        _ = closing.wait_for(|closing| *closing) => None,
        () = tracker.expired(limits) => None,
    };
    let ended = match ended {
        Some(ended) => ended,
        // Its place is taken, and waiting for such clients would let them use up the file descriptors.
        None if tracker.is_evicted_unused() => Ok(()),
        None => {
            // Announces the end, finishes the requests in progress, and does not wait long for the client to confirm.
            // Before the first request the protocol is unknown, so nothing is sent.
            connection.as_mut().graceful_shutdown();
            let grace = async {
                if *closing.borrow() {
                    // The grace that follows is for the last bytes, whether the requests have finished or not.
                    _ = timeout(limits.stop_grace, tracker.finished()).await;
                }
                sleep(limits.shutdown_grace).await;
            };
            tokio::select! {
                ended = stream.drive(|context| connection.as_mut().poll(context)) => ended,
                () = grace => Ok(()),
                () = tracker.unreachable() => return reset.arm(),
            }
        }
    };
    if tracker.is_dismissed() && timeout(REACTION_TIME_MAX, Box::pin(close(stream.clone()))).await.is_err() {
        reset.arm();
    }
    if let Err(error) = ended {
        shared.service.report(Failure::Connection(peer, &error));
    }
}

/// Ends the server's half of a connection, and returns when the client has ended its half.
async fn close(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    // Either step fails if the client has gone already.
    drop(stream.shutdown().await);
    drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
}

/// The settings of HTTP/1.1 and HTTP/2. The first bytes of a connection decide between them.
fn protocols(limits: &Limits, tracker: &Arc<ConnectionTracker>) -> auto::Builder<Executor> {
    let mut builder = auto::Builder::new(Executor { unread_time_max: limits.unread_time_max });
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.head_time_max)
        .max_buf_size(HEAD_BUFFER_BYTES_MIN.max(limits.head_bytes_max as usize))
        .max_headers(HEAD_FIELDS_MAX)
        .keep_alive(true);
    builder
        .http2()
        .timer(PingTimer { tracker: Arc::clone(tracker) })
        .max_concurrent_streams(limits.streams_per_connection_max)
        .max_header_list_size(limits.head_bytes_max)
        // A client may cancel all its calls while the connection waits for its turn.
        .max_pending_accept_reset_streams(limits.streams_per_connection_max as usize)
        .max_local_error_reset_streams(LOCAL_RESETS_MAX)
        .initial_stream_window_size(limits.stream_window_bytes)
        .initial_connection_window_size(limits.connection_window_bytes)
        .max_frame_size(limits.frame_bytes_max)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIME_MAX);
    builder
}

/// The body of a response: its request is in progress until it has been sent.
struct InFlightBody {
    body: Body,
    /// What is left of a frame that goes in pieces.
    rest: Bytes,
    is_http2: bool,
    grace: ReadGrace,
    in_progress: InProgress,
    _permit: Option<Permit>,
}

impl InFlightBody {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<BodyFrame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            let mut frame = ready!(http_body::Body::poll_frame(Pin::new(&mut self.body), cx));
            match frame.as_mut().and_then(|frame| frame.as_mut().ok()?.data_mut()) {
                Some(data) if self.is_http2 && data.len() > WHOLE_BYTES_MAX => {
                    self.rest = std::mem::take(data)
                }
                _ => return Poll::Ready(frame),
            }
        }
        // hyper takes a piece of any size once the client has room for a byte. So the last byte is a piece of its
        // own: the request keeps its permit and its timeout until the client has room for all.
        let piece = match self.rest.len() {
            1 => std::mem::take(&mut self.rest),
            len => self.rest.split_to(PIECE_BYTES.min(len - 1)),
        };
        Poll::Ready(Some(Ok(BodyFrame::data(piece))))
    }
}

impl http_body::Body for InFlightBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<BodyFrame<Bytes>, axum::Error>>> {
        let Poll::Ready(piece) = self.poll_piece(cx) else {
            self.in_progress.wait_for_service();
            Step::Waits.record();
            return Poll::Pending;
        };

        // hyper polls for more when the client can receive it.
        let data = piece.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        let grace_end = self.grace.extend(data.map_or(0, Bytes::len));
        self.in_progress.wait_for_client(grace_end);
        Step::Gives { grace_end }.record();
        Poll::Ready(piece)
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        // hyper asks before the first frame only.
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests;
