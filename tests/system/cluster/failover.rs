//! What a leader acknowledges and refuses when other nodes are lost. `faults/` loses leaders, under load.

use vaylix_proto::watch::WatchOptions;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::Stall;
use vaylix_testkit::wire::{Connection, set_command};

use crate::support::{Cluster, SLOW_ELECTION_MAX, SLOW_ELECTIONS, TIMEOUT, until};

/// The followers run and answer, but their disks hang.
#[test]
fn a_write_is_acknowledged_only_when_a_follower_has_it_on_disk() {
    if !Stall::is_allowed() {
        return;
    }
    let cluster = Cluster::start(3, &["--replication-ack-timeout-ms", "2000"]);
    cluster.set("k", b"v");
    let leader = cluster.leader();
    let hang = |at: usize| Stall::begin(cluster.nodes[at].server.as_ref().unwrap().id()).unwrap();
    let mut hanging: Vec<Stall> = (0..3).filter(|at| *at != leader).map(hang).collect();
    assert_eq!(cluster.nodes[leader].call(&set_command("k", "w")).unwrap_err().code, "SRV-036");
    // One other disk is enough.
    hanging.pop().unwrap().end().unwrap();
    cluster.set("k", b"x");
}

#[test]
fn a_leader_without_a_majority_steps_down_and_takes_no_writes() {
    let mut cluster =
        Cluster::start(3, &[&SLOW_ELECTIONS[..], &["--replication-ack-timeout-ms", "2000"]].concat());
    let leader = cluster.leader();
    cluster.set("k", b"v");
    let mut connection = cluster.nodes[leader].login();
    let address = cluster.nodes[leader].server.as_ref().unwrap().address();
    let mut watcher = Connection::login_to_watch(address, TIMEOUT).unwrap();
    let watch = Command::Watch { pattern: "k".into(), after: None, options: WatchOptions::default() };
    assert_eq!(watcher.call(&watch).unwrap(), Ok(Reply::Ok));
    for at in cluster.followers() {
        cluster.kill(at);
    }
    let refusal = connection.call(&set_command("unacknowledged", "x")).unwrap().unwrap_err();
    assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}");
    let node = &cluster.nodes[leader];
    until("it steps down", || {
        let health = node.health();
        (health.get("ready")? == "false" && health.get("role")? != "leader").then_some(())
    });
    // It learns of no changes any more, and says so.
    let end =
        std::iter::repeat_with(|| watcher.receive_push().unwrap()).find_map(|frame| frame.content.err());
    assert_eq!(end.unwrap().code, "SRV-036");
    let refusal = node.call(&set_command("k", "w")).unwrap_err();
    assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}");
    // It cannot know what others have acknowledged since, and does not answer as if there were none.
    let refusal = node.call(&Command::Get { key: "unacknowledged".into() }).unwrap_err();
    assert_eq!(refusal.code, "SRV-036");

    let other = (leader + 1) % 3;
    cluster.nodes[other].start();
    cluster.set("k", b"w");
    cluster.expect_everywhere("k", b"w");
}

#[test]
fn writes_in_mode_all_fail_when_a_node_is_missing() {
    let mut cluster = Cluster::start(3, &["--write-ack-mode", "all", "--replication-ack-timeout-ms", "2000"]);
    let leader = cluster.leader();
    cluster.set("k", b"v");
    let gone = cluster.followers()[0];
    cluster.kill(gone);
    let mut connection = cluster.nodes[leader].login();
    let refusal = until("a majority has it in time, and not all", || {
        let refusal = connection.call(&set_command("k", "w")).unwrap().unwrap_err();
        assert!(["SRV-035", "SRV-036"].contains(&&*refusal.code), "{refusal}");
        (refusal.code == "SRV-035").then_some(refusal)
    });
    assert!(refusal.message.contains("in mode all"), "{refusal}");
    cluster.nodes[leader].expect("k", b"w");
    cluster.nodes[gone].start();
    cluster.set("k", b"x");
    cluster.expect_everywhere("k", b"x");
}

/// The leader that added it had known it as a node without a cluster.
#[test]
fn a_node_that_rejoined_without_its_disk_can_lead() {
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    cluster.set("k", b"v");
    let leader = cluster.leader();
    let [returned, third] = cluster.followers()[..] else { panic!("two follow") };
    let name = cluster.nodes[returned].name.clone();
    let former = until("its id", || cluster.id_of(&name));
    cluster.kill(returned);
    cluster.nodes[returned].wipe();
    cluster.nodes[returned].start();
    until("it has a vote again", || {
        let seen = cluster.nodes[leader].entries(&Command::ShowCluster);
        let has_vote =
            seen.get("member_count")? == "3" && seen.get(&format!("member.{name}.voter"))? == "true";
        (has_vote && cluster.id_of(&name)? != former).then_some(())
    });
    cluster.nodes[leader].call(&Command::MaintenanceOn).unwrap();
    until("maintenance mode is everywhere", || {
        (cluster.nodes[returned].health().get("maintenance_mode")? == "true").then_some(())
    });
    assert_eq!(cluster.nodes[returned].call(&Command::PromoteFollower), Ok(Reply::Ok));
    until("it leads", || (cluster.find_leader()? == returned).then_some(()));

    // With the former leader it is a majority, for longer than a leader without a majority stays the leader.
    let third_name = cluster.nodes[third].name.clone();
    cluster.kill(third);
    until("it has led for a while", || {
        let replication = cluster.nodes[returned].entries(&Command::ShowReplication);
        let last_contact_ms: u64 = replication.get(&format!("follower.{third_name}.lag_ms"))?.parse().ok()?;
        (u128::from(last_contact_ms) > (SLOW_ELECTION_MAX * 8 / 5).as_millis()).then_some(())
    });
    assert_eq!(cluster.leader(), returned);
    until("the former leader follows it", || {
        (cluster.nodes[leader].health().get("ready")? == "true").then_some(())
    });
}

/// Otherwise each user would wait for a hash at a new leader.
#[test]
fn a_node_gets_the_cached_passwords_of_the_others_also_after_a_restart() {
    let mut cluster = Cluster::start(3, &["RUST_LOG=server.peers=debug"]);
    cluster.set("k", b"v");
    let restarted = cluster.followers()[0];
    cluster.kill(restarted);
    cluster.nodes[restarted].start();
    let server = cluster.server(restarted).unwrap();
    let fetched = "fetched cached passwords";
    if !server.startup_log().iter().any(|line| line.contains(fetched)) {
        server.wait_for_log(fetched).unwrap();
    }
    cluster.nodes[restarted].login();
    assert!(cluster.nodes[restarted].try_login_as("vaylix", "wrong").is_none());
}
