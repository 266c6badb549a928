//! Whether a leader may continue an archive. A copy of a data directory has the id of the cluster, and must not.
//!
//! - The end of the archive must equal the node's own log.
//! - If the node has purged that part of its log, it must [remember](crate::memory) the end.
//! - While the original is idle, the log of a copy equals its archive. So a node that runs on a copy waits until
//!   the original has been silent for some idle marks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use vaylix_consensus::{Consistency, ReadError};
use vaylix_engine::wal::Record;
use vaylix_settings::timestamp::{millis, now_ms};

use crate::archiver::Shared;
use crate::error::{Error, Result, one_line};
use crate::folder::ObjectHead;
use crate::limits::LOG_BYTES_MAX;

/// The file in the data directory that remembers a conflict: the location, and in a second line the object.
const CONFLICT_FILE: &str = "archive.conflict";
/// The intervals of idle marks for which an original must be silent.
const SILENT_INTERVALS: f64 = 2.5;

/// The checks of one leadership.
pub(crate) struct Ownership {
    shared: Arc<Shared>,
    /// The last object of a possible original, and since when this node has waited for another.
    awaited: Option<(String, Instant)>,
}

impl Ownership {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, awaited: None }
    }

    /// Checks that an object with this head and these entries is of the log of this cluster.
    pub(crate) fn require_own(&self, head: &ObjectHead, records: &[Record]) -> Result<()> {
        let node = &self.shared.node;
        let last = head.last;
        if last.index > node.applied_index() {
            // A later leader may have written it. If this node still leads, it has all committed entries.
            drop(self.shared.runtime.block_on(node.read(Consistency::Linearizable))?);
            if !node.is_leader() {
                return Err(ReadError::NotLeader { leader: node.leader() }.into());
            }
        }
        // What this node has purged or cannot read, it cannot compare.
        let own =
            |from: u64| node.read_log(from, last.index, LOG_BYTES_MAX).ok().flatten().unwrap_or_default();
        // Not the times: entries without operations have that of each node's clock.
        let differ = |(own, archived): (&Record, &Record)| own.id != archived.id || own.body != archived.body;
        let own_last = own(last.index);
        let is_foreign = last.index > node.applied_index()
            || own_last.iter().any(|own| own.id != last)
            || node
                .applied_state()
                .is_some_and(|(own, state)| own.index == last.index && head.contradicts(state.digest()))
            || own_last.iter().zip(records.last()).any(differ)
            || records.first().is_some_and(|first| own(first.id.index).iter().zip(records).any(differ));
        if is_foreign { Err(Error::Conflict(head.meta.name.clone())) } else { Ok(()) }
    }

    /// Checks that this node may continue behind `end`, which has passed [`require_own`](Self::require_own).
    pub(crate) fn require_heir(&mut self, end: &ObjectHead, mark: Option<&ObjectHead>) -> Result<()> {
        let shared = self.shared.clone();
        let node = &shared.node;
        let next = end.last.index + 1;
        let is_purged = next <= node.applied_index() && matches!(node.read_log(next, next, 0), Ok(None));
        let mut memory = shared.memory();
        if !memory.facts().has_witnessed(end.last) {
            if is_purged {
                return Err(Error::Unproven(end.meta.name.clone()));
            }
            // A server on its own has sent all that its archive has.
            if memory.is_copy() && node.status().cluster.is_none() {
                return Err(Error::Conflict(end.meta.name.clone()));
            }
        }
        // The file system may have been copied as a whole, with the identities of its files.
        let has_twin = mark.is_some_and(|mark| {
            let is_unknown = memory.facts().marked_ms.is_some_and(|marked_ms| marked_ms < mark.time_ms);
            shared.has_led(mark.last) && is_unknown
        });
        if memory.is_copy() || has_twin {
            let last = mark.filter(|mark| mark.written_ms() > end.written_ms()).unwrap_or(end);
            self.await_silence(last)?;
        }
        memory.adopt();
        memory.change(|facts| {
            facts.witness(end.last);
            facts.marked_ms = mark.map(|mark| mark.time_ms).or(facts.marked_ms);
        });
        Ok(())
    }

    /// Fails until `last` has been the last object for some idle marks.
    fn await_silence(&mut self, last: &ObjectHead) -> Result<()> {
        let silence = self.shared.schedule.idle_interval.mul_f64(SILENT_INTERVALS);
        let (awaited, since) = self.awaited.get_or_insert_with(|| (last.meta.name.clone(), Instant::now()));
        if *awaited != last.meta.name {
            return Err(Error::Conflict(last.meta.name.clone()));
        }
        if since.elapsed() < silence && now_ms().saturating_sub(last.written_ms()) < millis(silence) {
            return Err(Error::Refused(format!(
                "this data directory was copied or moved, and the original node may still be running: this \
                 node will start archiving once the original has been inactive for {} s",
                silence.as_secs()
            )));
        }
        Ok(())
    }

    /// Once the node has purged its log, it could not find a conflict again.
    pub(crate) fn remember_conflict(&self, object: &str) {
        let content = format!("{}\n{object}\n", self.shared.archive.location);
        if let Err(error) = std::fs::write(self.conflict_file(), content) {
            tracing::warn!(%error, "cannot write {CONFLICT_FILE}: the conflict will not be remembered after a restart");
        }
    }

    /// The conflict that this node has found at the same location earlier.
    pub(crate) fn remembered_conflict(&self) -> Option<Error> {
        let content = std::fs::read_to_string(self.conflict_file()).ok()?;
        let object = content.strip_prefix(&format!("{}\n", self.shared.archive.location))?;
        Some(Error::Conflict(one_line(object)))
    }

    fn conflict_file(&self) -> PathBuf {
        self.shared.node.data_dir().root().join(CONFLICT_FILE)
    }
}
