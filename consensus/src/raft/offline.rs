//! The files of a node that does not run: reads them, and writes those of a restored node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::{EntryPayload, Membership, StoredMembership, Vote};
use vaylix_engine::content::Content;
use vaylix_engine::error::{StorageError, unless_damaged};
use vaylix_engine::keyring::Keyring;
use vaylix_engine::layout::DataDir;
use vaylix_engine::op::Batch;
use vaylix_engine::pitr::{self, Readable, RestoredState};
use vaylix_engine::snapshot::Head;
use vaylix_engine::wal::{self, ReadOnlyLog, Record, Wal};
use vaylix_proto::Code;

use super::Member;
use super::codec;
use super::hard_state::HardState;
use super::snapshot_file;
use crate::error::StartError;
use crate::host;
use crate::identity::Identity;
use crate::limits::LOG_READ_BYTES_MAX;

/// Decodes the Raft parts of log records, snapshot headers and the vote for the engine.
pub struct RaftContent;

impl Content for RaftContent {
    fn batch<'r>(&self, record: &'r Record) -> Result<Option<Batch<'r>>, StorageError> {
        codec::record_batch(record).map_err(|error| {
            StorageError::new(
                Code::WalDeserializationFailure,
                format!("write-ahead log deserialization failed: {error}"),
            )
            .advise("the entry is authentic, so a newer release wrote it: use that release")
            .because(error)
        })
    }

    fn check_head(&self, head: &Head) -> Result<(), StorageError> {
        snapshot_file::check(head)
    }

    fn check_vote(&self, vote: &[u8]) -> Result<(), StorageError> {
        HardState::decode(vote).map(|_| ())
    }
}

/// The newest membership in the readable part of the files.
pub(crate) fn stored_members(
    dir: &DataDir,
    keyring: &Keyring,
) -> Result<Membership<u64, Member>, StorageError> {
    let snapshot = unless_damaged(snapshot_file::load_meta(dir, keyring))?.flatten().unwrap_or_default();
    let mut next = codec::record_index(snapshot.last_log_id) + 1;
    let mut in_log = None;

    let log = ReadOnlyLog::open_up_to_damage(dir, keyring)?;
    while let Some(records) = unless_damaged(log.read(next, u64::MAX, LOG_READ_BYTES_MAX))?
        && let Some(last) = records.last()
    {
        next = last.id.index + 1;
        in_log = records.iter().rev().find_map(membership_in).or(in_log);
    }
    Ok(in_log.unwrap_or_else(|| snapshot.last_membership.membership().clone()))
}

/// Reads all that a restore of the newest state needs. Also returns the newest membership in that.
pub(crate) fn read_through(
    dir: &DataDir,
    keyring: &Keyring,
) -> Result<(Readable, Membership<u64, Member>), StorageError> {
    let mut in_log = None;
    let mut visit = |record: &Record| in_log = membership_in(record).or(in_log.take());
    let found = pitr::readable(dir, keyring, &RaftContent, &mut visit)?;

    let in_snapshot = found.head.as_ref().map(snapshot_file::membership).transpose()?;
    Ok((found, in_log.or(in_snapshot).unwrap_or_default()))
}

/// `None` also for an entry that cannot be decoded, which a restore reports.
fn membership_in(record: &Record) -> Option<Membership<u64, Member>> {
    match codec::to_entry(record.clone()).ok()?.payload {
        EntryPayload::Membership(membership) => Some(membership),
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    }
}

/// Fills a directory that holds nothing but a keyring: a new node that has applied everything up to the rebuilt state
/// and is its only voter.
pub(crate) fn write_restored(
    dir: &DataDir,
    keyring: Keyring,
    rebuilt: &RestoredState,
    identity: Identity,
    member: Member,
) -> Result<(), StartError> {
    let keyring = Arc::new(keyring);
    let node = identity.node.get();
    let last = codec::log_id(&rebuilt.last);

    let config = wal::Config { prezero: false, initial_size_bytes: 0, ..wal::Config::default() };
    #[cfg(feature = "simulation")]
    let config = host::simulated::without_thread(config);
    let (wal, _) = Wal::open(dir, config, keyring.clone())?;
    wal.purge_to(rebuilt.last)?;
    wal.close()?;

    let members = BTreeMap::from([(node, member)]);
    let membership = Membership::new(vec![BTreeSet::from([node])], members);
    let membership = StoredMembership::new(Some(last), membership);
    let meta = codec::snapshot_meta(last, membership);
    let mut root = rebuilt.root.clone();
    let now_ms = host::wall_ms();
    for reached in &rebuilt.raised_later {
        root.outrun(*reached, now_ms);
    }
    root.begin_rebuilt(now_ms);
    snapshot_file::write_offline(dir, &keyring, &meta, &root)?;

    // A term that the old leader never had. The next election is for a later one, so new entries are newer than
    // anything that the old cluster wrote at the same positions.
    let vote = Some(Vote::new(rebuilt.last.term + 1, node));
    HardState { identity, vote }.store(dir, &keyring)?;
    Ok(())
}
