//! What applications and administrators find after a recovery.

use tokio::runtime::Runtime;
use tokio::time::timeout;
use vaylix_testkit::certificates::{Authority, Directory, Validity};
use vaylix_testkit::ctl::ctl;
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::process::Process;
use vaylix_testkit::{Link, Party, scratch, session};

use super::steps::{
    SMALL_SEGMENTS, assert_contains, audit_log, await_line, lose_disks, pin_port, recover, start, write,
};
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

/// The watch is at a node that is cut off from the others, so that node neither ends it nor learns of the recovery.
#[test]
fn a_watch_leaves_a_lost_node_for_the_only_survivor() {
    let mut cluster = Cluster::start_with_proxies(3, &[&FAST_ELECTIONS[..], &SMALL_SEGMENTS].concat());
    let _port = pin_port(&mut cluster.nodes[2]);
    write(&cluster, b"old");
    let client = |servers: &str, words: &[&str]| {
        let url = format!("vaylix://vaylix:vaylix@{servers}");
        session::command(&[&["--url", &url], words].concat()).unwrap()
    };
    // Only the watch bypasses the proxy of the first node.
    let lost = cluster.server(0).unwrap().address();
    let survivor = cluster.network().address(2).to_string();
    let servers = format!("{lost},{},{survivor}", cluster.network().address(1));
    let watch = Process::spawn(client(&servers, &["watch", "k"])).unwrap();
    await_line(&watch, "watching");

    cluster.network().isolate(0, Link::Reset);
    cluster.network().set_both(Party::Clients, Party::Node(0), Link::Reset);
    cluster.kill(1);
    recover(&cluster.nodes[2], "--lost n1,n2 --yes").ok();
    outcome(client(&survivor, &["set", "k", "new"])).ok();
    await_line(&watch, "k = new");
}

/// A client cannot tell such a node from the copy of a rehearsal.
#[test]
fn a_mirror_and_a_watch_fail_while_only_a_node_that_was_stopped_is_recovered() {
    let mut cluster = start(3, &[]);
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.address.to_string()).collect();
    let url = format!("vaylix://vaylix:vaylix@{}", addresses.join(","));
    let watch = Process::spawn(session::command(&["--url", &url, "watch", "k"]).unwrap()).unwrap();
    await_line(&watch, "watching");
    let runtime = Runtime::new().unwrap();
    let _context = runtime.enter();
    let client = runtime.block_on(Box::pin(vaylix_client::connect(&url))).unwrap();
    let mut mirror = runtime.block_on(client.mirror("k")).unwrap();

    for node in 0..3 {
        cluster.kill(node);
    }
    recover(&cluster.nodes[2], "--from n3 --lost n1,n2 --yes").ok();
    cluster.nodes[2].start();
    let changed = runtime.block_on(timeout(TIMEOUT, mirror.changed())).unwrap();
    assert_eq!(changed.unwrap_err().code(), "SRV-107");
    await_line(&watch, "SRV-107");

    for node in &mut cluster.nodes[..2] {
        node.wipe();
        node.start();
    }
    recover(&cluster.nodes[2], "--yes").ok();
    cluster.set("k", b"new");
    until("the mirror resumes", || mirror.get("k").filter(|entry| *entry.value() == "new"));
}
