//! Forms a new cluster: an empty one, or one that begins with a restored state.
//!
//! A restored state becomes a snapshot whose membership has all seeds as voters. Its last log id has term 0
//! and node 0, like the first entry of an empty cluster. So every leader has a later term, whatever vote a
//! crash leaves, and storing the snapshot forms the cluster atomically. The other seeds have no log and no
//! membership: they vote for this node, and get the snapshot from it.
//!
//! The first entry of an empty cluster is appended directly. `Raft::initialize` would also start an election,
//! in which openraft waits no longer than its lease for the votes.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, LogId, Membership, Snapshot, StoredMembership, Vote};
use vaylix_engine::sequence::Sequence;
use vaylix_engine::state::StateView;
use vaylix_engine::wal::RecordId;

use super::applied_state::{AppliedState, Meta};
use super::codec::Entry;
use super::{Image, Member, Raft, codec, snapshot_file};
use crate::config::{InitialState, Origin};
use crate::error::StartError;
use crate::host;

pub(super) async fn ask(origin: Option<&Origin>) -> InitialState {
    match origin {
        Some(origin) => (origin.state)().await,
        None => Ok(None),
    }
}

/// Makes `members` the voters of a new cluster. No election has begun on return.
pub(super) async fn form(
    raft: &Raft,
    applied_state: &Arc<AppliedState>,
    members: BTreeMap<u64, Member>,
    state: Option<StateView>,
) -> Result<(), StartError> {
    let Some((index, mut root)) = state.and_then(|state| Some((state.applied().map(Sequence::get)?, state)))
    else {
        return append_first_entry(raft, members).await;
    };
    root.begin_rebuilt(host::wall_ms());
    let meta = snapshot_meta(index, members);
    let (storing, received) = (applied_state.clone(), (meta.clone(), root.clone()));
    let stored = host::blocking(move || {
        storing.store_received(&received.0, |sink| snapshot_file::encode(&received.1, sink, &|| ()))
    });
    stored.await.map_err(|error| failed(&error))??;
    let snapshot = Snapshot { meta, snapshot: Box::new(Image(Some(root))) };
    raft.install_full_snapshot(initial_vote(), snapshot).await.map_err(|error| failed(&error))?;
    Ok(())
}

/// Appends the membership under the initial vote, which openraft refuses once this node has voted or followed a leader.
async fn append_first_entry(raft: &Raft, members: BTreeMap<u64, Member>) -> Result<(), StartError> {
    let entry = Entry { log_id: LogId::default(), payload: EntryPayload::Membership(all_voters(members)) };
    let request = AppendEntriesRequest {
        vote: initial_vote(),
        prev_log_id: None,
        entries: vec![entry],
        leader_commit: None,
    };

    let response = raft.append_entries(request).await.map_err(|error| failed(&error))?;
    if !response.is_success() {
        return Err(failed(&"this node has joined a cluster in the meantime"));
    }
    Ok(())
}

/// Describes a restored state that ends with the entry `index`.
pub(super) fn snapshot_meta(index: u64, members: BTreeMap<u64, Member>) -> Meta {
    let last = codec::log_id(&RecordId { term: 0, leader: 0, index });
    codec::snapshot_meta(last, StoredMembership::new(Some(last), all_voters(members)))
}

/// The vote for no node, which precedes all elections. It is never stored.
fn initial_vote() -> Vote<u64> {
    Vote::new_committed(0, 0)
}

fn all_voters(members: BTreeMap<u64, Member>) -> Membership<u64, Member> {
    Membership::new(vec![members.keys().copied().collect()], members)
}

fn failed(error: &dyn std::fmt::Display) -> StartError {
    StartError::Consensus(error.to_string())
}
