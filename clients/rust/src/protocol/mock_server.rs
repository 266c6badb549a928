//! The other end of a connection, as a script plays it.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use vaylix_proto::Command;
use vaylix_proto::frame::{Compression, FRAME_LEN_MAX, FrameDecoder, FrameEncoder};
use vaylix_proto::request::{Request, RequestId};

/// A complete server hello frame.
pub(crate) const HELLO_NONE: &str =
    "565450320200000000234dcbd625f102000000000000001e0000800000018f0f6f758d70c9b2de2b9f1cb3c99900000000";
pub(crate) const OK: u8 = 0;
pub(crate) const ERROR: u8 = 1;

/// No test waits longer than this for anything.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// An address that refuses connections: the port is taken, and nothing listens on it.
pub(crate) struct Refusing {
    address: SocketAddr,
    _socket: Option<Socket>,
}

impl Refusing {
    pub(crate) fn start() -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        // macOS ignores a connection to a bound port instead of refusing it, so the port is released there.
        Self { address, _socket: cfg!(target_os = "linux").then_some(socket) }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

pub(crate) fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// The other end of a connection.
pub(crate) struct Peer {
    pub(crate) stream: TcpStream,
    pub(crate) input: BytesMut,
    decoder: FrameDecoder,
    encoder: FrameEncoder,
}

impl Peer {
    pub(crate) fn new(stream: TcpStream) -> Self {
        stream.set_nodelay(true).unwrap();
        Self {
            stream,
            input: BytesMut::new(),
            decoder: FrameDecoder::new(FRAME_LEN_MAX),
            encoder: FrameEncoder::new(Compression::None, usize::MAX, FRAME_LEN_MAX),
        }
    }

    pub(crate) async fn body(&mut self) -> Bytes {
        self.body_or_end().await.expect("the client hung up")
    }

    /// The next frame's body, or `None` when the client has gone.
    pub(crate) async fn body_or_end(&mut self) -> Option<Bytes> {
        loop {
            if let Some(body) = self.decoder.decode(&mut self.input).unwrap() {
                return Some(body);
            }
            if !self.stream.read_buf(&mut self.input).await.is_ok_and(|read| read > 0) {
                return None;
            }
        }
    }

    pub(crate) async fn request(&mut self) -> (RequestId, Command) {
        self.request_or_end().await.expect("the client hung up")
    }

    /// The next request, or `None` when the client has gone.
    pub(crate) async fn request_or_end(&mut self) -> Option<(RequestId, Command)> {
        let request = Request::decode(self.body_or_end().await?).unwrap();
        Some((request.id, request.command().unwrap()))
    }

    pub(crate) async fn send_hex(&mut self, hex: &str) {
        self.stream.write_all(&unhex(hex)).await.unwrap();
    }

    /// Whether the client was still there to be sent this.
    pub(crate) async fn try_send(&mut self, bytes: &[u8]) -> bool {
        self.stream.write_all(bytes).await.is_ok()
    }

    /// A response as it stands in the protocol: id, status, payload.
    pub(crate) fn frame(&mut self, id: RequestId, status: u8, payload: &[u8]) -> Vec<u8> {
        let mut out = BytesMut::new();
        self.encoder
            .encode(&mut out, |out| {
                out.extend_from_slice(&id);
                out.extend_from_slice(&[status]);
                out.extend_from_slice(payload);
                Ok(())
            })
            .unwrap();
        out.to_vec()
    }

    pub(crate) async fn respond(&mut self, id: RequestId, status: u8, payload: &[u8]) {
        let frame = self.frame(id, status, payload);
        self.stream.write_all(&frame).await.unwrap();
    }

    /// Waits until the client has gone.
    pub(crate) async fn closed(mut self) {
        while self.stream.read_buf(&mut self.input).await.is_ok_and(|read| read > 0) {}
    }
}

pub(crate) fn value(text: &[u8]) -> Vec<u8> {
    [&u32::try_from(text.len()).unwrap().to_be_bytes(), text].concat()
}

pub(crate) fn error(code: &str, name: &str, message: &str) -> Vec<u8> {
    let short = |text: &str| [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat();
    [short(code), short(name), value(message.as_bytes())].concat()
}
