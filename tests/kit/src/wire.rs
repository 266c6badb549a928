//! A small blocking VTP2 client for tests that need raw bytes, threads or sockets.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use vaylix_proto::frame::{Compression, FRAME_LEN_MAX, FrameDecoder, FrameEncoder};
use vaylix_proto::hello::{Capabilities, ClientHello, ServerHello};
use vaylix_proto::opcode::Opcode;
use vaylix_proto::request::{Metadata, Request};
use vaylix_proto::response::Response;
use vaylix_proto::watch::PushFrame;
use vaylix_proto::{Command, ErrorReply, Reply, SetOptions, WriteId};

use crate::process::TIMEOUT;

/// The administrator of a server that was started without credentials.
pub const DEFAULT_LOGIN: (&str, &str) = ("vaylix", "vaylix");

/// One connection after its hello.
pub struct Connection {
    stream: TcpStream,
    encoder: FrameEncoder,
    decoder: FrameDecoder,
    input: BytesMut,
    output: BytesMut,
    sent: u128,
    received: u128,
    has_revisions: bool,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("stream", &self.stream).finish_non_exhaustive()
    }
}

impl Connection {
    /// Connects and exchanges hellos, without compression.
    ///
    /// # Errors
    /// When the server cannot be reached or rejects the connection.
    pub fn open(server: SocketAddr) -> Result<Self> {
        Self::open_within(server, TIMEOUT)
    }

    /// As [`Connection::open`], for a server that may never answer: `timeout` is the timeout for connecting and for
    /// each answer.
    ///
    /// # Errors
    /// When the server cannot be reached, rejects the connection, or does not answer in time.
    pub fn open_within(server: SocketAddr, timeout: Duration) -> Result<Self> {
        let offer = ClientHello {
            desired_compression: Compression::None,
            ..ClientHello::new("vaylix-test", env!("CARGO_PKG_VERSION"))
        };
        Self::open_with(server, &offer, timeout)
    }

    /// Connects and sends this hello, which must not request compression.
    ///
    /// # Errors
    /// As [`Connection::open`].
    pub fn open_as(server: SocketAddr, offer: &ClientHello) -> Result<Self> {
        Self::open_with(server, offer, TIMEOUT)
    }

    fn open_with(server: SocketAddr, offer: &ClientHello, timeout: Duration) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&server, timeout).context("cannot connect")?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        let mut connection = Self {
            stream,
            encoder: FrameEncoder::new(Compression::None, 0, FRAME_LEN_MAX),
            decoder: FrameDecoder::new(FRAME_LEN_MAX),
            input: BytesMut::new(),
            output: BytesMut::new(),
            sent: 0,
            received: 0,
            has_revisions: false,
        };
        connection.encoder.encode(&mut connection.output, |body| offer.encode(body))?;
        connection.flush()?;
        let body = connection.frame()?.context("closed instead of a hello")?;
        let hello = ServerHello::decode(&body)?;
        let agreement = hello.accept(offer).with_context(|| format!("rejected: {hello:?}"))?;
        connection.has_revisions = agreement.capabilities.contains(Capabilities::REVISIONS);
        Ok(connection)
    }

    /// Connects and logs in with the default credentials.
    ///
    /// # Errors
    /// As [`Connection::open`], and when the login fails.
    pub fn login(server: SocketAddr) -> Result<Self> {
        Self::login_within(server, TIMEOUT)
    }

    /// As [`Connection::login`], for a server that may never answer.
    ///
    /// # Errors
    /// As [`Connection::open_within`], and when the login fails.
    pub fn login_within(server: SocketAddr, timeout: Duration) -> Result<Self> {
        let (user, password) = DEFAULT_LOGIN;
        let mut connection = Self::open_within(server, timeout)?;
        connection.call(&Command::Auth { user: user.into(), password: password.into() })??;
        Ok(connection)
    }

    /// As [`Connection::login_within`], with the capability that `WATCH` needs.
    ///
    /// # Errors
    /// As [`Connection::login_within`].
    pub fn login_to_watch(server: SocketAddr, timeout: Duration) -> Result<Self> {
        let (user, password) = DEFAULT_LOGIN;
        let mut connection = Self::open_to_watch(server, timeout)?;
        connection.call(&Command::Auth { user: user.into(), password: password.into() })??;
        Ok(connection)
    }

    /// The same without a login.
    ///
    /// # Errors
    /// As [`Connection::open_within`].
    pub fn open_to_watch(server: SocketAddr, timeout: Duration) -> Result<Self> {
        let plain = ClientHello::new("vaylix-test", env!("CARGO_PKG_VERSION"));
        let supported_capabilities = plain.supported_capabilities.union(Capabilities::REVISIONS);
        let offer = ClientHello { desired_compression: Compression::None, supported_capabilities, ..plain };
        Self::open_with(server, &offer, timeout)
    }

    /// Receives the next frame of a watch, when no response is due.
    ///
    /// # Errors
    /// When the connection is lost, or what arrives is no such frame.
    pub fn receive_push(&mut self) -> Result<PushFrame> {
        let body = self.frame()?.context("closed instead of a frame")?;
        Ok(PushFrame::decode(&body)?)
    }

    /// Another handle to the socket, for everything that this client does not support.
    ///
    /// # Errors
    /// When the system has no free file descriptor.
    pub fn socket(&self) -> Result<TcpStream> {
        Ok(self.stream.try_clone()?)
    }

    /// Adds a request to the output buffer.
    ///
    /// # Errors
    /// When it does not fit in a frame.
    pub fn send(&mut self, command: &Command) -> Result<()> {
        self.sent += 1;
        let id = self.sent.to_be_bytes();
        self.encoder
            .encode(&mut self.output, |body| Request::encode(id, &Metadata::default(), command, body))?;
        Ok(())
    }

    /// Sends a request with this metadata, and returns its response.
    ///
    /// # Errors
    /// As [`Connection::receive`].
    pub fn call_with(&mut self, metadata: &Metadata, command: &Command) -> Result<Result<Reply, ErrorReply>> {
        self.sent += 1;
        let id = self.sent.to_be_bytes();
        self.encoder.encode(&mut self.output, |body| Request::encode(id, metadata, command, body))?;
        self.flush()?;
        self.receive(command)
    }

    /// Sends a numbered write, and returns its response. The hello must have offered `REVISIONS`.
    ///
    /// # Errors
    /// As [`Connection::receive`].
    pub fn call_numbered(&mut self, write: WriteId, command: &Command) -> Result<Result<Reply, ErrorReply>> {
        self.sent += 1;
        let id = self.sent.to_be_bytes();
        self.encoder.encode(&mut self.output, |body| {
            Request::encode_write(id, &Metadata::default(), write, command, body)
        })?;
        self.flush()?;
        self.receive(command)
    }

    /// Sends a request with any opcode and payload, and returns its response.
    ///
    /// # Errors
    /// When the connection is lost or the response cannot be decoded.
    pub fn call_opaque(&mut self, opcode: Opcode, payload: &[u8]) -> Result<Response> {
        self.sent += 1;
        let id = self.sent.to_be_bytes();
        self.encoder.encode(&mut self.output, |body| {
            Request::encode_opaque(id, &Metadata::default(), opcode, payload, body);
            Ok(())
        })?;
        self.flush()?;
        self.received += 1;
        let body = self.frame()?.context("closed instead of a response")?;
        Ok(Response::decode(body)?)
    }

    /// Sends the requests in the output buffer.
    ///
    /// # Errors
    /// When the connection is lost.
    pub fn flush(&mut self) -> Result<()> {
        self.stream.write_all(&self.output)?;
        self.output.clear();
        Ok(())
    }

    /// Receives the next response, in request order, decoded as the answer to `command` outside a transaction.
    ///
    /// # Errors
    /// When the connection is lost, or the response cannot be decoded or belongs to another request.
    pub fn receive(&mut self, command: &Command) -> Result<Result<Reply, ErrorReply>> {
        let body = self.frame()?.context("closed instead of a response")?;
        let response = if self.has_revisions {
            Response::decode_with_revision(body)?.0
        } else {
            Response::decode(body)?
        };
        self.received += 1;
        ensure!(response.id == self.received.to_be_bytes(), "a response to another request");
        Ok(response.reply(command.reply_shape(false))?)
    }

    /// Sends a request, and returns its response.
    ///
    /// # Errors
    /// As [`Connection::receive`].
    pub fn call(&mut self, command: &Command) -> Result<Result<Reply, ErrorReply>> {
        self.send(command)?;
        self.flush()?;
        self.receive(command)
    }

    /// Sends a command of an open transaction.
    ///
    /// # Errors
    /// As [`Connection::receive`], and when the server refuses the command.
    pub fn call_queued(&mut self, command: &Command) -> Result<()> {
        self.send(command)?;
        self.flush()?;
        // A queued command is answered with a text, as PING is.
        self.receive(&Command::Ping { message: None })??;
        Ok(())
    }

    fn frame(&mut self) -> Result<Option<Bytes>> {
        let mut chunk = [0; 16 * 1024];
        loop {
            if let Some(body) = self.decoder.decode(&mut self.input)? {
                return Ok(Some(body));
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => return Ok(None),
                Ok(read) => self.input.extend_from_slice(&chunk[..read]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error).context("cannot read"),
            }
        }
    }

    /// Sends a command whose answer consists of named texts, such as `INFO`.
    ///
    /// # Errors
    /// As [`Connection::call`], and when the server refuses the command or answers something else.
    pub fn entries(&mut self, command: &Command) -> Result<BTreeMap<String, String>> {
        let Reply::Entries(entries) = self.call(command)?? else { anyhow::bail!("no entries") };
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec());
        entries.iter().map(|entry| Ok((entry.name.to_string(), text(&entry.value)?))).collect()
    }
}

/// A plain SET.
#[must_use]
pub fn set_command(key: &str, value: impl Into<Bytes>) -> Command {
    Command::Set { key: key.into(), value: value.into(), options: SetOptions::default() }
}

/// Stores `value` under `key` as the default administrator.
///
/// # Errors
/// When the server cannot be reached or returns an error.
pub fn set(server: SocketAddr, key: &str, value: &[u8]) -> Result<()> {
    match Connection::login(server)?.call(&set_command(key, value.to_vec()))?? {
        Reply::Ok => Ok(()),
        other => bail!("SET answered {other:?}"),
    }
}

/// Bytes from hexadecimal digits.
///
/// # Errors
/// When the text is not an even number of digits.
pub fn unhex(text: &str) -> Result<Vec<u8>> {
    ensure!(text.is_ascii() && text.len().is_multiple_of(2), "not hexadecimal: {text}");
    (0..text.len()).step_by(2).map(|at| Ok(u8::from_str_radix(&text[at..at + 2], 16)?)).collect()
}
