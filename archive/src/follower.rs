//! Shows wrong keys, credentials or mounts of a node before it leads.

use std::time::Instant;

use vaylix_consensus::{ClusterId, Node};

use crate::archiver::Backoff;
use crate::error::{Error, Result};
use crate::folder::{Archive, Folder};
use crate::limits::{CHECK_INTERVAL, LOG_CHECK_INTERVAL};

/// The checks of a node that does not lead.
#[derive(Default)]
pub(crate) struct Follower {
    next_check: Option<Instant>,
    error: Option<Error>,
    backoff: Backoff,
    /// An entry that this node has applied, and the time by which the store must have it.
    expected: Option<(u64, Instant)>,
    /// Whether the store has had a base, and whether it has got such an entry.
    pub(crate) has_seen_base: bool,
    pub(crate) has_seen_upload: bool,
}

impl Follower {
    pub(crate) fn is_due(&self, node: &Node, now: Instant) -> bool {
        // Without another leader this node may be the next one, and must not be waiting for the store then.
        self.next_check.is_none_or(|due| due <= now)
            && node.leader().is_some()
            && node.identity().cluster != ClusterId::NONE
    }

    /// Checks the store, if that is due. Returns the result of the last check.
    pub(crate) fn check(&mut self, node: &Node, archive: &Archive, now: Instant) -> Result<()> {
        if self.is_due(node, now) {
            self.error = self.read(&archive.folder(node.identity().cluster), node.applied_index(), now).err();
            if self.error.is_none() {
                self.backoff = Backoff::default();
            }
            self.next_check =
                Some(now + if self.error.is_some() { self.backoff.next() } else { CHECK_INTERVAL });
        }
        self.error.clone().map_or(Ok(()), Err)
    }

    fn read(&mut self, folder: &Folder, applied: u64, now: Instant) -> Result<()> {
        let base = folder.bases()?.pop().map(|newest| folder.head(&newest)).transpose()?;
        self.has_seen_base |= base.is_some();
        let (index, due) = *self.expected.get_or_insert((applied, now + CHECK_INTERVAL));
        if now < due {
            return Ok(());
        }
        let log = folder.tail(index)?.last.pop_back().map(|last| folder.head(&last)).transpose()?;
        if !base.iter().chain(&log).any(|head| head.last.index >= index) {
            return Err(Error::Refused(format!(
                "{} lacks log entry {index} of this cluster: the leader is not archiving, or uses a \
                 different object store",
                folder.archive.location
            )));
        }
        self.has_seen_upload = true;
        self.expected = Some((applied, now + LOG_CHECK_INTERVAL));
        Ok(())
    }
}
