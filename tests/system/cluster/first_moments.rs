//! What a script meets that uses a new cluster without waiting, or as soon as `/readyz` passes.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use vaylix_proto::hello::{Capabilities, ClientHello};
use vaylix_proto::watch::WatchOptions;
use vaylix_proto::{Code, Command, Retry};
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::port::Port;
use vaylix_testkit::process::isolated;
use vaylix_testkit::server::REAL_HASHES;
use vaylix_testkit::wire::{Connection, DEFAULT_LOGIN, set_command};
use vaylix_testkit::{Link, http, scratch};

use crate::support::{Cluster, SLOW_ELECTIONS, until};

/// The outcome of a request. The error describes a failure that clients retry; any other failure panics.
type Attempt<T = ()> = Result<T, String>;

/// Requests to one listener of a node.
type Use = fn(&Listeners) -> Attempt;

const USES: [Use; 4] = [use_data_plane, use_control_plane, use_etcd_api, use_flags];

/// A round trip of 100 ms makes each write of a start take longer than a poll of the probe.
const DISTANT: Link = Link::Delay(Duration::from_millis(50));

/// The addresses of a node, which are known before it starts.
struct Listeners {
    data: SocketAddr,
    control: Port,
    etcd: Port,
    flags: Port,
    has_logins: bool,
}

fn reserve_listeners(cluster: &mut Cluster, has_logins: bool) -> Vec<Listeners> {
    let mut all = Vec::new();
    for node in &mut cluster.nodes {
        let [control, etcd, flags] = [(); 3].map(|()| Port::reserve());
        for (flag, port) in [("--admin-port", &control), ("--etcd-port", &etcd), ("--flags-port", &flags)] {
            node.add_flags(&[flag, &port.number.to_string()]);
        }
        if !has_logins {
            node.add_flags(&["--disable-auth"]);
        }
        all.push(Listeners { data: node.address, control, etcd, flags, has_logins });
    }
    all
}

/// Only a refused connection is retried: its request has certainly not been sent.
fn connected<T>(result: anyhow::Result<T>) -> Attempt<T> {
    result.map_err(|error| {
        let kind = error.root_cause().downcast_ref::<std::io::Error>().map(std::io::Error::kind);
        assert_eq!(kind, Some(std::io::ErrorKind::ConnectionRefused), "{error:#}");
        format!("{error:#}")
    })
}

fn use_data_plane(node: &Listeners) -> Attempt {
    let plain = ClientHello::new("vaylix-test", "0");
    let wanted = Capabilities::REVISIONS.union(Capabilities::FORWARDING);
    let supported_capabilities =
        plain.supported_capabilities.union(wanted).union(Capabilities::LINEARIZABLE_FOLLOWER_READS);
    let offer = ClientHello { supported_capabilities, ..plain };
    let mut connection = connected(Connection::open_as(node.data, &offer))?;

    for command in [
        Command::Auth { user: DEFAULT_LOGIN.0.into(), password: DEFAULT_LOGIN.1.into() },
        Command::Get { key: "data".into() },
        set_command("data", "v"),
        Command::Watch { pattern: "data".into(), after: None, options: WatchOptions::default() },
    ] {
        if let Err(refusal) = connection.call(&command).unwrap() {
            let retry = refusal.known_code().map_or(Retry::Never, Code::retry);
            assert_ne!(retry, Retry::Never, "{command:?}: {refusal}");
            return Err(format!("{command:?}: {refusal}"));
        }
    }
    Ok(())
}

/// Clients retry the status 503, which is also how the etcd API spells gRPC's `UNAVAILABLE` in JSON.
/// The control plane's 307 sends them to the leader.
fn request(port: &Port, method: &str, path: &str, authorization: &str, body: &Value) -> Attempt<Value> {
    let mut headers = vec![("content-type", "application/json")];
    headers.extend((!authorization.is_empty()).then_some(("authorization", authorization)));
    let response =
        connected(http::request(port.address(), method, path, &headers, body.to_string().as_bytes()))?;
    let description = format!("{method} {path}: {} {}", response.status, response.text());
    match response.status {
        200 => Ok(serde_json::from_slice(&response.body).unwrap()),
        307 | 503 => Err(description),
        _ => panic!("{description}"),
    }
}

fn administrator() -> String {
    http::basic(DEFAULT_LOGIN.0, DEFAULT_LOGIN.1)
}

fn use_control_plane(node: &Listeners) -> Attempt {
    request(&node.control, "PUT", "/v1/keys/control", &administrator(), &json!({ "text": "v" })).map(drop)
}

fn use_etcd_api(node: &Listeners) -> Attempt {
    let mut token = String::new();
    if node.has_logins {
        let login = json!({ "name": DEFAULT_LOGIN.0, "password": DEFAULT_LOGIN.1 });
        let response = request(&node.etcd, "POST", "/v3/auth/authenticate", "", &login)?;
        token.push_str(response["token"].as_str().unwrap());
    }

    for (path, body) in [
        ("/v3/kv/range", json!({ "key": "YQ==" })),
        ("/v3/kv/put", json!({ "key": "YQ==", "value": "MQ==" })),
        ("/v3/lease/grant", json!({ "TTL": 60 })),
    ] {
        request(&node.etcd, "POST", path, &token, &body)?;
    }
    Ok(())
}

fn use_flags(node: &Listeners) -> Attempt {
    let change = |path, body| request(&node.control, "POST", path, &administrator(), &body);
    change("/v1/prefixes", json!({ "prefix": "f/", "flags": "shop" }))?;
    let mut authorization = String::new();
    if node.has_logins {
        let created = change("/v1/tokens", json!({ "user": DEFAULT_LOGIN.0 }))?;
        authorization = format!("Bearer {}", created["token"].as_str().unwrap());
    }
    request(&node.flags, "POST", "/ofrep/v1/evaluate/flags", &authorization, &json!({})).map(drop)
}

fn await_ready(control_plane: SocketAddr) {
    until("the node is ready", || {
        http::get(control_plane, "/readyz").ok().filter(|probe| probe.status == 200)
    });
}

#[test]
fn every_listener_gives_only_errors_that_clients_retry_until_it_serves() {
    for has_logins in [true, false] {
        let mut cluster = Cluster::prepare(3, &[]);
        let nodes = reserve_listeners(&mut cluster, has_logins);

        std::thread::scope(|scope| {
            for node in &nodes {
                for attempt in USES {
                    scope.spawn(move || until("the listener serves", || attempt(node).ok()));
                }
            }
            cluster.start_all();
        });
    }
}

#[test]
fn a_node_that_waits_for_its_cluster_gives_only_errors_that_clients_retry() {
    for has_logins in [true, false] {
        let mut cluster = Cluster::prepare(3, &[]);
        let nodes = reserve_listeners(&mut cluster, has_logins);
        cluster.nodes[0].start();

        // Some requests wait for a leader before they fail.
        std::thread::scope(|scope| {
            for attempt in USES {
                let node = &nodes[0];
                scope.spawn(move || attempt(node).unwrap_err());
            }
        });
    }
}

#[test]
fn a_distant_cluster_elects_once_and_serves_everything_as_soon_as_it_is_ready() {
    for has_logins in [true, false] {
        let mut cluster = Cluster::prepare_with_proxies(3, &|_| Vec::new());
        let nodes = reserve_listeners(&mut cluster, has_logins);
        cluster.network().set_between_nodes(DISTANT);
        cluster.start_all();

        nodes.iter().for_each(|node| await_ready(node.control.address()));
        for node in &nodes {
            let listed = request(&node.etcd, "POST", "/v3/cluster/member/list", "", &json!({})).unwrap();
            let members = listed["members"].as_array().unwrap();
            assert_eq!(
                members.iter().filter(|member| member["clientURLs"].is_array()).count(),
                3,
                "{listed}"
            );
        }
        for node in &nodes {
            USES.iter().for_each(|attempt| attempt(node).unwrap());
        }
        for node in &cluster.nodes {
            let seen = node.entries(&Command::ShowCluster);
            assert_eq!((&*seen["leader_node_id"], &*seen["current_term"]), ("n1", "1"));
        }
    }
}

#[test]
fn a_restarted_cluster_is_ready_only_with_its_new_password() {
    const PASSWORD: &str = "sample-ops-111";
    let login = ["--user", DEFAULT_LOGIN.0, "--password", DEFAULT_LOGIN.1];
    let mut cluster = Cluster::start_with_proxies(3, &[&SLOW_ELECTIONS[..], &login].concat());
    cluster.network().set_between_nodes(DISTANT);
    for node in &mut cluster.nodes {
        node.kill();
        node.replace_flag("--password", PASSWORD);
        // The leader hashes the password before it stores it, which then takes longer than a round trip.
        node.add_flags(&[REAL_HASHES]);
    }
    cluster.start_all();

    (0..3).for_each(|node| await_ready(cluster.admin_address(node).unwrap()));
    std::thread::scope(|scope| {
        for node in &cluster.nodes {
            scope.spawn(|| assert!(node.try_login_as(DEFAULT_LOGIN.0, PASSWORD).is_some(), "{}", node.name));
        }
    });
}

#[test]
fn a_member_below_the_feature_level_of_the_etcd_api_does_not_wait_for_its_url() {
    let home = scratch::directory().unwrap();
    let mut tar = isolated("tar");
    tar.args(["-xzf", concat!(env!("CARGO_MANIFEST_DIR"), "/data/released/0.11-node.tar.gz")]);
    tar.current_dir(home.path());
    outcome(tar).ok();

    let mut cluster = Cluster::prepare(1, &["--etcd-port", "0"]);
    cluster.nodes[0].move_to(home.path().join("data"));
    cluster.start_all();
    await_ready(cluster.admin_address(0).unwrap());

    // The stop makes the log complete.
    cluster.nodes[0].stop();
    let log = cluster.log(0);
    assert!(!log.iter().any(|line| line.contains("readiness no longer waits")), "{log:#?}");
}
