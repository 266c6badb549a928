//! A cluster whose leader changes only when the test causes that. Each step panics when it fails.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};

use vaylix_proto::{Command, Reply};

use crate::http;
use crate::port::free_port;
use crate::process::TIMEOUT;
use crate::semaphore::{Permit, Semaphore};
use crate::timeouts::{LONG_ACK_TIMEOUT, STABLE_ELECTIONS};
use crate::wait::until;
use crate::wire::set_command;

/// Clusters that run at a time. They wait more than they work, but all of them sync one disk.
pub static CLUSTERS: Semaphore = Semaphore::new(4);

/// A cluster with stable elections and a long wait for acknowledgements, unless its flags set others.
pub struct Cluster {
    inner: super::Cluster,
    _permit: Permit,
}

impl Deref for Cluster {
    type Target = super::Cluster;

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
    pub fn start(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::prepare(count, flags);
        cluster.start_all();
        cluster.leader();
        cluster
    }

    /// Starts three nodes behind proxies.
    pub fn start_with_proxies(flags: &[&str]) -> Self {
        let _permit = CLUSTERS.acquire();
        Self { inner: super::Cluster::start(3, &with_defaults(flags)).unwrap(), _permit }
    }

    /// Nodes without proxies that are not started yet.
    pub fn prepare(count: usize, flags: &[&str]) -> Self {
        Self::prepare_at((0..count).map(|_| free_port()).collect(), flags)
    }

    /// Nodes that will listen at these addresses.
    pub fn prepare_at(addresses: Vec<SocketAddr>, flags: &[&str]) -> Self {
        let _permit = CLUSTERS.acquire();
        let inner = super::Cluster::without_proxies(&addresses, &with_defaults(flags)).unwrap();
        Self { inner, _permit }
    }

    /// Starts all nodes at once.
    pub fn start_all(&mut self) {
        std::thread::scope(|scope| {
            for node in &mut self.nodes {
                scope.spawn(|| node.start());
            }
        });
    }

    /// Adds a node with the same list of peers, which does not contain it.
    pub fn add_unlisted(&mut self, name: &str) -> usize {
        let peers: Vec<_> = self.nodes.iter().map(|node| format!("{}@{}", node.name, node.address)).collect();
        self.add(name, free_port(), &peers.join(","))
    }

    /// The index of the leader, once it accepts writes.
    pub fn leader(&self) -> usize {
        self.await_leader(TIMEOUT).unwrap()
    }

    /// The index of the leader, if there is one now.
    pub fn find_leader(&self) -> Option<usize> {
        self.inner.leader()
    }

    /// Nodes that run and do not lead.
    pub fn followers(&self) -> Vec<usize> {
        self.roles().1
    }

    /// The leader, and the other nodes that run.
    pub fn roles(&self) -> (usize, Vec<usize>) {
        let leader = self.leader();
        let runs = |at: &usize| self.nodes[*at].server.is_some();
        (leader, (0..self.nodes.len()).filter(|at| *at != leader).filter(runs).collect())
    }

    /// The id of the member with this name, as the leader lists it; `None` while it is listed with two ids after a loss of its disk.
    pub fn id_of(&self, name: &str) -> Option<String> {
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
    pub fn call_leader(&self, command: &Command) -> Reply {
        until("an answer of the leader", || {
            self.nodes[self.find_leader()?].try_login()?.call(command).ok()?.ok()
        })
    }

    /// Writes a key at the leader.
    pub fn set(&self, key: &str, value: &[u8]) {
        assert_eq!(self.call_leader(&set_command(key, value.to_vec())), Reply::Ok);
    }

    /// Waits until every running node answers this value.
    pub fn expect_everywhere(&self, key: &str, value: &[u8]) {
        for node in self.nodes.iter().filter(|node| node.server.is_some()) {
            node.expect(key, value);
        }
    }

    /// Kills a node, as a crash would.
    pub fn kill(&mut self, at: usize) {
        self.nodes[at].kill();
    }
}
