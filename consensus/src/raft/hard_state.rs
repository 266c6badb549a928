//! The identity and the vote of this node: the content of `vote.bin`.
//!
//! They are in one file, so that they cannot be separated: a node that has lost its vote has lost its id too, and
//! cannot vote twice under it. MessagePack, struct as map:
//!
//! | Field | Type | Is |
//! |---|---|---|
//! | `format` | u8 | 1 |
//! | `node` | u64 | this node's id |
//! | `cluster` | bytes, 16 | the cluster's id; all zero before the node belongs to one |
//! | `vote` | map or nil | `term`, `node` and whether it was `committed`; nil before the first election |

use openraft::Vote;
use serde::{Deserialize, Serialize};
use vaylix_engine::error::StorageError;
use vaylix_engine::keyring::Keyring;
use vaylix_engine::layout::DataDir;
use vaylix_engine::vote;
use vaylix_proto::Code;

use crate::identity::{ClusterId, Identity, NodeId};

const FORMAT: u8 = 1;

/// What must survive a restart besides the log and the snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HardState {
    pub(crate) identity: Identity,
    pub(crate) vote: Option<Vote<u64>>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u8,
    node: u64,
    #[serde(with = "serde_bytes")]
    cluster: [u8; 16],
    vote: Option<StoredVote>,
}

#[derive(Serialize, Deserialize)]
struct StoredVote {
    term: u64,
    node: u64,
    committed: bool,
}

impl HardState {
    /// Reads the file of the directory; `None` when there is none yet.
    pub(crate) fn load(dir: &DataDir, keyring: &Keyring) -> Result<Option<Self>, StorageError> {
        let Some(bytes) = vote::load(dir, keyring)? else { return Ok(None) };
        Self::decode(&bytes).map(Some).map_err(|error| error.in_file(&dir.vote()).at(0))
    }

    /// The cluster of a node, also of an old copy; `None` without a vote.
    pub(crate) fn cluster(dir: &DataDir, keyring: &Keyring) -> Result<Option<ClusterId>, StorageError> {
        Ok(Self::identity(dir, keyring)?.map(|identity| identity.cluster))
    }

    /// The identity of a node, also of an old copy; `None` without a vote.
    pub(crate) fn identity(dir: &DataDir, keyring: &Keyring) -> Result<Option<Identity>, StorageError> {
        let Some(bytes) = vote::inspect(dir, keyring)? else { return Ok(None) };
        let stored = Self::decode(&bytes).map_err(|error| error.in_file(&dir.vote()).at(0))?;
        Ok(Some(stored.identity))
    }

    /// Reads the content of the file.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, StorageError> {
        let unreadable = |detail: String| {
            StorageError::new(
                Code::UnsupportedStorageFormat,
                format!("unsupported storage format for the vote: {detail}"),
            )
            .advise("the file is authentic, so another release wrote it: start that release")
        };
        let stored: Stored = rmp_serde::from_slice(bytes).map_err(|error| unreadable(error.to_string()))?;
        if stored.format != FORMAT {
            return Err(unreadable(format!("version {}", stored.format)));
        }
        let node = NodeId::new(stored.node).ok_or_else(|| unreadable("node 0".to_owned()))?;
        let vote =
            stored.vote.map(|vote| Vote { committed: vote.committed, ..Vote::new(vote.term, vote.node) });
        Ok(Self { identity: Identity { node, cluster: ClusterId::from_bytes(stored.cluster) }, vote })
    }

    /// Durable when it returns.
    pub(crate) fn store(&self, dir: &DataDir, keyring: &Keyring) -> Result<(), StorageError> {
        let stored = Stored {
            format: FORMAT,
            node: self.identity.node.get(),
            cluster: self.identity.cluster.to_bytes(),
            vote: self.vote.map(|vote| StoredVote {
                term: vote.leader_id.term,
                node: vote.leader_id.node_id,
                committed: vote.committed,
            }),
        };
        let bytes = rmp_serde::to_vec_named(&stored).expect("encoding into memory succeeds");
        vote::store(dir, keyring, &bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::recorded::Recorded;

    #[test]
    fn identity_and_vote_are_stored_as_they_were_released() {
        let mut recorded = Recorded::new(include_str!("recorded/hard_state.txt"));
        let stored = |vote| Stored { format: FORMAT, node: 7, cluster: [9; 16], vote };
        recorded.check("before the first election", &stored(None));
        recorded.check("after an election", &stored(Some(StoredVote { term: 3, node: 2, committed: true })));
        recorded.finish();
    }
}
