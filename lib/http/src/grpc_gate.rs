//! Holds new connections of gRPC while the service cannot answer their calls.
//!
//! A client of gRPC spreads its calls over all servers that have completed a connection, and repeats no write. So
//! a server that would only refuse calls must not complete one. Such a client offers nothing but HTTP/2.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_rustls::rustls::server::ClientHello;

use crate::service::Service;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The interval grows by this for each held connection, so that thousands of them leave the CPU to a node that is
/// starting. Serving a new connection takes longer than this, so the last of them is not served later.
const POLL_INTERVAL_PER_HELD: Duration = Duration::from_micros(200);

/// Longer, because a gate is open for nearly all of a server's life.
const OPEN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The beginning of HTTP/2's preface. No method of HTTP/1.1 begins like this.
const PREFACE_START: &[u8] = b"PRI ";

/// The connections that wait at any gate of the process.
static HELD: AtomicU32 = AtomicU32::new(0);

/// Counts in [`HELD`] until it is dropped.
struct Held;

impl Held {
    fn new() -> Self {
        HELD.fetch_add(1, Ordering::Relaxed);
        Self
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        HELD.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns when the service takes connections of gRPC.
pub(crate) async fn wait(service: &impl Service) {
    let _held = Held::new();
    while !service.takes_grpc() {
        pause().await;
    }
}

async fn pause() {
    tokio::time::sleep(POLL_INTERVAL.max(POLL_INTERVAL_PER_HELD * HELD.load(Ordering::Relaxed))).await;
}

/// Returns when the service has taken connections of gRPC, and takes none any more.
pub(crate) async fn closed(service: &impl Service) {
    // At the shortest interval, or a gate could open and close again unnoticed.
    while !service.takes_grpc() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    while service.takes_grpc() {
        if tokio::time::timeout(OPEN_POLL_INTERVAL, service.stalled()).await.is_ok() {
            return;
        }
    }
}

/// Returns when a connection without TLS may be served. Reads nothing from it.
pub(crate) async fn pass_plain(stream: &TcpStream, service: &impl Service) {
    tokio::select! {
        biased;
        () = wait(service) => {}
        () = other_protocol(stream) => {}
    }
}

/// Returns when the first bytes are not those of HTTP/2, or the connection has ended without any.
async fn other_protocol(stream: &TcpStream) {
    let mut start = [0; PREFACE_START.len()];
    while let Ok(len @ 1..) = stream.peek(&mut start).await
        && PREFACE_START.starts_with(&start[..len])
    {
        if len == PREFACE_START.len() {
            return std::future::pending().await;
        }
        // A peek does not wait while there are unread bytes.
        pause().await;
    }
}

pub(crate) fn offers_only_http2(hello: &ClientHello<'_>) -> bool {
    let offers = |wanted: &[u8]| hello.alpn().is_some_and(|mut names| names.any(|name| name == wanted));
    offers(b"h2") && !offers(b"http/1.1")
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use axum::body::Body;
    use futures_util::FutureExt as _;
    use http::{Request, Response};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::Notify;
    use tokio_rustls::rustls::server::Acceptor;
    use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

    use super::*;
    use crate::streams::tests::{HEADERS, SETTINGS, frame, next_frame};
    use crate::{Client, Failure, Limits, Permit, Settings, Socket};

    const PATIENCE: Duration = Duration::from_secs(60);

    #[derive(Clone, Default)]
    struct Gated {
        is_open: Arc<AtomicBool>,
        polls: Arc<AtomicU32>,
        stall: Arc<Notify>,
    }

    impl Service for Gated {
        type Connection = ();

        fn takes_grpc(&self) -> bool {
            self.polls.fetch_add(1, Ordering::Relaxed);
            self.is_open.load(Ordering::Relaxed)
        }

        async fn stalled(&self) {
            self.stall.notified().await;
        }

        fn connect(&self, _: Client<'_>) {}

        async fn handle(&self, _: Request<Body>, (): ()) -> (Response<Body>, Option<Permit>) {
            (Response::new(Body::empty()), None)
        }

        fn report(&self, _: Failure<'_>) {}
    }

    /// A listener for so many connections, and the switch of its gate.
    fn listen(connections_max: usize) -> (SocketAddr, Arc<AtomicBool>) {
        let socket = Socket::bind("a test", "127.0.0.1", 0, "").unwrap();
        let address = socket.local_addr();
        let service = Gated::default();
        let is_open = Arc::clone(&service.is_open);
        // Only the gate ends a connection before the test does.
        let limits = Limits { handshake_time_max: PATIENCE * 2, connections_max, ..Limits::DEFAULT };
        let settings = Settings { tls: None, limits, connection_id_base: 0 };
        tokio::spawn(socket.serve(service, settings, std::future::pending()));
        (address, is_open)
    }

    async fn connect_grpc(address: SocketAddr) -> TcpStream {
        let mut grpc = TcpStream::connect(address).await.unwrap();
        grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        grpc
    }

    /// A reset counts too.
    async fn expect_end(mut stream: TcpStream) {
        assert!(tokio::time::timeout(PATIENCE, stream.read_to_end(&mut Vec::new())).await.is_ok());
    }

    #[tokio::test]
    async fn connections_that_wait_count_against_the_limit() {
        let (address, _is_open) = listen(1);
        let first = connect_grpc(address).await;
        let first_guest = connect_grpc(address).await;
        let mut others = vec![first];
        for _ in 0..Limits::guests_max(1) {
            others.push(connect_grpc(address).await);
        }
        expect_end(first_guest).await;
    }

    #[tokio::test]
    async fn a_gate_that_closes_ends_the_connections() {
        let (address, is_open) = listen(8);
        is_open.store(true, Ordering::Relaxed);
        let mut grpc = connect_grpc(address).await;
        grpc.read_u8().await.unwrap();
        is_open.store(false, Ordering::Relaxed);
        expect_end(grpc).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_closes_the_gate_without_a_poll() {
        let service = Gated::default();
        service.is_open.store(true, Ordering::Relaxed);
        let mut closing = std::pin::pin!(closed(&service));
        assert!(closing.as_mut().now_or_never().is_none());
        service.is_open.store(false, Ordering::Relaxed);
        service.stall.notify_one();
        assert!(closing.now_or_never().is_some());
    }

    /// Only a reset leaves an error in a socket that sends nothing.
    async fn expect_reset(stream: &TcpStream) {
        let reset = async {
            while stream.take_error().unwrap().is_none() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(PATIENCE, reset).await.expect("the connection is reset");
    }

    #[tokio::test]
    async fn a_client_that_does_not_react_is_reset_after_the_orderly_end() {
        const GOAWAY: u8 = 7;
        let (address, is_open) = listen(8);
        is_open.store(true, Ordering::Relaxed);
        let mut grpc = connect_grpc(address).await;
        let get = frame(HEADERS, 5, 1, &[0x82, 0x86, 0x84, 0x01, 1, b'a']);
        grpc.write_all(&[frame(SETTINGS, 0, 0, &[]), get].concat()).await.unwrap();
        while next_frame(&mut grpc).await.0 != HEADERS {}
        let mut http1 = TcpStream::connect(address).await.unwrap();
        http1.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        http1.read_u8().await.unwrap();

        is_open.store(false, Ordering::Relaxed);
        expect_reset(&grpc).await;
        expect_reset(&http1).await;
        // Linux keeps what has arrived before a reset.
        if cfg!(target_os = "linux") {
            while next_frame(&mut grpc).await.0 != GOAWAY {}
        }
    }

    #[tokio::test]
    async fn a_probe_passes_while_a_client_of_grpc_waits() {
        let (address, is_open) = listen(8);
        let mut grpc = connect_grpc(address).await;
        for _ in 0..3 {
            let mut probe = TcpStream::connect(address).await.unwrap();
            probe.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
            assert_eq!(probe.read_u8().await.unwrap(), b'H');
        }
        assert_eq!(grpc.try_read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
        is_open.store(true, Ordering::Relaxed);
        grpc.read_u8().await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn more_held_connections_cause_no_more_polls() {
        let service = Gated::default();
        let mut held = tokio::task::JoinSet::new();
        for _ in 0..2000 {
            let service = service.clone();
            held.spawn(async move { wait(&service).await });
        }

        tokio::time::sleep(Duration::from_secs(4)).await;
        let polls = service.polls.load(Ordering::Relaxed);
        assert!(polls < 30_000, "{polls} polls; one every 20 ms for each connection makes 400,000");
        assert!(held.try_join_next().is_none());

        service.is_open.store(true, Ordering::Relaxed);
        held.join_all().await;
    }

    #[test]
    fn with_tls_the_offered_protocols_tell_a_client_of_grpc() {
        let is_grpc = |protocols: &[&str]| {
            let builder = ClientConfig::builder_with_provider(vaylix_tls::provider());
            let builder = builder.with_safe_default_protocol_versions().unwrap();
            let mut config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
            config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
            let mut client =
                ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
            let mut hello = Vec::new();
            client.write_tls(&mut hello).unwrap();
            let mut acceptor = Acceptor::default();
            acceptor.read_tls(&mut hello.as_slice()).unwrap();
            offers_only_http2(&acceptor.accept().ok().flatten().unwrap().client_hello())
        };
        assert!(is_grpc(&["h2"]) && is_grpc(&["grpc-exp", "h2"]));
        assert!(!is_grpc(&["h2", "http/1.1"]) && !is_grpc(&[]));
    }
}
