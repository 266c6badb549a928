//! All keys and leases at one revision, for a snapshot of etcd. Secrets are not masked, as in a backup. The system
//! records stay behind: users, roles, tokens, and the settings of prefixes.
//!
//! In etcd only a lease ends a key. So a key with a deadline gets a *stand-in*: a lease that no client knows. So does
//! a key whose lease [has ended for its client](StateView::is_inherited).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use vaylix_consensus::BoxFuture;
use vaylix_consensus::throttle::Throttle;
use vaylix_engine::state::{Entry, StateView};
use vaylix_gateway::for_services::Operation;
use vaylix_gateway::{Caller, Gateway};
use vaylix_policy::Keys;
use vaylix_proto::{ErrorReply, OperationKind};

use super::{Error, Etcd, KeyValue, conclude};

/// Stand-ins get the first free ids from here on. `vaylixctl import etcd` recognizes them by their ids.
const STAND_IN_ID_BASE: u64 = 1 << 61;

/// A stand-in's TTL is rounded up to this many leading bits: under 1% longer, and a bounded number of leases.
const STAND_IN_TTL_BITS: u32 = 8;

/// A longer TTL overflows in etcd, also after the rounding.
const TTL_SECONDS_MAX: u64 = 1 << 33;

/// A state that an administrator may copy.
pub struct Snapshot {
    gateway: Gateway,
    root: StateView,
}

/// The contents of a [`Snapshot`], on the thread that writes it.
pub struct SnapshotContents<'a> {
    root: StateView,
    now_ms: u64,
    deleted: Vec<Entry>,
    /// The id of each stand-in, by its TTL in seconds. A longer TTL has a higher id.
    stand_ins: BTreeMap<u64, u64>,
    throttle: &'a Throttle,
}

impl Etcd {
    /// Authorizes and audits a snapshot. It has every write that was acknowledged before the call.
    pub fn snapshot<'a>(&'a self, caller: &'a mut Caller) -> BoxFuture<'a, Result<Snapshot, Error>> {
        Box::pin(async move {
            let operation =
                Operation::audited(OperationKind::EtcdSnapshot, "backup_save", &[("format", "etcd")]);
            self.await_level().await?;
            let context = caller.authorize_read(&operation, Keys::Under("")).await?;
            let root = conclude(context, self.state_for_read(false).await.map_err(Error::from))?;
            Ok(Snapshot { gateway: self.gateway.clone(), root })
        })
    }
}

impl Snapshot {
    /// The revision of the state.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.root.revision()
    }

    /// Runs `write` on a thread of low priority, as one of the transfers of backups.
    ///
    /// # Errors
    /// `SRV-005` when no thread can be started.
    pub async fn write<T: Send + 'static>(
        self,
        write: impl FnOnce(&SnapshotContents<'_>) -> T + Send + 'static,
    ) -> Result<T, ErrorReply> {
        let Self { gateway, root } = self;
        let view = gateway.node.local();
        let job = move |throttle: &Throttle| {
            let deleted = root.last_deleted(view.reader.history());
            write(&SnapshotContents::new(root, view.now_ms, deleted, throttle))
        };
        gateway.transfers.spawn("etcd-snapshot", job).await
    }
}

impl<'a> SnapshotContents<'a> {
    fn new(root: StateView, now_ms: u64, deleted: Vec<Entry>, throttle: &'a Throttle) -> Self {
        let mut contents = Self { root, now_ms, deleted, stand_ins: BTreeMap::new(), throttle };
        // `extend` inserts one by one; `collect` would first buffer the TTLs of all keys.
        let mut ttls = BTreeSet::new();
        ttls.extend(contents.root.iter().filter_map(|entry| contents.stand_in_ttl(entry)));
        let free_ids = (STAND_IN_ID_BASE..).filter(|id| contents.root.lease(*id).is_none());
        contents.stand_ins = ttls.into_iter().zip(free_ids).collect();
        contents
    }

    /// The revision of the state.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.root.revision()
    }

    /// The keys, in the order of their last modifications. etcd has no empty key.
    pub fn keys(&self) -> impl Iterator<Item = KeyValue> {
        self.root.iter_by_revision().filter(|entry| !entry.key_bytes().is_empty()).map(|entry| {
            self.throttle.pause_if_busy(1.0);
            let key = KeyValue::of(entry, self.root.base_revision());
            KeyValue { lease: self.stand_in_ttl(entry).map_or(key.lease, |ttl| self.stand_ins[&ttl]), ..key }
        })
    }

    /// The keys that the revision has deleted.
    pub fn deleted(&self) -> impl Iterator<Item = Bytes> {
        self.deleted.iter().map(|entry| Bytes::copy_from_slice(entry.key_bytes()))
    }

    /// The id of each lease with its TTL in seconds, in the order of the ids.
    pub fn leases(&self) -> impl Iterator<Item = (u64, u64)> {
        let own = self.root.leases_from(0).filter(|(id, _)| !self.root.is_inherited(*id));
        let mut own = own.map(|(id, lease)| (id, lease.ttl_ms.div_ceil(1000))).peekable();
        let mut stand_ins = self.stand_ins.iter().map(|(ttl, id)| (*id, *ttl)).peekable();
        std::iter::from_fn(move || {
            stand_ins.next_if(|next| own.peek().is_none_or(|other| next < other)).or_else(|| own.next())
        })
    }

    /// The TTL of the stand-in that a key needs, in seconds.
    fn stand_in_ttl(&self, entry: &Entry) -> Option<u64> {
        let left_ms = match entry.lease() {
            Some(id) if self.root.is_inherited(id.get()) => self.root.lease(id.get())?.ttl_ms,
            _ => entry.expires_at_ms()?.saturating_sub(self.now_ms),
        };
        Some(rounded_ttl(left_ms))
    }
}

fn rounded_ttl(left_ms: u64) -> u64 {
    let seconds = left_ms.div_ceil(1000).clamp(1, TTL_SECONDS_MAX);
    seconds.next_multiple_of(1 << (seconds.ilog2() + 1).saturating_sub(STAND_IN_TTL_BITS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stand_in_never_ends_a_key_early_and_less_than_a_hundredth_late() {
        assert_eq!([0, 1, 1001, 255_000, 257_000].map(rounded_ttl), [1, 1, 2, 255, 258]);
        assert_eq!(rounded_ttl(u64::MAX), TTL_SECONDS_MAX);
        let ttls: BTreeSet<_> =
            (1..1_000_000).step_by(37).map(|seconds| (seconds, rounded_ttl(seconds * 1000))).collect();
        assert!(ttls.iter().all(|(seconds, ttl)| (*seconds..=seconds + seconds / 100).contains(ttl)));
        assert!(ttls.iter().map(|(_, ttl)| ttl).collect::<BTreeSet<_>>().len() < 2000);
    }
}
