//! Snapshot of the service Maintenance. A thread writes the file into the stream, and waits for the client.

use std::io::{self, ErrorKind, Write};

use bytes::Bytes;
use tokio::sync::mpsc;
use vaylix_etcd_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use vaylix_etcd_proto::mvccpb::KeyValue;
use vaylix_etcd_snapshot::{Contents, Layout, Lease};
use vaylix_proto::OperationKind;
use vaylix_services::Work;
use vaylix_services::etcd::SnapshotContents;

use crate::cluster::CLUSTER_VERSION;
use crate::incoming::Incoming;
use crate::kv::key_value;
use crate::limits::{SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CHUNKS_AHEAD_MAX};
use crate::outgoing::Outgoing;
use crate::request::Request;
use crate::status::{Code, Result, Status};

pub(crate) async fn snapshot(
    mut request: Request,
    mut incoming: Incoming,
    outgoing: &Outgoing,
) -> Result<()> {
    let SnapshotRequest {} = incoming.only().await?;
    request.caller.await_limit(Work::Other).await?;
    let snapshot =
        request.origin.shared.etcd.snapshot(&mut request.caller).await.map_err(
            |error| match Status::from(error) {
                // etcdctl would repeat the call for ever, and a backup job would hang.
                refusal if refusal == Status::NO_LEADER => Status::own(
                    Code::FailedPrecondition,
                    "a snapshot needs a leader, and this node has none; use `vaylixctl backup save FILE \
                     --stale` to save this node's local keys",
                ),
                refusal => refusal,
            },
        )?;
    request.caller.begin_stream();
    let mut header = request.header(snapshot.revision());
    let (sender, mut chunks) = mpsc::channel(SNAPSHOT_CHUNKS_AHEAD_MAX);
    let writing = async {
        let written = snapshot.write(|contents| write(&Store(contents), sender)).await?;
        written
            .map_err(|error| Status::own(Code::Internal, format_args!("cannot write the snapshot: {error}")))
    };
    let sending = async {
        while let Some(chunk) = chunks.recv().await {
            request.caller.check_permission(OperationKind::EtcdSnapshot)?;
            outgoing.send(&SnapshotResponse { header: header.take(), ..chunk }).await?;
        }
        Ok(())
    };
    tokio::try_join!(writing, sending).map(drop)
}

fn write(store: &Store<'_>, sender: mpsc::Sender<SnapshotResponse>) -> io::Result<()> {
    let layout = Layout::of(store)?;
    layout.write(Chunks { sender, chunk: Vec::new(), remaining_bytes: layout.size_bytes() })
}

struct Store<'a>(&'a SnapshotContents<'a>);

impl Contents for Store<'_> {
    fn revision(&self) -> i64 {
        self.0.revision().cast_signed()
    }

    fn keys(&self) -> impl Iterator<Item = KeyValue> {
        self.0.keys().map(key_value)
    }

    fn deleted(&self) -> impl Iterator<Item = Bytes> {
        self.0.deleted()
    }

    fn leases(&self) -> impl Iterator<Item = Lease> {
        self.0.leases().map(|(id, ttl)| Lease { id: id.cast_signed(), ttl: ttl.cast_signed() })
    }
}

/// Cuts the file into messages. Fails when the stream has ended.
struct Chunks {
    sender: mpsc::Sender<SnapshotResponse>,
    chunk: Vec<u8>,
    /// What has not been written to it.
    remaining_bytes: u64,
}

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == SNAPSHOT_CHUNK_BYTES {
            self.flush()?;
        }
        let taken = bytes.len().min(SNAPSHOT_CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        self.remaining_bytes = self.remaining_bytes.saturating_sub(taken as u64);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let blob = std::mem::replace(&mut self.chunk, Vec::with_capacity(SNAPSHOT_CHUNK_BYTES)).into();
        let message = SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining_bytes,
            blob,
            version: CLUSTER_VERSION.to_owned(),
        };
        self.sender.blocking_send(message).map_err(|_| ErrorKind::BrokenPipe.into())
    }
}
