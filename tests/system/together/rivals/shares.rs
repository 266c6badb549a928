//! The user `shop` takes all that it can get of something, and holds it. The user `pay` still works.
//! So do the other connections of `shop`, if it holds unread responses.

use anyhow::{Result, ensure};
use vaylix_proto::Command;
use vaylix_testkit::http::exchange_json;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{http, wait};

use super::bystander::Bystander;
use super::create_team;
use super::rival::log_in;
use super::unread::Unread;
use crate::clients::{Client, Credential, with_base64};
use crate::nodes::{Addresses, Nodes};

const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 250_000;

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
    let mut unread = Unread::open(control, &bearer, 0)?;
    unread.take_share("GET /v1/keys/shop/value", "", 64)?;
    assert_eq!(exchange_json(control, "GET", "/v1/keys/shop/value", Some(&bearer), "")?.0, 200);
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
    let mut unread = Unread::open(etcd, token, 0)?;
    unread.take_share("POST /v3/kv/range", &range, 3000)?;
    assert_eq!(exchange_json(etcd, "POST", "/v3/kv/range", Some(token), &range)?.0, 200);
    shared.pay.work()?;
    let peak = shared.nodes.servers()[0].peak_resident_bytes()?;
    // The answers have 160 MB.
    ensure!(peak < before + 120 * MIB, "{} MiB, and {} before", peak / MIB, before / MIB);
    Ok(())
}
