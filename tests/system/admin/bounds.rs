//! Clients that send too much, too slowly, or nothing at all.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, Request};
use tonic_types::StatusExt as _;
use vaylix_admin_proto::health::HealthCheckRequest;
use vaylix_admin_proto::health::health_client::HealthClient;
use vaylix_admin_proto::v1::access_service_client::AccessServiceClient;
use vaylix_admin_proto::v1::backup_service_client::BackupServiceClient;
use vaylix_admin_proto::v1::cluster_service_client::ClusterServiceClient;
use vaylix_admin_proto::v1::{CreateRoleRequest, GetStatusRequest, GetStatusResponse};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::server::REAL_HASHES;
use vaylix_testkit::{Server, grpc, http, skip, wait};

use crate::support::{
    ADMIN, SetOnDrop, admin_address, by_admin, call, call_as, channel, curl, log_in, run, shared_server,
};

/// Memory that a flood of refused requests may cost at most.
const GROWTH_BYTES_MAX: u64 = 48 * 1024 * 1024;

/// More connections than the 256 that a control plane with 64 streams accepts, and fewer than the open files
/// of a process.
const CONNECTIONS: usize = 300;

/// The status that curl gets when it connects from the address `peer`.
fn curl_from(peer: &str, options: &[&str], server: &Server, path: &str) -> String {
    let url = format!("http://{}{path}", admin_address(server));
    let curl = curl()
        .args(["-o", "/dev/null", "-w", "%{http_code}", "--interface", peer])
        .args(options)
        .arg(url)
        .output()
        .unwrap();
    String::from_utf8(curl.stdout).unwrap()
}

/// The status that the server sends before it closes; `None` without one.
fn final_status(stream: &mut TcpStream) -> Option<u16> {
    let mut bytes = Vec::new();
    // A reset is an end too.
    drop(stream.read_to_end(&mut bytes));
    http::parse(&bytes, "GET").ok().map(|response| response.status)
}

fn send(address: SocketAddr, bytes: &[u8]) -> Option<u16> {
    let mut stream = http::connect(address).unwrap();
    // The server may answer before it has read everything.
    drop(stream.write_all(bytes));
    final_status(&mut stream)
}

#[test]
fn headers_that_are_too_large_are_refused() {
    let server = shared_server();
    let address = admin_address(&server);
    let many: String = (0..200).map(|at| format!("x-{at}: y\r\n")).collect();
    assert_eq!(send(address, format!("GET /livez HTTP/1.1\r\nhost: x\r\n{many}\r\n").as_bytes()), Some(431));
    let long = "y".repeat(64 * 1024);
    assert_eq!(
        send(address, format!("GET /livez HTTP/1.1\r\nhost: x\r\nx: {long}\r\n\r\n").as_bytes()),
        Some(431)
    );
    let status = send(address, format!("GET /{long} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes());
    assert!(matches!(status, Some(414 | 431)), "{status:?}");
    let long = "y".repeat(15 * 1024);
    let response =
        http::request(address, "GET", "/v1/whoami", &[("authorization", &format!("Bearer {long}"))], b"")
            .unwrap();
    assert_eq!(response.status, 401);
}

#[test]
fn bodies_that_are_too_large_are_refused_before_they_are_read() {
    let server = Server::start(&[]).unwrap();
    let address = admin_address(&server);
    let head = "POST /v1/login HTTP/1.1\r\nhost: x\r\nconnection: close\r\n";
    // Announced, and never sent: the answer does not wait for it.
    let announced = format!("{head}content-length: 1000000000\r\n\r\n");
    assert_eq!(send(address, announced.as_bytes()), Some(413));
    // Not announced, and sent for as long as the server reads.
    let before = server.resident_bytes().unwrap();
    let mut stream = http::connect(address).unwrap();
    stream.write_all(format!("{head}transfer-encoding: chunked\r\n\r\n").as_bytes()).unwrap();
    let chunk = format!("10000\r\n{}\r\n", "x".repeat(0x10000));
    let mut chunks = 0;
    while chunks < 4096 && stream.write_all(chunk.as_bytes()).is_ok() {
        chunks += 1;
    }
    assert!(chunks < 4096, "256 MiB were read");
    assert!(server.resident_bytes().unwrap() < before + GROWTH_BYTES_MAX);
    assert_eq!(call_as(&server, Some(ADMIN), "GET", "/v1/whoami", "").0, 200, "others are served");
}

#[test]
fn calls_that_are_too_large_are_refused_and_the_next_one_is_served() {
    let server = shared_server();
    run(async {
        let channel = channel(admin_address(&server)).await;
        let mut access = AccessServiceClient::new(channel.clone());
        let role = by_admin(CreateRoleRequest { name: "x".repeat(256 * 1024) });
        let refused = access.create_role(role).await.unwrap_err();
        assert_eq!(refused.get_details_error_info().unwrap().reason, "SRV-013", "{refused}");
        assert!(refused.message().contains("262144 bytes"), "{refused}");
        let mut cluster = ClusterServiceClient::new(channel);
        let mut request = by_admin(GetStatusRequest::default());
        request.metadata_mut().insert("x-long", "y".repeat(16 * 1024).parse().unwrap());
        let refused = cluster.get_status(request).await.unwrap_err();
        assert!(refused.message().contains("431"), "{refused}");
        cluster.get_status(by_admin(GetStatusRequest::default())).await.unwrap();
    });
}

#[test]
fn a_malformed_body_is_not_reported_as_too_large() {
    let server = shared_server();
    let head =
        "POST /v1/login HTTP/1.1\r\nhost: x\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
    assert_eq!(send(admin_address(&server), format!("{head}no length\r\n").as_bytes()), Some(400));
}

/// Whether the server closes the connection before the read times out.
fn is_closed(stream: &mut TcpStream) -> bool {
    match stream.read_to_end(&mut Vec::new()) {
        Ok(_) => true,
        // A reset is an end too.
        Err(error) => !is_timeout(&error),
    }
}

/// Whether a read timed out.
fn is_timeout(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// Sends a header line now and then. Whether the server closes the connection before [`TIMEOUT`].
fn is_closed_while_sending_slowly(mut stream: TcpStream) -> bool {
    let begun = Instant::now();
    stream.write_all(b"GET /livez HTTP/1.1\r\n").unwrap();
    stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    while begun.elapsed() < TIMEOUT {
        let is_open = match stream.read(&mut [0]) {
            Ok(read) => read > 0,
            Err(error) => is_timeout(&error),
        };
        if !is_open || stream.write_all(b"a: b\r\n").is_err() {
            return true;
        }
    }
    false
}

/// The server waits ten seconds for each of them; all of them wait at the same time.
#[test]
fn silent_and_slow_clients_are_disconnected() {
    let server = Server::start(&[]).unwrap();
    let address = admin_address(&server);
    std::thread::scope(|scope| {
        for bytes in [
            &b""[..],
            b"G",
            b"PRI * HTTP/2.0\r\n",
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            b"GET /livez HTTP/1.1\r\nhost: x\r\n",
            b"\x16\x03\x01",
        ] {
            let mut stream = http::connect(address).unwrap();
            stream.write_all(bytes).unwrap();
            scope.spawn(move || {
                assert!(is_closed(&mut stream), "after {:?}", bytes.escape_ascii().to_string())
            });
        }
        let slow = http::connect(address).unwrap();
        scope.spawn(move || assert!(is_closed_while_sending_slowly(slow), "while it sends slowly"));
        scope.spawn(|| run(uploads_without_messages_time_out(address)));
    });
    assert_eq!(http::get(address, "/livez").unwrap().status, 200);
}

/// The first message of an upload names it. A client that may not upload anything is refused before that message comes.
async fn uploads_without_messages_time_out(address: SocketAddr) {
    let mut client = BackupServiceClient::new(channel(address).await);
    let anonymous = Request::new(tokio_stream::pending());
    let refused = timeout(TIMEOUT, client.upload_backup(anonymous)).await.unwrap().unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    let silent = by_admin(tokio_stream::pending());
    let refused = timeout(TIMEOUT, client.upload_backup(silent)).await.unwrap().unwrap_err();
    assert_eq!(refused.code(), Code::DeadlineExceeded, "{refused}");
}

#[test]
fn unauthenticated_watchers_do_not_block_administrators() {
    if !skip::can_run(skip::CURL) {
        return;
    }
    let server = Server::start(&[]).unwrap();
    let mut watching = Vec::new();
    run(async {
        for _ in 0..3 {
            let channel = channel(admin_address(&server)).await;
            for _ in 0..30 {
                let request = HealthCheckRequest { service: "vaylix.data".to_owned() };
                watching.extend(HealthClient::new(channel.clone()).watch(request).await);
            }
        }
        assert_eq!(watching.len(), 48, "the others are refused");
        assert_eq!(call_as(&server, Some(ADMIN), "GET", "/v1/whoami", "").0, 200);
        assert_eq!(http::get(admin_address(&server), "/").unwrap().status, 429);
        assert_eq!(curl_from("127.0.0.2", &[], &server, "/"), "200", "other machines still get the page");
        assert_eq!(http::get(admin_address(&server), "/readyz").unwrap().status, 200);
    });
}

#[test]
fn unauthenticated_requests_without_bodies_do_not_block_administrators() {
    if !skip::can_run(skip::CURL) {
        return;
    }
    let server = Server::start(&[]).unwrap();
    let address = admin_address(&server);
    let (user, password) = ADMIN;
    let authorization = log_in(&server, ADMIN);
    let head =
        "PUT /v1/maintenance HTTP/1.1\r\nhost: x\r\nauthorization: Bearer none\r\ncontent-length: 10\r\n\r\n";
    let begin = || {
        let mut stream = http::connect(address).unwrap();
        stream.write_all(head.as_bytes()).unwrap();
        stream
    };
    let mut waiting: Vec<_> = (0..65).map(|_| begin()).collect();
    // There are 64 slots: the last connection replaces the one that has waited longest.
    let refusal = wait::until("one of them is closed", || {
        waiting.iter_mut().find_map(|stream| {
            stream.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
            let mut answer = [0; 12];
            stream.read_exact(&mut answer).is_ok().then_some(answer)
        })
    });
    assert_eq!(&refusal, b"HTTP/1.1 429");
    assert_eq!(call_as(&server, Some(ADMIN), "GET", "/v1/whoami", "").0, 200);
    // Header and body in one packet, as clients send short requests.
    let change = format!(
        "PUT /v1/maintenance HTTP/1.1\r\nhost: x\r\nauthorization: {}\r\nconnection: close\r\ncontent-length: 17\r\n\r\n{{\"enabled\":false}}",
        http::basic(user, password)
    );
    assert_eq!(send(address, change.as_bytes()), Some(200));
    // A body that comes after its header gets a slot too, from a known address and from another one.
    let late = ["-X", "PUT", "-H", "expect: 100-continue", "-d", r#"{"enabled":false}"#];
    let change = |peer, authorization: [&str; 2]| {
        curl_from(peer, &[&authorization[..], &late].concat(), &server, "/v1/maintenance")
    };
    let bearer = format!("authorization: {authorization}");
    let basic = format!("{user}:{password}");
    for peer in ["127.0.0.1", "127.0.0.2"] {
        assert_eq!(change(peer, ["-H", &bearer]), "200");
        assert_eq!(change(peer, ["-u", &basic]), "200");
    }
    drop(waiting);
}

#[test]
fn calls_without_messages_do_not_block_administrators() {
    let server = Server::start(&[]).unwrap();
    run(async {
        let (mut calls, mut refused) = (JoinSet::new(), 0);
        for _ in 0..3 {
            let channel = channel(admin_address(&server)).await;
            for _ in 0..30 {
                let channel = channel.clone();
                calls.spawn(async move {
                    let path = "/vaylix.admin.v1.ClusterService/GetStatus";
                    let messages = Request::new(tokio_stream::pending::<GetStatusRequest>());
                    grpc::streaming::<GetStatusResponse>(&channel, path, messages).await.map(drop)
                });
            }
        }
        while refused < 90 - 64 {
            let status = calls.join_next().await.unwrap().unwrap().unwrap_err();
            assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
            refused += 1;
        }
        assert_eq!(call_as(&server, Some(ADMIN), "GET", "/v1/whoami", "").0, 200);
        let mut client = ClusterServiceClient::new(channel(admin_address(&server)).await);
        client.get_status(by_admin(GetStatusRequest::default())).await.unwrap();
        // The others are ended long before the timeout of a request, or at once when the administrator's message came after its header
        // and needed a slot.
        while let Some(ended) = calls.join_next().await {
            let code = ended.unwrap().unwrap_err().code();
            assert!(matches!(code, Code::DeadlineExceeded | Code::ResourceExhausted), "{code}");
        }
    });
}

/// First logins wait for each other, since hashing takes time. Users who have logged in before do not wait.
#[test]
fn password_guessing_does_not_block_other_clients() {
    if !skip::can_run(skip::CURL) {
        return;
    }
    // More than the permits for first logins and the share of one address together.
    const GUESSERS: usize = 130;
    let server = Server::start(&[REAL_HASHES]).unwrap();
    let address = admin_address(&server);
    let (user, password) = ADMIN;
    let authorization = log_in(&server, ADMIN);
    let new_user = json!({ "name": "newcomer", "password": "correct horse 7" }).to_string();
    assert_eq!(call(&server, "POST", "/v1/users", &new_user).0, 200);
    let who_am_i = |authorization: &str| {
        http::request(address, "GET", "/v1/whoami", &[("authorization", authorization)], b"")
    };
    let (stop, refusals) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        let guard = SetOnDrop(&stop);
        for guesser in 0..GUESSERS {
            let (who_am_i, stop, refusals) = (&who_am_i, &stop, &refusals);
            scope.spawn(move || {
                // Each name once: none of them is locked.
                for name in 0.. {
                    let answer = who_am_i(&http::basic(&format!("guess-{guesser}-{name}"), "x"));
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let is_refused = answer.unwrap().text().contains("SRV-012");
                    refusals.fetch_add(usize::from(is_refused), Ordering::Relaxed);
                }
            });
        }
        wait::until("there are more guesses than slots", || {
            (refusals.load(Ordering::Relaxed) > GUESSERS).then_some(())
        });
        for _ in 0..20 {
            assert_eq!(who_am_i(&authorization).unwrap().status, 200);
        }
        for known in [format!("{user}:{password}"), "newcomer:correct horse 7".to_owned()] {
            assert_eq!(curl_from("127.0.0.2", &["-u", &known], &server, "/v1/whoami"), "200", "{known}");
        }
        drop(guard);
        // Otherwise the test would wait for the hashes of all guesses in the queue.
        server.signal("KILL").unwrap();
    });
}

/// The next answer on a connection of HTTP/2: whether its head comes before the connection ends.
fn has_head(stream: &mut TcpStream) -> bool {
    const HEADERS: u8 = 1;
    let mut frame = [0; 9];
    while stream.read_exact(&mut frame).is_ok() {
        let len = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]);
        let mut payload = vec![0; len as usize];
        if stream.read_exact(&mut payload).is_err() {
            return false;
        }
        if frame[3] == HEADERS {
            return true;
        }
    }
    false
}

#[test]
fn silent_and_non_reading_connections_do_not_block_other_clients() {
    /// With a window of no bytes, an answer is never received, and its request never ends.
    const SETTINGS: &[u8] = b"\0\0\x06\x04\0\0\0\0\0\0\x04\0\0\0\0";
    const GET_LIVEZ: &[u8] = b"\0\0\x0d\x01\x05\0\0\0\x01\x82\x86\x04\x06/livez\x01\x01x";
    const CHECK: &[u8] =
        b"POST /grpc.health.v1.Health/Check HTTP/1.1\r\nhost: x\r\ncontent-type: application/grpc\r\n\
                           content-length: 5\r\n\r\n";
    let server = Server::start(&["--admin-max-streams", "64"]).unwrap();
    let untaken = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", SETTINGS, GET_LIVEZ].concat();
    for (what, beginning, is_answered) in [
        ("nothing is sent", &b""[..], false),
        ("answers are not read", &untaken, true),
        ("the message does not come", CHECK, false),
    ] {
        let begin = |number| {
            let mut stream = http::connect(admin_address(&server)).unwrap();
            stream.write_all(beginning).unwrap();
            assert!(!is_answered || has_head(&mut stream), "{what}: connection {number}");
            stream
        };
        let connections: Vec<_> = (0..CONNECTIONS).map(begin).collect();
        for _ in 0..20 {
            assert_eq!(http::get(admin_address(&server), "/livez").unwrap().status, 200, "{what}");
        }
        drop(connections);
    }
}
