//! A cluster under load that is broken and repaired, and whose history is checked.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::task::JoinHandle;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::wire::Connection;
use vaylix_testkit::workload::Running;
use vaylix_testkit::{Cluster, ContinuousWriters, Workload, wait};

pub(crate) use vaylix_testkit::process::TIMEOUT;
pub(crate) use vaylix_testkit::timeouts::{FAST_ELECTIONS, SLOW_ELECTION_MAX, SLOW_ELECTIONS};

/// Writes that must be acknowledged before the next thing is broken.
pub(crate) const WRITES_BETWEEN: u64 = 100;

/// The time limit of the checker, which needs less than a second.
pub(crate) const CHECK_LIMIT: Duration = Duration::from_secs(120);

/// A number that a variable of the environment sets.
pub(crate) fn setting(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

pub(crate) fn rounds() -> u32 {
    setting("VAYLIX_FAULT_ROUNDS", 1)
}

/// A cluster under load.
pub(crate) struct Trial {
    name: &'static str,
    pub(crate) cluster: Cluster,
    pub(crate) load: Running,
    continuous_writers: ContinuousWriters,
    /// The node that took the first write after the last fault.
    pub(crate) acknowledged_by: Option<usize>,
}

impl Trial {
    pub(crate) fn start(name: &'static str, nodes: usize, flags: &[&str]) -> Self {
        Self::start_each(name, nodes, &|_| flags.iter().map(ToString::to_string).collect())
    }

    /// The same with flags of its own for each node.
    pub(crate) fn start_each(name: &'static str, nodes: usize, flags: &dyn Fn(usize) -> Vec<String>) -> Self {
        let cluster = Cluster::start_each(nodes, flags);
        let load = Workload::new(&cluster.addresses()).start().unwrap();
        let continuous_writers = ContinuousWriters::start(&cluster.addresses());
        load.await_writes(WRITES_BETWEEN, TIMEOUT).unwrap();
        Self { name, cluster, load, continuous_writers, acknowledged_by: None }
    }

    pub(crate) fn leader(&self) -> usize {
        self.cluster.leader()
    }

    /// Injects a fault or repairs one, and waits until a node acknowledges a write that was sent after that.
    pub(crate) fn interrupt<T>(&mut self, fault: impl FnOnce(&mut Cluster) -> T) -> T {
        let result = fault(&mut self.cluster);
        let (_, node) = self.continuous_writers.await_write_after(Instant::now(), TIMEOUT).unwrap();
        self.acknowledged_by = Some(node);
        result
    }

    /// Waits until all nodes have caught up and more writes are acknowledged.
    pub(crate) fn wait_until_recovered(&self) {
        self.cluster.await_caught_up(TIMEOUT).unwrap();
        self.load.await_writes(WRITES_BETWEEN, TIMEOUT).unwrap();
    }

    /// Ends the load, and checks the history and the states of the nodes.
    pub(crate) fn finish_and_check(self) {
        let Self { name, cluster, load, continuous_writers, acknowledged_by: _ } = self;
        let record = load.finish(TIMEOUT).unwrap();
        let leader = cluster.leader();
        let (written, lost) = continuous_writers.finish(cluster.addresses()[leader]).unwrap();
        let report = vaylix_checker::check(&record.history, CHECK_LIMIT);
        print!("{name}: {report}");
        println!("  read at each node: {:?}", record.reads.values());
        println!("  not acknowledged: {:?}", record.errors);
        println!("  {written} acknowledged writes of their own keys, {} of them lost", lost.len());
        assert!(report.is_linearizable(), "{name}: {report}");
        assert_eq!(record.reads.len(), cluster.len(), "{name}: a node has answered no read");
        assert!(written > 0 && lost.is_empty(), "{name}: lost {lost:?}");
        assert_same_state(&cluster);
    }
}

/// Kills one leader after the other and starts it again. Before and after each kill, `await_progress` waits
/// for the clients. The cluster has [`SLOW_ELECTIONS`], so only a node that returns could cause an election.
pub(crate) fn kill_leaders(cluster: &mut Cluster, kills: u32, await_progress: impl Fn()) {
    for _ in 0..kills {
        await_progress();
        let killed = cluster.leader();
        cluster.kill(killed);
        await_progress();
        let next = cluster.leader();
        cluster.start_node(killed).unwrap();
        cluster.await_caught_up(TIMEOUT).unwrap();
        assert_eq!(cluster.leader(), next, "the node that returns causes no election");
        let term =
            |node| wait::until("its term", || Some(cluster.status(node)?.get("current_term").to_owned()));
        assert_eq!(term(killed), term(next));
    }
    await_progress();
}

/// Waits until tasks have counted `more`, or one of them has failed.
pub(crate) fn await_count<T>(tasks: &[JoinHandle<T>], count: &AtomicU64, more: u64) {
    await_goal(count, count.load(Ordering::Relaxed) + more, || tasks.iter().any(JoinHandle::is_finished));
}

/// Waits until a count reaches the goal, or its clients have failed. Each step has its own timeout, so stuck
/// clients fail the test, and a slow machine does not.
pub(crate) fn await_goal(count: &AtomicU64, goal: u64, has_failed: impl Fn() -> bool) {
    for step in count.load(Ordering::Relaxed) + 1..=goal {
        wait::until("the clients go on", || {
            (has_failed() || count.load(Ordering::Relaxed) >= step).then_some(())
        });
    }
}

/// A client of the current leader. Its commands may be executed twice.
#[derive(Default)]
pub(crate) struct Client(Option<Connection>);

impl Client {
    /// The answer of the leader. A command that fails because of an election is repeated.
    pub(crate) fn call(&mut self, cluster: &Cluster, command: &Command) -> Reply {
        wait::until("the leader answers", || {
            let mut connection = match self.0.take() {
                Some(connection) => connection,
                None => {
                    Connection::login_within(cluster.addresses()[cluster.find_leader()?], TIMEOUT).ok()?
                }
            };
            match connection.call(command).ok()? {
                Ok(reply) => {
                    self.0 = Some(connection);
                    Some(reply)
                }
                Err(refusal) if ["SRV-005", "SRV-036", "SRV-037"].contains(&&*refusal.code) => None,
                Err(refusal) => panic!("{command:?}: {refusal}"),
            }
        })
    }
}

/// One command to the leader.
pub(crate) fn call(cluster: &Cluster, command: &Command) -> Reply {
    Client::default().call(cluster, command)
}

/// Checks that all nodes have the same keys, values, versions and expiries.
pub(crate) fn assert_same_state(cluster: &Cluster) {
    cluster.await_caught_up(TIMEOUT).unwrap();
    let first = entries(cluster, 0);
    assert!(!first.as_array().unwrap().is_empty());
    for node in 1..cluster.len() {
        let other = entries(cluster, node);
        assert!(other == first, "node {node} differs from the first: {}", differences(&first, &other));
    }
    // A node that had diverged would have been repaired by now.
    for address in cluster.addresses() {
        let Ok(Reply::Entries(metrics)) =
            Connection::login(address).unwrap().call(&Command::Metrics).unwrap()
        else {
            panic!("METRICS answers with figures");
        };
        let checks = metrics.iter().filter(|metric| {
            metric.name.ends_with("state.check.diverged.count")
                || metric.name.ends_with("state.check.undecided.count")
        });
        let checks: Vec<&[u8]> = checks.map(|metric| &*metric.value).collect();
        assert_eq!(checks, [b"0", b"0"], "the nodes have had different states");
    }
}

/// The entries of a node, from a backup that it takes as the leader.
pub(crate) fn entries(cluster: &Cluster, node: usize) -> Value {
    if cluster.len() > 1 {
        cluster.promote(node, TIMEOUT).unwrap();
    }
    let dump = wait::within("a backup", TIMEOUT, || {
        let mut connection = Connection::login(cluster.addresses()[node]).ok()?;
        match connection.call(&Command::Backup).ok()? {
            Ok(Reply::Value(dump)) => Some(dump),
            _ => None,
        }
    });
    serde_json::from_slice::<Value>(&dump.unwrap()).unwrap()["entries"].take()
}

/// The first few entries that only one of the two has.
fn differences(one: &Value, other: &Value) -> String {
    let (one, other) = (one.as_array().unwrap(), other.as_array().unwrap());
    let only = |these: &[Value], those: &[Value]| {
        these.iter().filter(|entry| !those.contains(entry)).take(5).map(Value::to_string).collect::<Vec<_>>()
    };
    format!("only on the first: {:?}; only on the other: {:?}", only(one, other), only(other, one))
}
