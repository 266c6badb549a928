//! A node of an earlier cluster is first in the URL of a new client.

use vaylix_testkit::binary;
use vaylix_testkit::outcome::outcome;

use crate::support::{Cluster, SLOW_ELECTIONS, TIMEOUT};

#[test]
fn new_clients_use_the_cluster_of_most_seeds() {
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    cluster.set("mode", b"old");
    cluster.expect_everywhere("mode", b"old");
    cluster.nodes[0].stop();

    let [outdated, second, third] = [0, 1, 2].map(|node| cluster.nodes[node].address);
    for node in &mut cluster.nodes[1..] {
        node.kill();
        node.wipe();
        node.replace_flag("--cluster-peers", &format!("n2@{second},n3@{third}"));
    }
    cluster.nodes[1..].iter_mut().for_each(|node| node.start());
    cluster.set("mode", b"new");
    cluster.expect_everywhere("mode", b"new");
    cluster.nodes[0].start();
    let url = format!("vaylix://vaylix:vaylix@{outdated},{second},{third}");

    let mut get = binary::CLIENT.command().unwrap();
    get.args(["--url", &url, "--", "get", "mode"]);
    assert_eq!(outcome(get).stdout, "new\n");

    let connect =
        async || vaylix_client::Options::new(&url).unwrap().timeout(TIMEOUT).connect().await.unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let entry = connect().await.entry("mode").await.unwrap().unwrap();
        assert!(connect().await.set("mode", "newer").if_revision(entry.revision()).await.unwrap());
        assert!(!connect().await.lease(TIMEOUT).await.unwrap().is_lost());
    });
    cluster.nodes[1].expect("mode", b"newer");
}
