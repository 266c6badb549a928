//! Slow readers and stopped readers, with the default limits on a virtual clock.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures_util::stream;
use http::{Request, Response};
use tokio::io::{AsyncReadExt as _, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::*;
use crate::authority::PREFACE;
use crate::places::Places;
use crate::streams::tests::{DATA, HEADERS, SETTINGS, frame};

const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const BODY_BYTES: usize = 4 << 20;
/// What the connection holds for a client that does not read.
const BUFFER_BYTES: usize = 16 * 1024;
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug)]
enum Shape {
    OnePiece,
    /// Small pieces, of which the next is always ready.
    Stream,
}

impl Service for Shape {
    type Connection = ();

    fn connect(&self, _: Client<'_>) {}

    async fn handle(&self, _: Request<Body>, (): ()) -> (Response<Body>, Option<Permit>) {
        let body = match self {
            Self::OnePiece => Body::from(vec![0; BODY_BYTES]),
            Self::Stream => {
                let piece = Ok::<_, Infallible>(Bytes::from_static(&[0; 1024]));
                Body::from_stream(stream::iter(std::iter::repeat_n(piece, BODY_BYTES / 1024)))
            }
        };
        (Response::new(body), None)
    }

    fn report(&self, _: Failure<'_>) {}
}

/// The client's end of a connection, and the task that serves it.
fn connect(service: Shape) -> (DuplexStream, JoinHandle<()>) {
    let (client, server) = tokio::io::duplex(BUFFER_BYTES);
    let peer = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
    let place = Places::new(1).enter(1, peer.ip());
    let closing = watch::Sender::new(false);
    let rests = Rests::new(closing.subscribe());
    let shared =
        Arc::new(Shared { service, tls: None, limits: Limits::DEFAULT, proxies: Vec::new(), closing, rests });
    (client, tokio::spawn(async move { serve(server, &Reset::default(), peer, (), &place, &shared).await }))
}

/// How many bytes of the body an HTTP/1.1 client gets if it pauses before each read.
async fn read_http1(shape: Shape, pause: Duration) -> usize {
    let (mut client, _server) = connect(shape);
    client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();

    let mut buffer = vec![0; BUFFER_BYTES];
    let mut body_len = 0;
    while body_len < BODY_BYTES {
        sleep(pause).await;
        let len = client.read(&mut buffer).await.unwrap();
        if len == 0 {
            break;
        }
        // Only the body contains zero bytes.
        body_len += buffer[..len].iter().filter(|byte| **byte == 0).count();
    }
    body_len
}

/// How many bytes of the body an HTTP/2 client gets if it opens its window by `window_bytes` after each pause. Like a
/// gRPC library, it reads the socket and answers pings meanwhile.
async fn read_http2(shape: Shape, window_bytes: u32, pause: Duration) -> usize {
    let (client, _server) = connect(shape);
    let (mut reader, mut writer) = tokio::io::split(client);
    let (pongs, mut unsent_pongs) = mpsc::unbounded_channel::<Vec<u8>>();

    let writing = async {
        let get = frame(HEADERS, 5, 1, &[0x82, 0x86, 0x84, 0x01, 1, b'a']);
        let update = [0, 1].map(|stream| frame(WINDOW_UPDATE, 0, stream, &window_bytes.to_be_bytes()));
        let mut updates = tokio::time::interval(pause);
        let mut next = [PREFACE.to_vec(), frame(SETTINGS, 0, 0, &[]), get].concat();
        while writer.write_all(&next).await.is_ok() {
            next = tokio::select! {
                _ = updates.tick() => update.concat(),
                Some(pong) = unsent_pongs.recv() => pong,
            };
        }
        std::future::pending().await
    };
    let reading = async {
        let mut body_len = 0;
        let mut head = [0; 9];
        while body_len < BODY_BYTES && reader.read_exact(&mut head).await.is_ok() {
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            reader.read_exact(&mut payload).await.unwrap();
            match head[3] {
                DATA => body_len += payload.len(),
                PING => pongs.send(frame(PING, 1, 0, &payload)).unwrap(),
                _ => {}
            }
        }
        body_len
    };

    tokio::select! {
        body_len = writing => body_len,
        body_len = reading => body_len,
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_of_http1_gets_all_and_a_stopped_one_is_disconnected() {
    for shape in [Shape::OnePiece, Shape::Stream] {
        assert_eq!(read_http1(shape, Duration::from_secs(5)).await, BODY_BYTES, "{shape:?}");
        assert!(read_http1(shape, Duration::from_secs(40)).await < BUFFER_BYTES, "{shape:?}");
    }
}

/// After a fast start the client has a large buffer, and its system reopens the window only in large steps.
#[tokio::test(start_paused = true)]
async fn a_client_of_http1_that_slows_down_has_time_to_read_its_buffer_but_not_for_ever() {
    const FAST_BYTES: usize = BODY_BYTES / 4 * 3;
    for shape in [Shape::OnePiece, Shape::Stream] {
        for (pause, is_complete) in [(Duration::from_secs(45), true), (Duration::from_secs(90), false)] {
            let (mut client, _server) = connect(shape);
            client.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
            client.read_exact(&mut vec![0; FAST_BYTES]).await.unwrap();
            sleep(pause).await;
            let rest_len = client.read_to_end(&mut Vec::new()).await.unwrap();
            assert_eq!(FAST_BYTES + rest_len > BODY_BYTES, is_complete, "{shape:?} {pause:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_of_http2_gets_all_and_a_stopped_one_is_disconnected() {
    for shape in [Shape::OnePiece, Shape::Stream] {
        assert_eq!(read_http2(shape, 16 << 10, Duration::from_secs(5)).await, BODY_BYTES, "{shape:?}");
        assert!(read_http2(shape, 16 << 10, HOUR).await < BODY_BYTES, "{shape:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_of_http2_has_time_to_read_a_large_window_but_not_for_ever() {
    for shape in [Shape::OnePiece, Shape::Stream] {
        assert_eq!(read_http2(shape, 1 << 20, Duration::from_secs(80)).await, BODY_BYTES, "{shape:?}");
        assert!(read_http2(shape, 3 << 20, HOUR).await < BODY_BYTES, "{shape:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_ping_times_out_only_after_the_socket_has_stopped_taking_data() {
    let (mut client, server) = connect(Shape::OnePiece);
    let get = frame(HEADERS, 5, 1, &[0x82, 0x86, 0x84, 0x01, 1, b'a']);
    let update = [0, 1].map(|stream| frame(WINDOW_UPDATE, 0, stream, &(1_u32 << 30).to_be_bytes()));
    let request = [PREFACE.to_vec(), frame(SETTINGS, 0, 0, &[]), get, update.concat()].concat();
    client.write_all(&request).await.unwrap();

    // The client reads for four minutes and sends no pong, as if the ping were stuck behind the response.
    let mut body_len = 0;
    let mut head = [0; 9];
    while body_len < BODY_BYTES {
        sleep(Duration::from_secs(1)).await;
        client.read_exact(&mut head).await.expect("the connection stays open");
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        client.read_exact(&mut payload).await.unwrap();
        if head[3] == DATA {
            body_len += payload.len();
        }
    }

    // The client is frozen now. No write is blocked, so only the ping can close the connection this early.
    let time_max = PING_INTERVAL + PING_TIME_MAX + Duration::from_secs(1);
    timeout(time_max, server).await.expect("the ping times out").unwrap();
}
