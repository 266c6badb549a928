//! Followers are lost, links are slow, everything is restarted.

use std::time::{Duration, Instant};

use vaylix_proto::{Command, Reply};
use vaylix_testkit::cluster::node_name;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Cluster, Link, Party, wait};

use crate::trial::{
    FAST_ELECTIONS, SLOW_ELECTION_MAX, SLOW_ELECTIONS, TIMEOUT, Trial, WRITES_BETWEEN, call, rounds,
};

/// Bad logins, more than the server allows within its window.
const BAD_LOGINS: u32 = 15;

/// Writes that must be acknowledged before and during each fault of a link.
const WRITES_PER_PHASE: u64 = 1_000;

#[test]
fn a_cut_off_follower_returns_without_an_election() {
    let mut trial = Trial::start("follower cut off", 3, &SLOW_ELECTIONS);
    for _ in 0..rounds() {
        let leader = trial.leader();
        let follower = (leader + 1) % 3;
        trial.interrupt(|cluster| cluster.network().isolate(follower, Link::Drop));
        // Longer than it takes to start an election.
        let cut_off = Instant::now();
        while cut_off.elapsed() < 2 * SLOW_ELECTION_MAX {
            trial.load.await_writes(WRITES_BETWEEN, TIMEOUT).unwrap();
        }
        trial.interrupt(|cluster| cluster.network().heal());
        trial.wait_until_recovered();
        assert_eq!(trial.leader(), leader, "a follower that comes back does not become the leader");
    }
    trial.finish_and_check();
}

/// The other follower is enough for a majority: what one that hears nothing cannot have is acknowledged.
#[test]
fn writers_do_not_wait_for_one_follower_that_is_slow_or_silent() {
    let mut trial = Trial::start("a follower becomes slow", 3, &[]);
    let kinds = [Link::Drop, Link::Delay(Duration::from_millis(150)), Link::Bandwidth(20_000)];
    for _ in 0..rounds() {
        for kind in kinds {
            trial.load.await_writes(WRITES_PER_PHASE, TIMEOUT).unwrap();
            let leader = trial.leader();
            let slow = (leader + 1) % 3;
            trial.interrupt(|cluster| {
                cluster.network().set_both(Party::Node(leader), Party::Node(slow), kind);
            });
            trial.load.await_writes(WRITES_PER_PHASE, TIMEOUT).unwrap();
            trial.interrupt(|cluster| cluster.network().heal());
            trial.wait_until_recovered();
        }
    }
    trial.finish_and_check();
}

#[test]
fn nodes_are_restarted_one_after_the_other() {
    let mut trial = Trial::start("rolling restart", 3, &SLOW_ELECTIONS);
    for _ in 0..rounds() {
        for node in 0..3 {
            trial.interrupt(|cluster| assert!(cluster.stop(node).unwrap().success()));
            trial.interrupt(|cluster| cluster.start_node(node).unwrap());
            trial.wait_until_recovered();
        }
    }
    trial.finish_and_check();
}

/// Its handshake takes three round trips, and so longer than a heartbeat waits.
#[test]
fn a_node_that_is_600_ms_away_connects_and_gets_the_log() {
    let mut cluster = Cluster::start_with_proxies(3, &FAST_ELECTIONS);
    let distant = (cluster.leader() + 1) % 3;
    cluster.kill(distant);
    cluster.network().isolate(distant, Link::Delay(Duration::from_millis(300)));
    cluster.start_node(distant).unwrap();
    call(&cluster, &set_command("k", "v"));
    cluster.nodes[distant].expect("k", b"v");
    wait::until("it answers heartbeats", || {
        let report = cluster.nodes[cluster.find_leader()?].entries(&Command::ShowReplication);
        let silence_ms: u64 = report.get(&format!("follower.{}.lag_ms", node_name(distant)))?.parse().ok()?;
        // Its handshake alone has taken longer.
        (silence_ms < 1_000).then_some(())
    });
}

/// Repeats this command at the leader until the node is a member, or is none: the leader refuses a change that the other nodes do not
/// acknowledge in time.
pub(crate) fn change(cluster: &Cluster, command: &Command, node: usize, is_member: bool) {
    wait::until("the membership changes", || {
        let leader = cluster.find_leader()?;
        let is_voter = cluster.status(leader)?.get(&format!("member.{}.voter", node_name(node))) == "true";
        if is_voter != is_member {
            let mut connection = Connection::login_within(cluster.addresses()[leader], TIMEOUT).ok()?;
            println!("  {command:?}: {:?}", connection.call(command));
            return None;
        }
        Some(())
    });
}

/// With three of five silent, what was accepted before the leader noticed has an unknown outcome (`SRV-036`),
/// is visible on no node meanwhile, and is decided the same on all nodes when they are back.
#[test]
fn five_nodes_report_unknown_outcomes_after_the_loss_of_three() {
    let flags = [&SLOW_ELECTIONS[..], &["--replication-ack-timeout-ms", "2000"]].concat();
    let mut cluster = Cluster::start_with_proxies(5, &flags);
    let leader = cluster.leader();
    let followers: Vec<usize> = (0..5).filter(|node| *node != leader).collect();
    let mut connection = cluster.nodes[leader].login();
    followers[..2].iter().for_each(|node| cluster.freeze(*node).unwrap());
    wait::until("three are enough", || connection.call(&set_command("k", "by three")).unwrap().ok());
    cluster.nodes[followers[3]].expect("k", b"by three");

    cluster.freeze(followers[2]).unwrap();
    let refusal = connection.call(&set_command("unknown", "x")).unwrap().unwrap_err();
    assert_eq!(&*refusal.code, "SRV-036", "{refusal}");
    assert!(refusal.message.contains("outcome is unknown"), "{refusal}");
    for node in [leader, followers[3]] {
        wait::until("it is not ready", || (cluster.status(node)?.get("ready") == "false").then_some(()));
    }
    assert_eq!(cluster.nodes[followers[3]].get("unknown"), Some(Reply::NotFound));
    assert_eq!(cluster.nodes[followers[3]].call(&Command::Count), Ok(Reply::Count(1)));
    let refusal = cluster.nodes[leader].call(&Command::Get { key: "unknown".into() }).unwrap_err();
    assert_eq!(refusal.code, "SRV-036");
    let refusal = cluster.nodes[leader].call(&set_command("k", "by two")).unwrap_err();
    assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}");

    followers[..3].iter().for_each(|node| cluster.thaw(*node).unwrap());
    call(&cluster, &set_command("after", "x"));
    cluster.nodes.iter().for_each(|node| node.expect("after", b"x"));
    for key in ["unknown", "k"] {
        let decided: Vec<_> = cluster.nodes.iter().map(|node| wait::until(key, || node.get(key))).collect();
        assert!(decided.windows(2).all(|pair| pair[0] == pair[1]), "{key}: {decided:?}");
    }
    assert_ne!(call(&cluster, &Command::Get { key: "k".into() }), Reply::NotFound, "a majority had it");
}

/// The replication user is locked out on all nodes; elections do not depend on users.
#[test]
fn failed_logins_do_not_prevent_an_election() {
    // The workload's own user must not be locked out.
    let flags = ["--replication-user", "replication"];
    let mut trial = Trial::start("bad passwords", 3, &[&FAST_ELECTIONS[..], &flags].concat());
    for round in 0..rounds() {
        let leader = trial.leader();
        for user in ["replication", "absent"] {
            for node in 0..3 {
                let refusals = (0..BAD_LOGINS).map(|guess| {
                    let mut attacker = Connection::open(trial.cluster.addresses()[node]).unwrap();
                    let auth = Command::Auth {
                        user: user.into(),
                        password: format!("wrong {round} {guess}").into(),
                    };
                    attacker.call(&auth).unwrap().unwrap_err().code
                });
                assert_eq!(
                    refusals.collect::<Vec<_>>().pop().as_deref(),
                    Some("SRV-031"),
                    "{user} is locked out"
                );
            }
        }
        trial.interrupt(|cluster| {
            cluster.kill(leader);
            // Connections from before the bad logins would show nothing.
            cluster.network().set_between_nodes(Link::Reset);
            cluster.network().heal();
        });
        trial.cluster.await_other_leader(leader, TIMEOUT).unwrap();
        trial.cluster.start_node(leader).unwrap();
        trial.wait_until_recovered();
    }
    trial.finish_and_check();
}
