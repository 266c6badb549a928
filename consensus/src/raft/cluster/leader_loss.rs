//! Notices that the process of the leader has ended, before an election timeout is over.
//!
//! The kernel closes the connections of a process that ends, and refuses new ones. So this node takes the leader for lost
//! if a connection from it has ended, its address refuses a new one, and it sends nothing for a heartbeat interval after
//! that. Then this node answers pre-votes as if the election timeout were over, and becomes a candidate. The followers do
//! so one after the other, in the order of their ids.
//!
//! A working leader is not disturbed: whatever a firewall or a restarted network does to one follower, the others still
//! hear from the leader and refuse the pre-vote. A leader that hangs, or whose machine is gone, keeps or loses its
//! connections silently; then the election timeout decides.

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Cluster;
use crate::leader_contact::Loss;

/// A process that ends closes its sockets one after the other: its address may still accept a connection.
const CONNECTS_MAX: u32 = 3;
/// A leader that refuses this node so often and still sends heartbeats is out of reach for this node alone.
const REFUSALS_MAX: u32 = 5;

impl Cluster {
    /// A connection from this node has ended.
    pub(super) fn peer_disconnected(&self, node: u64) {
        if self.current_leader() == Some(node) {
            self.0.leader_disconnected.notify_one();
        }
    }

    /// Whether the leader is lost. While that is being checked, it waits for the result.
    pub(super) async fn is_leader_lost(&self) -> bool {
        let mut loss = self.contact().loss.subscribe();
        let checked = loss.wait_for(|loss| *loss != Loss::Suspected);
        // After the timeout the result is "not lost".
        drop(timeout(self.0.timing.heartbeat * 2, checked).await);
        self.contact().lost_at().is_some()
    }
}

/// Checks the leader whenever a connection from it has ended. Runs until the node stops.
pub(super) async fn run(cluster: Cluster) {
    let loss = &cluster.contact().loss;
    loop {
        cluster.0.leader_disconnected.notified().await;
        let leader = cluster.current_leader();
        loop {
            loss.send_replace(Loss::Suspected);
            if !check(&cluster).await {
                loss.send_replace(Loss::None);
                break;
            }
            let lost_at = Instant::now();
            loss.send_replace(Loss::Confirmed(lost_at));
            // On a busy machine, what the leader sent before its end may arrive even now.
            while cluster.current_leader() == leader && cluster.contact().last() < lost_at {
                sleep(cluster.0.timing.heartbeat).await;
            }
            if cluster.current_leader() != leader {
                break;
            }
        }
    }
}

async fn check(cluster: &Cluster) -> bool {
    let inner = &*cluster.0;
    let leader = cluster.current_leader().filter(|leader| *leader != cluster.id());
    let Some(listed) = leader.and_then(|leader| cluster.member(leader)) else {
        return false;
    };
    let peer = listed.peer();
    let mut connects = 0;
    for _ in 0..REFUSALS_MAX {
        while !inner.peers.transport.is_refused(&peer).await {
            connects += 1;
            if connects == CONNECTS_MAX {
                return false;
            }
            sleep(inner.timing.heartbeat / 10).await;
        }
        // What the leader sent before its end may arrive until now.
        let refused_at = Instant::now();
        sleep_until(refused_at + inner.timing.heartbeat).await;
        if cluster.current_leader() != leader {
            return false;
        }
        if cluster.contact().last() < refused_at {
            tracing::info!(leader = %listed.member.name, "the process of the leader has ended");
            return true;
        }
    }
    false
}
