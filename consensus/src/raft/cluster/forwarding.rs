//! What a follower learns from the leader for its clients, and the requests that it has the leader execute.

use std::time::Duration;

use bytes::Bytes;
use vaylix_proto::{Code, ErrorReply};

use super::Cluster;
use crate::status::LeaderReport;
use crate::transport::{ForwardHandler, Peer, PeerCall, Unreachable};

impl Cluster {
    /// What the leader reports now; `None` if there is no leader or it does not answer in time.
    pub(crate) async fn query_leader(&self) -> Option<LeaderReport> {
        self.query_member(self.leader()?).await.map(LeaderReport::from)
    }

    /// The leader, if it is another node that executes forwarded requests.
    pub(crate) async fn forward_target(&self) -> Option<Peer> {
        let leader = self.leader().filter(|leader| *leader != self.id())?;
        self.query_member(leader).await?.forwards.then_some(self.member(leader)?.peer())
    }

    /// Has the leader execute a request, and returns its response.
    pub(crate) async fn forward(
        &self,
        leader: &Peer,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, Unreachable> {
        self.0.peers.transport.call(leader, PeerCall::Forward, request, timeout).await
    }

    /// Has this node execute forwarded requests from now on.
    pub(crate) fn set_forward_handler(&self, handler: ForwardHandler) {
        if self.0.forward_handler.set(handler).is_err() {
            tracing::error!("forward handler already set");
        }
    }

    pub(super) async fn execute_forwarded(&self, request: Bytes) -> Result<Bytes, ErrorReply> {
        match self.0.forward_handler.get() {
            Some(handler) => Ok(handler(request).await),
            None => Err(ErrorReply::new(Code::UnsupportedRemoteCommand, "unsupported remote command")),
        }
    }
}
