//! Distant nodes on lossy links: the leader has a full window of entries in flight while rights, members and
//! leaders change.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use vaylix_proto::code::Retry;
use vaylix_proto::{Code, Command, Reply};
use vaylix_testkit::cluster::node_name;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Cluster, Link, wait};

use crate::members::change;
use crate::trial::{SLOW_ELECTIONS, TIMEOUT, Trial, call, rounds};

const DISTANT: Link =
    Link::Lossy { delay: Duration::from_millis(40), one_in: 100, stall: Duration::from_millis(400) };

/// How long the links of a leader stall for its window to fill, before the next attempt.
const STALL_MAX: Duration = Duration::from_secs(3);

/// More than the clients can have had in flight during a stall.
const WRITES_FOR_PACE: u64 = 30;

/// The logs get snapshots, so that a former leader can get one over the end of its window.
const FLAGS: [&str; 3] = ["--snapshot-log-bytes", "262144", "RUST_LOG=info,server.window=debug"];

const USER: &str = "counting";
const PASSWORD: &str = "Counts-1-2-3-4-5";
const KEY: &str = "window:counter";

/// Increments that are sent before their answers are read, and the pause after each.
const BURST: u64 = 256;
const PAUSE: Duration = Duration::from_millis(2);

/// What a client has seen that increments one counter all the time, without waiting for answers.
#[derive(Default)]
struct Tally {
    acknowledged: AtomicU64,
    unknown: AtomicU64,
    denied: AtomicU64,
    /// The last value in an answer.
    last: AtomicU64,
    is_done: AtomicBool,
}

impl Tally {
    fn run(&self, addresses: &[SocketAddr]) {
        for address in addresses.iter().cycle().take_while(|_| !self.is_done.load(Ordering::Relaxed)) {
            let login = Command::Auth { user: USER.into(), password: PASSWORD.into() };
            let Ok(mut connection) = Connection::open_within(*address, TIMEOUT) else { continue };
            let mut takes_writes = matches!(connection.call(&login), Ok(Ok(_)));
            while takes_writes && !self.is_done.load(Ordering::Relaxed) {
                takes_writes = self.burst(&mut connection);
            }
        }
    }

    /// Returns whether the node still takes writes.
    fn burst(&self, connection: &mut Connection) -> bool {
        let increment = Command::Incr { key: KEY.into() };
        let mut sent = 0;
        while sent < BURST {
            sent += 1;
            if connection.send(&increment).and_then(|()| connection.flush()).is_err() {
                break;
            }
            std::thread::sleep(PAUSE);
        }
        let mut takes_writes = true;
        for unanswered in (1..=sent).rev() {
            match connection.receive(&increment) {
                Ok(Ok(Reply::Integer(value))) => {
                    let value = u64::try_from(value).unwrap();
                    let before = self.last.swap(value, Ordering::Relaxed);
                    assert!(value > before, "the counter went from {before} to {value}");
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                Ok(Ok(other)) => panic!("INCR answered {other:?}"),
                Ok(Err(refusal)) if refusal.known_code() == Some(Code::PermissionDenied) => {
                    self.denied.fetch_add(1, Ordering::Relaxed);
                }
                Ok(Err(refusal)) => {
                    let is_unknown = refusal.known_code().unwrap().retry() == Retry::OutcomeUnknown;
                    self.unknown.fetch_add(is_unknown.into(), Ordering::Relaxed);
                    takes_writes = false;
                }
                Err(_lost) => {
                    self.unknown.fetch_add(unanswered, Ordering::Relaxed);
                    return false;
                }
            }
        }
        takes_writes
    }
}

/// Ends the client also when the test fails.
struct Counting(Arc<Tally>, Option<JoinHandle<()>>);

impl Drop for Counting {
    fn drop(&mut self) {
        self.0.is_done.store(true, Ordering::Relaxed);
    }
}

impl Counting {
    fn start(cluster: &Cluster) -> Self {
        call(cluster, &Command::CreateUser { user: USER.into(), password: PASSWORD.into() });
        call(cluster, &Command::CreateRole { role: USER.into() });
        for permission in ["read", "write"] {
            let (permission, pattern, role) = (permission.into(), KEY.into(), USER.into());
            call(cluster, &Command::GrantPermission { permission, pattern, role });
        }
        call(cluster, &Command::GrantRole { role: USER.into(), user: USER.into() });
        let tally = Arc::new(Tally::default());
        let addresses = cluster.addresses();
        Self(Arc::clone(&tally), Some(std::thread::spawn(move || tally.run(&addresses))))
    }

    /// Ends the client. The counter has each acknowledged increment, and none that was refused.
    fn finish_and_check(mut self, cluster: &Cluster) {
        self.0.is_done.store(true, Ordering::Relaxed);
        self.1.take().unwrap().join().unwrap();
        let [acknowledged, unknown, last] =
            [&self.0.acknowledged, &self.0.unknown, &self.0.last].map(|count| count.load(Ordering::Relaxed));
        let value = counter(cluster);
        println!("  the counter is {value}: {acknowledged} increments acknowledged, {unknown} unknown");
        assert!((acknowledged.max(last)..=acknowledged + unknown).contains(&value));
    }
}

fn counter(cluster: &Cluster) -> u64 {
    match call(cluster, &Command::Get { key: KEY.into() }) {
        Reply::Value(digits) => std::str::from_utf8(&digits).unwrap().parse().unwrap(),
        other => panic!("the counter is {other:?}"),
    }
}

/// Returns the leader as soon as it has filled its window once more. Its links stall until then: on a busy
/// machine it proposes so slowly that their own stalls are too short.
fn await_full_window(trial: &mut Trial) -> usize {
    wait::until("the window is full", || {
        // The leader measures its pace anew: the last commits may have waited for a stall.
        trial.load.await_writes(WRITES_FOR_PACE, TIMEOUT).unwrap();
        let leader = trial.leader();
        let times = |cluster: &mut Cluster| {
            cluster.log(leader).iter().filter(|line| line.contains("the window is full")).count()
        };
        let before = times(&mut trial.cluster);
        trial.cluster.network().isolate(leader, Link::Drop);
        let filled =
            wait::within("it fills", STALL_MAX, || (times(&mut trial.cluster) > before).then_some(leader));
        trial.cluster.network().set_between_nodes(DISTANT);
        filled.ok()
    })
}

/// No increment happens after the user has lost its role, whatever was in flight.
fn revoke_and_grant(trial: &mut Trial, tally: &Tally) {
    await_full_window(trial);
    call(&trial.cluster, &Command::RevokeRole { role: USER.into(), user: USER.into() });
    let (value, denied) = (counter(&trial.cluster), tally.denied.load(Ordering::Relaxed));
    // The leader confirms each denial with a round of heartbeats, so a whole burst can outlast one wait.
    for count in denied..=denied + BURST {
        wait::until("a write is denied", || (tally.denied.load(Ordering::Relaxed) > count).then_some(()));
    }
    assert_eq!(counter(&trial.cluster), value, "a user has written without the right to");
    call(&trial.cluster, &Command::GrantRole { role: USER.into(), user: USER.into() });
}

fn replace_a_follower(trial: &mut Trial) {
    let node = (await_full_window(trial) + 1) % 3;
    let remove = Command::ClusterRemove { node: node_name(node).into() };
    trial.interrupt(|cluster| change(cluster, &remove, node, false));
    trial.cluster.kill(node);
    trial.cluster.wipe(node).unwrap();
    trial.cluster.start_node(node).unwrap();
    await_full_window(trial);
    let address = trial.cluster.addresses()[node].to_string().into();
    let join = Command::ClusterJoin { node: node_name(node).into(), address };
    trial.interrupt(|cluster| change(cluster, &join, node, true));
}

fn change_leaders(trial: &mut Trial) {
    let leader = await_full_window(trial);
    trial.interrupt(|cluster| cluster.promote((leader + 1) % 3, TIMEOUT).unwrap());

    let leader = await_full_window(trial);
    trial.interrupt(|cluster| cluster.kill(leader));
    trial.cluster.start_node(leader).unwrap();

    // The window of this leader reaches no other node, and is replaced in its log.
    let leader = await_full_window(trial);
    trial.interrupt(|cluster| cluster.network().isolate(leader, Link::Drop));
    await_full_window(trial);
    trial.interrupt(|cluster| {
        cluster.network().set_between_nodes(Link::Reset);
        cluster.network().set_between_nodes(DISTANT);
    });
}

#[test]
fn a_full_window_loses_nothing_while_rights_members_and_leaders_change() {
    let mut trial = Trial::start("a full window", 3, &[&SLOW_ELECTIONS[..], &FLAGS].concat());
    let counting = Counting::start(&trial.cluster);
    trial.cluster.network().set_between_nodes(DISTANT);
    for _ in 0..rounds() {
        revoke_and_grant(&mut trial, &counting.0);
        replace_a_follower(&mut trial);
        change_leaders(&mut trial);
    }
    await_full_window(&mut trial);
    trial.cluster.network().heal();
    trial.wait_until_recovered();
    counting.finish_and_check(&trial.cluster);
    trial.finish_and_check();
}
