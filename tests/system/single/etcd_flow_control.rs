//! HTTP/2 flow control on the etcd listener. Most tests write their own frames, because tonic merges small messages.

use std::io::{BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use prost::Message;
use tokio::task::JoinSet;
use tonic::{Code, Request};
use vaylix_etcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use vaylix_etcd_proto::etcdserverpb::{
    Compare, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, TxnRequest, TxnResponse,
};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::{Server, grpc};

use crate::etcd_limits::{grant, start};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const FRAME_BYTES_MAX: usize = 16 * 1024;
const GRPC_PREFIX_BYTES: usize = 5;

/// A connection with one gRPC call, on stream 1.
struct Call {
    socket: BufReader<TcpStream>,
    unsent: Vec<u8>,
    /// What the client may still send on the connection, and on the stream.
    windows: [usize; 2],
    received: Vec<u8>,
    /// When the last frame other than a ping arrived. Pings keep the socket's timeout from detecting a hang.
    progress_at: Instant,
}

impl Call {
    fn open(address: SocketAddr, path: &str) -> Self {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        let unsent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let mut call = Self {
            socket: BufReader::new(socket),
            unsent,
            windows: [65_535, 0],
            received: Vec::new(),
            progress_at: Instant::now(),
        };
        let own_window = (1_u32 << 30).to_be_bytes();
        call.queue(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &own_window].concat());
        call.queue(WINDOW_UPDATE, 0, 0, &own_window);
        while call.exchange() != WINDOW_UPDATE {}
        let mut head = Vec::new();
        for field in [
            [":method", "POST"],
            [":scheme", "http"],
            [":authority", "localhost"],
            [":path", path],
            ["content-type", "application/grpc"],
        ] {
            // An HPACK literal without indexing.
            head.push(0);
            for text in field {
                head.push(text.len().try_into().unwrap());
                head.extend(text.bytes());
            }
        }
        call.queue(HEADERS, END_HEADERS, 1, &head);
        call
    }

    /// Queues a DATA frame, once both windows have room for it.
    fn send(&mut self, data: &[u8]) {
        while self.windows.iter().any(|window| *window < data.len()) {
            self.exchange();
        }
        self.windows = self.windows.map(|window| window - data.len());
        self.queue(DATA, 0, 1, data);
    }

    /// Waits for `count` equal responses, and returns the last.
    fn receive<T: Message + Default>(&mut self, count: usize) -> T {
        while self.received.len() < GRPC_PREFIX_BYTES {
            self.exchange();
        }
        let len = number(&self.received[1..GRPC_PREFIX_BYTES]);
        let end = count * (GRPC_PREFIX_BYTES + len);
        while self.received.len() < end {
            self.exchange();
        }
        T::decode(&self.received[end - len..end]).unwrap()
    }

    fn queue(&mut self, kind: u8, flags: u8, stream: u8, payload: &[u8]) {
        self.unsent.extend(&u32::try_from(payload.len()).unwrap().to_be_bytes()[1..]);
        self.unsent.extend([kind, flags, 0, 0, 0, stream]);
        self.unsent.extend(payload);
    }

    /// Writes the queued frames, handles one frame from the server, and returns its type.
    fn exchange(&mut self) -> u8 {
        self.socket.get_mut().write_all(&std::mem::take(&mut self.unsent)).unwrap();
        let mut head = [0; 9];
        self.socket.read_exact(&mut head).unwrap();
        let mut payload = vec![0; number(&head[..3])];
        self.socket.read_exact(&mut payload).unwrap();
        let [_, _, _, kind, flags, ..] = head;
        assert!(
            ![RST_STREAM, GOAWAY].contains(&kind),
            "the server ended the call: {}",
            payload.escape_ascii()
        );
        if kind != PING {
            self.progress_at = Instant::now();
        }
        assert!(self.progress_at.elapsed() < TIMEOUT, "the call hangs");
        match kind {
            DATA => self.received.extend(payload),
            SETTINGS if flags != ACK => {
                let window = payload.chunks(6).find_map(|setting| setting.strip_prefix(&INITIAL_WINDOW_SIZE));
                self.windows[1] = number(window.unwrap());
                self.queue(SETTINGS, ACK, 0, &[]);
            }
            PING => self.queue(PING, ACK, 0, &payload),
            WINDOW_UPDATE => self.windows[number(&head[5..])] += number(&payload),
            _ => {}
        }
        kind
    }
}

fn number(big_endian: &[u8]) -> usize {
    big_endian.iter().fold(0, |sum, byte| sum * 256 + usize::from(*byte))
}

fn with_prefix(message: &impl Message) -> Vec<u8> {
    let len = u32::try_from(message.encoded_len()).unwrap();
    [&[0][..], &len.to_be_bytes(), &message.encode_to_vec()].concat()
}

#[test]
fn a_large_put_needs_six_windows_at_most() {
    let (_server, address) = start(&[]);
    let mut call = Call::open(address, "/etcdserverpb.KV/Put");
    let put = PutRequest { key: "k".into(), value: vec![0; 1_500_000].into(), ..PutRequest::default() };
    let request = with_prefix(&put);
    assert!(call.windows.iter().all(|window| request.len() <= 6 * window), "{:?}", call.windows);
    request.chunks(FRAME_BYTES_MAX).for_each(|piece| call.send(piece));
    assert!(call.receive::<PutResponse>(1).header.is_some());
}

/// Go's client sends each renewal in its own frame. The smallest lease ID puts the most frames into a window.
#[test]
fn fifty_thousand_simultaneous_renewals_are_answered() {
    const COUNT: usize = 50_000;
    let (_server, address) = start(&[]);
    let renewal = with_prefix(&LeaseKeepAliveRequest { id: grant(address, 1) });
    let mut call = Call::open(address, "/etcdserverpb.Lease/LeaseKeepAlive");
    (0..COUNT).for_each(|_| call.send(&renewal));
    assert_eq!(call.receive::<LeaseKeepAliveResponse>(COUNT).ttl, 3600);
}

/// The server reopens a window only for data that has left its buffer.
#[test]
fn a_call_without_a_login_keeps_no_surplus_data_in_memory() {
    let server = Server::start(&["--etcd-port", "0"]).unwrap();
    let mut call = Call::open(server.etcd_address(), "/grpc.health.v1.Health/Watch");
    call.send(&with_prefix(&()));
    for _ in 0..3 * call.windows[1] / FRAME_BYTES_MAX {
        call.send(&[0; FRAME_BYTES_MAX]);
    }
    call.receive::<()>(1);
}

/// Sends `count` requests of 600 kB at once on one connection, which has room for 55 of them. Returns how many
/// succeed. They write nothing, so the memory limit refuses none.
async fn burst(count: usize) -> usize {
    let (_server, address) = start(&["--memory-limit-bytes", "512MiB"]);
    let channel = grpc::channel(address).await;
    let compare = Compare {
        key: "k".into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(vec![0; 600_000].into())),
        ..Compare::default()
    };

    let mut calls = JoinSet::new();
    for _ in 0..count {
        let channel = channel.clone();
        let request = Request::new(TxnRequest { compare: vec![compare.clone()], ..TxnRequest::default() });
        calls.spawn(
            async move { grpc::unary::<TxnResponse>(&channel, "/etcdserverpb.KV/Txn", request).await },
        );
    }
    let results = tokio::time::timeout(TIMEOUT, calls.join_all()).await.expect("the connection hangs");

    for status in results.iter().filter_map(|result| result.as_ref().err()) {
        assert_eq!(
            (status.code(), status.message()),
            (Code::ResourceExhausted, "etcdserver: too many requests")
        );
    }
    results.iter().flatten().count()
}

#[tokio::test]
async fn large_requests_that_fit_into_memory_and_window_all_succeed() {
    assert_eq!(burst(125).await, 125);
}

#[tokio::test]
async fn excess_large_requests_are_refused_without_blocking_the_others() {
    let succeeded = burst(400).await;
    assert!(succeeded >= 125, "{succeeded}");
}
