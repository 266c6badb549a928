//! What a node without a majority answers on etcd's API.

use serde_json::{Value, json};
use vaylix_testkit::etcd;

use crate::support::{Cluster, FAST_ELECTIONS, until};

#[test]
fn the_former_leader_serves_serializable_reads_and_nothing_that_needs_a_leader() {
    let flags = [&["--disable-auth", "--etcd-port", "0"], &FAST_ELECTIONS[..]].concat();
    let mut cluster = Cluster::start(3, &flags);
    let last = cluster.leader();
    let address = cluster.server(last).unwrap().etcd_address();
    let call =
        |path: &str, headers: &[(&str, &str)], body: &Value| etcd::call_with(address, path, headers, body);
    until("a write", || call("kv/put", &[], &json!({ "key": "YQ==" }))["header"].is_object().then_some(()));
    for other in (0..3).filter(|node| *node != last) {
        cluster.kill(other);
    }
    // Five heartbeats go without an answer. The node may still lead, and must begin no write.
    std::thread::sleep(std::time::Duration::from_millis(500));
    let answer = call("kv/put", &[("hasleader", "true")], &json!({ "key": "Yg==" }));
    assert_eq!(answer["message"], "etcdserver: no leader");
    let read = json!({ "key": "YQ==", "serializable": true });
    for name in ["hasleader", "Grpc-Metadata-hasleader"] {
        let is_refused = || call("kv/range", &[(name, "true")], &read)["message"] == "etcdserver: no leader";
        until("a read that needs a leader is refused", || is_refused().then_some(()));
    }
    assert_eq!(call("kv/range", &[], &read)["count"], "1");
    let answer = call("kv/txn", &[], &json!({ "success": [{ "request_range": read }] }));
    assert_eq!(answer["responses"][0]["response_range"]["count"], "1", "{answer}");
    let mixed = json!({ "success": [{ "request_range": read }, { "request_range": { "key": "YQ==" } }] });
    assert_eq!(call("kv/txn", &[], &mixed)["message"], "etcdserver: no leader");
}
