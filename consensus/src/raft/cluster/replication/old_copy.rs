//! A node exits when its log and that of its leader cannot both be right.
//!
//! Raft rules out such a contradiction as long as no disk loses synced data. It arises when nodes start on
//! old copies of their data. openraft does not detect it, and assumes that every entry up to its own commit
//! index matches the leader's.
//!
//! A node that lacks entries which it had acknowledged must never vote again: together with a node that never had
//! them, it could elect a leader without them. Only the leader that got the acknowledgement can tell, and that leader may
//! be gone at the next start. So the node stops voting, turns its vote into a marker, and exits. A start on that marker
//! fails, or rejoins under a new id. A crash before the marker is durable leaves an old copy that
//! nothing has detected, as before the heartbeat.

use std::cmp::Ordering;

use openraft::raft::AppendEntriesResponse;
use openraft::{EntryPayload, LogId};
use vaylix_engine::{DataDir, StorageError, vote};
use vaylix_proto::{Code, ErrorReply};

use super::{AppendRequest, AppendResult, Replication};
use crate::error::StartError;
use crate::fatal::{exit_for_restart, refuse_data};
use crate::raft::codec::Entry;
use crate::transport::refused;

const OLD_COPY: &str =
    "the data directory is an old copy: it is missing entries that this node had acknowledged";
const OLD_COPY_ADVICE: &str =
    "Start the node with an empty data directory so that it resyncs from the leader";
const OTHER_HISTORY: &str = "SRV-030 this node has applied writes that its leader lacks: nodes were started on an old copy of their \
     data. To keep these writes, stop all nodes and follow the quorum loss procedure to recover from this \
     node. To discard them, start this node with an empty data directory";

impl Replication {
    /// Compares the last committed entry with the entries that a request of a leader names.
    ///
    /// # Errors
    /// `SRV-030` if only uncommitted entries differ. That proves nothing: the sender may have been deposed.
    pub(crate) fn check_history(&self, request: &AppendRequest) -> Result<(), ErrorReply> {
        let state = &self.local.state;
        let Some(own) = self.last_committed() else { return Ok(()) };
        let entries = request.entries.iter().map(|entry| entry.log_id);
        let mut named = request.leader_commit.into_iter().chain(request.prev_log_id).chain(entries);
        let Some(other) = named.find(|id| !can_share_log(*id, own)) else { return Ok(()) };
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
        Err(refused(format!("entry {other} contradicts entry {own}, which this node has committed")))
    }

    /// Compares the content of entries that this node has committed already. A leader on an old copy can win its own term a
    /// second time, and then gives the same ids to other writes.
    pub(super) async fn check_repeated_entries(&self, entries: &[Entry]) {
        let committed = self.last_committed();
        let repeated = &entries[..entries.partition_point(|entry| Some(entry.log_id) <= committed)];
        let Some((first, last)) = repeated.first().zip(repeated.last()) else { return };
        let stored = match self.local.log_store.read_entries(first.log_id.index, last.log_id.index + 1).await
        {
            Ok(stored) => stored,
            Err(error) => {
                return tracing::debug!(%error, "cannot compare entries that the leader has sent again");
            }
        };
        // The first entries may be purged here.
        let repeated =
            repeated.iter().skip_while(|entry| stored.first().is_some_and(|own| entry.log_id < own.log_id));
        for (own, sent) in stored.iter().zip(repeated) {
            if let (EntryPayload::Normal(own_body), EntryPayload::Normal(sent_body)) =
                (&own.payload, &sent.payload)
                && own.log_id == sent.log_id
                && own_body.bytes != sent_body.bytes
            {
                refuse_data(OTHER_HISTORY);
            }
        }
    }

    /// Compares the last committed entry with the last entry of the leader's snapshot, which is committed.
    pub(super) fn check_snapshot(&self, last: LogId<u64>) {
        if self.last_committed().is_some_and(|own| !can_share_log(last, own)) {
            refuse_data(OTHER_HISTORY);
        }
    }

    /// The entry up to which openraft takes this node's log for the leader's, without comparing them.
    fn last_committed(&self) -> Option<LogId<u64>> {
        let applied = self.local.raft.data_metrics().borrow().last_applied;
        applied.max(self.local.log_store.committed())
    }

    /// Checks openraft's answer to a heartbeat. The heartbeat names the last entry that the leader knows to be on
    /// this node's disk, so a conflict means that acknowledged entries are lost. This node must exit then: its
    /// vote could elect a candidate that lacks those entries too.
    pub(super) fn check_heartbeat_response(&self, answer: &AppendResult) {
        if !matches!(answer, Ok(AppendEntriesResponse::Conflict)) {
            return;
        }
        // This blocks the thread for one sync, which no longer matters.
        if let Err(error) = self.local.log_store.retire() {
            tracing::error!(%error, "cannot mark the data directory: do not start the node on it again");
        } else if self.local.config.rejoins_after_damage {
            exit_for_restart(&format!("SRV-030 {OLD_COPY}. At its next start, the node asks to rejoin"));
        }
        refuse_data(&format!("SRV-030 {OLD_COPY}. {OLD_COPY_ADVICE}"));
    }
}

/// Whether one log can hold both entries. A log has one entry per index, and its leader ids never decrease.
///
/// Terms are not enough: nodes on old copies can elect a second leader in a term that they have forgotten. openraft orders
/// the two by node id, and panics if a later leader commits an earlier index.
pub(crate) fn can_share_log(one: LogId<u64>, other: LogId<u64>) -> bool {
    match one.index.cmp(&other.index) {
        Ordering::Less => one.leader_id <= other.leader_id,
        Ordering::Equal => one.leader_id == other.leader_id,
        Ordering::Greater => one.leader_id >= other.leader_id,
    }
}

/// Refuses a directory that an earlier process has found to be an old copy. Blocks.
pub(crate) fn check_marker(dir: &DataDir) -> Result<(), StartError> {
    if !vote::is_old_copy(dir)? {
        return Ok(());
    }
    let error = StorageError::new(Code::InvalidArguments, OLD_COPY).in_file(dir.root());
    Err(StartError::OldCopy(error.advise(OLD_COPY_ADVICE)))
}
