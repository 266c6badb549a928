//! Finds the leader of a [`Cluster`], and sends requests to it. Each step panics when it fails.

use vaylix_proto::{Command, Reply};

use super::Cluster;
use crate::http;
use crate::wait::until;
use crate::wire::set_command;

impl Cluster {
    /// The index of the leader, once it accepts writes.
    pub fn leader(&self) -> usize {
        until("a node leads", || self.find_leader())
    }

    /// The leader, if there is one now: of the nodes that report to be leader and ready, the one with the highest term.
    pub fn find_leader(&self) -> Option<usize> {
        let leading = (0..self.len()).filter_map(|node| Some((self.status(node)?, node)));
        leading
            .filter(|(status, _)| status.is_leader())
            .max_by_key(|(status, _)| status.term())
            .map(|(_, node)| node)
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

    /// The id of the member with this name, as the leader lists it; `None` while it is listed with two ids
    /// after a loss of its disk.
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
}
