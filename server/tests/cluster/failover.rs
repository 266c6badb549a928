//! What happens when nodes die, freeze, or are told to stop.

use std::sync::atomic::{AtomicU32, Ordering};

use vaylix_proto::watch::WatchOptions;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::Stall;
use vaylix_testkit::wire::{Connection, set_command};

use crate::support::{Cluster, FAST_ELECTIONS, SLOW_ELECTIONS, TIMEOUT, until};

/// Writes that a leader acknowledges before it is killed.
const WRITTEN_BEFORE: u32 = 100;

/// Writes numbered keys at the leader until it stops answering, and counts the acknowledged ones.
fn write_until_it_dies(cluster: &Cluster, at: usize, acknowledged: &AtomicU32) {
    let mut connection = cluster.nodes[at].login();
    for key in 0.. {
        match connection.call(&set_command(&format!("w{key:06}"), "x")) {
            Ok(Ok(Reply::Ok)) => acknowledged.store(key + 1, Ordering::Relaxed),
            _ => break,
        }
    }
}

#[test]
fn no_acknowledged_write_is_lost_when_the_leader_is_killed() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let acknowledged = AtomicU32::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| write_until_it_dies(&cluster, leader, &acknowledged));
        until("some writes", || (acknowledged.load(Ordering::Relaxed) >= WRITTEN_BEFORE).then_some(()));
        cluster.nodes[leader].signal("KILL");
    });
    cluster.kill(leader);
    let next = cluster.leader();
    let mut connection = cluster.nodes[next].login();
    let acknowledged = acknowledged.into_inner();
    for key in 0..acknowledged {
        let read = connection.call(&Command::Get { key: format!("w{key:06}").into() }).unwrap().unwrap();
        assert_eq!(read, Reply::Value("x".into()), "w{key:06} of {acknowledged}");
    }
    cluster.set("after", b"1");
    cluster.nodes[leader].start();
    cluster.expect_everywhere("after", b"1");
    let term = |cluster: &Cluster, at: usize| {
        cluster.nodes[at].entries(&Command::ShowCluster)["current_term"].clone()
    };
    assert_eq!(cluster.leader(), next, "the node that returns causes no election");
    assert_eq!(term(&cluster, leader), term(&cluster, next));
}

#[test]
fn a_cluster_whose_nodes_were_all_killed_keeps_its_data() {
    let mut cluster = Cluster::start(3, &FAST_ELECTIONS);
    for key in 0..50 {
        cluster.set(&format!("k{key}"), b"v");
    }
    for at in 0..3 {
        cluster.kill(at);
    }
    cluster.start_all();
    cluster.set("after", b"1");
    for key in 0..50 {
        cluster.expect_everywhere(&format!("k{key}"), b"v");
    }
}

#[test]
fn a_frozen_leader_is_replaced_and_serves_no_stale_read() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    cluster.set("k", b"old");
    let mut reader = cluster.nodes[leader].login();
    cluster.nodes[leader].signal("STOP");
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    until("another leader takes a write", || {
        others.iter().find_map(|at| {
            let mut writer = cluster.nodes[*at].try_login()?;
            matches!(writer.call(&set_command("k", "new")), Ok(Ok(Reply::Ok))).then_some(())
        })
    });
    // The request is there before the leader continues, so it is the first one that is answered.
    reader.send(&Command::Get { key: "k".into() }).unwrap();
    reader.flush().unwrap();
    cluster.nodes[leader].signal("CONT");
    match reader.receive(&Command::Get { key: "k".into() }).unwrap() {
        Ok(reply) => assert_eq!(reply, Reply::Value("new".into())),
        Err(refusal) => assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}"),
    }
    cluster.nodes[leader].expect("k", b"new");
}

/// The followers run and answer, but their disks hang.
#[test]
fn a_write_is_acknowledged_only_when_a_follower_has_it_on_disk() {
    if !Stall::is_allowed() {
        return;
    }
    // A node that a debugger slows down must not be taken for a lost one.
    let cluster =
        Cluster::start(3, &[&SLOW_ELECTIONS[..], &["--replication-ack-timeout-ms", "2000"]].concat());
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
    let mut cluster = Cluster::start(3, &["--replication-ack-timeout-ms", "2000"]);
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

/// The followers do not have to wait for an election timeout. `bench/failover` measures how long writers wait.
#[test]
fn a_leader_that_stops_transfers_leadership_first() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    cluster.set("k", b"v");
    cluster.nodes[leader].signal("TERM");
    let target =
        cluster.nodes[leader].server.as_ref().unwrap().wait_for_log("leadership transferred").unwrap();
    println!("{target}");
    cluster.nodes[leader].wait();
    cluster.set("next", b"1");
    cluster.expect_everywhere("next", b"1");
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

/// Two nodes of five may be lost. With three of them silent, what was accepted before the leader noticed has an unknown outcome
/// (`SRV-036`), is visible on no node meanwhile, and is decided the same on all nodes when they are back.
#[test]
fn five_nodes_tolerate_the_loss_of_two_and_report_unknown_outcomes_after_three() {
    let cluster = Cluster::start(5, &["--replication-ack-timeout-ms", "2000"]);
    let leader = cluster.leader();
    let followers = cluster.followers();
    let mut connection = cluster.nodes[leader].login();
    for at in &followers[..2] {
        cluster.nodes[*at].signal("STOP");
    }
    until("three are enough", || connection.call(&set_command("k", "by three")).unwrap().ok());

    cluster.nodes[followers[2]].signal("STOP");
    let refusal = connection.call(&set_command("unknown", "x")).unwrap().unwrap_err();
    assert_eq!(&*refusal.code, "SRV-036", "{refusal}");
    assert!(refusal.message.contains("outcome is unknown"), "{refusal}");
    for at in [leader, followers[3]] {
        let node = &cluster.nodes[at];
        until("it is not ready", || (node.health().get("ready")? == "false").then_some(()));
    }
    // Not visible before it is decided.
    assert_eq!(cluster.nodes[followers[3]].get("unknown"), Some(Reply::NotFound));
    assert_eq!(cluster.nodes[followers[3]].call(&Command::Count), Ok(Reply::Count(1)));
    let refusal = cluster.nodes[leader].call(&Command::Get { key: "unknown".into() }).unwrap_err();
    assert_eq!(refusal.code, "SRV-036");
    let refusal = cluster.nodes[leader].call(&set_command("k", "by two")).unwrap_err();
    assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}");

    for at in &followers[..3] {
        cluster.nodes[*at].signal("CONT");
    }
    cluster.set("after", b"x");
    cluster.expect_everywhere("after", b"x");
    let decided: Vec<_> = (0..5).map(|at| cluster.nodes[at].get("unknown")).collect();
    assert!(decided.windows(2).all(|pair| pair[0] == pair[1]), "{decided:?}");
    let kept: Vec<_> = (0..5).map(|at| cluster.nodes[at].get("k")).collect();
    assert!(kept.windows(2).all(|pair| pair[0] == pair[1]), "{kept:?}");
    assert_ne!(kept[0], Some(Reply::NotFound), "what a majority of five had");
}

/// The leader that added it had known it as a node without a cluster.
#[test]
fn a_node_that_rejoined_without_its_disk_can_lead() {
    let mut cluster = Cluster::start(3, &[]);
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
        (last_contact_ms > 5_000).then_some(())
    });
    assert_eq!(cluster.leader(), returned);
    until("the former leader follows it", || {
        (cluster.nodes[leader].health().get("ready")? == "true").then_some(())
    });
}
