//! Clients of etcd's API beside native ones, on the same keys, while nodes are killed, frozen and cut off.
//! The access rules change meanwhile. `vaylix_checker::etcd` judges their calls and the guarantees of their watches.

mod caller;
mod connection;
mod native;
mod watcher;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use tokio::task::JoinHandle;
use vaylix_checker::etcd::{Guarantee, Record, Response, Watch};
use vaylix_testkit::port::Port;
use vaylix_testkit::wire::set_command;
use vaylix_testkit::{Cluster, Link, wait};

use self::connection::Connection;
use crate::rules::RuleChanges;
use crate::trial::{Client, FAST_ELECTIONS, assert_same_state, await_goal, rounds};

const NODES: usize = 3;
/// The keys of the test, in their order. All begin with [`PREFIX`].
const KEYS: [&str; 6] = ["e/a/0", "e/a/1", "e/a/2", "e/b/0", "e/b/1", "e/b/2"];
const PREFIX: &str = "e/";
/// Answers that a client must get before the next thing is broken.
const ANSWERS_BETWEEN: u64 = 20;

/// What the test shares with its clients.
struct Shared {
    epoch: Instant,
    stop: AtomicBool,
    /// The answers that the etcd client of each node has got, and in the last place those of the native
    /// client.
    answers: [AtomicU64; NODES + 1],
    /// The last value that was written. Each write has its own.
    value: AtomicU64,
    /// Watchers end when they have this revision.
    last_revision: AtomicU64,
}

impl Shared {
    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap()
    }

    fn next_value(&self) -> i64 {
        i64::try_from(self.value.fetch_add(1, Ordering::Relaxed)).unwrap()
    }
}

/// A number below `below`, as a hash of a value.
fn roll(value: i64, below: usize) -> usize {
    usize::try_from(value.unsigned_abs().wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40).unwrap() % below
}

fn number(value: &[u8]) -> i64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

/// Waits until the native client, and the etcd clients of all nodes but the broken one, have more answers.
fn await_answers(shared: &Shared, clients: &[JoinHandle<Record>], broken: Option<usize>) {
    let has_failed = || clients.iter().any(JoinHandle::is_finished);
    let served = (0..=NODES).filter(|client| Some(*client) != broken);
    let goal = |client: usize| shared.answers[client].load(Ordering::Relaxed) + ANSWERS_BETWEEN;
    let goals: Vec<_> = served.map(|client| (client, goal(client))).collect();

    for (client, goal) in goals {
        println!("broken node {broken:?}: waiting for client {client}");
        await_goal(&shared.answers[client], goal, has_failed);
        assert!(!has_failed(), "a client has failed");
    }
}

fn break_things(cluster: &mut Cluster, await_answers: impl Fn(Option<usize>)) {
    let leader = |cluster: &Cluster| cluster.leader();
    let killed = leader(cluster);
    cluster.kill(killed);
    await_answers(Some(killed));
    cluster.start_node(killed).unwrap();
    await_answers(None);

    let frozen = leader(cluster);
    cluster.freeze(frozen).unwrap();
    await_answers(Some(frozen));
    cluster.thaw(frozen).unwrap();
    await_answers(None);

    // Clients still reach the node that is cut off: first the leader, then a follower.
    for (distance, link) in [(0, Link::Drop), (1, Link::Reset)] {
        let isolated = (leader(cluster) + distance) % NODES;
        cluster.network().isolate(isolated, link);
        await_answers(Some(isolated));
        cluster.network().heal();
        await_answers(None);
    }

    (0..NODES).for_each(|node| cluster.kill(node));
    (0..NODES).for_each(|node| cluster.start_node(node).unwrap());
    await_answers(None);
}

/// Lets one progress response overtake the events before it.
fn plant_early_progress(watches: &mut [Watch]) {
    let found = watches.iter_mut().find_map(|watch| {
        let is_pair = |pair: &[Response]| matches!(pair, [Response::Events(_), Response::Progress(_)]);
        Some((watch.responses.windows(2).position(is_pair)?, watch))
    });
    let (at, watch) = found.expect("a progress response follows events");
    watch.responses.swap(at, at + 1);
}

#[test]
fn etcd_clients_and_their_watches_agree_with_native_clients() {
    let ports = [(); NODES].map(|()| Port::reserve());
    let flags = |node: usize| {
        let listener = ["--etcd-port".to_owned(), ports[node].number.to_string()];
        listener.into_iter().chain(FAST_ELECTIONS.map(String::from)).collect()
    };
    let mut cluster = Cluster::start_each(NODES, &flags);
    let addresses = ports.each_ref().map(Port::address);
    let shared = Arc::new(Shared {
        epoch: Instant::now(),
        stop: AtomicBool::new(false),
        answers: Default::default(),
        value: AtomicU64::new(1),
        last_revision: AtomicU64::new(u64::MAX),
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let revision = || {
        let mut connection = runtime.block_on(async { Connection::new(addresses[0]) });
        wait::until("a node names the revision", || runtime.block_on(connection.revision()))
    };
    let first = revision();
    let watch = |nodes: Vec<_>| runtime.spawn(watcher::run(Arc::clone(&shared), nodes, first));
    let in_turn = |node: usize| [&addresses[node..], &addresses[..node]].concat();
    let mut watchers: Vec<_> = (0..NODES).map(|node| watch(in_turn(node))).collect();
    let call_at = |node: usize| runtime.spawn(caller::run(Arc::clone(&shared), node, addresses[node]));
    let mut clients: Vec<_> = (0..NODES).map(call_at).collect();
    clients.push(runtime.spawn(native::run(Arc::clone(&shared), cluster.addresses())));

    let changes = RuleChanges::start(&cluster);
    await_answers(&shared, &clients, None);
    for _ in 0..rounds() {
        break_things(&mut cluster, |broken| await_answers(&shared, &clients, broken));
    }
    changes.finish();
    shared.stop.store(true, Ordering::Relaxed);
    let mut record = Record::default();
    for client in clients {
        let Record { steps, unanswered, .. } = runtime.block_on(client).unwrap();
        record.steps.extend(steps);
        record.unanswered.extend(unanswered);
    }

    // After all faults, each node still has the whole history.
    shared.last_revision.store(revision(), Ordering::Relaxed);
    watchers.extend(addresses.map(|address| watch(vec![address])));
    let mut writer = Client::default();
    wait::until("all watchers have the last revision", || {
        // A watch gets no progress response before the store has reached its start revision.
        writer.call(&cluster, &set_command("other", "1"));
        watchers.iter().all(JoinHandle::is_finished).then_some(())
    });
    record.watches = watchers.into_iter().flat_map(|watcher| runtime.block_on(watcher).unwrap()).collect();
    // A write without an answer may take effect even now, so the log is that of the furthest watch.
    let logs = record.watches.iter().step_by(watcher::SELECTIONS.len()).map(watcher::events);
    record.log = logs.max_by_key(Vec::len).unwrap();

    let judgement = record.judge();
    print!(
        "etcd: {} events, {} writes without an answer; {judgement}",
        record.log.len(),
        record.unanswered.len()
    );
    assert!(judgement.is_right(), "{judgement}");
    assert_same_state(&cluster);

    plant_early_progress(&mut record.watches);
    let found: Vec<_> = record.judge().violations.into_iter().map(|(guarantee, _)| guarantee).collect();
    assert_eq!(found, [Guarantee::Bookmarkable]);
}
