//! Nodes that come back with an empty data directory, an old one or that of another cluster, a disk that
//! hangs or is full, and a data directory that is lost while its node runs.

use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::noise::noise;
use vaylix_testkit::wire::{self, set_command};
use vaylix_testkit::{Mount, Server, Stall, binary, ctl, http};

use crate::support::{Cluster, FAST_ELECTIONS, Node, SLOW_ELECTIONS, TIMEOUT, until};
use crate::transfer::{FREQUENT_STATE_CHECKS, expect_equal_digest};

/// Calls of a node by its former id. They take as long as several elections.
const CALLS: usize = 15;

/// Values of 64 KiB that a small disk has to take: 64 MiB in all.
const LARGE_WRITES: u64 = 1_000;

#[test]
fn a_node_that_lost_its_disk_elects_no_leader_without_acknowledged_entries() {
    // At level `info`, the same refusal is logged once a minute only.
    let mut cluster =
        Cluster::start(3, &[&FAST_ELECTIONS[..], &["RUST_LOG=info,server.peers=debug"]].concat());
    cluster.set("before", b"v");
    cluster.expect_everywhere("before", b"v");
    let (leader, followers) = cluster.roles();
    let [lost, away] = followers[..] else { panic!("two follow") };
    let name = cluster.nodes[lost].name.clone();
    let former = until("its id", || cluster.id_of(&name));
    cluster.nodes[away].stop();
    cluster.set("k", b"v");
    cluster.kill(lost);
    cluster.nodes[lost].wipe();
    cluster.kill(leader);

    // Two of three, but none of them has what was acknowledged.
    cluster.nodes[lost].start();
    cluster.nodes[away].start();
    let mut client = cluster.nodes[away].login();
    let is_refusal =
        |line: &str| line.contains("rejected peer") && line.contains("its data directory was lost");
    let mut calls = 0;
    until("it is called by its former id again and again", || {
        let refusal = client.call(&set_command("refused", "x")).unwrap().unwrap_err();
        assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}");
        let log = cluster.nodes[lost].server.as_ref()?.take_log();
        calls += log.iter().filter(|line| is_refusal(line)).count();
        (calls >= CALLS).then_some(())
    });
    assert_eq!(cluster.find_leader(), None);

    cluster.nodes[leader].start();
    cluster.expect_everywhere("k", b"v");
    until("its new id", || (cluster.id_of(&name)? != former).then_some(()));
}

#[test]
fn a_node_with_the_data_of_another_cluster_is_refused_and_serves_none_of_it() {
    let elsewhere = TempDir::new().unwrap();
    let foreign = elsewhere.path().join("foreign");
    let mut other = Cluster::start(3, &[]);
    other.set("foreign", b"x");
    other.expect_everywhere("foreign", b"x");
    other.nodes[0].stop();
    copy(other.nodes[0].dir(), &foreign);
    drop(other);

    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    cluster.set("k", b"v");
    let mistaken = cluster.followers()[0];
    cluster.kill(mistaken);
    cluster.nodes[mistaken].wipe();
    copy(&foreign, cluster.nodes[mistaken].dir());
    cluster.nodes[mistaken].start();
    for node in &cluster.nodes {
        let log_line = node.server.as_ref().unwrap().wait_for_log("wrong data directory").unwrap();
        assert!(log_line.contains("SRV-030"), "{}: {log_line}", node.name);
    }

    cluster.set("k", b"w");
    let get = Command::Get { key: "foreign".into() };
    for (at, node) in cluster.nodes.iter().enumerate() {
        if at == mistaken {
            assert_eq!(node.call(&get).unwrap_err().code, "SRV-036");
            assert_eq!(node.call(&set_command("k", "x")).unwrap_err().code, "SRV-037");
        } else {
            node.expect("k", b"w");
            assert_eq!(node.call(&get), Ok(Reply::NotFound), "{}", node.name);
        }
    }
}

/// It would serve its own data, and accept writes that the cluster never gets.
#[test]
fn a_node_with_the_data_of_a_single_server_does_not_start_in_a_cluster() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.set("k", b"v");
    let mistaken = cluster.followers()[0];
    cluster.kill(mistaken);
    cluster.nodes[mistaken].wipe();
    let mut alone = Server::start_in(cluster.nodes[mistaken].dir(), &[]).unwrap();
    wire::set(alone.address(), "foreign", b"x").unwrap();
    assert!(alone.stop("TERM").unwrap().success());

    let refusal = cluster.nodes[mistaken].try_start().unwrap_err().to_string();
    assert!(refusal.contains("SRV-030") && refusal.contains("another cluster"), "{refusal}");
    cluster.set("k", b"w");
}

pub(crate) fn stop_and_move(node: &mut Node, mount: &Mount) {
    node.stop();
    copy(node.dir(), &mount.data_dir());
    node.move_to(mount.data_dir());
}

fn copy(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success());
}

/// Starts the follower `back` on an old copy of its data, and checks that it logs the reason and exits with `status`.
fn start_on_old_copy(cluster: &mut Cluster, back: usize, status: i32) {
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    let elsewhere = TempDir::new().unwrap();
    let earlier = elsewhere.path().join("earlier");
    cluster.nodes[back].stop();
    copy(cluster.nodes[back].dir(), &earlier);
    cluster.nodes[back].start();
    cluster.set("k", b"w");
    cluster.expect_everywhere("k", b"w");

    cluster.nodes[back].stop();
    cluster.nodes[back].wipe();
    copy(&earlier, cluster.nodes[back].dir());
    let log_line = match cluster.nodes[back].try_start() {
        Ok(()) => cluster.nodes[back].server.as_ref().unwrap().wait_for_log("an old copy").unwrap(),
        Err(refusal) => refusal.to_string(),
    };
    assert!(log_line.contains("SRV-030") && log_line.contains("an old copy"), "{log_line}");
    if let Some(mut server) = cluster.nodes[back].server.take() {
        assert_eq!(server.wait().unwrap().code(), Some(status));
    }
}

/// With its vote a node could be elected that lacks entries which this one had acknowledged.
#[test]
fn a_node_with_an_old_copy_of_its_data_exits_and_starts_again_only_under_a_new_id() {
    let mut cluster = Cluster::start(3, &[]);
    let back = cluster.followers()[0];
    start_on_old_copy(&mut cluster, back, 3);
    cluster.set("k", b"x");

    // No leader is needed to tell it again.
    let refusal = cluster.nodes[back].try_start().unwrap_err().to_string();
    assert!(refusal.contains("[SRV-030]") && refusal.contains("old copy"), "{refusal}");
    assert!(!cluster.nodes[back].dir().join("vote.bin").exists(), "an earlier release would start on it");
    assert!(refusal.contains("exit status: 3"), "{refusal}");

    cluster.nodes[back].add_flags(&["--cluster-rejoin-after-damage"]);
    cluster.nodes[back].start();
    cluster.nodes[back].expect("k", b"x");
    assert!(cluster.nodes[back].dir().join("damaged/old-copy").exists());

    // With that setting, the status makes a supervisor start the node again.
    until("it is ready", || (cluster.nodes[back].health().get("ready")? == "true").then_some(()));
    start_on_old_copy(&mut cluster, back, 1);
}

#[test]
fn a_node_exits_if_the_others_have_gone_on_from_older_copies() {
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    cluster.set("k", b"shared");
    cluster.expect_everywhere("k", b"shared");
    let (newest, older) = cluster.roles();
    let copies = TempDir::new().unwrap();
    for &node in &older {
        cluster.nodes[node].signal("STOP");
        copy(cluster.nodes[node].dir(), &copies.path().join(node.to_string()));
        cluster.nodes[node].signal("CONT");
    }
    (0..5).for_each(|_| cluster.set("k", b"discarded"));
    cluster.nodes[newest].expect("k", b"discarded");
    cluster.nodes[newest].call(&Command::Save).unwrap();
    (0..3).for_each(|node| cluster.kill(node));
    for &node in &older {
        cluster.nodes[node].wipe();
        copy(&copies.path().join(node.to_string()), cluster.nodes[node].dir());
        cluster.nodes[node].start();
    }
    (0..10).for_each(|_| cluster.set("k", b"new"));

    expect_exit_for_other_history(&mut cluster.nodes[newest]);
}

/// Starts a node whose snapshot has writes that its leader lacks. It must exit, and keep its snapshot and its log.
fn expect_exit_for_other_history(node: &mut Node) {
    let stored = |node: &Node| {
        let found = pitr(&["inspect", "--data-dir", node.dir().to_str().unwrap()]);
        let window: Vec<_> =
            found.lines().filter(|line| line.contains("_restorable_")).map(str::to_owned).collect();
        assert!(!window.is_empty(), "{found}");
        (window, std::fs::read(node.dir().join("snapshot.bin")).unwrap())
    };
    let before = stored(node);
    let reason = "SRV-030 this node has applied writes that its leader lacks";
    match node.try_start() {
        Ok(()) => {
            let mut server = node.server.take().unwrap();
            if !server.startup_log().iter().any(|line| line.contains(reason)) {
                server.wait_for_log(reason).unwrap();
            }
            assert_eq!(server.wait().unwrap().code(), Some(3));
        }
        Err(refusal) => assert!(refusal.to_string().contains(reason), "{refusal}"),
    }
    assert_eq!(stored(node), before);
}

#[test]
fn a_node_exits_if_a_leader_with_a_higher_id_has_repeated_its_term() {
    repeat_term(|[lowest, ..]| lowest);
}

#[test]
fn a_node_exits_if_its_leader_has_won_the_same_term_again() {
    repeat_term(|[.., highest]| highest);
}

/// All nodes but that with the lowest id are rolled back by one term, which the highest id then wins. `first_winner`
/// chooses who had won that term before, from the nodes in the order of their ids.
fn repeat_term(first_winner: fn([usize; 3]) -> usize) {
    let flags = [&SLOW_ELECTIONS[..], &["--wal-segment-size-bytes", "1048576"]].concat();
    let mut cluster = Cluster::start(3, &flags);
    let mut by_id = [0, 1, 2];
    by_id.sort_by_cached_key(|node| {
        until("its id", || cluster.id_of(&cluster.nodes[*node].name)?.parse::<u64>().ok())
    });
    let [lowest, older @ ..] = by_id;
    let term = |cluster: &Cluster| -> u64 {
        until("the term", || cluster.status(cluster.find_leader()?)?.get("current_term").parse().ok())
    };
    cluster.promote(older[0], TIMEOUT).unwrap();
    cluster.set("k", b"shared");
    cluster.expect_everywhere("k", b"shared");
    let copies = TempDir::new().unwrap();
    for node in older {
        cluster.nodes[node].signal("STOP");
        copy(cluster.nodes[node].dir(), &copies.path().join(node.to_string()));
        cluster.nodes[node].signal("CONT");
    }
    cluster.promote(first_winner(by_id), TIMEOUT).unwrap();
    (0..20).for_each(|_| cluster.set("k", b"only copy"));
    cluster.set("last", b"v");
    cluster.nodes[lowest].expect("last", b"v");
    let lost_term = term(&cluster);
    for node in older {
        cluster.kill(node);
    }
    // A clean stop takes a snapshot.
    cluster.nodes[lowest].stop();
    cluster.nodes[older[0]].replace_flag("--replication-election-timeout-max-ms", "600000");
    for node in older {
        cluster.nodes[node].wipe();
        copy(&copies.path().join(node.to_string()), cluster.nodes[node].dir());
        cluster.nodes[node].start();
    }
    // A busy machine may have needed more than one election above.
    while term(&cluster) < lost_term || cluster.leader() != older[1] {
        cluster.promote(cluster.followers()[0], TIMEOUT).unwrap();
    }
    cluster.set("k", b"new");

    expect_exit_for_other_history(&mut cluster.nodes[lowest]);
    for node in older {
        cluster.kill(node);
    }
    restore_in_place(cluster.nodes[lowest].dir());
    cluster.nodes[lowest].start();
    cluster.nodes[lowest].expect("k", b"only copy");
}

/// It has to store its vote first, which waits for the disk.
#[test]
fn a_node_whose_disk_hangs_during_a_vote_still_answers_clients() {
    if !Stall::is_allowed() {
        return;
    }
    let cluster = Cluster::start(3, &SLOW_ELECTIONS);
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    let leader = cluster.leader();
    let [stuck, next] = cluster.followers()[..] else { panic!("two follow") };
    let mut client = cluster.nodes[stuck].login();
    cluster.nodes[leader].call(&Command::MaintenanceOn).unwrap();
    until("maintenance mode is everywhere", || {
        let is_on = |node: &Node| node.health().get("maintenance_mode").is_some_and(|mode| mode == "true");
        cluster.nodes.iter().all(is_on).then_some(())
    });
    let stall = Stall::begin(cluster.nodes[stuck].server.as_ref().unwrap().id()).unwrap();
    assert_eq!(cluster.nodes[next].call(&Command::PromoteFollower), Ok(Reply::Ok));
    until("the next one leads", || (cluster.find_leader()? == next).then_some(()));
    cluster.nodes[next].call(&Command::MaintenanceOff).unwrap();
    for _ in 0..CALLS {
        assert!(matches!(client.call(&Command::Health).unwrap(), Ok(Reply::Entries(_))));
        cluster.set("k", b"w");
    }
    stall.end().unwrap();
    cluster.nodes[stuck].expect("k", b"w");
}

/// No leader asks a follower whether it has space before it has to write what the leader has written.
#[test]
fn a_follower_with_a_small_disk_drops_its_pitr_history_in_time() {
    let Some(mount) = Mount::new(32) else { return };
    let mut cluster = Cluster::start(3, &["--wal-segment-size-bytes", "4194304"]);
    let (leader, followers) = cluster.roles();
    let [small, other] = followers[..] else { panic!("two follow") };
    stop_and_move(&mut cluster.nodes[small], &mount);
    cluster.nodes[small].start();
    cluster.set("k", b"v");
    cluster.nodes[small].expect("k", b"v");

    let mut client = cluster.nodes[leader].login();
    // Twice what fits, over so few keys that a full disk has room for their snapshot.
    for number in 0..LARGE_WRITES {
        let write = set_command(&format!("k{}", number % 10), noise(64 << 10, number));
        assert_eq!(client.call(&write).unwrap(), Ok(Reply::Ok));
    }
    cluster.set("k", b"w");
    cluster.nodes[small].expect("k", b"w");
    // It is a full member: the leader and this node are a majority.
    cluster.kill(other);
    cluster.set("k", b"x");
}

/// A segment is larger than its disk, so all of its log is in the active one.
#[test]
fn a_follower_frees_a_disk_that_is_full_of_its_own_log() {
    let Some(mount) = Mount::new(12) else { return };
    let mut cluster = Cluster::start(3, &[]);
    let (leader, followers) = cluster.roles();
    let [small, other] = followers[..] else { panic!("two follow") };
    stop_and_move(&mut cluster.nodes[small], &mount);
    let mut client = cluster.nodes[leader].login();
    let mut overwrite = |count: u64| {
        for (number, kibibytes) in (0..count).zip([20, 64, 200].into_iter().cycle()) {
            let write = set_command(&format!("k{}", number % 4), noise(kibibytes << 10, number));
            until("a write", || client.call(&write).unwrap().ok());
        }
    };
    // It catches up, with many entries in a message.
    overwrite(250);
    cluster.set("k", b"v");
    cluster.nodes[small].start();
    cluster.nodes[small].expect("k", b"v");
    // Each write waits for it, and it learns with the next one that a write is committed.
    cluster.kill(other);
    overwrite(150);
    cluster.set("k", b"w");
    cluster.nodes[small].expect("k", b"w");
}

/// Its log would take all of that space, and leave none for the snapshot that lets it delete the log.
#[test]
fn a_follower_takes_its_snapshot_as_soon_as_space_is_freed() {
    let Some(mount) = Mount::new(32) else { return };
    let mut cluster = Cluster::start(3, &[]);
    let (leader, followers) = cluster.roles();
    let small = followers[0];
    stop_and_move(&mut cluster.nodes[small], &mount);
    cluster.nodes[small].start();
    let mut client = cluster.nodes[leader].login();
    let mut overwrite = |count: u64| {
        for number in 0..count {
            let write = set_command(&format!("k{}", number % 30), noise(100_000, number));
            until("a write", || client.call(&write).unwrap().ok());
        }
    };
    overwrite(100);
    cluster.set("k", b"v");
    cluster.nodes[small].expect("k", b"v");
    mount.fill();
    overwrite(400);
    cluster.set("k", b"w");
    mount.free();
    cluster.nodes[small].expect("k", b"w");
}

/// The backlog is larger than the follower's disk, and arrives faster than a snapshot is written.
#[test]
fn a_follower_that_catches_up_leaves_space_for_a_slow_snapshot() {
    let Some(mount) = Mount::new(32) else { return };
    if !Stall::is_allowed() {
        return;
    }
    let mut cluster = Cluster::start(3, &[]);
    let (leader, followers) = cluster.roles();
    let small = followers[0];
    stop_and_move(&mut cluster.nodes[small], &mount);
    cluster.nodes[small].start();
    cluster.set("k", b"v");
    let follower = &cluster.nodes[small];
    follower.expect("k", b"v");
    follower.signal("STOP");
    let mut client = cluster.nodes[leader].login();
    for number in 0..400 {
        let write = set_command(&format!("k{}", number % 30), noise(100_000, number));
        until("a write", || client.call(&write).unwrap().ok());
    }
    until("the last write", || client.call(&set_command("k", "w")).unwrap().ok());

    let process = follower.server.as_ref().unwrap().id();
    let snapshot = follower.dir().join("snapshot.bin.tmp");
    let stall = Stall::begin_slow_opens(process, &snapshot, Duration::from_secs(2)).unwrap();
    follower.signal("CONT");
    follower.expect("k", b"w");
    stall.end().unwrap();
}

/// Its log stops at the space that the snapshot needs, first as the leader and then as a follower.
#[test]
fn a_node_whose_snapshots_fail_on_a_small_disk_hands_over_and_catches_up_later() {
    let Some(mount) = Mount::new(20) else { return };
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    let small = cluster.followers()[0];
    stop_and_move(&mut cluster.nodes[small], &mount);
    cluster.nodes[small].start();
    cluster.promote(small, TIMEOUT).unwrap();
    let obstacle = mount.data_dir().join("snapshot.bin.tmp");
    std::fs::create_dir(&obstacle).unwrap();

    for number in 0..120 {
        cluster.set(&format!("k{}", number % 18), &noise(200_000, number));
    }
    cluster.set("k", b"v");
    assert_ne!(cluster.leader(), small);

    std::fs::remove_dir(&obstacle).unwrap();
    cluster.nodes[small].expect("k", b"v");
}

#[test]
fn a_leader_whose_disk_hangs_in_a_rotation_steps_down() {
    if !Stall::is_allowed() {
        return;
    }
    let cluster = Cluster::start(3, &[&SLOW_ELECTIONS[..], &["--metrics-bind", "127.0.0.1:0"]].concat());
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    let leader = cluster.leader();
    let server = cluster.nodes[leader].server.as_ref().unwrap();
    let next_segment = server.data_dir().join("wal/next.tmp");
    let stall = Stall::begin_slow_opens(server.id(), &next_segment, Duration::from_secs(600)).unwrap();

    let endpoint = ctl::admin_address(server);
    let rotation = std::thread::spawn(move || ctl::ctl(&endpoint, &["storage", "rotate-key"]));
    until("another leader", || cluster.find_leader().filter(|next| *next != leader));
    // Its health names the disk only while it leads. After that, the reason can be that it knows no leader.
    until("it reports the disk", || {
        let page = http::get(server.metrics_address()?, "/metrics").ok()?.text();
        page.lines().any(|line| line == "vaylix_disk_failing 1").then_some(())
    });
    cluster.set("k", b"w");

    stall.end().unwrap();
    rotation.join().unwrap();
    cluster.expect_everywhere("k", b"w");
}

#[test]
fn a_leader_whose_allocation_hangs_steps_down_and_refuses_the_waiting_write() {
    if !Stall::is_allowed() {
        return;
    }
    let flags = [
        ["--replication-ack-timeout-ms", "20000"],
        ["--wal-segment-size-bytes", "1048576"],
        ["--max-request-payload-bytes", "5000000"],
        ["--max-value-bytes", "4194304"],
    ];
    let cluster = Cluster::start(3, &[&SLOW_ELECTIONS[..], flags.as_flattened()].concat());
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    // The value is larger than the space that the log allocates ahead.
    let write = set_command("large", noise(4 << 20, 0));
    let leader = cluster.leader();
    let mut client = cluster.nodes[leader].login();
    let process = cluster.nodes[leader].server.as_ref().unwrap().id();
    let stall = Stall::begin_hanging_allocations(process).unwrap();

    let refusal = client.call(&write).unwrap().unwrap_err();
    assert_eq!(refusal.code, "SRV-037", "{refusal}");
    until("another leader", || cluster.find_leader().filter(|next| *next != leader));
    stall.end().unwrap();
    cluster.set("k", b"w");
    cluster.expect_everywhere("k", b"w");
    assert_eq!(until("a read", || cluster.nodes[leader].get("large")), Reply::NotFound);
}

/// Checks that a node reports the loss of its data directory, and fails at its stop.
fn stop_after_loss(node: &mut Node) {
    until("it says so", || {
        let health = node.health();
        (health["ready"] == "false" && health["reason"] == "data_directory_gone").then_some(())
    });
    assert_eq!(node.health()["role"], "follower");
    assert_eq!(node.server.take().unwrap().stop("TERM").unwrap().code(), Some(1));
    assert!(!node.dir().exists());
}

#[test]
fn a_follower_whose_directory_is_gone_is_no_part_of_a_majority() {
    let mut cluster = Cluster::start(3, &FAST_ELECTIONS);
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    let (leader, followers) = cluster.roles();
    let [lost, other] = followers[..] else { panic!("two follow") };
    let mut client = cluster.nodes[leader].login();
    cluster.kill(other);
    // The server can create a new audit log while the directory is being emptied.
    until("the directory is removed", || std::fs::remove_dir_all(cluster.nodes[lost].dir()).ok());
    let refusal = client.call(&set_command("unknown", "x")).unwrap().unwrap_err();
    assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}");
    until("the leader steps down", || cluster.find_leader().is_none().then_some(()));
    stop_after_loss(&mut cluster.nodes[lost]);

    cluster.nodes[other].start();
    cluster.nodes[lost].start();
    cluster.set("k", b"w");
    cluster.expect_everywhere("k", b"w");
}

#[test]
fn a_leader_whose_directory_is_gone_gives_way() {
    // It notices the loss by a write, and while it is idle.
    for writes in [true, false] {
        let mut cluster = Cluster::start(3, &FAST_ELECTIONS);
        cluster.set("k", b"v");
        cluster.expect_everywhere("k", b"v");
        let lost = cluster.leader();
        let mut client = cluster.nodes[lost].login();
        // The server can create a new audit log while the directory is being emptied.
        until("the directory is removed", || std::fs::remove_dir_all(cluster.nodes[lost].dir()).ok());
        if writes {
            // The followers may commit it, but this node cannot know.
            client.call(&set_command("unknown", "x")).unwrap().unwrap_err();
        }
        until("another leader", || cluster.find_leader().filter(|leader| *leader != lost));
        cluster.set("k", b"w");
        let refusal = client.call(&set_command("refused", "x")).unwrap().unwrap_err();
        assert_eq!(refusal.code, "SRV-037", "{refusal}");
        client.call(&Command::Get { key: "k".into() }).unwrap().expect_err("its state is old");
        stop_after_loss(&mut cluster.nodes[lost]);
    }
}

/// What it stores and does not apply would fill its disk, and then no write would be on it.
#[test]
fn a_paused_follower_resumes_before_its_disk_is_full() {
    let Some(mount) = Mount::new(32) else { return };
    let mut cluster = Cluster::start(3, &["--wal-segment-size-bytes", "4194304"]);
    let (leader, followers) = cluster.roles();
    let [small, other] = followers[..] else { panic!("two follow") };
    stop_and_move(&mut cluster.nodes[small], &mount);
    cluster.nodes[small].start();
    cluster.set("k", b"before");
    cluster.nodes[small].expect("k", b"before");
    assert_eq!(cluster.nodes[small].call(&Command::PauseReplication), Ok(Reply::Ok));
    cluster.set("k", b"v");
    cluster.nodes[other].expect("k", b"v");
    assert_eq!(cluster.nodes[small].get("k"), Some(Reply::Value("before".into())));

    let mut client = cluster.nodes[leader].login();
    for number in 0..LARGE_WRITES {
        let write = set_command(&format!("k{}", number % 10), noise(64 << 10, number));
        assert_eq!(client.call(&write).unwrap(), Ok(Reply::Ok));
    }
    cluster.nodes[small].expect("k", b"v");
    assert_eq!(cluster.nodes[small].entries(&Command::ShowReplication)["paused"], "false");
    // It has all of the log: the leader and this node are a majority.
    cluster.kill(other);
    cluster.set("k", b"w");
    cluster.nodes[small].expect("k", b"w");
}

/// Changes a byte in the middle of what a file contains; logs end with zeros.
fn damage(path: &Path) {
    let mut content = std::fs::read(path).unwrap();
    let end = content.iter().rposition(|byte| *byte != 0).unwrap();
    content[end / 2] ^= 1;
    std::fs::write(path, content).unwrap();
}

#[test]
fn a_node_with_damaged_files_does_not_start_and_the_others_serve_on() {
    let mut cluster = Cluster::start(3, &[]);
    for number in 0..20 {
        cluster.set(&format!("k{number}"), &noise(2 << 10, number));
    }
    let broken = cluster.followers()[0];
    cluster.nodes[broken].expect("k19", &noise(2 << 10, 19));
    cluster.kill(broken);
    let log = std::fs::read_dir(cluster.nodes[broken].dir().join("wal")).unwrap();
    let active = log
        .map(|file| file.unwrap().path())
        .find(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("active")));
    damage(&active.unwrap());

    let refusal = cluster.nodes[broken].try_start().unwrap_err().to_string();
    assert!(
        refusal.contains("active") && refusal.contains("rebuild this node from another one"),
        "{refusal}"
    );
    cluster.set("k", b"v");

    // As docs/clustering.md says: with an empty data directory.
    cluster.nodes[broken].wipe();
    cluster.nodes[broken].start();
    cluster.nodes[broken].expect("k", b"v");
    cluster.nodes[broken].expect("k19", &noise(2 << 10, 19));
}

/// The log on the leader does not reach back to what this follower has.
#[test]
fn a_follower_without_space_for_a_snapshot_stays_up_and_catches_up_later() {
    let Some(mount) = Mount::new(96) else { return };
    let flags = [
        "--wal-segment-size-bytes",
        "4194304",
        "--wal-retain-segments",
        "0",
        "--pitr-retain-seconds",
        "0",
        "--pitr-retain-bytes",
        "0",
    ];
    let mut cluster = Cluster::start(3, &[&flags[..], &FREQUENT_STATE_CHECKS].concat());
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    let (leader, followers) = cluster.roles();
    let small = followers[0];
    stop_and_move(&mut cluster.nodes[small], &mount);
    let mut client = cluster.nodes[leader].login();
    for number in 0..LARGE_WRITES / 2 {
        let write = set_command(&format!("large:{number}"), noise(64 << 10, number));
        assert_eq!(client.call(&write).unwrap(), Ok(Reply::Ok));
    }
    assert_eq!(client.call(&Command::Save).unwrap(), Ok(Reply::Ok));
    cluster.set("k", b"w");

    // Enough for a start, and not for 32 MiB of state.
    mount.fill();
    let ballast = std::fs::OpenOptions::new().write(true).open(mount.ballast()).unwrap();
    ballast.set_len(ballast.metadata().unwrap().len() - (16 << 20)).unwrap();
    // An open file keeps its space.
    drop(ballast);
    cluster.nodes[small].start();
    let server = cluster.nodes[small].server.as_ref().unwrap();
    let log_line = server.wait_for_log("cannot store the snapshot").unwrap();
    assert!(log_line.contains("ENG-002"), "{log_line}");
    until("it says so", || {
        let health = cluster.nodes[small].health();
        (health["ready"] == "false" && health["reason"] == "disk_full").then_some(())
    });
    mount.free();
    cluster.nodes[small].expect("k", b"w");
    expect_equal_digest(&cluster, small);
}

/// Runs `vaylix pitr` and returns what it printed.
fn pitr(arguments: &[&str]) -> String {
    let output = binary::SERVER.command().unwrap().arg("pitr").args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Puts the state that a node has into a new directory, which is a cluster of one, in the place of its own.
fn restore_in_place(dir: &Path) {
    let path = dir.to_str().unwrap();
    let again = format!("{path}-again");
    let found = pitr(&["inspect", "--data-dir", path]);
    let newest = found.lines().find_map(|line| line.strip_prefix("newest_restorable_sequence=")).unwrap();
    pitr(&["restore", "--source-dir", path, "--target-dir", &again, "--to-sequence", newest]);
    std::fs::rename(path, format!("{path}-before")).unwrap();
    std::fs::rename(again, path).unwrap();
}

#[test]
fn a_cluster_is_rebuilt_from_its_last_node() {
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    let leader = cluster.leader();
    let [left, other] = cluster.followers()[..] else { panic!("two follow") };
    for lost in [leader, other] {
        cluster.kill(lost);
        cluster.nodes[lost].wipe();
    }
    let refusal = cluster.nodes[left].call(&set_command("refused", "x")).unwrap_err();
    assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}");

    cluster.nodes[left].stop();
    restore_in_place(cluster.nodes[left].dir());
    cluster.nodes[left].start();
    cluster.set("k", b"w");
    for lost in [leader, other] {
        cluster.nodes[lost].start();
        let Node { name, address, .. } = &cluster.nodes[lost];
        let join = Command::ClusterJoin { node: name.as_str().into(), address: address.to_string().into() };
        assert_eq!(cluster.nodes[left].call(&join), Ok(Reply::Ok), "{name}");
    }
    cluster.expect_everywhere("k", b"w");
    // Both have a vote.
    cluster.kill(left);
    cluster.set("k", b"x");
}
