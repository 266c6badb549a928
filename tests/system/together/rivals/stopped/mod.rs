//! Each request of the [table] goes to readers that stop. The longest responses together exceed the memory limit, and
//! yet the node stays within it. Meanwhile it serves another user, and the other clients of the same user.

mod table;

use std::io::Read as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::json;
use vaylix_proto::{Command, RangeOutput, Reply, Text};
use vaylix_testkit::http::exchange_json;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Server, wait};

use self::table::{Length, Request, Row};
use super::bystander::Bystander;
use super::operate;
use super::rival::log_in;
use super::unread::Unread;
use crate::clients::{Client, Credential, parse_commands, with_base64};
use crate::nodes::{Addresses, Nodes};

const MEMORY_LIMIT_BYTES: u64 = 192 << 20;

/// A read copies values of this size, so a response with all these keys owns 4.5 MB.
const SMALL_KEYS: usize = 5000;
const SMALL_BYTES: usize = 900;
const LARGE_BYTES: usize = 250_000;

/// The first reader of a long response takes this much, which shows that the request has succeeded.
const READ_BYTES: u16 = 50_000;

/// The keys that other clients list meanwhile. They are too many for a page without room.
const LISTED_PREFIX: &str = "small/00";
const LISTED_KEYS: usize = 100;

#[test]
fn stopped_readers_of_the_data_plane() -> Result<()> {
    let mut node = Node::start()?;
    node.check(node.addresses.data, &table::data_plane(), 48)
}

#[test]
fn stopped_readers_of_the_control_plane() -> Result<()> {
    let mut node = Node::start()?;
    operate(&mut node.admin, r#"POST /v1/backups {"name":"all.json"}"#)?;
    // A user can have 64 requests in progress, and downloads that wait for their turn count.
    node.check(node.addresses.control, &table::control_plane(), 60)
}

#[test]
fn stopped_readers_of_the_etcd_api() -> Result<()> {
    let mut node = Node::start()?;
    write_small_keys(&mut node.admin, "gone")?;
    let deletion = r#"kv/deleterange {"key":<gone/>,"range_end":<gone0>}"#;
    let deleted = node.admin.call(&node.login, deletion)?.content;
    let revision = deleted["header"]["revision"].as_str().context("no revision")?.parse()?;
    node.check(node.addresses.etcd, &table::etcd(revision), 40)
}

#[test]
fn stopped_readers_of_flags() -> Result<()> {
    let mut node = Node::start()?;
    operate(&mut node.admin, r#"POST /v1/prefixes {"prefix":"flags/","flags":"long"}"#)?;
    let flag =
        json!({ "state": "ENABLED", "variants": { "v": "v".repeat(LARGE_BYTES) }, "defaultVariant": "v" });
    for number in 0..12 {
        node.admin.command(set_command(&format!("flags/f{number}"), flag.to_string()))?;
    }
    node.check(node.addresses.flags, &table::flags(), 64)
}

struct Node {
    nodes: Nodes,
    addresses: Addresses,
    admin: Client,
    /// An API token of the administrator, who may send every request.
    login: Credential,
    pay: Bystander,
}

enum Reader {
    Session(Connection),
    Stream(Unread),
}

impl Node {
    fn start() -> Result<Self> {
        let nodes = Nodes::start_plain(1, &["--memory-limit-bytes", &MEMORY_LIMIT_BYTES.to_string()])?;
        let mut admin = Client::connect(&nodes, 0)?;
        let addresses = admin.addresses;
        let pay = Bystander::prepare(&mut admin, addresses)?;
        write_small_keys(&mut admin, "small")?;
        admin.command(set_command("large", vec![b'v'; LARGE_BYTES]))?;

        let user = Credential::of_admin().user;
        let created = operate(&mut admin, &format!(r#"POST /v1/tokens {{"user":"{user}"}}"#))?;
        let secret = created["token"].as_str().context("no token")?.to_owned();
        Ok(Self { nodes, addresses, admin, login: Credential { user, secret }, pay })
    }

    fn server(&self) -> &Server {
        &self.nodes.servers()[0]
    }

    fn check(&mut self, listener: SocketAddr, rows: &[Row], reader_count: usize) -> Result<()> {
        for row in rows.iter().filter(|row| row.length == Length::Megabytes) {
            self.check_crowd(listener, row, reader_count).context(row.name)?;
        }

        let mut readers = Vec::new();
        for row in rows {
            match row.length {
                Length::Megabytes => {}
                Length::Long => readers.push(self.begin_to_read(listener, row).context(row.name)?),
                Length::Short => readers.push(self.ask(listener, row)?),
            }
        }
        self.check_node()
    }

    /// A reader that has taken the beginning of a long response.
    fn begin_to_read(&self, listener: SocketAddr, row: &Row) -> Result<Reader> {
        let mut reader = self.ask(listener, row)?;
        match &mut reader {
            Reader::Session(session) => session.socket()?.read_exact(&mut vec![0; READ_BYTES.into()])?,
            Reader::Stream(stream) => ensure!(stream.await_response()?, "the request is refused"),
        }
        Ok(reader)
    }

    fn check_crowd(&mut self, listener: SocketAddr, row: &Row, reader_count: usize) -> Result<()> {
        let first = self.begin_to_read(listener, row)?;
        let others = (1..reader_count).map(|_| self.ask(listener, row)).collect::<Result<Vec<_>>>()?;
        self.check_node()?;

        drop((first, others));
        self.await_rest()?;
        let mut session = log_in(self.addresses.data, &self.login)?;
        wait::within("a whole page, once the room is released", TIMEOUT, || {
            read_page(&mut session, "small/0*", None).ok().filter(|(_, next)| next.is_none())
        })?;
        Ok(())
    }

    /// Sends a request on a new connection.
    fn ask(&self, listener: SocketAddr, row: &Row) -> Result<Reader> {
        let open = || {
            let stream = Unread::open(listener, &self.bearer(), READ_BYTES)?;
            anyhow::Ok(stream.with_header("flagd-selector", "long"))
        };
        match &row.request {
            Request::Commands(text) => {
                let mut session = log_in(listener, &self.login)?;
                parse_commands(text)?.iter().try_for_each(|command| session.send(command))?;
                session.flush()?;
                Ok(Reader::Session(session))
            }
            Request::Json(request, body) => {
                let mut stream = open()?;
                stream.write_request(request, body.as_bytes())?;
                Ok(Reader::Stream(stream))
            }
            Request::Grpc(path, message) => {
                let mut stream = open()?.with_header("content-type", "application/grpc");
                let body = [&[0], &u32::try_from(message.len())?.to_be_bytes()[..], message].concat();
                stream.write_request(&format!("POST {path}"), &body)?;
                Ok(Reader::Stream(stream))
            }
        }
    }

    fn check_node(&mut self) -> Result<()> {
        self.await_rest()?;
        let peak = self.server().peak_resident_bytes()?;
        ensure!(peak < MEMORY_LIMIT_BYTES, "the node has taken {} MiB", peak >> 20);
        self.pay.work()?;
        self.read_as_same_user()
    }

    /// Waits until the node has done what it can for the readers. A request that waits for room gives no sign.
    fn await_rest(&self) -> Result<()> {
        const INTERVAL: Duration = Duration::from_millis(60);
        wait::within("an idle node", TIMEOUT, || {
            let before = self.server().processor_time().ok()?;
            std::thread::sleep(INTERVAL);
            (self.server().processor_time().ok()? <= before + INTERVAL / 6).then_some(())
        })
    }

    /// A large value and an etcd listing are whole. Pages may be short, but lead to all keys.
    fn read_as_same_user(&self) -> Result<()> {
        let mut session = log_in(self.addresses.data, &self.login)?;
        let value = session.call(&Command::Get { key: "large".into() })??;
        ensure!(value == Reply::Value(vec![b'v'; LARGE_BYTES].into()), "the large value differs");

        let pattern = format!("{LISTED_PREFIX}*");
        let (mut count, mut next) = read_page(&mut session, &pattern, None)?;
        while next.is_some() {
            let (more, after) = read_page(&mut session, &pattern, next)?;
            count += more;
            next = after;
        }
        ensure!(count == LISTED_KEYS, "RANGE has {count} keys");

        let bearer = self.bearer();
        let mut count = 0;
        let mut token = String::new();
        while count == 0 || !token.is_empty() {
            let path = format!("/v1/keys?prefix={LISTED_PREFIX}&values&pageToken={token}");
            let (_, page) = exchange_json(self.addresses.control, "GET", &path, Some(&bearer), "")?;
            let keys = page["keys"].as_array().filter(|keys| !keys.is_empty());
            count += keys.with_context(|| format!("the control plane lists no key: {page}"))?.len();
            token = page["nextToken"].as_str().unwrap_or_default().replace('=', "%3D");
        }
        ensure!(count == LISTED_KEYS, "the control plane lists {count} keys");

        let range = with_base64(&format!(r#"{{"key":<{LISTED_PREFIX}>,"range_end":<{LISTED_PREFIX}~>}}"#));
        let (status, listed) =
            exchange_json(self.addresses.etcd, "POST", "/v3/kv/range", Some(&bearer), &range)?;
        let count = listed["kvs"].as_array().map(Vec::len);
        ensure!(count == Some(LISTED_KEYS), "etcd's API lists {count:?} keys, with status {status}");
        Ok(())
    }

    fn bearer(&self) -> String {
        format!("Bearer {}", self.login.secret)
    }
}

fn write_small_keys(admin: &mut Client, folder: &str) -> Result<()> {
    let pair = |number| (format!("{folder}/{number:04}").into(), vec![b'v'; SMALL_BYTES].into());
    let pairs: Vec<_> = (0..SMALL_KEYS).map(pair).collect();
    pairs.chunks(250).try_for_each(|pairs| admin.command(Command::MSet { pairs: pairs.to_vec() }).map(drop))
}

/// The number of keys in a page of `RANGE`, and the key after which the next one begins.
fn read_page(session: &mut Connection, pattern: &str, after: Option<Text>) -> Result<(usize, Option<Text>)> {
    let range = Command::Range { pattern: pattern.into(), output: RangeOutput::Entries, after, limit: 0 };
    let Reply::Strings(slots) = session.call(&range)?? else { bail!("no page") };
    let [_revision, next, entries @ ..] = &slots[..] else { bail!("no page") };
    ensure!(!entries.is_empty(), "a page has no key");
    let next = next.as_deref().map(std::str::from_utf8).transpose()?;
    Ok((entries.len() / 6, next.map(Text::from)))
}
