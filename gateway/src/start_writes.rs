//! The writes that a cluster member makes for its own start. It is not ready until it has applied them.
//!
//! The wait is limited: a full disk must not keep a node unready.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::Gateway;

/// How long a write may keep a node unready after the node has caught up with its cluster.
const START_WRITE_TIME_MAX: Duration = Duration::from_secs(5);

/// A write that belongs to the start of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StartWrite {
    /// Administrator credentials that the operator has changed.
    Administrator,
    /// The URL at which this node serves etcd's API.
    EtcdUrl,
}

impl StartWrite {
    /// Why the node is not ready while this write is pending.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Administrator => "the node has not applied its configured administrator yet",
            Self::EtcdUrl => "the node has not advertised its etcd API URL yet",
        }
    }
}

/// The pending writes of a node.
#[derive(Default)]
pub struct StartWrites(Mutex<BTreeSet<StartWrite>>);

impl StartWrites {
    pub fn first_pending(&self) -> Option<StartWrite> {
        self.0.lock().first().copied()
    }
}

/// Keeps a node unready until it is dropped, or until [`START_WRITE_TIME_MAX`] has passed.
pub struct PendingWrite {
    _done: oneshot::Sender<()>,
}

impl PendingWrite {
    /// Ends the wait when the other members have applied the write too, or have not responded in time. A script that
    /// has seen this node ready may go on at any other node.
    pub async fn end_when_replicated(self, gateway: &Gateway) {
        let behind = gateway.members_behind().await;
        if !behind.is_empty() {
            tracing::debug!(?behind, "not all members have applied a write of this node's start");
        }
    }
}

impl Gateway {
    /// Call this before the probes are served, so that a ready node never becomes unready for its start.
    pub fn begin_start_write(&self, write: StartWrite) -> PendingWrite {
        self.start_writes.0.lock().insert(write);

        let (sender, dropped) = oneshot::channel();
        let gateway = self.clone();
        self.spawn(async move {
            let overdue = async {
                gateway.node.wait_for_first_catch_up().await;
                tokio::time::sleep(START_WRITE_TIME_MAX).await;
            };
            tokio::select! {
                _ = dropped => {}
                () = overdue => tracing::warn!("{}; readiness no longer waits for it", write.reason()),
            }
            gateway.start_writes.0.lock().remove(&write);
        });
        PendingWrite { _done: sender }
    }
}
