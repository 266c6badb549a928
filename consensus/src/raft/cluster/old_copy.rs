//! A node exits when its log and that of its leader cannot both be right.
//!
//! Raft rules out such a contradiction as long as no disk loses synced data. It arises when nodes start on
//! old copies of their data. openraft does not detect it, and assumes that every entry up to its own commit
//! index matches the leader's.

use std::cmp::Ordering;

use openraft::LogId;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use vaylix_proto::ErrorReply;

use super::super::TypeConfig;
use super::Cluster;
use super::rpc_handler::AppendResult;
use crate::fatal::refuse_data;
use crate::transport::refused;

const OTHER_HISTORY: &str = "SRV-030 this node has applied writes that its leader lacks: nodes were started on an old copy of their \
     data. To keep these writes, stop all nodes and follow the quorum loss procedure to recover from this \
     node. To discard them, start this node with an empty data directory";

/// Compares the last applied entry with the entries that a request of a leader names.
///
/// # Errors
/// `SRV-030` if only uncommitted entries differ. That proves nothing: the sender may have been deposed.
pub(super) fn check_history(
    cluster: &Cluster,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Result<(), ErrorReply> {
    let state = &cluster.0.leadership_state;
    let Some(applied) = cluster.0.raft.data_metrics().borrow().last_applied else { return Ok(()) };
    let entries = request.entries.iter().map(|entry| entry.log_id);
    let mut named = request.leader_commit.into_iter().chain(request.prev_log_id).chain(entries);
    let Some(other) = named.find(|id| !can_share_log(*id, applied)) else { return Ok(()) };
    if has_fault!(state, HistoryUnchecked) {
        return Ok(());
    }
    if request.leader_commit.is_some_and(|committed| other.index <= committed.index) {
        refuse_data(OTHER_HISTORY);
    }
    // openraft tells a deposed leader of the later vote, and looks at none of its entries.
    if state.last_vote() > Some(request.vote.leader_id.into()) {
        return Ok(());
    }
    Err(refused(format!("entry {other} contradicts entry {applied}, which this node has applied")))
}

/// Compares the last applied entry with the last entry of the leader's snapshot, which is committed.
pub(super) fn check_snapshot(cluster: &Cluster, last: LogId<u64>) {
    let applied = cluster.0.raft.data_metrics().borrow().last_applied;
    if applied.is_some_and(|applied| !can_share_log(last, applied)) {
        refuse_data(OTHER_HISTORY);
    }
}

/// Whether one log can hold both entries. A log has one entry per index, and its terms never decrease.
fn can_share_log(one: LogId<u64>, other: LogId<u64>) -> bool {
    match one.index.cmp(&other.index) {
        Ordering::Less => one.leader_id.term <= other.leader_id.term,
        Ordering::Equal => one.leader_id == other.leader_id,
        Ordering::Greater => one.leader_id.term >= other.leader_id.term,
    }
}

/// Checks openraft's answer to a heartbeat. The heartbeat names the last entry that the leader knows to be on
/// this node's disk, so a conflict means that acknowledged entries are lost. This node must exit then: its
/// vote could elect a candidate that lacks those entries too.
pub(super) fn check_heartbeat_answer(answer: &AppendResult) {
    if matches!(answer, Ok(AppendEntriesResponse::Conflict)) {
        refuse_data(
            "SRV-030 the data directory is an old copy: it is missing entries that this node had \
             acknowledged. Start the node with an empty data directory so that it resyncs from the leader",
        );
    }
}
