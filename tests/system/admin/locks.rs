//! Locks and leases: who holds them, and how an operator ends them.

use serde_json::{Value, json};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Cluster, Server};

use crate::keys::{PASSWORD, create_user};
use crate::support::{call, call_with, log_in};

const TTL_MS: u64 = 90_000;

/// A client that holds leases.
struct Holder(Connection);

impl Holder {
    fn at(server: &Server) -> Self {
        Self(Connection::login_to_watch(server.address(), TIMEOUT).unwrap())
    }

    fn grant(&mut self) -> u64 {
        match self.0.call(&Command::GrantLease { ttl_ms: TTL_MS }).unwrap() {
            Ok(Reply::Count(lease)) => lease,
            other => panic!("{other:?}"),
        }
    }

    fn lock(&mut self, key: &str, lease: u64) {
        let lock = Command::Lock { key: key.into(), lease, value: format!("of {lease}").into() };
        self.0.call(&lock).unwrap().unwrap();
    }
}

fn listed(server: &Server, path: &str, list: &str) -> Vec<Value> {
    let (status, answer) = call(server, "GET", path, "");
    assert_eq!(status, 200, "{answer}");
    answer[list].as_array().cloned().unwrap_or_default()
}

fn number(value: &Value) -> u64 {
    value.as_str().unwrap_or_else(|| panic!("no number: {value}")).parse().unwrap()
}

#[test]
fn a_broken_lock_goes_to_the_next_in_the_queue() {
    let server = Server::start(&[]).unwrap();
    let mut client = Holder::at(&server);
    let (first, next) = (client.grant(), client.grant());
    client.lock("jobs/nightly", first);
    client.lock("jobs/nightly", next);
    let locks = listed(&server, "/v1/locks", "locks");
    let [lock] = &*locks else { panic!("{locks:?}") };
    assert_eq!((&lock["key"], &lock["text"]), (&json!("jobs/nightly"), &json!(format!("of {first}"))));
    assert_eq!((number(&lock["lease"]["id"]), &lock["lease"]["owner"]), (first, &json!("vaylix")));
    assert_eq!((&lock["waiting"], number(&lock["waitingCount"])), (&json!([next.to_string()]), 1));
    // A new leader adds up to a tenth to the leases that it finds, which can include one that it has just granted.
    assert!((1..=TTL_MS + TTL_MS / 10).contains(&number(&lock["lease"]["leftMs"])), "{lock}");
    let token = number(&lock["token"]);
    assert_eq!(number(&call(&server, "GET", "/v1/keys/jobs%2Fnightly", "").1["entry"]["lease"]), first);

    // A write can depend on the lock.
    let guarded = |token: u64| {
        let body = json!({ "if": [{ "key": "jobs/nightly", "lockToken": token }], "then": [] });
        call(&server, "POST", "/v1/txn", &body.to_string()).1["succeeded"].clone()
    };
    assert_eq!((guarded(token), guarded(token + 1)), (json!(true), json!(false)));

    let path = "/v1/locks/jobs%2Fnightly";
    let delete = |query: &str| call(&server, "DELETE", &format!("{path}{query}"), "");
    let (status, problem) = delete(&format!("?expectedToken={}", token + 1));
    assert_eq!((status, &problem["field"]), (409, &json!("expected_token")), "{problem}");
    let (status, plan) = delete(&format!("?validateOnly&expectedToken={token}"));
    assert_eq!((status, plan.get("done"), &plan["lock"]["token"]), (200, None, &lock["token"]), "{plan}");
    assert_eq!(number(&listed(&server, "/v1/locks", "locks")[0]["token"]), token, "a plan changes nothing");
    let (status, broken) = delete(&format!("?expectedToken={token}"));
    assert_eq!(
        (status, &broken["done"], &broken["lock"]["token"]),
        (200, &json!(true), &lock["token"]),
        "{broken}"
    );
    let after = &listed(&server, "/v1/locks", "locks")[0];
    assert_eq!((number(&after["lease"]["id"]), &after["text"]), (next, &json!(format!("of {next}"))));
    assert!(number(&after["token"]) > token, "{after}");
    assert_eq!(delete(&format!("?expectedToken={token}")).0, 409, "the next holder keeps its lock");
    assert_eq!(delete("").0, 200);
    let (status, problem) = delete("");
    assert_eq!(
        (status, &problem["code"], &problem["field"]),
        (404, &json!("SRV-030"), &json!("key")),
        "{problem}"
    );

    // A key without a lease is no lock.
    assert_eq!(call(&server, "PUT", path, "{}").0, 405);
    assert_eq!(call(&server, "PUT", "/v1/keys/jobs%2Fnightly", r#"{"text":"plain"}"#).0, 200);
    assert_eq!(delete("").0, 404);
    assert_eq!(call(&server, "GET", "/v1/keys/jobs%2Fnightly", "").0, 200);

    let filter = json!({ "filter": { "eventType": "lock_break" } }).to_string();
    let (_, audited) = call(&server, "POST", "/v1/audit/events", &filter);
    let results: Vec<_> = audited["events"]
        .as_array()
        .unwrap()
        .iter()
        .map(|event| {
            assert_eq!(
                (&event["details"]["key"], &event["user"]),
                (&json!("jobs/nightly"), &json!("vaylix")),
                "{event}"
            );
            event["status"].as_str().unwrap()
        })
        .collect();
    assert_eq!(results.iter().filter(|status| **status == "not_found").count(), 4, "{results:?}");
    assert_eq!(
        results.iter().filter(|status| **status == "ok").count(),
        3,
        "two locks and a plan: {results:?}"
    );
}

#[test]
fn a_queue_and_the_holdings_of_users_come_in_pages() {
    let server = Server::start(&[]).unwrap();
    let mut client = Holder::at(&server);
    let leases = [(); 6].map(|()| client.grant());
    // The queue has another order than the leases.
    for lease in leases.iter().rev() {
        client.lock("jobs/nightly", *lease);
    }
    let (mut queue, mut token) = (Vec::new(), String::new());
    for size in [2, 2, 1] {
        let (_, page) =
            call(&server, "GET", &format!("/v1/waiters/jobs/nightly?pageSize=2&pageToken={token}"), "");
        let waiters = page["waiters"].as_array().unwrap_or_else(|| panic!("{page}"));
        assert_eq!(waiters.len(), size, "{page}");
        queue.extend(waiters.iter().map(|waiter| number(&waiter["lease"]["id"])));
        token = page["nextToken"].as_str().unwrap_or_default().to_owned();
    }
    assert_eq!((queue, token), (leases.into_iter().rev().skip(1).collect(), String::new()));
    assert_eq!(listed(&server, "/v1/waiters/other", "waiters"), [] as [Value; 0]);

    let users = listed(&server, "/v1/usage", "users");
    let [user] = &*users else { panic!("{users:?}") };
    let counts = (number(&user["leaseCount"]), number(&user["waiterCount"]));
    assert_eq!((&user["user"], counts), (&json!("vaylix"), (6, 5)));
    assert_eq!(listed(&server, "/v1/usage?pageToken=%3Dvaylix", "users"), [] as [Value; 0]);
}

#[test]
fn a_lease_ends_with_its_keys() {
    let server = Server::start(&[]).unwrap();
    let mut client = Holder::at(&server);
    let (lease, other) = (client.grant(), client.grant());
    client.lock("a", lease);
    client.lock("b", lease);
    client.lock("c", other);
    let leases = listed(&server, "/v1/leases?pageSize=1", "leases");
    assert_eq!((leases.len(), number(&leases[0]["id"]), number(&leases[0]["keyCount"])), (1, lease, 2));
    let path = format!("/v1/leases/{lease}");
    assert_eq!(call(&server, "DELETE", &format!("{path}?validateOnly"), "").0, 200);
    assert_eq!(listed(&server, "/v1/leases", "leases").len(), 2);
    let (status, ended) = call(&server, "DELETE", &path, "");
    assert_eq!(
        (status, &ended["done"], number(&ended["lease"]["keyCount"])),
        (200, &json!(true), 2),
        "{ended}"
    );
    let keys: Vec<_> = listed(&server, "/v1/locks", "locks").iter().map(|lock| lock["key"].clone()).collect();
    assert_eq!(keys, ["c"]);
    for path in [path.as_str(), "/v1/leases/0?validateOnly"] {
        assert_eq!(call(&server, "DELETE", path, "").0, 404, "{path}");
    }
    let (status, problem) = call(&server, "DELETE", &path, "");
    assert_eq!((status, &problem["code"]), (404, &json!("SRV-105")), "{problem}");
    assert_eq!(call(&server, "DELETE", "/v1/leases/one", "").0, 400);
    assert_eq!(call(&server, "GET", "/v1/locks?pageToken=x", "").0, 400);

    // A user who may write the keys may not end the locks of others.
    create_user(&server, "al", &[("read", "*"), ("write", "*")]);
    let authorization = log_in(&server, ("al", PASSWORD));
    for (method, path) in [
        ("GET", "/v1/locks"),
        ("GET", "/v1/leases"),
        ("DELETE", "/v1/locks/c"),
        ("DELETE", "/v1/locks/c?validateOnly"),
        ("DELETE", &format!("/v1/leases/{other}")),
    ] {
        let (status, problem) = call_with(&server, Some(&authorization), method, path, "");
        assert_eq!((status, &problem["code"]), (403, &json!("SRV-017")), "{method} {path}: {problem}");
    }
    assert_eq!(listed(&server, "/v1/locks", "locks").len(), 1);
}

/// Only the leader knows the time left, and only it can break a lock. It does not matter which node is asked.
pub(crate) fn a_follower_has_the_leader_answer(cluster: &Cluster, leader: usize) {
    let mut client = Holder::at(cluster.server(leader).unwrap());
    let lease = client.grant();
    client.lock("followed", lease);
    let follower = cluster.server((leader + 1) % 3).unwrap();
    let locks = listed(follower, "/v1/locks", "locks");
    assert!(number(&locks[0]["lease"]["leftMs"]) <= TTL_MS, "{locks:?}");
    assert_eq!(call(follower, "DELETE", "/v1/locks/followed", "").0, 200);
    assert_eq!(call(follower, "DELETE", &format!("/v1/leases/{lease}"), "").0, 200);
    assert!(listed(follower, "/v1/leases", "leases").is_empty());
}
