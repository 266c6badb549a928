//! The user `shop` takes all that it can get of something, and holds it. The user `pay` still works.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::http::exchange_json;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{http, wait};

use super::bystander::Bystander;
use super::create_team;
use super::rival::log_in;
use crate::clients::{Client, Credential, with_base64};
use crate::nodes::{Addresses, Nodes};

const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 250_000;

/// Lets the server take a request before the next probe, and keeps the number of connections low.
const PROBE_PAUSE: Duration = Duration::from_millis(250);

struct Shared {
    nodes: Nodes,
    addresses: Addresses,
    shop: Credential,
    pay: Bystander,
}

impl Shared {
    fn start(options: &[&str]) -> Result<Self> {
        let nodes = Nodes::start_plain(1, options)?;
        let mut admin = Client::connect(&nodes, 0)?;
        admin.command(set_command("shop/value", vec![b'v'; VALUE_BYTES]))?;
        let addresses = admin.addresses;
        let pay = Bystander::prepare(&mut admin, addresses)?;
        Ok(Self { nodes, addresses, shop: create_team(&mut admin, "shop")?, pay })
    }

    fn session(&self) -> Result<Connection> {
        log_in(self.addresses.data, &self.shop)
    }
}

#[test]
fn a_user_with_all_sessions_keeps_out_neither_another_user_nor_an_administrator() -> Result<()> {
    let mut shared = Shared::start(&["--max-connections", "8"])?;
    // The session that has prepared the server may not have ended yet.
    let sessions = (0..8).map(|_| wait::within("a session", TIMEOUT, || shared.session().ok()));
    let mut sessions = sessions.collect::<Result<Vec<_>>>()?;
    let refusal = format!("{:#}", shared.session().expect_err("shop has all sessions"));
    ensure!(refusal.contains("SRV-012") && refusal.contains("max_connections is 8"), "{refusal}");

    let _administrator = Connection::login(shared.addresses.data)?;
    shared.pay.work()?;
    let is_open = |session: &mut Connection| session.call(&Command::Ping { message: None }).is_ok();
    assert_eq!(
        sessions.iter_mut().map(is_open).collect::<Vec<_>>(),
        [true, true, true, true, true, true, false, false]
    );
    Ok(())
}

#[test]
fn unread_answers_of_many_sessions_take_only_the_room_of_their_user() -> Result<()> {
    const SESSIONS: u64 = 100;
    let mut shared = Shared::start(&["--memory-limit-bytes", "512MiB"])?;
    let before = shared.nodes.servers()[0].resident_bytes()?;
    let read = Command::MGet { keys: vec!["shop/value".into(); 32] };
    let mut sessions = (0..SESSIONS).map(|_| shared.session()).collect::<Result<Vec<_>>>()?;
    for session in &mut sessions {
        session.send(&read)?;
        session.flush()?;
    }
    // A client that reads gets its answer, because the server closes sessions that do not.
    let Reply::Strings(values) = sessions[12].receive(&read)?? else { anyhow::bail!("no values") };
    assert_eq!(values.len(), 32);
    shared.pay.work()?;
    let peak = shared.nodes.servers()[0].peak_resident_bytes()?;
    // The answers have 800 MB, and the room has 64 MiB.
    ensure!(peak < before + 200 * MIB, "{} MiB, and {} before", peak / MIB, before / MIB);
    Ok(())
}

#[test]
fn open_transactions_take_only_the_room_of_their_user() -> Result<()> {
    let mut shared = Shared::start(&["--memory-limit-bytes", "512MiB"])?;
    let write = set_command("shop/value", vec![b'v'; VALUE_BYTES]);
    let fill = || {
        let mut session = shared.session()?;
        session.call(&Command::Multi)??;
        (0..120).try_for_each(|_| session.call_queued(&write)).map(|()| session)
    };
    let mut open = [fill()?, fill()?];
    let refusal = format!("{:#}", fill().expect_err("90 MB do not fit into 64 MiB"));
    ensure!(refusal.contains("SRV-012") && refusal.contains("open transactions"), "{refusal}");
    open[0].call(&Command::Discard)??;
    let _next = fill()?;
    shared.pay.work().map(drop)
}

#[test]
fn unread_answers_of_the_control_plane_take_only_the_permits_of_their_user() -> Result<()> {
    let mut shared = Shared::start(&[])?;
    let control = shared.addresses.control;
    let bearer = format!("Bearer {}", shared.shop.secret);
    let send = |count| send_unread(control, &bearer, "GET /v1/keys/shop/value", "", count);
    let probe = || exchange_json(control, "GET", "/v1/whoami", Some(&bearer), "").map(|(status, _)| status);
    let _unread = take_share(100, send, probe)?;
    shared.pay.work()?;
    let administrator = http::basic("vaylix", "vaylix");
    assert_eq!(exchange_json(control, "GET", "/v1/whoami", Some(&administrator), "")?.0, 200);
    Ok(())
}

#[test]
fn many_unread_answers_of_middle_size_take_only_the_room_of_their_user() -> Result<()> {
    let mut shared = Shared::start(&["--memory-limit-bytes", "256MiB"])?;
    shared.session()?.call(&set_command("shop/middle", vec![b'v'; 40_000]))??;
    let before = shared.nodes.servers()[0].resident_bytes()?;
    let etcd = shared.addresses.etcd;
    let token = &shared.shop.secret;
    let range = with_base64(r#"{"key":<shop/middle>}"#);
    let send = |count| send_unread(etcd, token, "POST /v3/kv/range", &range, count);
    let probe =
        || exchange_json(etcd, "POST", "/v3/lease/leases", Some(token), "{}").map(|(status, _)| status);
    let _unread = take_share(4000, send, probe)?;
    shared.pay.work()?;
    let peak = shared.nodes.servers()[0].peak_resident_bytes()?;
    // The answers have 210 MB.
    ensure!(peak < before + 120 * MIB, "{} MiB, and {} before", peak / MIB, before / MIB);
    Ok(())
}

/// Sends `count` unread requests, and waits until the server refuses a probe of the same user.
///
/// A probe holds a permit too, so the server may refuse an unread request that would have taken the last one.
/// One more is therefore sent after each probe that passed.
fn take_share(
    count: u32,
    send: impl Fn(u32) -> Result<TcpStream>,
    probe: impl Fn() -> Result<u16>,
) -> Result<Vec<TcpStream>> {
    let mut unread = vec![send(count)?];
    wait::within("shop has its share", TIMEOUT, || {
        if probe().ok()? == 429 {
            return Some(());
        }
        unread.extend(send(1).ok());
        std::thread::sleep(PROBE_PAUSE);
        None
    })?;
    Ok(unread)
}

/// Sends `count` requests `VERB PATH` on a connection of HTTP/2 with a window of 0: it reads no answer.
fn send_unread(address: SocketAddr, login: &str, request: &str, body: &str, count: u32) -> Result<TcpStream> {
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let len = u32::try_from(payload.len()).expect("a small frame").to_be_bytes();
        [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    let literal = |text: &str| [&[u8::try_from(text.len()).expect("a short text")], text.as_bytes()].concat();
    let (verb, path) = request.split_once(' ').expect("a verb and a path");
    let fields = [
        (":method", verb),
        (":scheme", "http"),
        (":path", path),
        (":authority", "a"),
        ("authorization", login),
    ];
    let head = fields.map(|(name, value)| [vec![0], literal(name), literal(value)].concat()).concat();
    let mut connection = http::connect(address)?;
    connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
    connection.write_all(&frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]))?;
    for stream in (0..count).map(|number| 2 * number + 1) {
        connection.write_all(&[frame(1, 4, stream, &head), frame(0, 1, stream, body.as_bytes())].concat())?;
    }
    Ok(connection)
}
