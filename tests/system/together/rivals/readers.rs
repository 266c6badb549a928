//! Stopped etcd clients fill the room of their user. Its other connections get the same responses as before.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use serde_json::{Value, json};
use vaylix_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use vaylix_etcd_proto::etcdserverpb::{
    RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use vaylix_testkit::etcd::Etcd;
use vaylix_testkit::grpc::{channel, streaming, unary, with_authorization};
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Server, http, wait};

use super::unread::Unread;
use crate::clients::{finish, with_base64};

/// Together they are too long for slices.
const KEYS: usize = 18;
const VALUE_BYTES: usize = 250_000;

/// For each kind of request. Together they hold more than the 32 MiB of the room.
const STOPPED_CLIENTS: usize = 12;

const ALL_KEYS: &str = r#"{"key":<k/>,"range_end":<k0>}"#;

fn value(number: usize) -> Bytes {
    let mut random = fastrand::Rng::with_seed(number as u64);
    std::iter::repeat_with(|| random.u8(..)).take(VALUE_BYTES).collect()
}

/// A transaction with a count, and with a listing in an inner transaction.
fn txn() -> String {
    let count = r#"{"request_range":{"key":<k/>,"range_end":<k0>,"count_only":true}}"#;
    let inner = format!(r#"{{"request_txn":{{"success":[{{"request_range":{ALL_KEYS}}}]}}}}"#);
    with_base64(&format!(r#"{{"success":[{count},{inner}]}}"#))
}

/// The first documents of a response in JSON.
fn documents(etcd: &Etcd, path: &str, body: &str, count: usize) -> Result<Vec<Value>> {
    let mut connection = http::connect(etcd.address)?;
    let (token, len) = (&etcd.token, body.len());
    let head = format!("POST {path} HTTP/1.0\r\nauthorization: {token}\r\ncontent-length: {len}");
    connection.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    let lines = BufReader::new(connection).lines();
    let lines = lines.skip_while(|line| line.as_ref().is_ok_and(|line| !line.starts_with('{')));
    lines.take(count).map(|line| Ok(serde_json::from_str(&line?)?)).collect()
}

/// The responses in gRPC to a listing, a transaction and a watch.
async fn messages(
    address: SocketAddr,
    token: &str,
    watch: WatchCreateRequest,
) -> Result<(RangeResponse, TxnResponse, WatchResponse)> {
    let channel = channel(address).await;
    let range: RangeRequest = serde_json::from_str(&with_base64(ALL_KEYS))?;
    let listed = unary(&channel, "/etcdserverpb.KV/Range", with_authorization(token, range)).await?;
    let txn: TxnRequest = serde_json::from_str(&txn())?;
    let transacted = unary(&channel, "/etcdserverpb.KV/Txn", with_authorization(token, txn)).await?;
    let requests =
        tokio_stream::once(WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch)) });
    let mut responses = streaming::<WatchResponse>(
        &channel,
        "/etcdserverpb.Watch/Watch",
        with_authorization(token, requests),
    )
    .await?;
    responses.message().await?;
    Ok((listed, transacted, responses.message().await?.context("no events")?))
}

fn check(server: &Server, mut session: Connection, etcd: &Etcd) -> Result<()> {
    for (prefix, number) in
        ["k", "old"].into_iter().flat_map(|prefix| (0..KEYS).map(move |number| (prefix, number)))
    {
        session.call(&set_command(&format!("{prefix}/{number:02}"), value(number)))??;
    }
    let old = with_base64(r#"{"key":<old/>,"range_end":<old0>}"#);
    let mut watch: Value = serde_json::from_str(&old)?;
    watch["start_revision"] = etcd.call("kv/deleterange", &watch)["header"]["revision"].take();
    watch["prev_kv"] = true.into();
    let requests = [
        ("/v3/kv/range", with_base64(ALL_KEYS)),
        ("/v3/kv/txn", txn()),
        ("/v3/watch", json!({ "create_request": watch }).to_string()),
        ("/v3/kv/rangestream", with_base64(ALL_KEYS)),
    ];

    let before = server.resident_bytes()?;
    let mut stopped = Vec::new();
    for (path, body) in requests.iter().cycle().take(STOPPED_CLIENTS * requests.len()) {
        let mut client = Unread::open(etcd.address, &etcd.token, 1000)?;
        ensure!(client.send(&format!("POST {path}"), body)?, "{path} is refused");
        stopped.push(client);
    }
    stopped[0].read_more(1000).context("the later clients have waited for the first to be disconnected")?;
    // The responses have 290 MB.
    let grown_mib = server.resident_bytes()?.saturating_sub(before) >> 20;
    ensure!(grown_mib < 150, "{grown_mib} MiB");

    let (listed, transacted, watched) =
        finish(messages(etcd.address, &etcd.token, serde_json::from_value(watch)?))??;
    ensure!(listed.kvs.iter().map(|kv| kv.value.clone()).eq((0..KEYS).map(value)));
    let previous = watched.events.iter().filter_map(|event| Some(event.prev_kv.as_ref()?.value.clone()));
    ensure!(previous.eq((0..KEYS).map(value)));
    let [listed, transacted, watched] = [json!(listed), json!(transacted), json!(watched)];
    ensure!(transacted["responses"][0]["response_range"]["count"] == KEYS.to_string());
    ensure!(
        transacted["responses"][1]["response_txn"]["responses"][0]["response_range"]["kvs"] == listed["kvs"]
    );

    let in_json = |kind: usize, count| documents(etcd, requests[kind].0, &requests[kind].1, count);
    ensure!(in_json(0, 1)?[0] == listed);
    ensure!(in_json(1, 1)?[0] == transacted);
    ensure!(in_json(2, 2)?[1]["result"] == watched);
    let parts = in_json(3, usize::MAX)?;
    let streamed =
        parts.iter().filter_map(|part| part["result"]["range_response"]["kvs"].as_array()).flatten();
    ensure!(streamed.eq(listed["kvs"].as_array().context("no keys")?));

    let put = serde_json::from_str(&with_base64(r#"{"key":<k/00>,"prev_kv":true}"#))?;
    ensure!(etcd.call("kv/put", &put)["prev_kv"] == listed["kvs"][0]);
    Ok(())
}

const FLAGS: [&str; 4] = ["--etcd-port", "0", "--memory-limit-bytes", "512MiB"];

#[test]
fn stopped_etcd_clients_hold_up_no_other_connection_of_their_user() -> Result<()> {
    let server = Server::start(&FLAGS)?;
    let etcd = Etcd::of_admin(&server);
    check(&server, Connection::login(server.address())?, &etcd)
}

#[test]
fn stopped_etcd_clients_hold_up_nobody_without_authentication() -> Result<()> {
    let server = Server::start(&[&FLAGS[..], &["--disable-auth"]].concat())?;
    check(&server, Connection::open(server.address())?, &Etcd::new(&server, ""))
}

/// A listing keeps the values that are replaced while it lasts. Only two of these fit into the room.
#[test]
fn a_node_that_runs_short_of_memory_ends_the_listings_that_have_no_room() -> Result<()> {
    const SHORT_BYTES: u64 = 210 << 20;
    let server = Server::start(&["--etcd-port", "0", "--disable-auth", "--memory-limit-bytes", "256MiB"])?;
    let mut session = Connection::open(server.address())?;
    let value = Bytes::from(vec![0; VALUE_BYTES]);
    for number in 0..100 {
        session.call(&set_command(&format!("k/{number}"), value.clone()))??;
    }
    let mut slow = Vec::new();
    for _ in 0..3 {
        let mut client = Unread::open(server.etcd_address(), "", 1000)?;
        ensure!(client.send("POST /v3/kv/range", &with_base64(ALL_KEYS))?);
        slow.push(client);
    }

    for number in 0.. {
        if server.resident_bytes()? >= SHORT_BYTES {
            break;
        }
        session.call(&set_command(&format!("other/{number}"), value.clone()))??;
    }
    let error = wait::until("a listing ends", || {
        std::thread::sleep(Duration::from_millis(200));
        slow.iter_mut().find_map(|client| client.read_more(100_000).err())
    });
    assert_eq!(error.to_string(), "the stream was reset");
    Ok(())
}
