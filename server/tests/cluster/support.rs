//! The steps that these tests take with a cluster of the test kit. Each panics when it fails.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::{Condvar, Mutex, PoisonError};

use vaylix_proto::{Command, Reply};
use vaylix_testkit::http;
use vaylix_testkit::wire::set_command;

pub(crate) use vaylix_testkit::cluster::Node;
pub(crate) use vaylix_testkit::port::{free_port, one_port_on_hosts};
pub(crate) use vaylix_testkit::process::TIMEOUT;
pub(crate) use vaylix_testkit::timeouts::{
    FAST_ELECTIONS, LONG_ACK_TIMEOUT, SLOW_ELECTIONS, STABLE_ELECTIONS,
};
pub(crate) use vaylix_testkit::wait::until;

/// Clusters that run at a time. They wait more than they work, but all of them sync one disk.
const CLUSTERS_MAX: usize = 4;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// A permit to run a cluster; at most [`CLUSTERS_MAX`] exist.
pub(crate) struct ClusterPermit;

impl ClusterPermit {
    pub(crate) fn acquire() -> Self {
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = |running: &mut usize| *running >= CLUSTERS_MAX;
        *ENDED.wait_while(running, is_full).unwrap_or_else(PoisonError::into_inner) += 1;
        Self
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        ENDED.notify_one();
    }
}

/// A cluster with stable elections and a long wait for acknowledgements, unless its flags set others.
pub(crate) struct Cluster {
    inner: vaylix_testkit::Cluster,
    _permit: ClusterPermit,
}

impl Deref for Cluster {
    type Target = vaylix_testkit::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.inner
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.inner
    }
}

fn with_defaults<'a>(flags: &[&'a str]) -> Vec<&'a str> {
    let defaults = STABLE_ELECTIONS.chunks(2).chain([&LONG_ACK_TIMEOUT[..]]);
    defaults.filter(|flag| !flags.contains(&flag[0])).flatten().chain(flags).copied().collect()
}

impl Cluster {
    /// Starts `count` nodes without proxies, and returns when they have a leader.
    pub(crate) fn start(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::prepare(count, flags);
        cluster.start_all();
        cluster.leader();
        cluster
    }

    /// Starts three nodes behind proxies.
    pub(crate) fn start_with_proxies(flags: &[&str]) -> Self {
        let _permit = ClusterPermit::acquire();
        Self { inner: vaylix_testkit::Cluster::start(3, &with_defaults(flags)).unwrap(), _permit }
    }

    /// Nodes without proxies that are not started yet.
    pub(crate) fn prepare(count: usize, flags: &[&str]) -> Self {
        Self::prepare_at((0..count).map(|_| free_port()).collect(), flags)
    }

    /// Nodes that will listen at these addresses.
    pub(crate) fn prepare_at(addresses: Vec<SocketAddr>, flags: &[&str]) -> Self {
        let _permit = ClusterPermit::acquire();
        let inner = vaylix_testkit::Cluster::without_proxies(&addresses, &with_defaults(flags)).unwrap();
        Self { inner, _permit }
    }

    /// Starts all nodes at once.
    pub(crate) fn start_all(&mut self) {
        std::thread::scope(|scope| {
            for node in &mut self.nodes {
                scope.spawn(|| node.start());
            }
        });
    }

    /// Adds a node with the same list of peers, which does not contain it.
    pub(crate) fn add_unlisted(&mut self, name: &str) -> usize {
        let peers: Vec<_> = self.nodes.iter().map(|node| format!("{}@{}", node.name, node.address)).collect();
        self.add(name, free_port(), &peers.join(","))
    }

    /// The index of the leader, once it accepts writes.
    pub(crate) fn leader(&self) -> usize {
        self.await_leader(TIMEOUT).unwrap()
    }

    pub(crate) fn find_leader(&self) -> Option<usize> {
        self.inner.leader()
    }

    /// Nodes that run and do not lead.
    pub(crate) fn followers(&self) -> Vec<usize> {
        self.roles().1
    }

    /// The leader, and the other nodes that run.
    pub(crate) fn roles(&self) -> (usize, Vec<usize>) {
        let leader = self.leader();
        let runs = |at: &usize| self.nodes[*at].server.is_some();
        (leader, (0..self.nodes.len()).filter(|at| *at != leader).filter(runs).collect())
    }

    /// The id of the member with this name, as the leader lists it; `None` while it is listed with two ids after a loss of its disk.
    pub(crate) fn id_of(&self, name: &str) -> Option<String> {
        let leader = self.nodes[self.find_leader()?].server.as_ref()?;
        let authorization = http::basic("vaylix", "vaylix");
        let headers = [("authorization", &*authorization)];
        let listed =
            http::request(leader.admin_address()?, "GET", "/v1/cluster/members", &headers, b"").ok()?;
        let listed: serde_json::Value = serde_json::from_slice(&listed.body).ok()?;
        let mut named = listed["members"].as_array()?.iter().filter(|member| member["name"] == name);
        let id = named.next()?["nodeId"].as_str()?.to_owned();
        named.next().is_none().then_some(id)
    }

    /// Sends an idempotent command to the leader until it succeeds.
    pub(crate) fn call_leader(&self, command: &Command) -> Reply {
        until("an answer of the leader", || {
            self.nodes[self.find_leader()?].try_login()?.call(command).ok()?.ok()
        })
    }

    pub(crate) fn set(&self, key: &str, value: &[u8]) {
        assert_eq!(self.call_leader(&set_command(key, value.to_vec())), Reply::Ok);
    }

    /// Waits until every running node answers this value.
    pub(crate) fn expect_everywhere(&self, key: &str, value: &[u8]) {
        for node in self.nodes.iter().filter(|node| node.server.is_some()) {
            node.expect(key, value);
        }
    }

    pub(crate) fn kill(&mut self, at: usize) {
        self.nodes[at].kill();
    }
}
