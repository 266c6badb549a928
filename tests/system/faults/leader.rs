//! The leader is lost, in every way in which a leader can be lost.

use std::time::Duration;

use vaylix_proto::hello::Capabilities;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::wire::{Connection, DEFAULT_LOGIN, set_command};
use vaylix_testkit::{Cluster, Link, Stall, wait};

use crate::counting::Counting;
use crate::rules::RuleChanges;
use crate::trial::{FAST_ELECTIONS, TIMEOUT, Trial, call, entries, rounds};

/// Each round breaks what `fault` breaks about the leader, expects another leader and writes, repairs it, and expects
/// everything to work again. Meanwhile the access rules change, under single writes and under a pipeline.
fn lose_the_leader<T>(
    trial: &mut Trial,
    fault: impl Fn(&mut Cluster, usize) -> T,
    repair: impl Fn(&mut Cluster, usize, T),
) {
    let changes = RuleChanges::start(&trial.cluster);
    let counting = Counting::start(&trial.cluster, DEFAULT_LOGIN);

    for _ in 0..rounds() {
        let leader = trial.leader();
        let broken = replace_the_leader(trial, leader, |cluster| fault(cluster, leader));
        repair(&mut trial.cluster, leader, broken);
        trial.wait_until_recovered();
    }

    changes.finish();
    counting.finish_and_check(&trial.cluster);
}

/// Injects a fault, and returns when another node leads and has taken a write.
fn replace_the_leader<T>(trial: &mut Trial, leader: usize, fault: impl FnOnce(&mut Cluster) -> T) -> T {
    let broken = trial.interrupt(fault);
    assert_ne!(trial.acknowledged_by, Some(leader), "a lost leader acknowledged a write");
    trial.cluster.await_other_leader(leader, TIMEOUT).unwrap();
    broken
}

fn kill(cluster: &mut Cluster, leader: usize) {
    cluster.kill(leader);
}

fn start(cluster: &mut Cluster, leader: usize, (): ()) {
    cluster.start_node(leader).unwrap();
}

fn heal(cluster: &mut Cluster, _: usize, (): ()) {
    cluster.network().heal();
}

#[test]
fn the_leader_is_killed() {
    let mut trial = Trial::start("leader killed", 3, &FAST_ELECTIONS);
    lose_the_leader(&mut trial, kill, start);
    trial.finish_and_check();
}

/// Each vote and each entry waits for a slow disk. The last timeouts are those that a node recommends for it.
#[test]
fn the_leader_is_killed_while_all_disks_are_slow() {
    if !Stall::is_allowed() {
        return;
    }
    let recommended = vaylix_testkit::timeouts::elections("2400", "4800");
    for (sync_ms, flags) in [(50, &FAST_ELECTIONS), (120, &FAST_ELECTIONS), (300, &recommended)] {
        let mut trial = Trial::start("leader killed, slow disks", 3, flags);
        let delay = Duration::from_millis(sync_ms);
        let slow = |cluster: &Cluster, node: usize| {
            Stall::begin_slow(cluster.server(node).unwrap().id(), delay).unwrap()
        };
        let mut slow_disks: Vec<_> = (0..3).map(|node| Some(slow(&trial.cluster, node))).collect();
        for _ in 0..rounds() {
            let leader = trial.leader();
            slow_disks[leader] = None;
            trial.interrupt(|cluster| cluster.kill(leader));
            trial.cluster.await_other_leader(leader, TIMEOUT).unwrap();
            trial.cluster.start_node(leader).unwrap();
            slow_disks[leader] = Some(slow(&trial.cluster, leader));
            trial.wait_until_recovered();
        }
        drop(slow_disks);
        trial.finish_and_check();
    }
}

/// Nodes that listen on every address still advertise their own.
#[test]
fn the_leader_is_killed_and_all_nodes_listen_on_every_address() {
    let flags = ["--bind", "0.0.0.0", "--user", "vaylix", "--password", "vaylix"];
    let mut trial = Trial::start("leader killed, all on 0.0.0.0", 3, &[&FAST_ELECTIONS[..], &flags].concat());
    lose_the_leader(&mut trial, kill, start);
    let leader = trial.leader();
    let seen = wait::until("the leader says who is a member", || trial.cluster.status(leader));
    for node in 0..3 {
        let address =
            seen.get(&format!("member.{}.advertise_addr", vaylix_testkit::cluster::node_name(node)));
        assert_eq!(address, trial.cluster.addresses()[node].to_string());
    }
    trial.finish_and_check();
}

/// When it continues, it serves no read from the state that it had.
#[test]
fn the_leader_is_frozen() {
    let mut trial = Trial::start("leader frozen", 3, &FAST_ELECTIONS);
    let read = Command::Get { key: "frozen".into() };
    for _ in 0..rounds() {
        call(&trial.cluster, &set_command("frozen", "old"));
        let leader = trial.leader();
        // If it learns of its successor before it sees the read, it answers as a follower.
        let mut reader = trial.cluster.nodes[leader].login_with(Capabilities::LINEARIZABLE_FOLLOWER_READS);
        // The later reads must not use the confirmation of this one.
        wait::until("a confirmed read", || reader.call(&read).unwrap().ok());
        replace_the_leader(&mut trial, leader, |cluster| cluster.freeze(leader).unwrap());
        call(&trial.cluster, &set_command("frozen", "new"));
        // The requests are there before the leader continues, so they are among the first that are answered.
        let pipeline = [&read; 3];
        for read in pipeline {
            reader.send(read).unwrap();
        }
        reader.flush().unwrap();
        trial.cluster.thaw(leader).unwrap();
        for read in pipeline {
            match reader.receive(read).unwrap() {
                Ok(reply) => assert_eq!(reply, Reply::Value("new".into())),
                Err(refusal) => assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}"),
            }
        }
        trial.cluster.nodes[leader].expect("frozen", b"new");
        trial.wait_until_recovered();
    }
    trial.finish_and_check();
}

/// Its process works, its connections work, and no sync ends.
#[test]
fn the_leaders_disk_hangs() {
    if !Stall::is_allowed() {
        return;
    }
    let mut trial = Trial::start("leader's disk hangs", 3, &FAST_ELECTIONS);
    lose_the_leader(
        &mut trial,
        |cluster, leader| cluster.stall(leader).unwrap(),
        |_, _, stall: Stall| stall.end().unwrap(),
    );
    trial.finish_and_check();
}

#[test]
fn the_leader_is_cut_off_from_the_other_nodes() {
    let mut trial = Trial::start("leader cut off", 3, &FAST_ELECTIONS);
    // One that was started again has connections to the others from before the test could cut it off: those are cut too.
    let again = trial.leader();
    trial.cluster.kill(again);
    trial.cluster.start_node(again).unwrap();
    trial.cluster.promote(again, TIMEOUT).unwrap();
    trial.wait_until_recovered();
    lose_the_leader(&mut trial, |cluster, leader| cluster.network().isolate(leader, Link::Drop), heal);
    trial.finish_and_check();
}

/// Connections between it and the others are broken in the middle of whatever they carry, again and again.
#[test]
fn connections_of_the_leader_are_reset() {
    let mut trial = Trial::start("leader's connections reset", 3, &FAST_ELECTIONS);
    lose_the_leader(&mut trial, |cluster, leader| cluster.network().isolate(leader, Link::Reset), heal);
    for _ in 0..5 * rounds() {
        trial.interrupt(|cluster| {
            cluster.network().set_between_nodes(Link::Reset);
            cluster.network().heal();
        });
    }
    trial.wait_until_recovered();
    trial.finish_and_check();
}

/// An entry that only the leader has is visible to no command, on no node; in the end it is on all nodes or on none.
#[test]
fn unacknowledged_writes_are_never_visible() {
    let flags = ["--replication-ack-timeout-ms", "500"];
    let trial = Trial::start("writes without a majority", 3, &[&FAST_ELECTIONS[..], &flags].concat());
    for round in 0..rounds() {
        let leader = trial.leader();
        let key = format!("unacknowledged:{round}");
        let mut writer = Connection::login(trial.cluster.addresses()[leader]).unwrap();
        let mut readers: Vec<_> = (0..3)
            .map(|node| Connection::login_within(trial.cluster.addresses()[node], TIMEOUT).unwrap())
            .collect();
        trial.cluster.network().isolate(leader, Link::Drop);
        let refusal = writer.call(&set_command(&key, "x")).unwrap().unwrap_err();
        assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}");
        let next = trial.cluster.await_other_leader(leader, TIMEOUT).unwrap();
        wait::within("it steps down", TIMEOUT, || {
            (trial.cluster.status(leader)?.get("ready") == "false").then_some(())
        })
        .unwrap();
        for (node, reader) in readers.iter_mut().enumerate() {
            for command in [
                Command::Get { key: key.as_str().into() },
                Command::Exists { key: key.as_str().into() },
                Command::List,
                Command::Backup,
            ] {
                let is_visible = match reader.call(&command).unwrap() {
                    Ok(Reply::Value(bytes)) => contains(&bytes, key.as_bytes()) || &*bytes == b"x",
                    Ok(Reply::Entries(entries)) => entries.iter().any(|entry| entry.name == *key),
                    Ok(Reply::Count(count)) => count > 0,
                    Ok(Reply::Bool(exists)) => exists,
                    Ok(Reply::NotFound) => false,
                    Ok(other) => panic!("{command:?} answered {other:?}"),
                    Err(refusal) => {
                        let codes: &[&str] = if matches!(command, Command::Backup) {
                            &["SRV-005"]
                        } else {
                            &["SRV-036", "SRV-037"]
                        };
                        assert!(codes.contains(&&*refusal.code), "{refusal}");
                        false
                    }
                };
                assert!(!is_visible, "{command:?} shows it on node {node}; {leader} led, {next} leads");
            }
        }
        trial.cluster.network().heal();
        trial.wait_until_recovered();
        let dump = entries(&trial.cluster, leader).to_string();
        assert!(!dump.contains(&format!("\"{key}\"")), "another leader has been elected without it");
    }
    trial.finish_and_check();
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}
