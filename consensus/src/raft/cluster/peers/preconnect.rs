//! Keeps connections to the other voters open, on followers too.
//!
//! Opening a connection takes several round trips: TCP, TLS and the handshake of the nodes. A candidate that
//! had to connect first would be elected later, and commit its first entry later still. And a firewall
//! that drops only new connections to the leader does not keep the followers from forwarding requests to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Peers;
use crate::clock;
use crate::raft::cluster::local::AbortOnDrop;

impl Peers {
    /// Opens missing connections. Runs until the node stops.
    pub(crate) async fn keep_connections_open(self: Arc<Self>) {
        let mut ticks = clock::ticks(self.local.timing.election_min);
        let mut opening = BTreeMap::new();
        loop {
            ticks.tick().await;
            let (own, others): (Vec<_>, Vec<_>) =
                self.voters().into_iter().partition(|listed| listed.node == self.local.id());
            // A node without a vote needs no connections of its own: the leader connects to it.
            if own.is_empty() {
                continue;
            }
            // One task per peer: a peer that does not answer delays no other.
            opening.retain(|_, task: &mut AbortOnDrop| !task.0.is_finished());
            for listed in others {
                // Every release that takes several appends at a time also has a channel for forwarded requests.
                let may_forward = self.table.takes_window(listed.node);
                opening.entry(listed.peer()).or_insert_with_key(|peer| {
                    let (this, peer) = (self.clone(), peer.clone());
                    AbortOnDrop(tokio::spawn(async move {
                        this.local.transport.preconnect(&peer, may_forward).await
                    }))
                });
            }
        }
    }
}
