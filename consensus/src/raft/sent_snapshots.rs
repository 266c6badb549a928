//! The progress of the snapshots that this node is sending, for its status.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::status::SnapshotProgress;
use crate::transport::Peer;

/// The transfers in progress, by their receivers. A transfer ends when its [`Transfer`] is dropped.
#[derive(Default)]
pub(crate) struct SentSnapshots(Mutex<BTreeMap<Peer, Weak<Transfer>>>);

/// The counters of one transfer, in bytes of the image before compression.
#[derive(Default)]
pub(crate) struct Transfer {
    done: AtomicU64,
    estimated: AtomicU64,
}

impl SentSnapshots {
    pub(crate) fn begin(&self, peer: &Peer) -> Arc<Transfer> {
        let transfer = Arc::default();
        let mut transfers = self.0.lock();
        transfers.retain(|_, other| other.strong_count() > 0);
        transfers.insert(peer.clone(), Arc::downgrade(&transfer));
        transfer
    }

    /// The progress of the transfer to this node, if there is one.
    pub(crate) fn progress(&self, node: u64) -> Option<SnapshotProgress> {
        let transfers = self.0.lock();
        let mut to_node = transfers.iter().filter(|(peer, _)| peer.node.is_some_and(|id| id.get() == node));
        let transfer = to_node.find_map(|(_, transfer)| transfer.upgrade())?;
        Some(SnapshotProgress {
            sent_bytes: transfer.done.load(Ordering::Relaxed),
            estimated_bytes: transfer.estimated.load(Ordering::Relaxed),
        })
    }
}

impl Transfer {
    /// Counts what is written to `sink` as sent. The sink must buffer only a small part of the image.
    pub(crate) fn count<W: Write>(&self, estimated_bytes: u64, sink: W) -> impl Write {
        self.estimated.store(estimated_bytes, Ordering::Relaxed);
        Counted { transfer: self, sink }
    }
}

struct Counted<'a, W> {
    transfer: &'a Transfer,
    sink: W,
}

impl<W: Write> Write for Counted<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.sink.write(bytes)?;
        self.transfer.done.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::NodeId;

    #[test]
    fn a_transfer_is_reported_for_its_receiver_until_it_ends() {
        let sent = SentSnapshots::default();
        let transfer = sent.begin(&Peer { node: NodeId::new(7), address: "n7:9173".to_owned() });
        transfer.count(10, io::sink()).write_all(b"abc").unwrap();
        assert_eq!(sent.progress(7), Some(SnapshotProgress { sent_bytes: 3, estimated_bytes: 10 }));
        assert_eq!(sent.progress(8), None);
        drop(transfer);
        assert_eq!(sent.progress(7), None);
    }
}
