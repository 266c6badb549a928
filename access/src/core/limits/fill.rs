//! One definition of "full" for the metrics, etcd's alarm and its `/health`: the leader refuses some user.
//!
//! The figures come from the [memory check](super::memory) that decides on writes. Followers ask the leader
//! for them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use vaylix_consensus::{Fill, Node, Role, Status};

const SHARE_INTERVAL: Duration = Duration::from_secs(1);

/// How full this node and its leader are.
#[derive(Debug, Default)]
pub(crate) struct Fills {
    /// Stays empty without a memory limit.
    pub(super) of_memory: Mutex<Fill>,
    /// None while no other node leads and answers.
    of_leader: Mutex<Option<Fill>>,
}

impl Fills {
    /// The leader's figures. A follower also reports being full itself: as leader it would refuse writes.
    pub(crate) fn of_cluster(&self, status: &Status) -> Fill {
        let own = self.own(status);
        if status.role == Role::Leader {
            return own;
        }
        let leader = self.of_leader.lock().unwrap_or(own);
        Fill {
            lacks_memory: leader.lacks_memory || own.lacks_memory,
            lacks_disk: leader.lacks_disk || own.lacks_disk,
            ..leader
        }
    }

    fn own(&self, status: &Status) -> Fill {
        Fill { lacks_disk: status.wal.is_disk_full, ..*self.of_memory.lock() }
    }
}

/// Offers the figures of this node to its followers, or fetches those of its leader. Never returns.
pub(crate) async fn share(node: Node, fills: Arc<Fills>) {
    loop {
        node.set_fill(fills.own(&node.status()));
        let report = if node.is_leader() { None } else { node.query_leader().await };
        *fills.of_leader.lock() = report.and_then(|report| report.fill);
        tokio::time::sleep(SHARE_INTERVAL).await;
    }
}
