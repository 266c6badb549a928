//! The identity of a node: drawn at random on its first start, then kept for ever.

use std::fmt;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use crate::host;

/// Bits of a node id: few enough that a JavaScript number holds it exactly.
const NODE_ID_BITS: u32 = 48;

/// A node. Never 0, drawn from 48 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(NonZeroU64);

impl NodeId {
    /// `None` for 0.
    #[must_use]
    pub fn new(id: u64) -> Option<Self> {
        NonZeroU64::new(id).map(Self)
    }

    /// The id as it is stored and sent.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The cluster a node belongs to, so that nodes of different clusters do not mistake each other for peers.
/// Shown as 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(#[serde(with = "serde_bytes")] [u8; 16]);

impl ClusterId {
    /// Stands for "none yet": the node was started as a cluster member, and has not joined its cluster.
    pub const NONE: Self = Self([0; 16]);

    /// A new, random id.
    ///
    /// # Errors
    /// When the operating system provides no random bytes.
    pub fn generate() -> Result<Self, getrandom::Error> {
        let bits = u128::from(host::random()?) << u64::BITS | u128::from(host::random()?);
        Ok(Self(bits.to_be_bytes()))
    }

    /// This random id, marked as that of the successor of `old`: its second half is that of `old` plus one.
    ///
    /// Clients follow a recovery by that mark, so it is part of the protocol. The first half stays random, because
    /// watch tokens and the etcd API use only that half.
    #[must_use]
    pub fn succeeding(self, old: Self) -> Self {
        let second_half = u128::from(u64::MAX);
        let random = u128::from_be_bytes(self.0) & !second_half;
        let lineage = u128::from_be_bytes(old.0).wrapping_add(1) & second_half;
        Self((random | lineage).to_be_bytes())
    }

    /// `None` for [`NONE`](Self::NONE).
    pub(crate) fn known(self) -> Option<Self> {
        Some(self).filter(|cluster| *cluster != Self::NONE)
    }

    /// The first eight digits, for messages and folder names.
    #[must_use]
    pub fn short(self) -> String {
        self.to_string()[..8].to_owned()
    }

    /// Whether an operator means this cluster: `given` is its id, or its [short](Self::short) form padded with zeros.
    #[must_use]
    pub fn is_named_by(self, given: Self) -> bool {
        self == given || self.0[..4] == given.0[..4] && given.0[4..] == [0; 12]
    }

    /// An id read from a file or a peer.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// The id as it is stored and sent.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 16] {
        self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", base16ct::HexDisplay(&self.0))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

/// Node and cluster, as one directory holds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Drawn at the first start, and never changed.
    pub node: NodeId,
    /// [`ClusterId::NONE`] until the node belongs to a cluster.
    pub cluster: ClusterId,
}

impl Identity {
    /// A new node in a new cluster of its own.
    pub(crate) fn generate() -> Result<Self, getrandom::Error> {
        Ok(Self { cluster: ClusterId::generate()?, ..Self::generate_unattached()? })
    }

    /// A new node that does not belong to a cluster yet.
    pub(crate) fn generate_unattached() -> Result<Self, getrandom::Error> {
        let node = host::random()? >> (u64::BITS - NODE_ID_BITS);
        // One draw in 2^48 is 0; 1 is as good a number as any.
        Ok(Self { node: NodeId::new(node).unwrap_or(NodeId(NonZeroU64::MIN)), cluster: ClusterId::NONE })
    }
}
