//! What the monitors of etcd see of a cluster.

use serde_json::{Value, json};
use tokio_stream::StreamExt as _;
use vaylix_etcd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use vaylix_testkit::cluster::node_name;
use vaylix_testkit::{Server, etcd, grpc, http};

use crate::support::{Cluster, FAST_ELECTIONS, until};

fn start(flags: &[&str]) -> Cluster {
    Cluster::start(3, &[&["--disable-auth", "--etcd-port", "0"], flags].concat())
}

fn request(cluster: &Cluster, node: usize, verb: &str, path: &str, body: &str) -> (u16, String) {
    let address = cluster.server(node).unwrap().etcd_address();
    let answer = http::request(address, verb, path, &[], body.as_bytes()).unwrap();
    (answer.status, answer.text())
}

fn get(cluster: &Cluster, node: usize, path: &str) -> (u16, String) {
    request(cluster, node, "GET", path, "")
}

fn call(cluster: &Cluster, node: usize, path: &str, body: &Value) -> Value {
    etcd::call(cluster.server(node).unwrap().etcd_address(), path, body)
}

fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let (_, page) = get(cluster, node, "/metrics");
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

#[test]
fn the_leader_moves_to_a_voter_and_all_nodes_have_one_hash() {
    const CHANGES: &str = "etcd_server_leader_changes_seen_total";
    let cluster = start(&[]);
    let (leader, followers) = cluster.roles();
    let put = call(&cluster, leader, "kv/put", &json!({ "key": "YQ==", "value": "MQ==" }));
    let at_put = json!({ "revision": put["header"]["revision"] });
    let hash = call(&cluster, leader, "maintenance/hashkv", &json!({}))["hash"].clone();
    assert!(hash.is_number());

    let target = followers[0];
    let id = call(&cluster, target, "kv/range", &json!({ "key": "YQ==" }))["header"]["member_id"].clone();
    let changes = metric(&cluster, target, CHANGES);
    let move_to = |node, id: &Value| {
        call(&cluster, node, "maintenance/transfer-leadership", &json!({ "targetID": id }))
    };
    assert_eq!(move_to(target, &id)["message"], "etcdserver: not leader");
    assert_eq!(move_to(leader, &json!(7))["message"], "etcdserver: bad leader transferee");
    assert_eq!(move_to(leader, &id)["message"], Value::Null);
    assert_eq!(cluster.leader(), target);
    assert_eq!(move_to(target, &id)["message"], Value::Null, "it leads already");
    assert_eq!(metric(&cluster, target, "etcd_server_is_leader"), 1);
    assert_eq!(metric(&cluster, target, CHANGES), changes + 1);

    call(&cluster, target, "kv/put", &json!({ "key": "YQ==", "value": "Mg==" }));
    for node in 0..3 {
        call(&cluster, node, "kv/range", &json!({ "key": "YQ==" }));
        assert_eq!(call(&cluster, node, "maintenance/hashkv", &at_put)["hash"], hash);
        let present = [node, target].map(|node| call(&cluster, node, "maintenance/hashkv", &json!({})));
        assert!(present[0]["hash"] == present[1]["hash"] && present[0]["hash"] != hash, "{present:?}");
    }
}

#[test]
fn the_last_node_is_alive_but_neither_healthy_nor_ready() {
    let mut cluster = start(&FAST_ELECTIONS);
    let last = cluster.leader();
    until("healthy", || (get(&cluster, last, "/health").0 == 200).then_some(()));
    (0..3).filter(|node| *node != last).for_each(|node| cluster.kill(node));
    assert_eq!(get(&cluster, last, "/health").0, 503, "also while it takes itself for the leader");
    until("no leader", || (metric(&cluster, last, "etcd_server_has_leader") == 0).then_some(()));
    assert!(get(&cluster, last, "/health").1.contains("RAFT NO LEADER"));
    let (status, checks) = get(&cluster, last, "/readyz");
    assert!(
        status == 503 && checks.contains("[+]serializable_read ok\n[-]linearizable_read failed"),
        "{checks}"
    );
    for path in ["/health?exclude=NOSPACE&serializable=true", "/livez", "/readyz?exclude=linearizable_read"] {
        assert_eq!(get(&cluster, last, path).0, 200, "{path}");
    }
    let members = |body| request(&cluster, last, "POST", "/v3/cluster/member/list", body).0;
    assert_eq!((members("{}"), members(r#"{"linearizable":true}"#)), (200, 503));
}

#[test]
fn every_node_tells_that_the_leader_is_full() {
    let flags = |node| {
        let limit = if node == 0 { "1MiB" } else { "1GiB" };
        ["--disable-auth", "--etcd-port", "0", "--memory-limit-bytes", limit].map(str::to_owned).to_vec()
    };
    let cluster = Cluster::start_each(3, &flags);
    let follower = cluster.server(1).unwrap().etcd_address();
    let ask = |verb, path| http::request(follower, verb, path, &[], b"").unwrap().text();
    for (leader, is_full) in [(0, true), (2, false)] {
        until("a follower has the figures of its leader", || {
            if cluster.find_leader()? != leader {
                let to = node_name(leader);
                crate::archive::ctl(cluster.server(1)?, &["--yes", "leader", "transfer", &to]);
            }
            let told = [
                ask("POST", "/v3/maintenance/alarm").contains("NOSPACE"),
                ask("GET", "/health").contains("NOSPACE"),
                ask("GET", "/metrics").contains("\netcd_mvcc_db_total_size_in_bytes 1048576\n"),
            ];
            (told == [is_full; 3]).then_some(())
        });
    }
    let refusal = etcd::call(follower, "maintenance/alarm", &json!({ "action": "DEACTIVATE" }));
    assert!(refusal["message"].as_str().unwrap().contains("the leader's log"), "{refusal}");
}

#[test]
fn the_streams_of_a_client_that_exits_count_as_canceled() {
    const STREAMS: usize = 8;
    let server = Server::start(&["--disable-auth", "--etcd-port", "0"]).unwrap();
    let address = server.etcd_address();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let open = async || {
        let channel = grpc::channel(address).await;
        let requests = tokio_stream::once(LeaseKeepAliveRequest { id: 1 }).chain(tokio_stream::pending());
        let path = "/etcdserverpb.Lease/LeaseKeepAlive";
        let mut stream =
            grpc::streaming::<LeaseKeepAliveResponse>(&channel, path, tonic::Request::new(requests))
                .await
                .unwrap();
        stream.message().await.unwrap().unwrap();
        stream
    };
    let _streams: Vec<_> = (0..STREAMS).map(|_| runtime.block_on(open())).collect();
    // This closes the connections without ending their streams.
    drop(runtime);

    let series = r#"grpc_server_handled_total{grpc_code="Canceled",grpc_method="LeaseKeepAlive""#;
    until("all streams have ended", || {
        let page = http::get(address, "/metrics").unwrap().text();
        let mut lines = page.lines().filter(|line| line.contains("LeaseKeepAlive") && !line.ends_with(" 0"));
        assert_eq!(lines.clone().find(|line| line.contains("InvalidArgument")), None);
        let canceled = lines.find(|line| line.starts_with(series))?;
        canceled.ends_with(&format!(" {STREAMS}")).then_some(())
    });
}
