//! The limits of one user in etcd's API.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::thread;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use vaylix_proto::Command;
use vaylix_proto::watch::WatchOptions;
use vaylix_testkit::etcd::{Etcd, call};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Server, http, wait};

pub(crate) fn start(flags: &[&str]) -> (Server, SocketAddr) {
    let server = Server::start(&[&["--disable-auth", "--etcd-port", "0"], flags].concat()).unwrap();
    let address = server.etcd_address();
    (server, address)
}

pub(crate) fn grant(address: SocketAddr, id: i64) -> i64 {
    call(address, "lease/grant", &json!({ "TTL": 3600, "ID": id }))["ID"].as_str().unwrap().parse().unwrap()
}

#[test]
fn the_id_of_a_lease_follows_neither_from_earlier_ones_nor_from_the_revision() {
    let (_one, address) = start(&[]);
    let (_other, other_address) = start(&[]);
    let first = grant(address, 0);
    assert_ne!(grant(other_address, 0), first, "a client would renew the lease of another one");
    // A search from the next revision on would pass all of these.
    (first + 10..first + 20).for_each(|id| assert_eq!(grant(address, id), id));
    let next = grant(address, 0);
    assert!(first >= 1 << 62 && next >= 1 << 62 && next.abs_diff(first) > 1000, "{first} {next}");
    grant(address, 1);
    let listed = call(address, "lease/leases", &json!({}));
    let ids: Vec<_> = listed["leases"].as_array().unwrap().iter().map(|lease| &lease["ID"]).collect();
    assert_eq!(
        [ids[0], ids[11], ids[12]],
        [first, next, 1].map(|id| json!(id.to_string())).each_ref(),
        "the oldest first"
    );
}

#[test]
fn a_long_key_is_named_with_its_limit_and_a_long_value_gets_the_words_of_etcd() {
    let (_server, address) = start(&["--max-value-bytes", "2000", "--max-key-bytes", "1024"]);
    let put = |key: &str, value: &str| {
        let answer =
            call(address, "kv/put", &json!({ "key": STANDARD.encode(key), "value": STANDARD.encode(value) }));
        assert_eq!(answer["code"], 3, "{answer}");
        answer["message"].as_str().unwrap().to_owned()
    };
    assert_eq!(put("k", &"v".repeat(2001)), "etcdserver: request is too large");
    let message = put(&format!("shop/{}", "k".repeat(1020)), "v");
    assert!(message.starts_with("etcdserver: request is too large: the key \"shop/kkk"), "{message}");
    assert!(message.ends_with("has 1025 bytes, but the limit is 1024 (--max-key-bytes)"), "{message}");
}

#[test]
fn waiters_for_a_lock_are_counted_and_limited() {
    let (server, address) = start(&["--max-lock-waiters-per-user", "2"]);
    let lock = move |name: &str, lease: i64| {
        call(address, "lock/lock", &json!({ "name": STANDARD.encode(name), "lease": lease }))
    };
    let await_waiters = |count: u64| {
        wait::until(&format!("{count} waiters"), || {
            let usage = http::get(server.admin_address().unwrap(), "/v1/usage").unwrap().text();
            let usage: Value = serde_json::from_str(&usage).unwrap();
            let found = usage["users"][0]["waiterCount"].as_str().map_or(0, |count| count.parse().unwrap());
            (found == count).then_some(())
        });
    };
    let leases = [0; 4].map(|id| grant(address, id));
    let mut holder = lock("job", leases[0]);
    let waiters = [1, 2].map(|place| {
        let waiter = thread::spawn(move || lock("job", leases[place]));
        await_waiters(place as u64);
        waiter
    });
    let refusal = lock("job", leases[3]);
    assert!(refusal["message"].as_str().unwrap().contains("--max-lock-waiters-per-user"), "{refusal}");
    assert!(lock("other", leases[3])["key"].is_string(), "a free lock takes no place in a queue");
    assert_eq!(lock("job", leases[0])["key"], holder["key"], "nor does a call that is repeated");
    for (waiter, left) in waiters.into_iter().zip([1, 0]) {
        call(address, "lock/unlock", &json!({ "key": holder["key"] }));
        holder = waiter.join().unwrap();
        assert!(holder["key"].is_string(), "{holder}");
        await_waiters(left);
    }
}

#[test]
fn the_watches_of_all_listeners_take_a_quarter_of_the_memory_at_most() {
    // The pages of a debug build count too, and must not make the memory high.
    const LIMIT: usize = 256 << 20;
    const KEY_BYTES: usize = 16_000;
    let (server, address) = start(&["--memory-limit-bytes", &LIMIT.to_string(), "--max-key-bytes", "16384"]);
    let before = server.allocated_bytes().unwrap();
    let mut stream = http::connect(address).unwrap();
    let mut lines = BufReader::new(stream.try_clone().unwrap()).lines().map(Result::unwrap);
    stream.set_nodelay(true).unwrap();
    stream
        .write_all(b"POST /v3/watch HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n")
        .unwrap();
    let mut watch = |number: usize| {
        let body = format!(
            r#"{{"create_request":{{"key":"{}"}}}}"#,
            STANDARD.encode(format!("{}{number:08}", "0".repeat(KEY_BYTES - 8)))
        );
        stream.write_all(format!("{:x}\r\n{body}\r\n", body.len()).as_bytes()).unwrap();
        lines.find(|line| line.contains("created")).filter(|line| line.contains("canceled"))
    };
    let (count, refusal) = (0..).find_map(|number| Some((number, watch(number)?))).unwrap();
    assert!(refusal.contains("--memory-limit-bytes"), "{refusal}");
    assert_eq!(count, LIMIT / 4 / (1024 + KEY_BYTES));
    let grown = usize::try_from(server.allocated_bytes().unwrap() - before).unwrap();
    assert!(grown < LIMIT / 3, "{grown}");

    let mut client = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    let native = Command::Watch {
        pattern: "k".repeat(KEY_BYTES).into(),
        after: None,
        options: WatchOptions::default(),
    };
    let refusal = (0..2).find_map(|_| client.call(&native).unwrap().err()).unwrap();
    assert!(refusal.code == "SRV-013" && refusal.message.contains("--memory-limit-bytes"), "{refusal:?}");
    let mut client = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    client.call(&set_command("a", "1")).unwrap().unwrap();
    drop((stream, lines));
    wait::until("the end of the stream makes room", || client.call(&native).unwrap().ok());
}

#[test]
fn a_user_whose_watches_have_taken_its_share_still_writes() {
    // The limit leaves 1,536 streams to one user.
    let flags = ["--etcd-port", "0", "--memory-limit-bytes", "128MiB"];
    let server = Server::start(&flags).unwrap();
    let Etcd { address, token } = Etcd::of_admin(&server);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
        let post = |path: &str, body: &str| {
            let request =
                hyper::Request::post(format!("http://{address}/v3/{path}")).header("authorization", &token);
            client.request(request.body(body.to_owned()).unwrap())
        };
        let mut watches = Vec::new();
        loop {
            let response = post("watch", r#"{"create_request":{"key":"YQ=="}}"#).await.unwrap();
            if response.status() == 429 {
                break;
            }
            assert!(response.status() == 200 && watches.len() < 2048);
            watches.push(response);
        }
        assert_eq!(post("kv/put", r#"{"key":"Yg=="}"#).await.unwrap().status(), 200);
    });
}

#[test]
fn status_has_the_versions_of_etcd_3_7_and_the_memory_limit_as_its_quota() {
    let (_server, address) = start(&["--memory-limit-bytes", "1GiB"]);
    let status = call(address, "maintenance/status", &json!({}));
    assert_eq!(status["version"], "3.7.4");
    assert_eq!(status["storageVersion"], "3.7.0");
    assert_eq!(status["dbSizeQuota"], "1073741824");
}
