//! Removes a member and adds it again, and decides when the next disk may be lost.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use vaylix_consensus::{MembershipError, Node};

use super::on_node;
use crate::world::{World, name_of, seconds};

const ATTEMPT_INTERVAL: Duration = seconds(1);

pub(crate) struct Operator(Mutex<State>);

#[derive(Clone)]
enum State {
    /// The cluster has not been whole yet.
    Forming,
    Whole,
    /// The node is to be no member until then.
    KeptOut(usize, Duration),
    /// The node is to become a voter again.
    Returning(usize),
    /// These nodes have new disks. Like a rollout, the operator goes on when all nodes say that they are ready.
    AwaitingReady(Vec<usize>),
}

impl Default for Operator {
    fn default() -> Self {
        Self(Mutex::new(State::Forming))
    }
}

impl Operator {
    /// Whether a node may leave or lose its disk now.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(*self.0.lock(), State::Whole)
    }

    pub(crate) fn keep_out(&self, node: usize, until: Duration) {
        *self.0.lock() = State::KeptOut(node, until);
    }

    pub(crate) fn await_ready(&self, replaced: Vec<usize>) {
        *self.0.lock() = State::AwaitingReady(replaced);
    }

    /// Ends the present change, if the nodes are as it needs them.
    pub(crate) fn look(&self, is_whole: bool, are_all_ready: bool) {
        let mut state = self.0.lock();
        let is_done = match *state {
            State::KeptOut(..) => false,
            State::AwaitingReady(_) => are_all_ready,
            // A joint configuration lists the new voter, and still needs a majority without it.
            State::Returning(_) => is_whole && are_all_ready,
            State::Forming | State::Whole => is_whole,
        };
        if is_done {
            *state = State::Whole;
        }
    }

    /// Whether this node may be no voter.
    pub(crate) fn is_changing(&self, node: usize) -> bool {
        match &*self.0.lock() {
            State::Forming | State::Whole => false,
            State::KeptOut(changing, _) | State::Returning(changing) => *changing == node,
            State::AwaitingReady(replaced) => replaced.contains(&node),
        }
    }

    pub(super) async fn run(self: Arc<Self>, world: Arc<World>) {
        loop {
            sleep(ATTEMPT_INTERVAL).await;
            let state = self.0.lock().clone();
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
