//! What applications and administrators find after the recovery of a cluster with TLS, logins and encrypted files.

use tokio::runtime::Runtime;
use tokio::time::timeout;
use vaylix_testkit::certificates::{Authority, Directory, Validity};
use vaylix_testkit::ctl::ctl;
use vaylix_testkit::scratch;

use super::steps::{SMALL_SEGMENTS, assert_contains, audit_log, lose_disks, recover};
use crate::support::{Cluster, FAST_ELECTIONS, TIMEOUT, until};

const PASSWORD: &str = "sample-admin-111";

fn start_secured(files: &Directory) -> Cluster {
    let authority = Authority::new("cluster").unwrap();
    files.write("ca.pem", &authority.pem()).unwrap();
    files.write("kek", &"0123456789abcdef".repeat(4)).unwrap();
    let [cert, key, ca, kek] = ["server.pem", "server.key", "ca.pem", "kek"].map(|name| files.path(name));
    let tls = ["--ssl", "--tls-cert", &cert, "--tls-key", &key, "--tls-client-ca", &ca];
    let secrets = ["--kek-file", &kek, "--user", "vaylix", "--password", PASSWORD];

    let mut cluster = Cluster::prepare(3, &[&tls[..], &secrets, &FAST_ELECTIONS, &SMALL_SEGMENTS].concat());
    let host = cluster.nodes[0].address.ip().to_string();
    files.put(&authority.server_at("node", &[&host, "127.0.0.1"], Validity::default()).unwrap()).unwrap();
    cluster.start_all();
    cluster
}

#[test]
fn two_of_three_disks_are_lost_under_a_lock_and_a_mirror() {
    let dir = scratch::directory().unwrap();
    let files = Directory::at(dir.path());
    let mut cluster = start_secured(&files);
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|name| files.path(name));
    let administer = |cluster: &Cluster, node, line: &str| {
        let mut arguments =
            vec!["--tls-ca-cert", &ca, "--tls-cert", &cert, "--tls-key", &key, "--password", PASSWORD];
        arguments.extend(line.split(' '));
        ctl(&format!("https://{}", cluster.admin_address(node).unwrap()), &arguments)
    };
    until("a leader", || (administer(&cluster, 2, "prefix set shop/").status == 0).then_some(()));
    let created = administer(&cluster, 2, "app create shop --write shop/ --write jobs/").ok();
    let token = created.split_once("://shop:").unwrap().1.split_once('@').unwrap().0;
    administer(&cluster, 2, "key put shop/city Rome").ok();
    administer(&cluster, 2, "key put shop/city Oslo").ok();
    until("the survivor has the writes", || {
        administer(&cluster, 2, "key get shop/city").stdout.contains("Oslo").then_some(())
    });

    let hosts: Vec<_> = cluster.nodes.iter().map(|node| node.address.to_string()).collect();
    let url = format!(
        "vaylixs://shop:{token}@{}?ca_cert={ca}&client_cert={cert}&client_key={key}",
        hosts.join(",")
    );
    let runtime = Runtime::new().unwrap();
    let _context = runtime.enter();
    let client = runtime.block_on(Box::pin(vaylix_client::connect(&url))).unwrap();
    let mirror = runtime.block_on(client.mirror("shop/")).unwrap();
    let take_lock = || runtime.block_on(timeout(TIMEOUT, client.lock("jobs/report"))).unwrap().unwrap();
    let set = |key| runtime.block_on(client.set(key, "1").into_future()).unwrap();

    // The survivor sees neither this lock's token nor this key.
    cluster.nodes[2].stop();
    set("shop/lost");
    let old_lock = take_lock();
    until("the mirror has the key", || mirror.get("shop/lost"));
    let old_audit = audit_log(&cluster.nodes[2]);
    assert!(!old_audit.is_empty());
    lose_disks(&mut cluster, &[0, 1]);
    cluster.nodes[2].start();

    assert_contains(&recover(&cluster.nodes[0], "--yes").ok(), "Voters: 3 (1 may fail)");
    runtime.block_on(timeout(TIMEOUT, old_lock.lost())).unwrap();
    assert!(take_lock().token() > old_lock.token());
    set("shop/new");
    until("the mirror has reloaded", || {
        mirror.read(|keys| keys.keys().eq(["shop/city", "shop/new"])).then_some(())
    });

    assert_contains(&administer(&cluster, 0, "key history shop/city").ok(), "Rome");
    let audit = audit_log(&cluster.nodes[2]);
    assert_contains(audit.strip_prefix(&old_audit).unwrap(), "cluster_recovered");
    administer(&cluster, 0, "audit verify").ok();
}
