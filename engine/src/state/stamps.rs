//! System records that hold the revision at which something has happened.

use bytes::Bytes;

use super::view::StateView;
use crate::feature_level::FeatureLevel;

/// A record whose name begins with this gets the revision of the state as its content, whatever was written:
/// the leader cannot know it beforehand. The record of exactly this name has the revision at which the cluster
/// got [stamps](FeatureLevel::STAMPS).
pub const STAMP_PREFIX: &str = "since/";

/// The revision with which the cluster began, if it was made from an archive or from an earlier time.
const REBUILT_RECORD: &str = "kv/rebuilt";
/// What such a cluster was made from. The archive defines its content.
const ORIGIN_RECORD: &str = "archive/origin";

impl StateView {
    /// A revision after which the stamp of this name was not written; none below the feature level of stamps.
    #[must_use]
    pub fn stamped_until(&self, name: &str) -> Option<u64> {
        let stamp =
            self.revision_in(&format!("{STAMP_PREFIX}{name}")).or_else(|| self.revision_in(STAMP_PREFIX));
        (self.level >= FeatureLevel::STAMPS).then(|| stamp.unwrap_or(0))
    }

    /// The revision at which the cluster got the feature level of stamps; none below that level.
    #[must_use]
    pub fn stamps_begin(&self) -> Option<u64> {
        self.stamped_until("")
    }

    /// Makes a copy of an earlier state the beginning of a new cluster.
    pub fn begin_rebuilt(&mut self, now_ms: u64) {
        self.skip_revisions(now_ms);
        if self.level >= FeatureLevel::ENDED_LEASES {
            self.stamp(REBUILT_RECORD);
        }
    }

    /// Records where a restored state comes from. Call it before the state begins a cluster.
    pub fn set_origin(&mut self, origin: Bytes) {
        self.put_record(ORIGIN_RECORD.into(), origin);
    }

    /// What [`set_origin`](Self::set_origin) has recorded.
    #[must_use]
    pub fn origin(&self) -> Option<&Bytes> {
        self.system_get(ORIGIN_RECORD)
    }

    /// Whether this is a lease of etcd's API that the cluster has taken over when it was rebuilt. Its holder may
    /// have got locks that the copy lacks.
    #[must_use]
    pub fn is_inherited(&self, lease: u64) -> bool {
        self.lease(lease).is_some_and(|found| found.is_inherited(lease, self.rebuilt_revision()))
    }

    /// The revision with which a rebuilt cluster began; 0 for any other.
    pub(super) fn rebuilt_revision(&self) -> u64 {
        self.revision_in(REBUILT_RECORD).unwrap_or(0)
    }

    pub(super) fn stamp(&mut self, record: &str) {
        self.put_record(record.into(), Bytes::copy_from_slice(&self.revision.to_le_bytes()));
    }

    fn revision_in(&self, record: &str) -> Option<u64> {
        Some(u64::from_le_bytes(self.system_get(record)?.as_ref().try_into().ok()?))
    }
}
