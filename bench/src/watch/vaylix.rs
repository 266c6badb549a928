//! Watches and writes over VTP2.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use vaylix_proto::frame::{Compression, FRAME_LEN_MAX, FrameDecoder, FrameEncoder};
use vaylix_proto::hello::{Capabilities, ClientHello, ServerHello};
use vaylix_proto::request::{Metadata, Request};
use vaylix_proto::response::{Response, Status};
use vaylix_proto::watch::{Push, PushFrame, WatchOptions, is_push};
use vaylix_proto::{Command, SetOptions};

use crate::{Options, Times, key, prefix, value, wait_until_due};

/// Sessions that connect at once: each login costs the server a hash until it knows the password.
const ARRIVALS: usize = 64;

struct Connection {
    stream: TcpStream,
    decoder: FrameDecoder,
    encoder: FrameEncoder,
    input: BytesMut,
    output: BytesMut,
    sent: u128,
}

impl Connection {
    async fn open(server: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        let mut connection = Self {
            stream,
            decoder: FrameDecoder::new(FRAME_LEN_MAX),
            encoder: FrameEncoder::new(Compression::None, 0, FRAME_LEN_MAX),
            input: BytesMut::new(),
            output: BytesMut::new(),
            sent: 0,
        };
        let plain = ClientHello::new("vaylix-bench-watch", env!("CARGO_PKG_VERSION"));
        let supported_capabilities = plain.supported_capabilities.union(Capabilities::REVISIONS);
        let offer = ClientHello { desired_compression: Compression::None, supported_capabilities, ..plain };
        connection.encoder.encode(&mut connection.output, |body| offer.encode(body))?;
        connection.flush().await?;
        let hello = connection.frame().await?;
        ServerHello::decode(&hello)?.accept(&offer).context("rejected")?;
        let login = Command::Auth { user: "vaylix".into(), password: "vaylix".into() };
        connection.send(&login)?;
        connection.flush().await?;
        connection.answered().await?;
        Ok(connection)
    }

    fn send(&mut self, command: &Command) -> Result<()> {
        self.sent += 1;
        let id = self.sent.to_be_bytes();
        let metadata = Metadata::default();
        self.encoder.encode(&mut self.output, |body| Request::encode(id, &metadata, command, body))?;
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        self.stream.write_all(&self.output).await?;
        self.output.clear();
        Ok(())
    }

    async fn frame(&mut self) -> Result<Bytes> {
        loop {
            if let Some(body) = self.decoder.decode(&mut self.input)? {
                return Ok(body);
            }
            self.input.reserve(1024);
            ensure!(self.stream.read_buf(&mut self.input).await? > 0, "the server has closed the connection");
        }
    }

    /// Waits for the next answer, which must be no error.
    async fn answered(&mut self) -> Result<()> {
        let body = self.frame().await?;
        let (response, _) = Response::decode_with_revision(body)?;
        ensure!(response.status != Status::Error, "refused: {:?}", response.payload);
        Ok(())
    }
}

pub(crate) async fn watch(options: &Options, servers: &[SocketAddr], times: &Arc<Times>) -> Result<()> {
    let sessions: Vec<u64> = (0..u64::from(options.sessions)).collect();
    for some in sessions.chunks(ARRIVALS) {
        let opened = some.iter().map(|session| {
            let server = servers[usize::try_from(*session).unwrap_or(0) % servers.len()];
            tokio::spawn(open_session(server, *session, u64::from(options.watches)))
        });
        for connection in opened.collect::<Vec<_>>() {
            let connection = connection.await??;
            tokio::spawn(follow(connection, Arc::clone(times)));
        }
    }
    Ok(())
}

async fn open_session(server: SocketAddr, session: u64, watches: u64) -> Result<Connection> {
    let mut connection = Connection::open(server).await?;
    let watch_options = WatchOptions { skip_state: true, ..WatchOptions::default() };
    for watch in 0..watches {
        let pattern = format!("{}*", prefix(session, watch)).into();
        connection.send(&Command::Watch { pattern, after: None, options: watch_options })?;
    }
    connection.flush().await?;
    for _ in 0..watches {
        connection.answered().await?;
    }
    Ok(connection)
}

async fn follow(mut connection: Connection, times: Arc<Times>) {
    // The end of the connection shows in the changes that are missing.
    while let Ok(body) = connection.frame().await {
        let Ok(PushFrame { content: Ok(Push::Changes { changes, .. }), .. }) = PushFrame::decode(&body)
        else {
            continue;
        };
        for change in changes {
            if let Some(value) = change.entry.and_then(|entry| entry.value) {
                times.arrived(&value);
            }
        }
    }
}

pub(crate) async fn write(
    options: &Options,
    writes: impl Iterator<Item = usize>,
    begun: Instant,
    times: &Times,
) -> Result<()> {
    let mut connection = Connection::open(options.leader).await?;
    for write in writes {
        wait_until_due(options, write, begun).await;
        let (key, value) = (key(options, write).into(), value(options, write).into());
        times.record(&times.sent, write);
        connection.send(&Command::Set { key, value, options: SetOptions::default() })?;
        connection.flush().await?;
        let body = connection.frame().await?;
        times.record(&times.acknowledged, write);
        if is_push(&body) || Response::decode_with_revision(body)?.0.status == Status::Error {
            bail!("a write was refused");
        }
    }
    Ok(())
}
