//! The snapshot in the data directory: a state and its position in the log.

use std::io::{self, Write};

use openraft::{LogId, StoredMembership};
use serde::{Deserialize, Serialize};
use vaylix_engine::error::StorageError;
use vaylix_engine::keyring::Keyring;
use vaylix_engine::layout::DataDir;
use vaylix_engine::progress::Progress;
pub(crate) use vaylix_engine::snapshot::Previous as PreviousSnapshot;
use vaylix_engine::snapshot::{self, FrameWriter, Head, Info};
use vaylix_engine::state::StateView;
use vaylix_proto::Code;

use super::Member;
use super::applied_state::Meta;
use super::codec;
use crate::host;

/// Bytes of an image between two calls of the throttle, each of which reads the clock.
const THROTTLE_STRIDE_BYTES: usize = 16 << 10;

/// The position of a snapshot in the log, stored in its meta bytes: MessagePack, struct as map.
#[derive(Serialize, Deserialize)]
struct SnapshotPosition {
    last_log: LogId<u64>,
    membership: StoredMembership<u64, Member>,
}

/// Replaces the snapshot of the directory. `body` writes the image of the state. Durable on return.
pub(crate) fn write(
    dir: &DataDir,
    keyring: &Keyring,
    meta: &Meta,
    previous: PreviousSnapshot,
    body: impl FnOnce(&mut FrameWriter<'_>) -> io::Result<()> + Send,
) -> Result<Info, StorageError> {
    snapshot::write(dir, keyring, &head(meta), previous, body)
}

/// Makes a state the snapshot of a directory that no node runs on. Durable on return.
pub(crate) fn write_offline(
    dir: &DataDir,
    keyring: &Keyring,
    meta: &Meta,
    root: &StateView,
) -> Result<Info, StorageError> {
    snapshot::write_offline(dir, keyring, &head(meta), |sink| encode(root, sink, &|| ()))
}

fn head(meta: &Meta) -> Head {
    let last_log = meta.last_log_id.expect("a snapshot has an applied entry");
    let position = SnapshotPosition { last_log, membership: meta.last_membership.clone() };
    let position = rmp_serde::to_vec_named(&position).expect("encoding into memory succeeds");
    Head { last: Some(codec::record_id(&last_log)), time_ms: host::wall_ms(), meta: position }
}

/// Writes the image of a state. Calls `throttle` regularly, which may block.
pub(crate) fn encode(root: &StateView, sink: &mut FrameWriter<'_>, throttle: &dyn Fn()) -> io::Result<()> {
    root.encode(&mut ThrottledWriter { sink, throttle, bytes_left: 0 })
}

struct ThrottledWriter<'a, 'w> {
    sink: &'a mut FrameWriter<'w>,
    throttle: &'a dyn Fn(),
    /// What may be written before the next call of `throttle`.
    bytes_left: usize,
}

impl Write for ThrottledWriter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.bytes_left == 0 {
            (self.throttle)();
            self.bytes_left = THROTTLE_STRIDE_BYTES;
        }
        self.bytes_left = self.bytes_left.saturating_sub(bytes.len());
        self.sink.write_all(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

/// Reads the snapshot of the directory; `None` when there is none.
pub(crate) fn load(
    dir: &DataDir,
    keyring: &Keyring,
) -> Result<Option<(Meta, StateView, Info)>, StorageError> {
    let Some(reader) = snapshot::load(dir, keyring)? else { return Ok(None) };
    let position = position(&reader.head()).map_err(|error| error.in_file(&dir.snapshot()))?;
    let size_bytes = dir.snapshot().metadata().map_or(0, |metadata| metadata.len());
    let mut progress = Progress::bytes("loading the snapshot", size_bytes);
    let (root, info) = snapshot::read_state(reader, &mut progress)?;
    Ok(Some((codec::snapshot_meta(position.last_log, position.membership), root, info)))
}

/// Reads only the header of the snapshot; `None` when there is none.
pub(crate) fn load_meta(dir: &DataDir, keyring: &Keyring) -> Result<Option<Meta>, StorageError> {
    let Some(reader) = snapshot::load(dir, keyring)? else { return Ok(None) };
    let position = position(&reader.head()).map_err(|error| error.in_file(&dir.snapshot()))?;
    Ok(Some(codec::snapshot_meta(position.last_log, position.membership)))
}

/// Checks the log position in the header of a snapshot.
pub(crate) fn check(head: &Head) -> Result<(), StorageError> {
    position(head).map(|_| ())
}

/// The membership in the header of a snapshot.
pub(crate) fn membership(head: &Head) -> Result<openraft::Membership<u64, super::Member>, StorageError> {
    Ok(position(head)?.membership.membership().clone())
}

fn position(head: &Head) -> Result<SnapshotPosition, StorageError> {
    rmp_serde::from_slice(&head.meta).map_err(|error| {
        StorageError::new(
            Code::SnapshotDeserializationFailure,
            format!("snapshot deserialization failed: malformed log position: {error}"),
        )
        .advise("the file is authentic, so another release wrote it: start that release")
    })
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, Membership};

    use super::*;
    use crate::raft::recorded::Recorded;

    #[test]
    fn the_position_of_a_snapshot_is_stored_as_it_was_released() {
        let mut recorded = Recorded::new(include_str!("recorded/snapshot_file.txt"));
        let last_log = LogId::new(CommittedLeaderId::new(3, 2), 41);
        let member = Member::new("n1", "n1.example:9173");
        let membership = Membership::new(vec![[1].into()], std::collections::BTreeMap::from([(1, member)]));
        let membership = StoredMembership::new(Some(LogId::new(CommittedLeaderId::new(2, 1), 7)), membership);
        recorded.check("label", &SnapshotPosition { last_log, membership });
        recorded.finish();
    }
}
