//! Replaces every key at once, from one log entry or from parts in many.
//!
//! A logical backup can be far larger than a log entry may be. Its parts are replicated like everything else and
//! staged; once all have arrived, they replace the keys in one step. That step blocks writes, so the parts prepare all
//! that takes time for each key.
//!
//! All restored keys are modified at the revision of that step. From feature level 8 on, they count as created at the
//! revisions just before it, in the order of their entries, so that a listing can page by creation revision.

use std::num::NonZeroU64;

use vaylix_proto::Reply;

use super::OpContext;
use super::entry::{Attributes, Entry};
use super::execute::FIRST_VERSION;
use super::index::discard;
use super::keyspace::Keyspace;
use super::outcome::ApplyError;
use super::view::StateView;
use crate::op::RestoreEntry;
use crate::quotas::KEY_OVERHEAD_BYTES;

/// A restore without progress for this long is discarded.
const IDLE_MS_MAX: u64 = 10 * 60 * 1000;

/// A staged restore: the parts that have arrived.
#[derive(Clone)]
pub(super) struct StagedRestore {
    /// The id of the restore.
    pub(super) restore: u64,
    /// How many parts have arrived.
    pub(super) parts: u32,
    /// How many entries were counted so far.
    pub(super) counted: u64,
    /// When the last part arrived.
    pub(super) touched_ms: u64,
    /// The staged keys.
    pub(super) keys: Keyspace,
    /// The highest [age](Entry::age_at_base) of the keys, if it is known without reading them.
    pub(super) age_max: Option<u32>,
}

impl StagedRestore {
    /// A restore without any entries yet.
    pub(super) fn new(restore: u64, now_ms: u64) -> Self {
        let mut keys = Keyspace::default();
        keys.advance(now_ms);
        Self { restore, parts: 0, counted: 0, touched_ms: now_ms, keys, age_max: None }
    }

    /// Adds the next part. Entries that have expired are left out and not counted; of entries with the same key the
    /// last one is used. `remaining` is that of [`Op::RestorePart`](crate::op::Op::RestorePart). Returns the
    /// entries that were added, in order.
    pub(super) fn add(&mut self, entries: &[RestoreEntry<'_>], remaining: u32, now_ms: u64) -> Vec<Entry> {
        if self.keys.len() == 0 {
            self.age_max = Some(0);
        }
        let mut added = Vec::with_capacity(entries.len());
        let ages = std::iter::successors(Some(remaining), |age| Some(age.saturating_sub(1)));
        for (entry, age) in entries.iter().zip(ages) {
            if entry.expires_at_ms.is_some_and(|at| at <= now_ms) {
                continue;
            }
            let deadline = entry.expires_at_ms.and_then(NonZeroU64::new);
            let version = entry.version.max(FIRST_VERSION);
            // Without revisions: that of the restore is not known yet.
            let attributes = Attributes { version, deadline, ..Attributes::default() };
            let entry = Entry::with_age_at_base(&entry.key, &entry.value, attributes, age);
            let replaced_age = self.keys.put_ascending(entry.clone()).map(|replaced| replaced.age_at_base());
            let is_still_known = |age_max: &u32| replaced_age != Some(*age_max) || age >= *age_max;
            self.age_max = self.age_max.filter(is_still_known).map(|age_max| age_max.max(age));
            added.push(entry);
            self.counted = self.counted.saturating_add(1);
        }
        self.parts = self.parts.saturating_add(1);
        self.touched_ms = now_ms;
        added
    }

    /// Whether exactly this many parts of this restore have arrived.
    pub(super) fn has_parts(&self, restore: u64, parts: u32) -> bool {
        self.restore == restore && self.parts == parts
    }

    /// Whether it has made no progress for so long that it is abandoned.
    pub(super) fn is_abandoned(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.touched_ms) > IDLE_MS_MAX
    }

    /// Frees it without blocking the writer.
    pub(super) fn discard(self: Box<Self>) {
        discard(self.keys.len(), self);
    }
}

impl StateView {
    /// The memory of the staged keys, counted as by [`key_bytes`](Self::key_bytes). O(1).
    pub(super) fn staged_bytes(&self) -> u64 {
        let Some(staged) = &self.staged else { return 0 };
        let size = staged.keys.tree().size();
        size.bytes as u64 + size.keys as u64 * KEY_OVERHEAD_BYTES
    }
}

impl OpContext<'_> {
    /// Stages a part and returns how many entries were counted so far. Part 0 replaces any other staged restore.
    pub(super) fn stage_part(
        &mut self,
        (restore, part): (u64, u32),
        entries: &[RestoreEntry<'_>],
        remaining: u32,
    ) -> Result<Reply, ApplyError> {
        let now_ms = self.view.time_ms();
        if part == 0 {
            self.shared.index.begin_staged();
            if let Some(other) = self.view.staged.replace(Box::new(StagedRestore::new(restore, now_ms))) {
                other.discard();
            }
        }
        let staged = self.view.staged.as_mut().filter(|staged| staged.has_parts(restore, part));
        let staged = staged.ok_or(ApplyError::RestoreInterrupted)?;
        let expected_len = staged.keys.len() + remaining as usize;
        self.shared.index.stage(staged.add(entries, remaining, now_ms), expected_len);
        Ok(Reply::Count(staged.counted))
    }

    pub(super) fn commit_restore(&mut self, restore: u64, parts: u32) -> Result<Reply, ApplyError> {
        let staged = self.view.staged.take_if(|staged| staged.has_parts(restore, parts));
        let mut staged = staged.ok_or(ApplyError::RestoreInterrupted)?;
        staged.keys.advance(self.view.time_ms());
        self.changes.mark_as_staged();
        Ok(self.replace_keys(*staged))
    }

    /// Replaces every key, and returns how many entries were counted.
    pub(super) fn replace_keys(&mut self, restored: StagedRestore) -> Reply {
        let StagedRestore { keys, age_max, counted, .. } = restored;
        let age_max = age_max.or_else(|| keys.iter().map(Entry::age_at_base).max());
        // The creation revisions of the keys must be new ones too.
        self.view.revision += age_max.map_or(0, u64::from);
        self.write_set().replace(keys);
        self.view.skip_revisions(self.view.time_ms());
        self.view.set_base_revision();
        Reply::Count(counted)
    }
}
