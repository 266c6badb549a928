//! Types of the protocol between nodes, for the data plane that transports it.
//!
//! Peers are not users: their requests are not authorized by the gateway but by the [`RpcHandler`], after the data
//! plane has verified that the peer knows the cluster secret.

pub use vaylix_consensus::limits::ENTRY_BYTES_MAX;
pub use vaylix_consensus::{
    AppendQueue, CONNECT_PAUSE_MAX, Connections, LocalNode, NodeId, NodeIdentity, Peer, PeerCall,
    PeerResponseFuture, PeerTransport, RpcHandler, Unreachable,
};
