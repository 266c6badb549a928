//! The changes of keys as they happen: event streams, requests that wait, gRPC and `vaylixctl`.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;
use tonic_types::StatusExt as _;
use vaylix_admin_proto::v1::WatchRequest;
use vaylix_admin_proto::v1::watch_service_client::WatchServiceClient;
use vaylix_testkit::http::{self, Events, Response};
use vaylix_testkit::process::{Process, TIMEOUT};
use vaylix_testkit::wire::set;
use vaylix_testkit::{Cluster, Server, ctl, wait};

use crate::console::Browser;
use crate::keys::{PASSWORD, create_user};
use crate::support::{ADMIN, admin_address, by_admin, call, channel, log_in, run};

fn events(server: SocketAddr, path: &str, authorization: &str, last_id: &str) -> Events {
    let headers = [("authorization", authorization), ("last-event-id", last_id)];
    // An empty field would be one too.
    let headers = if last_id.is_empty() { &headers[..1] } else { &headers[..] };
    let events = Events::open(server, path, headers).unwrap();
    assert_eq!(events.head.status, 200, "{}", events.head.text());
    events
}

fn message(events: &mut Events, kind: &str) -> Value {
    let message: Value = serde_json::from_str(&events.await_event(kind).unwrap()).unwrap();
    assert!(kind == "end" || message["kind"] == kind, "{message}");
    message
}

/// Causes, keys and values of the changes in a message.
fn changes(message: &Value) -> Vec<(String, String, String)> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let changes = message["changes"].as_array().unwrap();
    changes.iter().map(|one| (text(&one["cause"]), text(&one["key"]), text(&one["entry"]["text"]))).collect()
}

fn put(server: &Server, key: &str, value: &str) {
    let path = format!("/v1/keys/{}", key.replace('/', "%2F"));
    let (status, answer) = call(server, "PUT", &path, &json!({ "text": value }).to_string());
    assert_eq!(status, 200, "{answer}");
}

fn change(cause: &str, key: &str, value: &str) -> (String, String, String) {
    (cause.to_owned(), key.to_owned(), value.to_owned())
}

#[test]
fn a_stream_has_the_keys_and_then_every_change() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let authorization = log_in(&server, ADMIN);
    put(&server, "app/one", "1");
    put(&server, "other", "x");
    let mut stream = events(at, "/v1/watch?pattern=app%2F*", &authorization, "");
    let state = message(&mut stream, "state");
    assert_eq!((&state["keys"][0]["text"], &state["keys"][1]), (&json!("1"), &Value::Null), "{state}");
    let (_, found) = call(&server, "GET", "/v1/keys/app%2Fone", "");
    assert_eq!(state["keys"][0], found["entry"], "a key is the same wherever it is shown");
    let synced = message(&mut stream, "synced");
    assert_eq!(synced["token"], stream.last_id());
    put(&server, "other", "y");
    put(&server, "app/two", "2");
    assert_eq!(changes(&message(&mut stream, "changes")), [change("created", "app/two", "2")]);
    let token = stream.last_id().to_owned();
    drop(stream);

    // A browser that comes again misses nothing, and sees nothing twice.
    assert_eq!(call(&server, "DELETE", "/v1/keys/app%2Fone", "").0, 200);
    let path = format!("/v1/watch?pattern=app%2F*&previous&after={}", synced["token"].as_str().unwrap());
    let mut stream = events(at, &path, &authorization, &token);
    let missed = message(&mut stream, "changes");
    assert_eq!(changes(&missed), [change("deleted", "app/one", "")]);
    assert_eq!(missed["changes"][0]["previousText"], "1", "{missed}");

    // What one message cannot say is told, and the keys follow.
    assert_eq!(call(&server, "DELETE", "/v1/keys?prefix=none", "").0, 200);
    let mut stream = events(at, "/v1/watch?pattern=*&keysOnly", &authorization, "0000000000000000-1");
    assert_eq!(message(&mut stream, "resync")["reason"], "history-lost");
    assert_eq!(message(&mut stream, "state")["keys"][0].get("value"), None);

    for (query, field) in [
        ("", "pattern"),
        ("pattern=", "pattern"),
        ("pattern=*&causes=created,gone", "causes"),
        ("pattern=*&latest=maybe", "latest"),
        ("pattern=*&pageSize=3", "query"),
    ] {
        let (status, problem) = call(&server, "GET", &format!("/v1/watch?{query}"), "");
        assert_eq!(
            (status, &problem["code"], &problem["field"]),
            (400, &json!("SRV-030"), &json!(field)),
            "{problem}"
        );
    }
    let (status, problem) = call(&server, "GET", "/v1/watch?pattern=*&after=yesterday", "");
    assert_eq!((status, &problem["code"]), (400, &json!("SRV-030")), "{problem}");
}

#[test]
fn a_resumed_stream_tells_the_same_time_of_expiry() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let authorization = log_in(&server, ADMIN);
    assert_eq!(call(&server, "PUT", "/v1/keys/long", r#"{"text":"1","ttlMs":86400000}"#).0, 200);
    let mut stream = events(at, "/v1/watch?pattern=*", &authorization, "");
    let (_, found) = call(&server, "GET", "/v1/keys/long", "");
    assert_eq!(message(&mut stream, "state")["keys"][0], found["entry"]);
    message(&mut stream, "synced");
    let token = stream.last_id().to_owned();
    assert_eq!(call(&server, "PUT", "/v1/keys/short", r#"{"text":"1","ttlMs":100}"#).0, 200);
    let created = message(&mut stream, "changes")["changes"][0].clone();
    assert!(created["entry"]["expiresAtMs"].is_string(), "{created}");
    wait::until("the key has expired", || {
        (call(&server, "GET", "/v1/keys/short", "").0 == 404).then_some(())
    });
    let mut resumed = events(at, "/v1/watch?pattern=*", &authorization, &token);
    assert_eq!(message(&mut resumed, "changes")["changes"][0], created);
}

#[test]
fn a_stream_ends_with_the_right_to_it() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    create_user(&server, "al", &[("read", "app:*")]);
    let authorization = log_in(&server, ("al", PASSWORD));
    let headers = [("authorization", authorization.as_str())];
    let refused = Events::open(at, "/v1/watch?pattern=*", &headers).unwrap();
    assert_eq!(refused.head.status, 403, "{}", refused.head.text());

    let mut by_login = events(at, "/v1/watch?pattern=app:*", &authorization, "");
    let other = log_in(&server, ("al", PASSWORD));
    let mut by_right = events(at, "/v1/watch?pattern=app:*", &other, "");
    message(&mut by_login, "synced");
    message(&mut by_right, "synced");
    assert_eq!(http::request(at, "POST", "/v1/logout", &headers, b"").unwrap().status, 200);
    assert_eq!(message(&mut by_login, "end")["code"], "SRV-007");
    put(&server, "app:1", "seen");
    assert_eq!(changes(&message(&mut by_right, "changes")), [change("created", "app:1", "seen")]);

    let grant = json!({ "grant": { "permission": "read", "pattern": "app:*" } }).to_string();
    assert_eq!(call(&server, "POST", "/v1/roles/al/grants/revoke", &grant).0, 200);
    put(&server, "app:1", "secret");
    // Nothing comes between.
    let (name, data) = by_right.next_event().unwrap().unwrap();
    assert_eq!(name, "end", "{data}");
    assert!(data.contains("SRV-017"), "{data}");
}

/// A request for one key.
fn get(at: SocketAddr, authorization: &str, key_and_query: &str) -> Response {
    let headers = [("authorization", authorization)];
    http::request(at, "GET", &format!("/v1/keys/{key_and_query}"), &headers, b"").unwrap()
}

#[test]
fn a_request_waits_for_the_next_change_of_a_key() {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    let authorization = log_in(&server, ADMIN);
    put(&server, "other", "x");
    let missing = get(at, &authorization, "flag");
    assert_eq!(missing.status, 404);
    let token = missing.header("vaylix-token").to_owned();
    put(&server, "other", "y");
    let unchanged = get(at, &authorization, &format!("flag?after={token}&wait=0s"));
    assert_eq!((unchanged.status, unchanged.body.len()), (204, 0), "{}", unchanged.text());

    // It has changed already, or changes while the request waits.
    put(&server, "flag", "on");
    let changed = get(at, &authorization, &format!("flag?after={token}"));
    let answer: Value = serde_json::from_slice(&changed.body).unwrap();
    assert_eq!(changes(&answer), [change("created", "flag", "on")]);
    assert_eq!(answer["token"], changed.header("vaylix-token"));
    let token = changed.header("vaylix-token").to_owned();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| get(at, &authorization, &format!("flag?after={token}&wait=60s")));
        put(&server, "flag", "off");
        let answer: Value = serde_json::from_slice(&waiting.join().unwrap().body).unwrap();
        assert_eq!(changes(&answer), [change("updated", "flag", "off")]);
    });

    // The token of a GET begins behind what it has answered.
    let found = get(at, &authorization, "flag?raw");
    assert_eq!(found.body, b"off");
    let after = found.header("vaylix-token").to_owned();
    assert_eq!(get(at, &authorization, &format!("flag?after={after}&wait=0s")).status, 204);
    let (_, listed) = call(&server, "GET", "/v1/keys?prefix=flag", "");
    assert_eq!(listed["token"], after, "{listed}");
    // While nothing changes, newer tokens come all the same, so that the history does not run away.
    put(&server, "other", "z");
    wait::until("a newer token", || {
        // Progress notifications come every 15 seconds. With a shorter wait, all of them can fall between two requests.
        let answer = get(at, &authorization, &format!("flag?after={after}&wait=16s"));
        assert_eq!(answer.status, 204, "{}", answer.text());
        (answer.header("vaylix-token") != after).then_some(())
    });

    for (query, field) in [
        ("after=", "after"),
        ("after=x&wait=61s", "wait"),
        ("after=x&wait=5", "wait"),
        ("after=x&raw", "query"),
        ("wait=5s", "query"),
    ] {
        let refused = get(at, &authorization, &format!("flag?{query}"));
        let problem: Value = serde_json::from_slice(&refused.body).unwrap();
        assert_eq!((refused.status, &problem["field"]), (400, &json!(field)), "{query}: {problem}");
    }
}

#[test]
fn watches_leave_room_for_other_users_for_requests_and_for_the_console() {
    let server = Server::start(&["--admin-max-streams", "100"]).unwrap();
    let at = admin_address(&server);
    create_user(&server, "al", &[("read", "*")]);
    let (authorization, other) = (log_in(&server, ADMIN), log_in(&server, ("al", PASSWORD)));
    put(&server, "k", "v");
    let open_all = |authorization: &str, count: usize| {
        let open: Vec<_> = (0..count).map(|_| events(at, "/v1/watch?pattern=*", authorization, "")).collect();
        let refused =
            Events::open(at, "/v1/watch?pattern=*", &[("authorization", authorization)]).unwrap().head;
        assert_eq!(refused.status, 429, "{}", refused.text());
        assert!(refused.text().contains("--admin-max-streams"), "{}", refused.text());
        open
    };
    // More than the 64 requests that may be in progress.
    let mut open = open_all(&authorization, 75);
    // Three quarters of the other 25.
    open.extend(open_all(&other, 19));
    put(&server, "k", "new");
    for stream in &mut open {
        assert_eq!(stream.head.header("x-accel-buffering"), "no", "nginx passes events on at once");
        assert_eq!(changes(&message(stream, "changes")), [change("updated", "k", "new")]);
    }
    let found = get(at, &authorization, "k");
    assert_eq!(found.status, 200, "{}", found.text());
    let after = found.header("vaylix-token");
    assert_eq!(get(at, &authorization, &format!("k?after={after}")).status, 429);
    run(async {
        let mut client = WatchServiceClient::new(channel(at).await);
        let request = WatchRequest { pattern: "*".to_owned(), ..WatchRequest::default() };
        let refused = client.watch(by_admin(request)).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted, "{refused}");
    });
    let console = Browser::log_in(&server, ADMIN);
    console.events("/v1/events").await_event("status").unwrap();
    console.events("/v1/watch?pattern=*").await_event("synced").unwrap();

    // An EventSource would give up after a status other than 200. The console reads the status.
    let headers = [("authorization", &*other), ("accept", "text/event-stream"), ("x-csrf-token", "")];
    assert_eq!(Events::open(at, "/v1/watch?pattern=*", &headers).unwrap().head.status, 429);
    let mut source = Events::open(at, "/v1/watch?pattern=*", &headers[..2]).unwrap();
    assert_eq!((source.head.status, &message(&mut source, "end")["code"]), (200, &json!("SRV-012")));
    drop(open);
    wait::until("room again", || {
        let stream = Events::open(at, "/v1/watch?pattern=*", &[("authorization", &authorization)]).unwrap();
        (stream.head.status == 200).then_some(())
    });
}

#[test]
fn grpc_has_the_same_stream() {
    let server = Server::start(&[]).unwrap();
    put(&server, "a", "1");
    run(async {
        let mut client = WatchServiceClient::new(channel(admin_address(&server)).await);
        let request = |pattern: &str, causes: &[&str]| WatchRequest {
            pattern: pattern.to_owned(),
            causes: causes.iter().map(ToString::to_string).collect(),
            skip_state: true,
            previous: true,
            ..WatchRequest::default()
        };
        let refused = client.watch(by_admin(request("a", &["gone"]))).await.unwrap_err();
        assert_eq!(refused.get_details_error_info().unwrap().reason, "SRV-030", "{refused}");
        let mut stream = client.watch(by_admin(request("a", &["deleted"]))).await.unwrap().into_inner();
        put(&server, "a", "2");
        assert_eq!(call(&server, "DELETE", "/v1/keys/a", "").0, 200);
        let change = loop {
            let next = timeout(TIMEOUT, stream.message()).await.expect("a change").unwrap().unwrap();
            if let Some(change) = next.changes.into_iter().next() {
                break change;
            }
        };
        assert_eq!((change.cause.as_str(), change.previous_text.as_deref()), ("deleted", Some("2")));
    });
}

/// A token is good on every node.
pub(crate) fn a_stream_resumes_on_another_node(cluster: &Cluster, leader: usize) {
    let node = |at: usize| cluster.server(at).unwrap();
    let (follower, other) = (node((leader + 1) % 3), node((leader + 2) % 3));
    let stream = |server: &Server, last_id: &str| {
        events(admin_address(server), "/v1/watch?pattern=resume:*&skipState", &log_in(server, ADMIN), last_id)
    };
    let mut first = stream(follower, "");
    put(node(leader), "resume:a", "1");
    assert_eq!(changes(&message(&mut first, "changes")), [change("created", "resume:a", "1")]);
    let token = first.last_id().to_owned();
    drop(first);
    put(node(leader), "resume:a", "2");
    put(node(leader), "resume:b", "3");
    let mut resumed = stream(other, &token);
    let mut missed = Vec::new();
    while missed.len() < 2 {
        missed.extend(changes(&message(&mut resumed, "changes")));
    }
    assert_eq!(missed, [change("updated", "resume:a", "2"), change("created", "resume:b", "3")]);

    // Each node has its own audit log, so the id of an audit event is good only there.
    let mut tail = events(admin_address(follower), "/v1/audit/tail?last=1", &log_in(follower, ADMIN), "");
    tail.await_event("audit").unwrap();
    let authorization = log_in(other, ADMIN);
    for id in [tail.last_id(), "1000000"] {
        let headers = [("authorization", &*authorization), ("last-event-id", id)];
        let refused = Events::open(admin_address(other), "/v1/audit/tail", &headers).unwrap().head;
        assert_eq!(refused.status, 400, "{id}: {}", refused.text());
    }
}

/// The program goes on at the next endpoint when one is lost, and prints each change once.
pub(crate) fn vaylixctl_goes_on_at_another_endpoint(cluster: &mut Cluster, leader: usize) {
    let lost = (leader + 1) % 3;
    let endpoints: Vec<_> =
        [lost, leader].iter().map(|at| cluster.admin_address(*at).unwrap().to_string()).collect();
    let command = ctl::program(&endpoints.join(","), &["watch", "ctl:*", "-o", "json"]);
    let mut program = Process::spawn(command).unwrap();
    let mut printed = Vec::new();
    let mut read_until = |wanted: &str| {
        while !printed.iter().any(|(_, _, value)| value == wanted) {
            let line = program.next_line().unwrap().expect("it runs");
            // Standard error is in between.
            let Ok(message) = serde_json::from_str::<Value>(&line) else { continue };
            if message["changes"].is_array() {
                printed.extend(changes(&message));
            }
            if message["kind"] == "synced" && wanted.is_empty() {
                return;
            }
        }
    };
    read_until("");
    let data = cluster.server(leader).unwrap().address();
    set(data, "ctl:a", b"1").unwrap();
    read_until("1");
    cluster.kill(lost);
    set(data, "ctl:a", b"2").unwrap();
    read_until("2");
    assert_eq!(printed, [change("created", "ctl:a", "1"), change("updated", "ctl:a", "2")]);
    program.kill().unwrap();
    cluster.start_node(lost).unwrap();
    cluster.await_caught_up(TIMEOUT.max(Duration::from_secs(1))).unwrap();
}
