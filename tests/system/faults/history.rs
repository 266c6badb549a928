//! The history of keys through faults: every node tells the changes that the clients made, and the keys as a
//! replay of these changes has them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde_json::{Value, json};
use vaylix_client::protocol::{self as client, ClusterConfig, Config, Credentials, Endpoint};
use vaylix_proto::{Command, Reply, Text};
use vaylix_testkit::cluster::node_name;
use vaylix_testkit::wire::{Connection, DEFAULT_LOGIN, set_command};
use vaylix_testkit::{Cluster, http, wait};

use crate::members::change;
use crate::trial::{FAST_ELECTIONS, TIMEOUT, assert_same_state, await_goal, call};

const WRITERS: u64 = 3;
/// So many that none has more changes than its history keeps.
const KEYS: u64 = 150;
const WRITES_BETWEEN: u64 = 60;
/// Revisions at which the keys are compared.
const SAMPLES: usize = 25;
/// A snapshot then purges the log, so that a new node needs the snapshot.
const SHORT_LOG: [&str; 4] = ["--wal-retain-segments", "0", "--pitr-retain-seconds", "0"];

/// The new values of keys, by revision; none for `CLEAR`.
type Written = BTreeMap<u64, Option<Vec<(String, Option<String>)>>>;

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The test has allowed this many writes.
    allowed: AtomicU64,
    written: AtomicU64,
}

async fn write(config: ClusterConfig, shared: Arc<Shared>, writer: u64) -> Written {
    let mut cluster = client::Cluster::connect(config).await.unwrap();
    cluster.log_in().await.unwrap().unwrap();
    let (mut record, mut number) = (Written::new(), 0);
    while !shared.stop.load(Ordering::Relaxed) {
        if shared.written.load(Ordering::Relaxed) >= shared.allowed.load(Ordering::Relaxed) {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            continue;
        }
        number += 1;
        let key = |step: u64| format!("h/{}", (number * 7 + writer + step) % KEYS);
        let value = format!("{writer}.{number}");
        let pairs = [0, 7].map(|step| (key(step), Some(value.clone())));
        let (command, changed) = match number % 5 {
            _ if writer == 0 && number % 50 == 0 => (Command::Clear, None),
            0 => (Command::Del { keys: vec![key(KEYS - 7).into()] }, Some(vec![(key(KEYS - 7), None)])),
            1 => {
                let set = pairs.iter().map(|(key, _)| (Text::from(&**key), value.clone().into()));
                (Command::MSet { pairs: set.collect() }, Some(pairs.to_vec()))
            }
            _ => (set_command(&key(0), value), Some(pairs[..1].to_vec())),
        };
        if cluster.call(&command).await.unwrap().unwrap() != Reply::Count(0) {
            record.insert(cluster.revision(), changed);
        }
        shared.written.fetch_add(1, Ordering::Relaxed);
    }
    record
}

/// The control plane of a node.
struct Node(std::net::SocketAddr, String);

impl Node {
    fn of(cluster: &Cluster, node: usize) -> Self {
        let login = json!({ "user": DEFAULT_LOGIN.0, "password": DEFAULT_LOGIN.1 }).to_string();
        let mut node = Self(cluster.admin_address(node).unwrap(), String::new());
        node.1 = format!("Bearer {}", node.call("POST", "/v1/login", &login)["token"].as_str().unwrap());
        node
    }

    fn call(&self, method: &str, path: &str, body: &str) -> Value {
        wait::until(path, || {
            let (status, value) = http::exchange_json(self.0, method, path, Some(&self.1), body).unwrap();
            let is_busy =
                ["SRV-005", "SRV-012", "SRV-036", "SRV-037"].contains(&value["code"].as_str().unwrap_or(""));
            assert!(status == 200 || is_busy, "{path}: {value}");
            (!is_busy).then_some(value)
        })
    }

    /// The items of all pages.
    fn list(&self, path: &str, field: &str) -> Vec<Value> {
        let (mut items, mut token) = (Vec::new(), String::new());
        loop {
            let page = self.call("GET", &format!("{path}&pageSize=300&pageToken={token}"), "");
            items.extend(page[field].as_array().into_iter().flatten().cloned());
            let Some(next) = page["nextToken"].as_str() else { return items };
            token = next.to_owned();
        }
    }
}

/// Makes the node the leader first, because only the leader takes a snapshot on request.
fn take_snapshot(cluster: &Cluster, node: usize) {
    let Node(address, authorization) = Node::of(cluster, node);
    let transfer = json!({ "to": node_name(node) }).to_string();
    wait::until("the node leads and takes a snapshot", || {
        if cluster.find_leader()? != node {
            let response =
                http::exchange_json(address, "POST", "/v1/cluster/leader", Some(&authorization), &transfer);
            println!("  transfer of leadership: {response:?}");
            return None;
        }
        let mut connection = Connection::login_within(cluster.addresses()[node], TIMEOUT).ok()?;
        connection.call(&Command::Snapshot).ok()?.ok()
    });
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

#[test]
fn every_node_has_the_history_that_a_replay_of_the_writes_makes() {
    let mut cluster = Cluster::start_with_proxies(3, &[&FAST_ELECTIONS[..], &SHORT_LOG].concat());
    Node::of(&cluster, cluster.leader()).call("POST", "/v1/prefixes", r#"{"prefix":"h/"}"#);
    let credentials = Some(Credentials::new(DEFAULT_LOGIN.0, DEFAULT_LOGIN.1));
    let seeds = cluster.addresses().iter().copied().map(Endpoint::from).collect();
    let connection = Config { credentials, ..Config::default() };
    let config = ClusterConfig { deadline: TIMEOUT, ..ClusterConfig::new(seeds, connection) };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let shared = Arc::new(Shared::default());
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| runtime.spawn(write(config.clone(), Arc::clone(&shared), writer)))
        .collect();
    // It returns while writes are in flight, so that the next fault meets some.
    let await_more = || {
        let goal = shared.written.load(Ordering::Relaxed) + WRITES_BETWEEN;
        shared.allowed.store(goal + 3 * WRITES_BETWEEN, Ordering::Relaxed);
        let has_failed = || writers.iter().any(tokio::task::JoinHandle::is_finished);
        await_goal(&shared.written, goal, has_failed);
    };

    await_more();
    let killed = cluster.leader();
    cluster.kill(killed);
    await_more();
    call(&cluster, &Command::Snapshot);
    cluster.start_node(killed).unwrap();
    await_more();
    let replaced = cluster.leader();
    change(&cluster, &Command::ClusterRemove { node: node_name(replaced).into() }, replaced, false);
    cluster.await_other_leader(replaced, TIMEOUT).unwrap();
    cluster.kill(replaced);
    cluster.wipe(replaced).unwrap();
    await_more();
    // After an election, either survivor could be the one that replicates to the new node.
    for survivor in (0..3).filter(|node| *node != replaced) {
        take_snapshot(&cluster, survivor);
    }
    cluster.start_node(replaced).unwrap();
    let address = cluster.addresses()[replaced].to_string().into();
    change(&cluster, &Command::ClusterJoin { node: node_name(replaced).into(), address }, replaced, true);
    wait::until("a snapshot transfer", || {
        cluster.log(replaced).iter().any(|line| line.contains("installing a snapshot")).then_some(())
    });
    await_more();
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start_node(node).unwrap());
    await_more();
    shared.stop.store(true, Ordering::Relaxed);
    let written: Written = writers.into_iter().flat_map(|writer| runtime.block_on(writer).unwrap()).collect();
    call(&cluster, &set_command("other", "v"));
    assert_same_state(&cluster);
    cluster.await_caught_up(TIMEOUT).unwrap();

    let (mut keys, mut changes, mut states) = (BTreeMap::new(), Vec::new(), Vec::new());
    for (place, (revision, changed)) in written.iter().enumerate() {
        let mut changed =
            changed.clone().unwrap_or_else(|| keys.keys().cloned().map(|key| (key, None)).collect());
        changed.sort_by(|one, other| other.cmp(one));
        for (key, new) in changed {
            let old =
                if let Some(new) = &new { keys.insert(key.clone(), new.clone()) } else { keys.remove(&key) };
            changes.push([Some(revision.to_string()), Some(key), old, new, Some(DEFAULT_LOGIN.0.to_owned())]);
        }
        if place % written.len().div_ceil(SAMPLES) == 0 {
            states.push((revision, keys.clone()));
        }
    }
    changes.reverse();
    assert!(written.values().any(Option::is_none), "no CLEAR among {} writes", written.len());
    for node in (0..3).map(|node| Node::of(&cluster, node)) {
        let fields = ["/revision", "/key", "/before/text", "/after/text", "/user"];
        let row = |change: &Value| fields.map(|field| change.pointer(field).and_then(text));
        let told: Vec<_> = node.list("/v1/history?prefix=h/", "changes").iter().map(row).collect();
        assert_eq!(
            (told.len(), told.iter().zip(&changes).find(|(told, made)| told != made)),
            (changes.len(), None)
        );
        for (revision, expected) in &states {
            let then = node.list(&format!("/v1/keys?values&atRevision={revision}"), "keys");
            let then = then.iter().map(|key| (text(&key["key"]).unwrap(), text(&key["text"]).unwrap()));
            assert_eq!(then.collect::<BTreeMap<_, _>>(), *expected, "at revision {revision}");
        }
    }
}
