//! Finds out whether another node reaches the command's own server.
//!
//! A clone of a member has its name, id and secret, and its own host name may lead to the clone. But the other members
//! still reach the original at that address. So each of them looks for the command's probe file there.

use super::caller::{Caller, failure};
use super::rpc::{ClusterRequest, ClusterResponse};
use crate::BoxFuture;
use crate::config::Seed;
use crate::limits::PEER_REQUEST_TIME_MAX;
use crate::raft::cluster::error::{ClusterError, RpcError};
use crate::recover::messages::Call;
use crate::recover::{Participant, Reach, Request};
use crate::transport::Peer;

/// The words of release 0.17 for a reservation that is meant for another node.
const OUTDATED_IN_0_17: &str = "cannot take part: the cluster has changed since the plan was made";

impl Caller {
    /// What the node `from` finds at the address of `local`, the server whose directory has the
    /// [probe](vaylix_engine::replacement::probe).
    pub fn reach<'a>(&'a self, from: &'a Participant, local: &'a Seed, probe: u64) -> BoxFuture<'a, Reach> {
        Box::pin(async move {
            match self.locate(&from.seed, local, probe).await {
                Ok(ClusterResponse::Report(found)) if found.is_local => Reach::Confirmed,
                Ok(ClusterResponse::Report(found)) if found.name == local.name => Reach::OtherServer,
                Ok(ClusterResponse::Report(found)) => Reach::Failed(format!("{} answers there", found.name)),
                Err(error) if error.is_invalid_request() => self.reach_by_decoy(from, local, probe).await,
                other => Reach::Failed(failure(other).reason),
            }
        })
    }

    async fn locate(&self, from: &Seed, local: &Seed, probe: u64) -> Result<ClusterResponse, RpcError> {
        let peer = Peer { node: None, address: from.address.clone() };
        let call = Call::Locate { address: local.address.clone(), probe };
        self.ask(&peer, &ClusterRequest::Recover(Box::new(call)), PEER_REQUEST_TIME_MAX).await
    }

    /// A node of release 0.17 calls a given address only to reserve a participant, and it quotes the refusal.
    async fn reach_by_decoy(&self, from: &Participant, local: &Seed, probe: u64) -> Reach {
        let Err(refusal) = self.begin(&Request::decoy(from, local, probe)).await else {
            return Reach::Failed("it has accepted an invalid request".to_owned());
        };

        let reason = refusal.reason;
        if reason.contains(&ClusterError::HasProbe(probe).to_string()) {
            Reach::Confirmed
        } else if !reason.contains(OUTDATED_IN_0_17) {
            Reach::Failed(reason)
        } else if self.locate(local, local, probe).await.is_err_and(|error| error.is_invalid_request()) {
            // The local server runs 0.17 too, so it does not recognize the decoy either.
            Reach::Unknown
        } else {
            Reach::OtherServer
        }
    }
}
