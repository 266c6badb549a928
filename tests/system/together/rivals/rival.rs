//! One client of the user `shop`.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use tonic::transport::Channel;
use vaylix_proto::watch::{Push, WatchOptions};
use vaylix_proto::{Command, Opcode};
use vaylix_testkit::grpc::{channel, streaming, unary, with_authorization};
use vaylix_testkit::http::{self, Events};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::Connection;

use super::requests::Request;
use crate::clients::{Credential, exchange, finish};
use crate::nodes::Addresses;
use crate::views::Synced;

/// A user who has its share of something gets this status. That is no failure of the rival.
const TOO_MANY_REQUESTS: u16 = 429;

pub(super) struct Rival {
    addresses: Addresses,
    login: Credential,
    session: Connection,
    flags: Channel,
}

pub(super) fn log_in(address: SocketAddr, login: &Credential) -> Result<Connection> {
    let mut session = Connection::open_to_watch(address, TIMEOUT)?;
    session.call(&Command::Auth { user: login.user.into(), password: login.secret.as_str().into() })??;
    Ok(session)
}

impl Rival {
    pub(super) fn connect(addresses: Addresses, login: &Credential) -> Result<Self> {
        let session = log_in(addresses.data, login)?;
        Ok(Self { addresses, login: login.clone(), session, flags: finish(channel(addresses.flags))? })
    }

    /// Sends a request, and reads its whole answer. A refusal costs little, and would test nothing.
    pub(super) fn send(&mut self, request: &Request, must_succeed: bool) -> Result<()> {
        let bearer = format!("Bearer {}", self.login.secret);
        let headers = [("authorization", &*bearer)];
        let post = |address, verb: &str, path: &str, body: &str| {
            let response = http::request(address, verb, path, &headers, body.as_bytes())?;
            let is_expected = !must_succeed || [200, TOO_MANY_REQUESTS].contains(&response.status);
            ensure!(is_expected, "shop is refused: {}", response.text());
            Ok(())
        };
        match request {
            Request::Commands(commands) if must_succeed => {
                let refusal = exchange(&mut self.session, commands)?.err();
                ensure!(refusal.as_ref().is_none_or(|error| error.code == "SRV-012"), "shop: {refusal:?}");
                Ok(())
            }
            // Some commands change their session.
            Request::Commands(commands) => {
                exchange(&mut log_in(self.addresses.data, &self.login)?, commands).map(drop)
            }
            Request::Opcode(opcode) => self.send_opcode(*opcode),
            Request::Watch(pattern) => self.read_state(pattern),
            Request::Method(verb, path, body) => post(self.addresses.control, verb, path, body),
            Request::Events(path) => {
                let mut events = Events::open(self.addresses.control, path, &headers)?;
                if must_succeed && events.head.status != TOO_MANY_REQUESTS {
                    events.await_event("synced")?;
                }
                Ok(())
            }
            Request::Call(path, body) => post(self.addresses.etcd, "POST", &format!("/v3/{path}"), body),
            Request::Stream(path, messages, count) => self.read_stream(path, messages, *count),
            Request::Evaluation(path, body) => {
                let set = path.split('/').next().unwrap_or_default();
                let selector = format!("flagSetId={set}");
                let path = format!("/ofrep/v1/evaluate/flags{}", &path[set.len()..]);
                let headers = [headers[0], ("flagd-selector", &selector)];
                let response = http::request(self.addresses.flags, "POST", &path, &headers, body.as_bytes())?;
                ensure!(response.status == 200, "shop is refused: {}", response.text());
                Ok(())
            }
            Request::Sync(method, set) => {
                let request = Synced { selector: format!("flagSetId={set}"), ..Synced::default() };
                let first =
                    finish(first_message(&self.flags, method, with_authorization(&bearer, request)))??;
                ensure!(!first.document.is_empty(), "no flags");
                Ok(())
            }
        }
    }

    fn send_opcode(&self, opcode: Opcode) -> Result<()> {
        log_in(self.addresses.data, &self.login)?.call_opaque(opcode, &[]).map(drop)
    }

    fn read_state(&self, pattern: &str) -> Result<()> {
        let mut session = log_in(self.addresses.data, &self.login)?;
        session.call(&Command::Watch {
            pattern: pattern.into(),
            after: None,
            options: WatchOptions::default(),
        })??;
        while !matches!(session.receive_push()?.content?, Push::Synced { .. }) {}
        Ok(())
    }

    /// Sends messages on a stream of etcd's API, and reads `count` results.
    fn read_stream(&self, path: &str, messages: &str, count: usize) -> Result<()> {
        use std::io::{BufRead as _, BufReader, Write as _};
        let mut stream = http::connect(self.addresses.etcd)?;
        let results = BufReader::new(stream.try_clone()?).lines();
        let head = format!("POST /v3/{path} HTTP/1.0\r\nauthorization: {}\r\n", self.login.secret);
        std::thread::scope(|scope| {
            scope.spawn(|| write!(stream, "{head}content-length: {}\r\n\r\n{messages}", messages.len()));
            let mut results =
                results.skip_while(|line| line.as_ref().is_ok_and(|line| !line.is_empty())).skip(1);
            for _ in 0..count {
                let line = results.next().context("the stream has ended")??;
                ensure!(line.starts_with(r#"{"result""#), "shop is refused: {line}");
            }
            Ok(())
        })
    }
}

/// The answer of a call, or the first message of a stream.
async fn first_message(channel: &Channel, path: &str, request: tonic::Request<Synced>) -> Result<Synced> {
    if !path.ends_with("/SyncFlags") {
        return Ok(unary(channel, path, request).await?);
    }
    let mut stream = streaming(channel, path, request.map(tokio_stream::once)).await?;
    stream.message().await?.context("no message")
}
