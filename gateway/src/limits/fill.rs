//! One definition of "full" for the metrics and etcd's alarm: the leader refuses some user. etcd's `/health` fails
//! only if it refuses all users, because a load balancer then drops every node.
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
pub struct Fills {
    /// Stays empty without a memory limit.
    pub(super) of_memory: Mutex<Fill>,
    /// None while no other node leads and answers.
    of_leader: Mutex<Option<Fill>>,
}

impl Fills {
    /// The leader's figures. A follower also reports being full itself: as leader it would refuse writes.
    pub fn of_cluster(&self, status: &Status) -> Fill {
        let own = self.own(status);
        if status.role == Role::Leader {
            return own;
        }
        combine(self.of_leader.lock().unwrap_or(own), own)
    }

    fn own(&self, status: &Status) -> Fill {
        Fill { lacks_disk: status.wal.is_disk_full, ..*self.of_memory.lock() }
    }
}

fn combine(leader: Fill, own: Fill) -> Fill {
    let lacks_memory = leader.lacks_memory || own.lacks_memory;
    Fill {
        lacks_memory,
        is_only_share_full: lacks_memory && !lacks_memory_for_all(leader) && !lacks_memory_for_all(own),
        lacks_disk: leader.lacks_disk || own.lacks_disk,
        ..leader
    }
}

/// Whether memory is short for all users, and not only for those that have used their share.
pub fn lacks_memory_for_all(fill: Fill) -> bool {
    fill.lacks_memory && !fill.is_only_share_full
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_share_raises_the_alarm_but_does_not_count_for_all_users() {
        let free = Fill::default();
        let full = Fill { lacks_memory: true, ..free };
        let share = Fill { is_only_share_full: true, ..full };
        for (leader, own, expected) in [
            (free, free, (false, false)),
            (share, free, (true, false)),
            (free, share, (true, false)),
            (full, share, (true, true)),
            (share, full, (true, true)),
        ] {
            let fill = combine(leader, own);
            assert_eq!((fill.lacks_memory, lacks_memory_for_all(fill)), expected, "{leader:?} {own:?}");
        }
    }
}
