//! A cluster whose nodes speak TLS to each other and to clients, both with certificates.

use std::time::Instant;

use tempfile::TempDir;
use tokio::sync::watch;
use vaylix_client::protocol::{
    self as client, ClientIdentity, ClusterConfig, Config, Credentials, Endpoint, TlsOptions,
};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::certificates::{Authority, Directory, Validity};
use vaylix_testkit::wait::POLL_INTERVAL;
use vaylix_testkit::wire::{DEFAULT_LOGIN, set_command};

use crate::support::{Cluster, FAST_ELECTIONS, Node, TIMEOUT};

const WRITERS: usize = 3;

/// How many leaders are killed.
fn leaders_killed() -> u32 {
    std::env::var("VAYLIX_FAULT_ROUNDS").map_or(3, |rounds| rounds.parse().expect("a number of rounds"))
}

fn client_config(nodes: &[Node], files: &Directory) -> ClusterConfig {
    let seeds = nodes.iter().map(|node| Endpoint::from(node.address)).collect();
    let (user, password) = DEFAULT_LOGIN;
    let tls = TlsOptions {
        ca_cert: Some(files.path("ca.pem").into()),
        identity: Some(ClientIdentity {
            cert: files.path("server.pem").into(),
            key: files.path("server.key").into(),
        }),
        ..TlsOptions::default()
    };
    let connection =
        Config { tls: Some(tls), credentials: Some(Credentials::new(user, password)), ..Config::default() };
    ClusterConfig { deadline: TIMEOUT, ..ClusterConfig::new(seeds, connection) }
}

/// Starts three nodes with certificates of one authority, and has a client log in at them.
async fn start_cluster(
    authority: &Authority,
    files: &Directory,
    elections: &[&str],
) -> (Cluster, client::Cluster) {
    files.write("ca.pem", &authority.pem()).unwrap();
    let (cert, key, ca) = (files.path("server.pem"), files.path("server.key"), files.path("ca.pem"));
    let flags = ["--ssl", "--tls-cert", &cert, "--tls-key", &key, "--tls-client-ca", &ca];
    let mut cluster = Cluster::prepare(3, &[elections, &flags].concat());
    let host = cluster.nodes[0].address.ip().to_string();
    files.put(&authority.server_at("node", &[&host], Validity::default()).unwrap()).unwrap();
    cluster.start_all();
    let client = connect(&cluster.nodes, files).await;
    (cluster, client)
}

/// A client that is logged in at one of these nodes. Waits until the node accepts logins.
async fn connect(nodes: &[Node], files: &Directory) -> client::Cluster {
    let mut client = client::Cluster::connect(client_config(nodes, files)).await.unwrap();
    let begun = Instant::now();
    while let Err(refusal) = client.log_in().await.unwrap() {
        assert_eq!(refusal.code, "SRV-005", "the node is not part of the cluster yet: {refusal:?}");
        assert!(begun.elapsed() < TIMEOUT, "{refusal:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    client
}

/// The node that the client, which has just written, is connected to: the leader.
fn connected_node(cluster: &Cluster, client: &client::Cluster) -> usize {
    cluster.nodes.iter().position(|node| Endpoint::from(node.address) == *client.at()).unwrap()
}

/// Reads `k` until it has this value: a follower may not know yet that it was committed.
async fn expect(client: &mut client::Cluster, value: &'static str) {
    let get = Command::Get { key: "k".into() };
    let begun = Instant::now();
    while client.call(&get).await.unwrap() != Ok(Reply::Value(value.into())) {
        assert!(begun.elapsed() < TIMEOUT, "an acknowledged write is missing");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Writes new keys until the receiver of their number is dropped. Returns the acknowledged ones.
async fn write(
    mut client: client::Cluster,
    writer: usize,
    acknowledged: watch::Sender<usize>,
) -> Vec<String> {
    let mut keys = Vec::new();
    for at in 0.. {
        if acknowledged.is_closed() {
            break;
        }
        let key = format!("{writer}-{at}");
        // What is refused or left open while there is no leader was not acknowledged.
        if let Ok(Ok(Reply::Ok)) = client.call(&set_command(&key, "v")).await {
            keys.push(key);
            acknowledged.send_replace(keys.len());
        }
    }
    keys
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_certificates_lose_no_write_when_leaders_are_killed() {
    let temp = TempDir::new().unwrap();
    let files = Directory::at(temp.path());
    let (mut cluster, mut client) =
        start_cluster(&Authority::new("nodes").unwrap(), &files, &FAST_ELECTIONS).await;
    let mut writers = Vec::new();
    for writer in 0..WRITERS {
        let (count, acknowledged) = watch::channel(0);
        let client = connect(&cluster.nodes, &files).await;
        writers.push((tokio::spawn(write(client, writer, count)), acknowledged));
    }

    for _ in 0..leaders_killed() {
        // The client goes from node to node until one leads.
        assert_eq!(client.call(&set_command("k", "v")).await.unwrap(), Ok(Reply::Ok));
        let leader = connected_node(&cluster, &client);
        cluster.nodes[leader].kill();
        for (_, acknowledged) in &mut writers {
            // The answer to one write may have been on its way when the leader was killed.
            let before = *acknowledged.borrow() + 1;
            let more_writes = acknowledged.wait_for(|count| *count > before);
            tokio::time::timeout(TIMEOUT, more_writes).await.expect("no node takes writes").unwrap();
        }
        assert_eq!(client.call(&set_command("k", "w")).await.unwrap(), Ok(Reply::Ok));
        assert_ne!(connected_node(&cluster, &client), leader);
        cluster.nodes[leader].start();
        drop(connect(std::slice::from_ref(&cluster.nodes[leader]), &files).await);
    }

    let mut count = 0;
    for (writer, acknowledged) in writers {
        drop(acknowledged);
        for key in writer.await.unwrap() {
            let kept = client.call(&Command::Get { key: key.as_str().into() }).await.unwrap();
            assert_eq!(kept, Ok(Reply::Value("v".into())), "{key} was acknowledged");
            count += 1;
        }
    }
    println!("{count} acknowledged writes are all there");
}

#[tokio::test]
async fn a_node_whose_certificate_names_another_host_is_sent_nothing() {
    let temp = TempDir::new().unwrap();
    let files = Directory::at(temp.path());
    let authority = Authority::new("nodes").unwrap();
    let (mut cluster, mut client) = start_cluster(&authority, &files, &[]).await;
    assert_eq!(client.call(&set_command("k", "v")).await.unwrap(), Ok(Reply::Ok));
    let leader = connected_node(&cluster, &client);
    let follower = (leader + 1) % cluster.nodes.len();

    let elsewhere = TempDir::new().unwrap();
    let elsewhere = Directory::at(elsewhere.path());
    elsewhere
        .put(&authority.server_at("node", &["elsewhere.example"], Validity::default()).unwrap())
        .unwrap();
    let node = &mut cluster.nodes[follower];
    node.kill();
    node.replace_flag("--tls-cert", &elsewhere.path("server.pem"));
    node.replace_flag("--tls-key", &elsewhere.path("server.key"));
    node.start();
    let refused = cluster.nodes[leader].server.as_ref().unwrap().wait_for_log("not valid for name").unwrap();
    assert!(refused.contains("peer unreachable"), "{refused}");
    // The other two are a majority.
    assert_eq!(client.call(&set_command("k", "w")).await.unwrap(), Ok(Reply::Ok));

    let node = &mut cluster.nodes[follower];
    node.kill();
    node.replace_flag("--tls-cert", &files.path("server.pem"));
    node.replace_flag("--tls-key", &files.path("server.key"));
    node.start();
    let mut at_follower = connect(std::slice::from_ref(node), &files).await;
    expect(&mut at_follower, "w").await;
}
