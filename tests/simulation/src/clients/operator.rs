//! Removes a member and adds it again. One node at a time leaves or loses its disk, as the manual demands.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use vaylix_consensus::{MembershipError, Node};

use super::on_node;
use crate::world::{World, name_of, seconds};

const ATTEMPT_INTERVAL: Duration = seconds(1);

pub(crate) struct Operator(Mutex<State>);

#[derive(Clone, Copy)]
enum State {
    /// The cluster has not been whole yet.
    Forming,
    Whole,
    /// The node is to be no member until then.
    KeptOut(usize, Duration),
    /// The node is to become a voter again.
    Returning(usize),
}

impl Default for Operator {
    fn default() -> Self {
        Self(Mutex::new(State::Forming))
    }
}

impl Operator {
    /// Whether this node may leave or lose its disk now. If so, no other may until the cluster is whole again.
    pub(crate) fn begin_change(&self, node: usize) -> bool {
        let mut state = self.0.lock();
        let may = matches!(*state, State::Whole);
        if may {
            *state = State::Returning(node);
        }
        may
    }

    /// Removes the node whose change has just begun.
    pub(crate) fn keep_out_until(&self, end: Duration) {
        let node = self.changing().unwrap();
        *self.0.lock() = State::KeptOut(node, end);
    }

    /// The judge has found the cluster whole.
    pub(crate) fn end_change(&self) {
        let mut state = self.0.lock();
        if !matches!(*state, State::KeptOut(..)) {
            *state = State::Whole;
        }
    }

    /// The node that may be no voter.
    pub(crate) fn changing(&self) -> Option<usize> {
        match *self.0.lock() {
            State::Forming | State::Whole => None,
            State::KeptOut(node, _) | State::Returning(node) => Some(node),
        }
    }

    pub(super) async fn run(self: Arc<Self>, world: Arc<World>) {
        loop {
            sleep(ATTEMPT_INTERVAL).await;
            let state = *self.0.lock();
            let kept_out = match state {
                State::KeptOut(node, end) if world.now() < end => Some(node),
                State::KeptOut(node, _) => {
                    *self.0.lock() = State::Returning(node);
                    None
                }
                _ => None,
            };
            let Some(leader) = *world.leader.lock() else { continue };
            let nodes = world.shape.nodes;
            let attempt = on_node(&world, leader, move |leader, _| {
                Box::pin(async move { Ok(reconcile(&leader, nodes, kept_out).await) })
            });
            if let Ok(Some((what, outcome))) = attempt.await {
                world.note(format_args!("the operator {what}: {outcome:?}"));
            }
        }
    }
}

/// Makes the next change that the members need. A node that has lost its disk is still listed, and gets no help.
async fn reconcile(
    leader: &Node,
    nodes: usize,
    kept_out: Option<usize>,
) -> Option<(String, Result<(), MembershipError>)> {
    let members = leader.status().cluster?.members;
    for node in 0..nodes {
        let name = name_of(node);
        let is_voter = members.iter().any(|member| member.name == name && member.voter);
        if is_voter && kept_out == Some(node) {
            return Some((format!("removes {name}"), leader.remove(&name).await));
        }
        if !is_voter && kept_out != Some(node) {
            return Some((format!("adds {name}"), leader.join(&name, &node.to_string()).await));
        }
    }
    None
}
