//! openraft's log and vote, kept by the engine.
//!
//! - `append` hands records to the log's own thread and returns; openraft is told "flushed" only from there,
//!   after the records are on disk as the sync policy demands.
//! - The node's own vote is read back as *not committed*. openraft takes a committed vote of its own as leadership and
//!   would resume it at once after a restart, serving reads before it knows what was committed meanwhile. An
//!   uncommitted one is merely a promise not to vote twice: the node must win a new election first.
//! - So a vote is written only when its node or term changes, and not again when the candidate has won. This
//!   node writes its vote for itself before openraft starts the election ([`LogStore::store_candidate_vote`]).
//! - The entries to apply after a start can be as large as the log. Their content stays on disk until they are applied
//!   ([`codec::placeholder`]).

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, LogId, OptionalSend, RaftLogReader, StorageError, Vote};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;
use tracing::Span;
use vaylix_engine::error::StorageError as EngineError;
use vaylix_engine::keyring::Keyring;
use vaylix_engine::layout::DataDir;
use vaylix_engine::wal::{self, Record, RecordId, TermIndex, Wal};

use super::TypeConfig;
use super::applied_state::AppliedState;
use super::codec::{self, Entry};
use super::hard_state::HardState;
use super::membership::is_sole_voter;
use super::read_ahead::ReadAhead;
use super::storage_error;
use crate::host;
use crate::identity::{ClusterId, Identity};
use crate::leadership::{LeaderId, LeadershipState};
use crate::limits::{LOG_READ_BYTES_MAX, PARALLEL_APPEND_BYTES_MAX, PIPELINED_APPEND_BYTES_MAX};
use crate::raft::cluster::replication::PeerReplicators;

/// The pause before a write that the disk has refused is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The log store. Clones share the log and the vote; openraft holds one for writing and one per reader.
#[derive(Clone)]
pub(crate) struct LogStore {
    wal: Wal,
    shared: Arc<Shared>,
    read_ahead: ReadAhead,
}

struct Shared {
    dir: DataDir,
    keyring: Arc<Keyring>,
    /// The lock is held while the vote is written and synced.
    hard_state: Mutex<HardState>,
    /// A copy of the identity in `hard_state`, for callers that must not wait for the disk.
    identity: Mutex<Identity>,
    /// See [`LogStore::committed`].
    committed: Mutex<Option<LogId<u64>>>,
    /// See [`LogStore::retire`].
    is_retired: AtomicBool,
    leadership_state: Arc<LeadershipState>,
    /// The replicators of the peers, on a cluster member.
    replicators: OnceLock<Arc<PeerReplicators>>,
    /// Why a write that openraft needs has failed for good. openraft keeps only the text of the error.
    write_error: Mutex<Option<vaylix_engine::StorageError>>,
    /// For openraft the log begins after this record: something before it is damaged.
    unknown_up_to: Option<RecordId>,
    /// The log ids of entries that openraft asks for one by one while it starts. `None` once it has started.
    unread: Mutex<Option<TermIndex>>,
}

type Result<T> = std::result::Result<T, StorageError<u64>>;

impl LogStore {
    pub(crate) fn new(
        dir: DataDir,
        keyring: Arc<Keyring>,
        wal: Wal,
        hard_state: HardState,
        leadership_state: Arc<LeadershipState>,
        found: &wal::Recovery,
    ) -> Self {
        let shared = Shared {
            dir,
            keyring,
            identity: Mutex::new(hard_state.identity),
            hard_state: Mutex::new(hard_state),
            committed: Mutex::default(),
            is_retired: AtomicBool::new(false),
            leadership_state,
            replicators: OnceLock::new(),
            write_error: Mutex::default(),
            unknown_up_to: found.unknown_up_to,
            unread: Mutex::new(Some(found.unread.clone())),
        };
        Self { wal, shared: Arc::new(shared), read_ahead: ReadAhead::default() }
    }

    /// Sets the replicators that send entries to the peers while this leader writes them. Called once, before openraft
    /// starts.
    pub(crate) fn set_replicators(&self, replicators: Arc<PeerReplicators>) {
        assert!(self.shared.replicators.set(replicators).is_ok(), "a node has one set of peers");
    }

    /// What is needed to send `entries` in parallel with the local write: the replicators, the leadership and
    /// the previous log id. `None` unless the entries are this leader's own batches, and not too large.
    fn parallel_append(&self, entries: &[Entry]) -> Option<(&PeerReplicators, LeaderId, LogId<u64>)> {
        let replicators = self.shared.replicators.get()?;
        let leadership = self.shared.leadership_state.may_write()?;
        let is_own = |entry: &Entry| {
            matches!(entry.payload, EntryPayload::Normal(_)) && leadership == entry.log_id.leader_id.into()
        };
        if entries.iter().map(codec::body_len).sum::<usize>() > PARALLEL_APPEND_BYTES_MAX {
            return None;
        }
        let previous = self.wal.last_id()?;
        entries.iter().all(is_own).then(|| (&**replicators, leadership, codec::log_id(&previous)))
    }

    /// openraft has started, and from now on gets entries with their content.
    pub(crate) fn return_full_entries(&self) {
        self.shared.unread.lock().take();
    }

    /// A blank entry with the right log id, if openraft is starting and asks for a single entry. openraft
    /// needs only the id then.
    fn log_id_only(&self, from: u64, to: u64) -> Option<Entry> {
        let id = self.shared.unread.lock().as_ref()?.id_of(codec::sequence(from).get())?;
        (from + 1 == to).then(|| Entry { log_id: codec::log_id(&id), payload: EntryPayload::Blank })
    }

    /// The last record that is purged for openraft.
    fn purged(&self) -> Option<RecordId> {
        let index = |id: &RecordId| id.index;
        self.wal.purged().into_iter().chain(self.shared.unknown_up_to).max_by_key(index)
    }

    /// The error of the disk, if that is why openraft stopped.
    pub(crate) fn take_write_error(&self) -> Option<vaylix_engine::StorageError> {
        self.shared.write_error.lock().take()
    }

    /// Pauses before a write that openraft needs is repeated: openraft would stop on a failure, and a node that waits
    /// has promised nothing yet. Returns the error if it is final, as any is while the node starts or stops.
    async fn pause_after(&self, error: EngineError) -> io::Result<()> {
        if !error.is_transient() || !self.shared.leadership_state.is_serving() {
            let reported = io::Error::other(error.to_string());
            *self.shared.write_error.lock() = Some(error);
            return Err(reported);
        }
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }

    /// Writes the unchanged vote again, encrypted under the active storage key. Blocks until it is durable.
    pub(crate) fn reencrypt_vote(&self) -> std::result::Result<(), EngineError> {
        self.shared.hard_state.lock().store(&self.shared.dir, &self.shared.keyring)
    }

    /// Makes sure that this id casts no further vote: in this process at once, and in later ones when this returns.
    /// Blocks. The caller holds the lock until the process exits, so that nothing writes the vote again.
    pub(crate) fn retire(&self) -> std::result::Result<MutexGuard<'_, HardState>, EngineError> {
        self.shared.is_retired.store(true, Ordering::SeqCst);
        let lock = self.shared.hard_state.lock();
        vaylix_engine::vote::mark_old_copy(&self.shared.dir)?;
        Ok(lock)
    }

    /// Stores this node's vote for itself before openraft starts the election, so that openraft need not wait
    /// for the disk. The vote counts only once openraft saves it too. `false` if this node has voted since
    /// `previous`, or the vote could not be stored.
    pub(crate) async fn store_candidate_vote(&self, previous: Vote<u64>, vote: Vote<u64>) -> bool {
        let stored = self.change_vote(move |store, hard_state| {
            let last = hard_state.vote.unwrap_or_default().leader_id;
            if last == previous.leader_id {
                store.write_vote(hard_state, Some(vote))?;
            }
            Ok(last == previous.leader_id || last == vote.leader_id)
        });
        matches!(stored.await, Ok(Ok(true)))
    }

    /// Returns when the disk takes votes, at once unless the last write has failed. It finds out by writing the
    /// unchanged vote, because no other write may be due for a long time.
    pub(crate) async fn wait_until_vote_is_writable(&self) {
        while self.shared.leadership_state.readiness.has_vote_write_failed() {
            sleep(RETRY_INTERVAL).await;
            let rewrite = self.change_vote(|store, hard_state| store.write_vote(hard_state, hard_state.vote));
            if let Err(error) = rewrite.await {
                return tracing::debug!(%error, "the vote was not written again");
            }
        }
    }

    /// Runs `change` with the stored vote locked, on a thread that may block. The outer error says that it has not run.
    async fn change_vote<T: Send + 'static>(
        &self,
        change: impl FnOnce(&Self, &mut HardState) -> std::result::Result<T, EngineError> + Send + 'static,
    ) -> Result<std::result::Result<T, EngineError>> {
        let _in_progress = self.shared.leadership_state.readiness.begin_vote_write();
        self.blocking(move |store| Ok(change(&store, &mut store.shared.hard_state.lock()))).await
    }

    /// Makes one attempt to replace the vote, and reports the outcome to the readiness of the node. Blocks.
    fn write_vote(
        &self,
        hard_state: &mut HardState,
        vote: Option<Vote<u64>>,
    ) -> std::result::Result<(), EngineError> {
        let next = HardState { vote, ..*hard_state };
        let outcome = next.store(&self.shared.dir, &self.shared.keyring);
        if self.shared.leadership_state.readiness.record_vote_write(&outcome) {
            match &outcome {
                Ok(()) => tracing::info!("vote writable again"),
                Err(error) => {
                    tracing::error!(code = %error.code(), %error, "failed to persist vote; retrying until it succeeds")
                }
            }
        }

        outcome?;
        *hard_state = next;
        Ok(())
    }

    /// The last entry that openraft has committed in this process. It may not be applied yet.
    pub(crate) fn committed(&self) -> Option<LogId<u64>> {
        *self.shared.committed.lock()
    }

    /// The identity of this node. Never waits for the disk.
    pub(crate) fn identity(&self) -> Identity {
        *self.shared.identity.lock()
    }

    /// Makes this node part of `cluster`, durably, if it belongs to none. Returns the cluster it belongs to. Blocks.
    pub(crate) fn adopt_cluster_id(&self, cluster: ClusterId) -> std::result::Result<ClusterId, EngineError> {
        let mut hard_state = self.shared.hard_state.lock();
        if hard_state.identity.cluster == ClusterId::NONE {
            let identity = Identity { cluster, ..hard_state.identity };
            let next = HardState { identity, ..*hard_state };
            next.store(&self.shared.dir, &self.shared.keyring)?;
            *hard_state = next;
            *self.shared.identity.lock() = identity;
        }
        Ok(hard_state.identity.cluster)
    }

    /// Entries `from..to` by openraft's indexes, at most about [`LOG_READ_BYTES_MAX`] bytes but at least one if there
    /// is one. Blocks.
    pub(crate) fn entries(&self, from: u64, to: u64) -> Result<Vec<Entry>> {
        let records = self.wal.read(from + 1, to.saturating_add(1), LOG_READ_BYTES_MAX);
        to_entries(records.map_err(storage_error::read_logs)?)
    }

    /// `None` on a standalone node, which neither pauses nor reads for followers.
    fn member_state(&self) -> Option<&AppliedState> {
        Some(&self.shared.replicators.get()?.applied_state)
    }

    /// Reports that the record `index` cannot be read. Returns whether a follower can get a snapshot instead.
    fn report_damage(&self, index: u64, error: &StorageError<u64>) -> bool {
        let Some(applied_state) = self.member_state() else { return false };
        if index > applied_state.applied_record_index() {
            return false;
        }
        if applied_state.damaged_log.up_to() < index {
            tracing::error!(
                index,
                %error,
                "cannot read old entries for a follower: sending a snapshot instead. This node's data is \
                 intact; run `vaylix storage verify`"
            );
        }
        applied_state.damaged_log.report(index);
        true
    }

    fn node(&self) -> u64 {
        self.identity().node.get()
    }

    /// As [`entries`](Self::entries), but waits for the disk only if they are not in memory.
    pub(crate) async fn read_entries(&self, from: u64, to: u64) -> Result<Vec<Entry>> {
        match self.wal.read_recent(from + 1, to.saturating_add(1), LOG_READ_BYTES_MAX) {
            Some(records) => to_entries(records),
            None => self.blocking(move |store| store.entries(from, to)).await,
        }
    }

    /// As [`read_entries`](Self::read_entries). If more entries are wanted than one read returns, starts the next read.
    pub(super) async fn read_sequentially(&mut self, from: u64, to: u64) -> Result<Vec<Entry>> {
        let vote = self.shared.leadership_state.last_vote();
        let entries = match self.read_ahead.take(vote, from, to).await {
            Some(entries) => entries,
            None => self.read_entries(from, to).await?,
        };
        if let Some(last) = entries.last().map(|last| last.log_id).filter(|last| last.index + 1 < to) {
            let store = self.clone();
            self.read_ahead.start(vote, last.index + 1, move || store.read_and_send(vote, last, to));
        }
        Ok(entries)
    }

    /// Reads the entries after `previous`. A leader sends them to the peers that are still storing the ones
    /// before, unless it has voted since `vote`: they may then be another leader's. Blocks.
    fn read_and_send(&self, vote: Option<LeaderId>, previous: LogId<u64>, to: u64) -> Vec<Entry> {
        // After a failure the entries are read again when they are due, and that read reports it.
        let entries = self.entries(previous.index + 1, to).unwrap_or_default();
        let state = &self.shared.leadership_state;
        if let (Some(replicators), Some(leadership)) = (self.shared.replicators.get(), vote)
            && state.may_write() == vote
            && state.last_vote() == vote
            // A purge may have removed the first ones.
            && entries.first().is_some_and(|first| first.log_id.index == previous.index + 1)
            && entries.iter().map(codec::body_len).sum::<usize>() <= PIPELINED_APPEND_BYTES_MAX
        {
            replicators.append_in_parallel(leadership, previous, entries.clone());
        }
        entries
    }

    pub(crate) fn wal(&self) -> &Wal {
        &self.wal
    }

    pub(crate) fn dir(&self) -> &DataDir {
        &self.shared.dir
    }

    /// Runs work that blocks on the disk on a thread that may block.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let store = self.clone();
        host::blocking(move || work(store)).await.map_err(storage_error::write_logs)?
    }
}

fn to_entries(records: Vec<Record>) -> Result<Vec<Entry>> {
    records.into_iter().map(|record| codec::to_entry(record).map_err(storage_error::read_logs)).collect()
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>> {
        let (from, to) = to_half_open_range(&range);
        if let Some(entry) = self.log_id_only(from, to) {
            return Ok(vec![entry]);
        }
        let first = self.wal.first_index().map_or(0, codec::raft_index);
        let from = from.max(first).max(self.purged().map_or(0, |purged| purged.index));
        // During a pause, even the first entries may wait for long before they are applied.
        let is_paused = || self.member_state().is_some_and(|state| state.apply_pause.is_active());
        let mut entries = Vec::new();
        let mut next = from;
        // While it starts, openraft only looks for ids and memberships.
        let mut needs_content = self.shared.unread.lock().is_none() && !is_paused();
        while next < to {
            if !needs_content && let Some(id) = self.wal.id_if_kind(next + 1, codec::KIND_BATCH) {
                entries.push(codec::placeholder(codec::log_id(&id)));
                next += 1;
                continue;
            }
            let chunk = self.read_entries(next, if needs_content { to } else { next + 1 }).await?;
            let Some(last) = chunk.last() else { break };
            next = last.log_id.index + 1;
            entries.extend(chunk);
            needs_content = false;
        }
        Ok(entries)
    }

    /// Entries for a follower. openraft stops on an error and forbids an empty result, so for damaged entries it gets a
    /// [placeholder](codec::placeholder), which the network refuses to send. openraft then asks again, until it learns
    /// that the log begins after the damage.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>> {
        match self.read_sequentially(start, end).await {
            Err(error) if self.report_damage(codec::sequence(start).get(), &error) => {
                let last = self.wal.last_id().ok_or(error)?;
                Ok(vec![codec::placeholder(LogId::new(codec::log_id(&last).leader_id, start))])
            }
            outcome => outcome,
        }
    }
}

fn to_half_open_range(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>> {
        let last_purged_log_id = self.purged().as_ref().map(codec::log_id);
        let last_log_id = self.wal.last_id().as_ref().map(codec::log_id).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<()> {
        let vote = *vote;
        // The vote of a bootstrap promises nothing. If a crash left it without the first entry, this node would count
        // as initialized, and its cluster would never be bootstrapped.
        if vote.leader_id.term == 0 {
            return Ok(());
        }
        // openraft grants a vote, and counts its own, only after this call. The process is about to exit.
        if self.shared.is_retired.load(Ordering::SeqCst) {
            return std::future::pending().await;
        }
        // Before the write: from here on another leader may be elected with the vote of this node.
        self.shared.leadership_state.record_vote(LeaderId::from(vote.leader_id));
        let save = move |store: &Self, hard_state: &mut HardState| {
            if hard_state.vote.is_some_and(|stored| stored.leader_id == vote.leader_id)
                || has_fault!(store.shared.leadership_state, VoteNotStored)
            {
                hard_state.vote = Some(vote);
                return Ok(());
            }
            store.write_vote(hard_state, Some(vote))
        };

        while let Err(error) = self.change_vote(save).await? {
            self.pause_after(error).await.map_err(storage_error::write_vote)?;
        }
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>> {
        let is_own = |vote: Vote<u64>| vote.leader_id.node_id == self.node();
        let vote = self.shared.hard_state.lock().vote;
        Ok(vote.map(|vote| Vote { committed: vote.committed && !is_own(vote), ..vote }))
    }

    /// Writes nothing to disk. openraft calls it before it applies the entries.
    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<()> {
        *self.shared.committed.lock() = committed;
        self.wal.set_committed(codec::record_index(committed));
        self.shared.leadership_state.advance_commit_index(codec::record_index(committed));
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: LogFlushed<TypeConfig>) -> Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let parallel = self.parallel_append(&entries).map(|append| (append, entries.clone()));
        let state = &self.shared.leadership_state;
        let now_ms = state.log_time.now_ms();
        let mut span = Span::none();
        for Entry { log_id, payload } in &entries {
            match payload {
                EntryPayload::Normal(body) => {
                    span = state.entry_traces.appended(&body.bytes, log_id.index).unwrap_or(span)
                }
                EntryPayload::Membership(membership) => {
                    state.record_membership(log_id.index, is_sole_voter(membership, self.node()))
                }
                EntryPayload::Blank => {}
            }
        }
        let records = entries.into_iter().map(|entry| codec::to_record(entry, now_ms)).collect();
        let done = Box::new(move |result: io::Result<()>| flushed.log_io_completed(result));
        self.wal.append_in_span(span, records, done);
        if let Some(((replicators, leadership, previous), entries)) = parallel {
            replicators.append_in_parallel(leadership, previous, entries);
        }
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId<u64>) -> Result<()> {
        let from = codec::record_id(&log_id).index;
        self.blocking(move |store| store.wal.truncate_from(from).map_err(storage_error::write_logs)).await
    }

    async fn purge(&mut self, log_id: LogId<u64>) -> Result<()> {
        let up_to = codec::record_id(&log_id);
        // openraft purges the damaged part, but the files stay.
        if self.member_state().is_some_and(|state| state.damaged_log.up_to() >= up_to.index) {
            return Ok(());
        }

        let mut has_failed = false;
        while let Err(error) = self.blocking(move |store| Ok(store.wal.purge_to(up_to))).await? {
            if error.is_transient() && !std::mem::replace(&mut has_failed, true) {
                tracing::warn!(%error, "log purge failed; will retry");
            }
            // Entries that stay are not read again, and the next purge deletes them. But after a snapshot from the
            // leader the log may end earlier, and then only this purge lets the next entry continue it.
            let is_continued = self.wal.last_id().is_some_and(|last| last.index >= up_to.index);
            if error.is_transient() && is_continued {
                break;
            }
            self.pause_after(error).await.map_err(storage_error::write_logs)?;
        }
        Ok(())
    }
}
