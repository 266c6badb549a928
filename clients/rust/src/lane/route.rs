//! Where a lane connects to next.
//!
//! The seeds come first, in their order, then the other members that a server has named. A server that is not the leader
//! says where the leader is. That address may be one that clients cannot reach, so it is tried once and otherwise passed over.

use std::time::Duration;

use vaylix_proto::{NamedValue, Reply};

use crate::protocol::Endpoint;
use crate::protocol::cluster::RetryBackoff;

/// The maximum number of members that are remembered besides the seeds.
const MEMBERS_MAX: usize = 16;

/// See the module's documentation.
#[derive(Clone)]
pub(crate) struct Route {
    seeds: Vec<Endpoint>,
    /// Whether the lane goes to the leader, or stays at the first server that answers.
    follows_leader: bool,
    /// Members that are no seeds.
    members: Vec<Endpoint>,
    /// The position of the next server in both lists.
    next: usize,
    /// The leader, to be tried before that.
    leader: Option<Endpoint>,
    /// A named leader that could not be reached.
    unreachable: Option<Endpoint>,
    backoff: RetryBackoff,
    /// The pause before the next attempt.
    pause: Duration,
    /// Whether there was a server at any of the addresses so far.
    has_found_any: bool,
}

/// What a server says about its cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Whereabouts {
    /// Whether the server executes writes.
    is_leader: bool,
    /// The address of the leader, if the server knows it.
    leader: Option<Endpoint>,
    members: Vec<Endpoint>,
}

impl Whereabouts {
    /// Reads the answer to `HEALTH`. Earlier releases say less.
    pub(crate) fn read(reply: &Reply) -> Self {
        let Reply::Entries(entries) = reply else { return Self::default() };
        let field = |name: &str| {
            let entry = entries.iter().find(|NamedValue { name: found, .. }| found == name)?;
            std::str::from_utf8(&entry.value).ok()
        };
        let members = field("members").unwrap_or_default().split(',');
        Self {
            is_leader: matches!(field("role"), Some("leader" | "standalone")),
            leader: field("leader").and_then(Endpoint::parse),
            members: members.filter_map(Endpoint::parse).take(MEMBERS_MAX).collect(),
        }
    }
}

impl Route {
    /// The way to the servers at `seeds`. `is_patient`: also at first, when there is no server at any of them.
    pub(crate) fn new(seeds: Vec<Endpoint>, follows_leader: bool, is_patient: bool) -> Self {
        Self {
            seeds,
            follows_leader,
            members: Vec::new(),
            next: 0,
            leader: None,
            unreachable: None,
            backoff: RetryBackoff::default(),
            pause: Duration::ZERO,
            has_found_any: is_patient,
        }
    }

    /// The same way for a connection that stays at any node.
    pub(crate) fn for_watches(&self) -> Self {
        Self::new(self.seeds.clone(), false, true)
    }

    /// The number of known servers.
    pub(crate) fn len(&self) -> usize {
        self.seeds.len() + self.members.len()
    }

    /// The server to try next.
    pub(crate) fn next(&mut self) -> Endpoint {
        if let Some(leader) = self.leader.take() {
            return leader;
        }
        let position = self.next % self.len();
        self.next = position + 1;
        self.seeds.get(position).unwrap_or_else(|| &self.members[position - self.seeds.len()]).clone()
    }

    /// The pause before that.
    pub(crate) fn take_pause(&mut self) -> Duration {
        std::mem::take(&mut self.pause)
    }

    /// There is a connection to `server`. Returns whether to stay there.
    pub(crate) fn arrive(&mut self, server: &Endpoint, whereabouts: Whereabouts) -> bool {
        self.has_found_any = true;
        let leader = self.learn(whereabouts).filter(|leader| leader != server);
        let stays = leader.is_none();
        if !stays {
            self.redirect(leader);
        }
        stays
    }

    /// Remembers the members. Returns the leader if the lane should go there.
    pub(crate) fn learn(&mut self, whereabouts: Whereabouts) -> Option<Endpoint> {
        let Whereabouts { is_leader, leader, members } = whereabouts;
        if !members.is_empty() {
            self.members = members.into_iter().filter(|member| !self.seeds.contains(member)).collect();
        }
        leader.filter(|leader| self.follows_leader && !is_leader && self.unreachable.as_ref() != Some(leader))
    }

    /// A server has refused what only the leader does, and may have named it.
    pub(crate) fn redirect(&mut self, leader: Option<Endpoint>) {
        self.leader = leader.filter(|leader| self.unreachable.as_ref() != Some(leader));
        self.pause = self.backoff.next_pause(self.leader.is_some(), self.len());
    }

    /// There is no usable connection to `server`. `is_unusable`: no server is there, or one that the settings do not
    /// fit.
    pub(crate) fn fail(&mut self, server: &Endpoint, is_unusable: bool) {
        self.has_found_any |= !is_unusable;
        self.unreachable = Some(server.clone());
        self.pause = self.backoff.next_pause(false, self.len());
    }

    /// Whether no usable server was found at any of the addresses: they or the settings are probably wrong.
    pub(crate) fn is_hopeless(&self) -> bool {
        !self.has_found_any && self.backoff.attempts >= self.len()
    }

    /// A request was answered: the next trouble is a new one.
    pub(crate) fn succeed(&mut self) {
        if self.backoff.attempts > 0 {
            self.backoff = RetryBackoff::default();
            self.unreachable = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> Endpoint {
        Endpoint::new("10.0.0.1", port)
    }

    fn route(follows_leader: bool) -> Route {
        Route::new(vec![at(1), at(2)], follows_leader, false)
    }

    fn health(role: &str, leader: &str, members: &str) -> Whereabouts {
        let entry = |name: &'static str, value: &str| NamedValue {
            name: name.into(),
            value: value.as_bytes().to_vec().into(),
        };
        let entries = vec![entry("role", role), entry("leader", leader), entry("members", members)];
        Whereabouts::read(&Reply::Entries(entries))
    }

    #[test]
    fn seeds_come_before_the_members_that_a_server_names() {
        let mut route = route(true);
        let members = "10.0.0.1:2,10.0.0.1:3,nonsense";
        assert!(route.arrive(&at(1), health("leader", "10.0.0.1:1", members)));
        let order: Vec<_> = (0..4).map(|_| route.next().port).collect();
        assert_eq!(order, [1, 2, 3, 1]);
    }

    #[test]
    fn a_leader_that_cannot_be_reached_is_passed_over() {
        let mut route = route(true);
        let follower = || health("follower", "10.0.0.1:9", "");
        assert_eq!(route.next(), at(1));
        assert!(!route.arrive(&at(1), follower()));
        assert_eq!((route.take_pause(), route.next()), (Duration::ZERO, at(9)));
        route.fail(&at(9), true);
        assert_eq!(route.next(), at(2));
        assert!(route.arrive(&at(2), follower()), "this node is better than none");
        route.succeed();
        assert_eq!(route.learn(follower()), Some(at(9)), "it may be back");
    }

    #[test]
    fn a_lane_that_reads_anywhere_stays_where_it_is() {
        assert!(route(false).arrive(&at(1), health("follower", "10.0.0.1:9", "")));
    }

    #[test]
    fn only_the_first_connection_is_hopeless_without_any_server() {
        let mut new = route(true);
        new.fail(&at(1), true);
        assert!(!new.is_hopeless(), "the second seed was not tried");
        new.fail(&at(2), true);
        assert!(new.is_hopeless());
        let mut found = route(true);
        found.fail(&at(1), true);
        found.fail(&at(2), false);
        assert!(!found.is_hopeless(), "there is a server that may just be starting");
    }
}
