//! A client of HTTP/2 that reads the heads of responses, and only the first bytes of their bodies.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Result, ensure};
use vaylix_testkit::http;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;

/// The field `:status: 200` in HPACK.
const STATUS_OK: u8 = 0x88;

/// The most requests that are sent together. The server resets an unread response after 45 s, and a busy
/// machine needs longer than that for thousands of round trips.
const BATCH_LEN_MAX: usize = 32;

pub(super) struct Unread {
    connection: TcpStream,
    headers: Vec<(&'static str, String)>,
    window_bytes: u16,
    next_stream: u32,
}

impl Unread {
    /// Opens a connection that takes `window_bytes` of each body.
    pub(super) fn open(address: SocketAddr, authorization: &str, window_bytes: u16) -> Result<Self> {
        let mut connection = http::connect(address)?;
        connection.set_nodelay(true)?;
        connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
        let [high, low] = window_bytes.to_be_bytes();
        connection.write_all(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, high, low]))?;
        let headers = vec![("authorization", authorization.to_owned())];
        Ok(Self { connection, headers, window_bytes, next_stream: 1 })
    }

    /// Adds a header to all requests.
    pub(super) fn with_header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Sends the request `VERB PATH`, and returns whether it succeeds. Then the response has filled its window.
    pub(super) fn send(&mut self, request: &str, body: &str) -> Result<bool> {
        self.write_request(request, body.as_bytes())?;
        self.await_response()
    }

    /// Returns whether the request succeeds. Then the response has filled its window.
    pub(super) fn await_response(&mut self) -> Result<bool> {
        if self.receive(HEADERS)?[0] != STATUS_OK {
            return Ok(false);
        }
        self.receive_data(self.window_bytes.into())?;
        Ok(true)
    }

    pub(super) fn write_request(&mut self, request: &str, body: &[u8]) -> Result<()> {
        let (verb, path) = request.split_once(' ').expect("a verb and a path");
        let fields = [(":method", verb), (":scheme", "http"), (":path", path), (":authority", "a")];
        let headers = self.headers.iter().map(|(name, value)| (*name, value.as_str()));
        let fields = fields.into_iter().chain(headers).filter(|(_, value)| !value.is_empty());
        let head: Vec<_> =
            fields.flat_map(|(name, value)| [vec![0], literal(name), literal(value)].concat()).collect();
        let stream = self.next_stream;
        self.next_stream += 2;
        self.connection
            .write_all(&[frame(HEADERS, 4, stream, &head), frame(DATA, 1, stream, body)].concat())?;
        Ok(())
    }

    /// Reads so many more bytes of the first response.
    pub(super) fn read_more(&mut self, len: u32) -> Result<()> {
        let updates = [0, 1].map(|stream| frame(WINDOW_UPDATE, 0, stream, &len.to_be_bytes()));
        self.connection.write_all(&updates.concat())?;
        self.receive_data(len as usize)
    }

    fn receive_data(&mut self, len: usize) -> Result<()> {
        let mut received_len = 0;
        while received_len < len {
            received_len += self.receive(DATA)?.len();
        }
        Ok(())
    }

    /// Repeats a request until it is refused. At least `count_min` must succeed.
    pub(super) fn take_share(&mut self, request: &str, body: &str, count_min: usize) -> Result<()> {
        assert_eq!(self.window_bytes, 0, "only the heads are read");
        let mut count = 0;
        loop {
            // The last ones go singly, so that requests in flight cannot cause the refusal.
            let batch_len = count_min.saturating_sub(count).clamp(1, BATCH_LEN_MAX);
            (0..batch_len).try_for_each(|_| self.write_request(request, body.as_bytes()))?;
            let heads = (0..batch_len).map(|_| self.receive(HEADERS)).collect::<Result<Vec<_>>>()?;
            let accepted = heads.iter().filter(|head| head[0] == STATUS_OK).count();
            count += accepted;
            if accepted < batch_len {
                break;
            }
        }
        ensure!(count >= count_min, "{request} is refused after {count} responses");
        Ok(())
    }

    /// The payload of the next frame of this kind.
    fn receive(&mut self, kind: u8) -> Result<Vec<u8>> {
        loop {
            let mut head = [0; 9];
            self.connection.read_exact(&mut head)?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.connection.read_exact(&mut payload)?;
            ensure!(head[3] != RESET, "the stream was reset");
            if head[3] == kind {
                return Ok(payload);
            }
        }
    }
}

/// A string of HPACK with at most 254 bytes.
fn literal(text: &str) -> Vec<u8> {
    let len = u8::try_from(text.len()).expect("a short text");
    let prefix = if len < 127 { vec![len] } else { vec![127, len - 127] };
    [&prefix, text.as_bytes()].concat()
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).expect("a small frame").to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
