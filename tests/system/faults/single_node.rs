//! A single node.

use std::time::Duration;

use vaylix_testkit::{Cluster, Link, Party, Workload};

use crate::trial::{CHECK_LIMIT, TIMEOUT, Trial, WRITES_BETWEEN, rounds};

#[test]
fn a_single_node_survives_crashes_and_freezes() {
    let mut trial = Trial::start("one node, kills and freezes", 1, &[]);
    for _ in 0..rounds() {
        trial.interrupt(|cluster| {
            cluster.kill(0);
            cluster.start_node(0).unwrap();
        });
        trial.wait_until_recovered();
        trial.interrupt(|cluster| {
            cluster.freeze(0).unwrap();
            // Requests are in flight when it freezes, and wait meanwhile.
            std::thread::sleep(Duration::from_millis(1_500));
            cluster.thaw(0).unwrap();
        });
        trial.wait_until_recovered();
        trial.interrupt(|cluster| {
            assert!(cluster.stop(0).unwrap().success());
            cluster.start_node(0).unwrap();
        });
        trial.wait_until_recovered();
    }
    trial.finish_and_check();
}

#[test]
fn a_single_node_survives_a_bad_network() {
    let mut trial = Trial::start("one node, bad network", 1, &[]);
    let link = |cluster: &Cluster, there, back| {
        cluster.network().set(Party::Clients, Party::Node(0), there);
        cluster.network().set(Party::Node(0), Party::Clients, back);
    };
    for _ in 0..rounds() {
        trial.interrupt(|cluster| {
            link(cluster, Link::Reset, Link::Pass);
            cluster.network().heal();
        });
        // Requests arrive, answers do not: what was written is unknown to the clients.
        trial.interrupt(|cluster| {
            link(cluster, Link::Pass, Link::Drop);
            std::thread::sleep(Duration::from_millis(300));
            link(cluster, Link::Pass, Link::Reset);
            cluster.network().heal();
        });
        trial.interrupt(|cluster| {
            link(
                cluster,
                Link::Delay(Duration::from_millis(30)),
                Link::Lossy { delay: Duration::ZERO, one_in: 20, stall: Duration::from_millis(200) },
            );
        });
        trial.load.await_writes(WRITES_BETWEEN, TIMEOUT).unwrap();
        trial.cluster.network().heal();
        trial.wait_until_recovered();
    }
    trial.finish_and_check();
}

/// The checker works: it detects a node that lost its disk.
#[test]
fn the_checker_detects_a_lost_disk() {
    let mut cluster = Cluster::start_with_proxies(1, &[]);
    let load = Workload::new(&cluster.addresses()).start().unwrap();
    load.await_writes(WRITES_BETWEEN, TIMEOUT).unwrap();
    let start = load.now();
    cluster.kill(0);
    cluster.wipe(0).unwrap();
    cluster.start_node(0).unwrap();
    load.await_write_after(start, TIMEOUT).unwrap();
    let record = load.finish(TIMEOUT).unwrap();
    let report = vaylix_checker::check(&record.history, CHECK_LIMIT);
    assert!(!report.violations.is_empty(), "{report}");
}
