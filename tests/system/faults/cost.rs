//! What an idle cluster costs, and how clients fare while a node is repaired.

use std::time::{Duration, Instant};

use vaylix_proto::{Command, Reply};
use vaylix_testkit::noise::noise;
use vaylix_testkit::wire::set_command;
use vaylix_testkit::{Cluster, Link, Party, wait};

use crate::trial::{Client, SLOW_ELECTIONS, TIMEOUT, Trial, WRITES_BETWEEN, rounds, setting};

/// Bytes per second that a leader without load sends to each follower: ten heartbeats, and a request now and then.
const IDLE_BYTES_MAX: f64 = 10_000.0;

/// Log entries of a cluster without work. The nodes compare their states once a minute, and an election has an entry too.
const IDLE_ENTRIES_MAX: u64 = 10;

/// How long the traffic of an idle cluster is counted.
const IDLE_WINDOW: Duration = Duration::from_secs(2);

#[test]
fn a_leader_without_load_sends_only_heartbeats() {
    let cluster = Cluster::start_with_proxies(3, &SLOW_ELECTIONS);
    let leader = cluster.leader();
    let other = (leader + 1) % 3;
    let sent = || cluster.network().carried_bytes(Party::Node(leader), Party::Node(other));
    let last_entry = || {
        let status = wait::until("the leader reports its status", || cluster.status(leader));
        status.get("last_applied_index").parse::<u64>().unwrap()
    };
    let (entries, bytes, begun) = (last_entry(), sent(), Instant::now());
    std::thread::sleep(IDLE_WINDOW);
    let bytes_per_second = (sent() - bytes) as f64 / begun.elapsed().as_secs_f64();
    assert!(bytes_per_second <= IDLE_BYTES_MAX, "{bytes_per_second} bytes a second");
    let written = last_entry() - entries;
    assert!(written <= IDLE_ENTRIES_MAX, "{written} entries");
}

/// So slow that a node gets hardly any of the data that it lacks.
const SLOW_LINK: Link = Link::Bandwidth(10_000);

/// A node without data gets a snapshot while clients write. `bench/scale` measures what that costs them.
#[test]
fn writes_continue_while_a_node_gets_a_snapshot() {
    let mut trial = Trial::start("a node gets everything", 3, &SLOW_ELECTIONS);
    let mut client = Client::default();
    let filling: Vec<_> =
        (0..setting("VAYLIX_FAULT_MEGABYTES", 8) * 10).map(|at| format!("filling:{at}")).collect();
    for (key, number) in filling.iter().zip(0..) {
        assert_eq!(client.call(&trial.cluster, &set_command(key, noise(100_000, number))), Reply::Ok);
    }
    for _ in 0..rounds() {
        let leader = trial.leader();
        let empty = (leader + 1) % 3;
        trial.cluster.kill(empty);
        trial.cluster.wipe(empty).unwrap();
        trial.cluster.network().set(Party::Node(leader), Party::Node(empty), SLOW_LINK);
        trial.interrupt(|cluster| cluster.start_node(empty).unwrap());
        trial.load.await_writes(WRITES_BETWEEN, TIMEOUT).unwrap();
        trial.cluster.network().heal();
        trial.interrupt(|cluster| cluster.await_caught_up(TIMEOUT).unwrap());
    }
    // Too much for the comparison of the nodes, which is not about it.
    for some in filling.chunks(100) {
        let keys = some.iter().map(|key| key.as_str().into()).collect();
        client.call(&trial.cluster, &Command::Del { keys });
    }
    trial.finish_and_check();
}
