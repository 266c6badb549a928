//! A node is ready, leads, and counts as a spare only as a voter that can write.

use std::time::{Duration, Instant};

use vaylix_proto::Command;
use vaylix_testkit::binary::CLIENT;
use vaylix_testkit::noise::noise;
use vaylix_testkit::wire::set_command;
use vaylix_testkit::{Mount, http};

use crate::archive::ctl;
use crate::disks::stop_and_move;
use crate::support::{Cluster, FAST_ELECTIONS, SLOW_ELECTION_MAX, SLOW_ELECTIONS, TIMEOUT, until};
use crate::watches::patient_watch;

fn await_tolerance(cluster: &Cluster, node: usize, count: usize) {
    let wanted = format!("{count} may fail");
    until(&wanted, || ctl(cluster.server(node)?, &["status"]).1.contains(&wanted).then_some(()));
}

#[test]
fn a_leader_with_a_full_disk_hands_over_and_is_no_spare() {
    let Some(mount) = Mount::new(16) else { return };
    let mut cluster =
        Cluster::start(3, &[&SLOW_ELECTIONS[..], &["--wal-segment-size-bytes", "1048576"]].concat());
    let (other, followers) = cluster.roles();
    let small = followers[0];
    stop_and_move(&mut cluster.nodes[small], &mount);
    cluster.nodes[small].start();
    cluster.promote(small, TIMEOUT).unwrap();
    await_tolerance(&cluster, other, 1);

    let mut client = cluster.nodes[small].login();
    let mut watcher = patient_watch(cluster.nodes[small].address, None);
    let mut writes = (0..).map(|number| set_command(&format!("k{number}"), noise(200_000, number)));
    until("it sends the client on", || {
        mount.fill();
        client.call(&writes.next()?).unwrap().err().filter(|refusal| refusal.code == "SRV-037")
    });
    until("its log is full too", || {
        mount.fill();
        cluster.call_leader(&writes.next()?);
        let probe = http::get(cluster.admin_address(small)?, "/readyz").unwrap().text();
        probe.contains("disk failed: disk_full").then_some(())
    });
    assert_eq!(client.entries(&Command::Health).unwrap()["role"], "follower");
    until("it is stalled, so it no longer serves reads", || {
        mount.fill();
        // More writes than it takes to leave the node behind would not fit on its disk later.
        if http::get(cluster.admin_address(small)?, "/read-only?max_lag=0").unwrap().status == 200 {
            cluster.call_leader(&writes.next()?);
        }
        let probe = http::get(cluster.admin_address(small)?, "/readyz").unwrap().text();
        probe.contains("cluster failed: disk_full").then_some(())
    });
    let end = until("the end of its open watch", || watcher.receive_push().unwrap().content.err());
    assert_eq!(end.code, "SRV-036", "{end}");
    await_tolerance(&cluster, other, 0);
    let (_, said) =
        ctl(cluster.server(other).unwrap(), &["leader", "transfer", &cluster.nodes[small].name, "--yes"]);
    assert!(said.contains("it is not ready"), "{said}");

    mount.free();
    await_tolerance(&cluster, other, 1);
}

#[test]
fn a_leader_whose_audit_log_fails_hands_over() {
    let Some(mount) = Mount::new(1) else { return };
    let mut cluster = Cluster::prepare(3, &SLOW_ELECTIONS);
    let log = mount.data_dir().with_extension("log");
    cluster.nodes[0].add_flags(&["--audit-log-path", log.to_str().unwrap(), "--audit-commands"]);
    cluster.start_all();
    cluster.promote(0, TIMEOUT).unwrap();
    let mut client = cluster.nodes[0].login();
    mount.fill();
    until("it follows, and says why it is not ready", || {
        let health = client.entries(&Command::Health).unwrap();
        (health["role"] == "follower" && health["reason"] == "audit_failing").then_some(())
    });
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.address.to_string()).collect();
    let url = format!("vaylix://vaylix:vaylix@{}", addresses.join(","));
    let written = CLIENT.command().unwrap().args(["--url", &url, "set", "k", "v"]).output().unwrap();
    assert_eq!(written.stdout, b"OK\n", "a client that lists this node first: {written:?}");
}

/// An election needs space for votes, and nodes that have lost their leader could take no delete.
#[test]
fn the_leader_stays_when_all_disks_are_full() {
    let [Some(first), Some(second)] = [(); 2].map(|()| Mount::new(16)) else { return };
    let mounts = [first, second];
    let mut cluster = Cluster::prepare(
        2,
        &[
            &SLOW_ELECTIONS[..],
            &["--wal-segment-size-bytes", "1048576", "--replication-ack-timeout-ms", "2000"],
        ]
        .concat(),
    );
    (0..2).for_each(|node| cluster.nodes[node].move_to(mounts[node].data_dir()));
    cluster.start_all();
    let mut client = cluster.nodes[cluster.leader()].login();
    let mut numbers = 0..;
    let mut refusal_of_write = || {
        mounts.iter().for_each(Mount::fill);
        let number = numbers.next().unwrap();
        client.call(&set_command(&format!("k{number}"), noise(200_000, number))).unwrap().err()
    };
    until("a disk is full", &mut refusal_of_write);
    // A refused write does not reach the follower, which so may keep space that it has allocated ahead.
    let end = Instant::now() + SLOW_ELECTION_MAX * 3 / 2;
    while Instant::now() < end {
        assert!(refusal_of_write().is_none_or(|refusal| refusal.code != "SRV-037"), "it leads no more");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_node_without_a_majority_promises_no_spare() {
    let mut cluster = Cluster::start(3, &FAST_ELECTIONS);
    let (leader, followers) = cluster.roles();
    await_tolerance(&cluster, followers[0], 1);
    cluster.kill(followers[1]);
    cluster.kill(leader);
    await_tolerance(&cluster, followers[0], 0);
}
