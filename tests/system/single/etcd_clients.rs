//! What programs that were written for etcd rely on, besides its data model.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};
use vaylix_etcd_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use vaylix_testkit::certificates::{Authority, Directory, Validity};
use vaylix_testkit::ctl::{admin_address, ctl};
use vaylix_testkit::etcd::{call, call_with, post};
use vaylix_testkit::grpc::{channel, unary};
use vaylix_testkit::wire::DEFAULT_LOGIN;
use vaylix_testkit::{Server, http, skip, wait};

use crate::etcd_limits::{grant, start};
use crate::page_shell::{Shell, section};

fn base64(text: &str) -> String {
    STANDARD.encode(text)
}

fn start_with_logins(flags: &[&str]) -> (Server, SocketAddr) {
    let server = Server::start(&[&["--etcd-port", "0"], flags].concat()).unwrap();
    let address = server.etcd_address();
    (server, address)
}

/// A client of the gateway for JSON, with its token.
struct User(SocketAddr, String);

impl User {
    fn administrator(address: SocketAddr) -> Self {
        let login = json!({ "name": DEFAULT_LOGIN.0, "password": DEFAULT_LOGIN.1 });
        Self(address, call(address, "auth/authenticate", &login)["token"].as_str().unwrap().to_owned())
    }

    fn app(server: &Server, address: SocketAddr, arguments: &[&str]) -> Self {
        let said =
            ctl(&admin_address(server), &[&["app", "create", "--print-token"], arguments].concat()).ok();
        Self(address, said.split_whitespace().find(|word| word.starts_with("vxt_")).unwrap().to_owned())
    }

    fn call(&self, path: &str, body: &Value) -> Value {
        call_with(self.0, path, &[("Grpc-Metadata-Token", &self.1)], body)
    }
}

/// The first response of a watch that has events or ends it.
fn watch(User(address, token): &User, request: &Value) -> Value {
    let body = json!({ "create_request": request }).to_string();
    let mut stream = http::connect(*address).unwrap();
    let head = format!("POST /v3/watch HTTP/1.0\r\ntoken: {token}\r\ncontent-length: {}\r\n\r\n", body.len());
    stream.write_all((head + &body).as_bytes()).unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let last = lines.find(|line| ["events", "canceled", "error"].iter().any(|word| line.contains(word)));
    serde_json::from_str::<Value>(&last.unwrap()).unwrap()["result"].take()
}

async fn range(channel: &Channel, limit: i64) -> Result<RangeResponse, Status> {
    let request = RangeRequest { key: "k".into(), range_end: "l".into(), limit, ..RangeRequest::default() };
    unary(channel, "/etcdserverpb.KV/Range", Request::new(request)).await
}

#[tokio::test]
async fn a_range_returns_all_that_the_store_has_accepted_in_little_memory() {
    const KEYS: usize = 70;
    const VALUE_BYTES: usize = 1 << 20;
    let (server, address) = start(&["--memory-limit-bytes", "512MiB"]);
    let channel = channel(address).await;
    for number in 0..KEYS {
        let (key, value) =
            (format!("k{number:02}").into(), vec![number.try_into().unwrap(); VALUE_BYTES].into());
        let put = PutRequest { key, value, ..PutRequest::default() };
        unary::<PutResponse>(&channel, "/etcdserverpb.KV/Put", Request::new(put)).await.unwrap();
    }
    let before = server.peak_resident_bytes().unwrap();
    for (limit, len, more) in [(0, KEYS, false), (10_000, KEYS, false), (69, 69, true)] {
        let answer = range(&channel, limit).await.unwrap();
        assert_eq!((answer.kvs.len(), answer.more, answer.count), (len, more, 70));
        for (number, found) in (0..).zip(answer.kvs) {
            assert!(found.key == format!("k{number:02}") && found.value == vec![number; VALUE_BYTES]);
        }
    }
    let grown = server.peak_resident_bytes().unwrap().saturating_sub(before);
    assert!(grown < (KEYS * VALUE_BYTES / 2) as u64, "{grown}");

    let answer =
        call(address, "kv/range", &json!({ "key": base64("k"), "range_end": base64("l"), "limit": 2 }));
    assert_eq!((&answer["count"], &answer["more"]), (&json!("70"), &json!(true)));
    assert_eq!(answer["kvs"].as_array().unwrap().len(), 2);
    assert!(answer["kvs"][1]["value"] == STANDARD.encode(vec![1; VALUE_BYTES]));
}

#[tokio::test]
async fn a_connection_ends_with_its_certificate_and_one_without_a_user_can_ask_for_health() {
    let (folder, authority) = (TempDir::new().unwrap(), Authority::new("the authority").unwrap());
    let files = Directory::at(folder.path());
    files.put(&authority.server("server", Validity::default()).unwrap()).unwrap();
    files.write("ca.pem", &authority.pem()).unwrap();
    let paths = ["server.pem", "server.key", "ca.pem"].map(|name| files.path(name));
    let tls = ["--ssl", "--tls-cert", &paths[0], "--tls-key", &paths[1], "--tls-client-ca", &paths[2]];
    let (server, address) = start_with_logins(&[&tls[..], &["--admin-cert-user", "cn"]].concat());
    let connect = async |name: &str, validity| {
        let pair = authority.client(name, validity).unwrap();
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(authority.pem()))
            .identity(Identity::from_pem(&pair.cert, &pair.key));
        Endpoint::from_shared(format!("https://{address}")).unwrap().tls_config(tls).unwrap().connect().await
    };

    let probe = connect("healthcheck", Validity::default()).await.unwrap();
    assert_eq!(range(&probe, 0).await.unwrap_err().code(), Code::PermissionDenied);
    assert!(server.wait_for_log("login by certificate failed").unwrap().contains("healthcheck"));
    unary::<AlarmResponse>(&probe, "/etcdserverpb.Maintenance/Alarm", Request::new(AlarmRequest::default()))
        .await
        .unwrap();

    // A busy machine may take longer to connect than the certificate lasts.
    let mut seconds = 2;
    let _idle = loop {
        let channel = connect(DEFAULT_LOGIN.0, Validity::for_another(Duration::from_secs(seconds))).await;
        if let Ok(channel) = channel
            && range(&channel, 0).await.is_ok()
        {
            break channel;
        }
        seconds *= 2;
        assert!(seconds < 60, "no certificate is accepted");
    };
    let closed = move || server.wait_for_log("closed a connection: its client certificate is expiring");
    tokio::task::spawn_blocking(closed).await.unwrap().unwrap();
}

#[test]
fn the_manual_issues_certificates_that_log_in() {
    const PAGE: &str = include_str!("../../../docs/etcd.md");
    if !skip::can_run(&["openssl", "version"]) || !skip::can_run(skip::CURL) {
        return;
    }
    let mut shell = Shell::start();
    shell.follow(section(PAGE, "Client certificates"));
    shell.follow(section(PAGE, "Programs without a password setting"));
    let ca = shell.file("etcd-client-ca.pem");
    let (server, address) = start_with_logins(&["--tls-auto", "--etcd-client-ca", ca.to_str().unwrap()]);
    shell.run(&format!("cp '{}/ca.pem' .", server.data_dir().display()));
    shell.run(&format!(
        "export VAYLIXCTL_ENDPOINTS=https://{} VAYLIX_TLS_CA_CERT=ca.pem",
        admin_address(&server)
    ));
    shell.run("vaylixctl app create $NAME --write /registry/ --no-token");

    let put = json!({ "key": base64("/registry/a") });
    for file in ["client", "app"] {
        let tls = format!("--cacert ca.pem --cert {file}.pem --key {file}.key");
        shell.run(&format!("curl -sS --fail {tls} -d '{put}' https://{address}/v3/kv/put"));
    }
}

#[test]
fn a_node_on_all_addresses_is_listed_with_the_one_that_its_client_has_used() {
    let (_server, bound) = start(&["--etcd-bind", "0.0.0.0"]);
    let reached = SocketAddr::from(([127, 0, 0, 1], bound.port()));
    let own = format!("http://{reached}");
    for (host, url) in [("store:12379", "http://store:12379"), ("store", &own), ("0.0.0.0:2379", &own)] {
        let (mut stream, mut answer) = (http::connect(reached).unwrap(), String::new());
        write!(stream, "POST /v3/cluster/member/list HTTP/1.0\r\nhost: {host}\r\ncontent-length: 0\r\n\r\n")
            .unwrap();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.contains(&format!(r#""clientURLs":["{url}"]"#)), "{host}: {answer}");
    }
}

#[test]
fn every_part_of_a_snapshot_names_the_storage_version() {
    let (_server, address) = start(&[]);
    let status = call(address, "maintenance/status", &json!({}));
    let snapshot = post(address, "maintenance/snapshot", &[], &json!({})).text();
    let parts = snapshot.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let mut versions: Vec<_> = parts.map(|part| part["result"]["version"].clone()).collect();
    versions.dedup();
    assert_eq!(versions, ["3.7.0"]);
    assert_eq!(status["storageVersion"], versions[0]);
}

#[test]
fn a_client_without_credentials_is_logged_once_and_lists_roles_only_without_authentication() {
    let (_open, open_address) = start(&[]);
    let (server, address) = start_with_logins(&[]);
    for path in ["auth/role/list", "auth/user/list"] {
        let listed = call(open_address, path, &json!({}));
        assert_eq!(Vec::from_iter(listed.as_object().unwrap().keys()), ["header"], "{listed}");
        assert_eq!(call(address, path, &json!({}))["code"], Code::Unimplemented as u8);
    }

    for _ in 0..2 {
        let refusal = call(address, "kv/range", &json!({ "key": base64("k") }));
        assert_eq!(refusal["message"], "etcdserver: user name is empty");
    }
    // A failed login marks the end of the log lines of those calls.
    call(address, "auth/authenticate", &json!({ "name": "nobody", "password": "guess" }));
    let mut warning_count = 0;
    while let line = server.next_line().unwrap().unwrap()
        && !line.contains("login failed")
    {
        warning_count +=
            usize::from(line.contains("sent no credentials") && line.contains("--etcd-client-ca"));
    }
    assert_eq!(warning_count, 1);
}

#[test]
fn a_token_without_use_ends_after_its_ttl() {
    let (_server, address) = start_with_logins(&["--etcd-token-ttl-seconds", "1"]);
    let user = User::administrator(address);
    wait::until("the token has ended", || {
        std::thread::sleep(Duration::from_millis(1100));
        (user.call("kv/range", &json!({ "key": base64("a") }))["code"] == 16).then_some(())
    });
}

#[test]
fn the_longest_key_and_the_largest_value_can_be_watched_listed_and_exported() {
    let (server, address) = start(&[]);
    let (key, anyone) = (format!("app/{}", "k".repeat(65_531)), User(address, String::new()));
    for (key, value) in [(&*key, "v".to_owned()), ("app/large", "v".repeat(1536 * 1024 - 20))] {
        let answer = call(address, "kv/put", &json!({ "key": base64(key), "value": base64(&value) }));
        assert!(answer["header"].is_object(), "{answer}");
    }
    let span = json!({ "key": base64(&key), "range_end": base64(&format!("{key}0")), "start_revision": 1 });
    assert_eq!(watch(&anyone, &span)["events"][0]["kv"]["value"], base64("v"));
    let at = admin_address(&server);
    assert!(ctl(&at, &["key", "list"]).ok().contains("app/large"));
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("all.json");
    ctl(&at, &["key", "export", "--prefix", "app/", "--to", file.to_str().unwrap()]).ok();
    let exported: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    assert_eq!(exported["large"].as_str().map(str::len), Some(1536 * 1024 - 20));
    assert_eq!(exported[&key["app/".len()..]], "v");
}

#[test]
fn an_option_raises_the_steps_of_a_transaction_and_the_deepest_one_outlasts_a_crash() {
    let (mut server, address) = start(&["--etcd-max-txn-ops", "1000"]);
    let put = |number: usize| json!({ "request_put": { "key": base64(&format!("k{number}")) } });
    let txn = |steps: Vec<Value>| call(address, "kv/txn", &json!({ "success": steps }));
    assert_eq!(txn((0..1000).map(put).collect())["succeeded"], true);
    assert_eq!(
        txn((0..1001).map(put).collect())["message"],
        "etcdserver: too many operations in txn request"
    );
    let deep =
        |levels| (1..levels).fold(put(1000), |step, _| json!({ "request_txn": { "success": [step] } }));
    assert_eq!(txn(vec![deep(41)])["code"], 3);
    assert_eq!(txn(vec![deep(40)])["succeeded"], true);
    server.kill().unwrap();
    server.restart().unwrap();
    let address = server.etcd_address();
    assert_eq!(call(address, "kv/range", &json!({ "key": base64("k1000") }))["count"], "1");
}

#[test]
fn maintenance_mode_names_itself_and_takes_a_lock_back() {
    let (server, address) = start(&[]);
    call(address, "kv/put", &json!({ "key": base64("setting") }));
    let lock = call(address, "lock/lock", &json!({ "name": base64("job"), "lease": grant(address, 0) }));
    ctl(&admin_address(&server), &["maintenance", "on", "--yes"]).ok();
    for (path, body) in [
        ("kv/put", json!({ "key": lock["key"] })),
        ("kv/deleterange", json!({ "key": base64("setting") })),
        ("kv/deleterange", json!({ "key": lock["key"], "range_end": base64("z") })),
    ] {
        let refusal = call(address, path, &body);
        assert!(
            refusal["code"] == 14 && refusal["message"].to_string().contains("maintenance mode"),
            "{refusal}"
        );
    }
    assert!(call(address, "lock/unlock", &json!({ "key": lock["key"] }))["header"].is_object());
    assert_eq!(call(address, "kv/range", &json!({ "key": "AA==", "range_end": "AA==" }))["count"], "1");
}

#[test]
fn limited_users_watch_from_the_first_revision_and_see_the_leases_of_keys_that_they_may_read() {
    let (server, address) = start_with_logins(&[]);
    let owner = User::app(&server, address, &["owner", "--write", "app/", "--write", "own/"]);
    let reader = User::app(&server, address, &["reader", "--read", "app/"]);
    let lease = json!({ "ID": owner.call("lease/grant", &json!({ "TTL": 3600 }))["ID"] });
    let attach = |key| owner.call("kv/put", &json!({ "key": base64(key), "lease": lease["ID"] }));
    assert_eq!(reader.call("lease/timetolive", &lease)["code"], 7);
    attach("app/a");
    assert_eq!(reader.call("lease/timetolive", &lease)["grantedTTL"], "3600");
    attach("own/b");
    assert_eq!(reader.call("lease/timetolive", &lease)["code"], 7);
    assert_eq!(reader.call("lease/keepalive", &lease)["error"]["grpc_code"], 7);
    assert_eq!(User::administrator(address).call("lease/keepalive", &lease)["result"]["TTL"], "3600");

    let from = |revision: i64| watch(&reader, &json!({ "key": base64("app/a"), "start_revision": revision }));
    assert_eq!(from(1)["events"][0]["kv"]["key"], base64("app/a"));
    assert_eq!(from(-1)["cancel_reason"], "etcdserver: mvcc: required revision has been compacted");
    let size: u64 =
        reader.call("maintenance/status", &json!({}))["dbSize"].as_str().unwrap().parse().unwrap();
    assert!((1..4096).contains(&size), "{size}");
}

#[test]
fn a_call_in_progress_is_answered_long_after_the_signal_to_stop() {
    let (mut server, address) = start(&[]);
    let (mut stream, mut answer) = (http::connect(address).unwrap(), String::new());
    let body = json!({ "key": base64("a") }).to_string();
    let head = format!("host: a\r\nexpect: 100-continue\r\ncontent-length: {}", body.len());
    write!(stream, "POST /v3/kv/put HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
    stream.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();
    server.signal("TERM").unwrap();
    // Other connections are cut after two seconds.
    std::thread::sleep(Duration::from_secs(3));
    stream.write_all(body.as_bytes()).unwrap();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(server.wait().unwrap().success());
}
