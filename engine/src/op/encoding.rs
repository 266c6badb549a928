//! Encodes a batch from operations, some of which may have been encoded ahead of it.

use super::{FORMAT, Op};
use crate::feature_level::FeatureLevel;

/// What a batch takes besides its operations, at most.
const HEAD_BYTES: usize = 32;

const INFALLIBLE: &str = "a vector takes every write, and every field has a form";

/// Operations that follow each other in a batch, as its bytes.
#[derive(Debug, Default)]
pub struct EncodedOps {
    bytes: Vec<u8>,
    count: usize,
    level: FeatureLevel,
}

impl EncodedOps {
    /// Adds an operation at the end.
    pub fn push(&mut self, op: &Op<'_>) {
        self.bytes.reserve(op.size_estimate_bytes());
        rmp_serde::encode::write(&mut self.bytes, op).expect(INFALLIBLE);
        self.count += 1;
        self.level = self.level.max(op.feature_level());
    }

    /// The number of operations.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// The highest feature level among them.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.level
    }
}

/// The next operations of a batch.
#[derive(Debug)]
pub enum BatchPart<'a> {
    /// One.
    Op(Op<'a>),
    /// Several.
    Encoded(&'a EncodedOps),
}

/// `prefix`, and then the bytes of the [`Batch`](super::Batch) with these operations.
///
/// # Panics
/// With more operations than a `u32` counts.
#[must_use]
pub fn encode_batch(prefix: &[u8], time_ms: u64, access_revision: u64, parts: &[BatchPart<'_>]) -> Vec<u8> {
    let (mut len, mut count, mut level) = (prefix.len() + HEAD_BYTES, 0, FeatureLevel::default());
    for part in parts {
        let (own_len, own_count, own_level) = match part {
            BatchPart::Op(op) => (op.size_estimate_bytes(), 1, op.feature_level()),
            BatchPart::Encoded(ops) => (ops.bytes.len(), ops.count, ops.level),
        };
        (len, count, level) = (len + own_len, count + own_count, level.max(own_level));
    }
    let mut bytes = Vec::with_capacity(len);
    bytes.extend_from_slice(prefix);
    bytes.push(FORMAT + level.get());
    rmp::encode::write_array_len(&mut bytes, 3).expect(INFALLIBLE);
    rmp::encode::write_uint(&mut bytes, time_ms).expect(INFALLIBLE);
    rmp::encode::write_uint(&mut bytes, access_revision).expect(INFALLIBLE);
    let count = u32::try_from(count).expect("the operations are in memory");
    rmp::encode::write_array_len(&mut bytes, count).expect(INFALLIBLE);
    for part in parts {
        match part {
            BatchPart::Op(op) => rmp_serde::encode::write(&mut bytes, op).expect(INFALLIBLE),
            BatchPart::Encoded(ops) => bytes.extend_from_slice(&ops.bytes),
        }
    }
    bytes
}

/// The number of operations that an encoded batch announces, without decoding them; `None` if its head is
/// malformed.
#[must_use]
pub fn announced_op_count(batch: &[u8]) -> Option<usize> {
    let (_format, mut rest) = batch.split_first()?;
    rmp::decode::read_array_len(&mut rest).ok()?;
    let _time_ms: u64 = rmp::decode::read_int(&mut rest).ok()?;
    let _access_revision: u64 = rmp::decode::read_int(&mut rest).ok()?;
    rmp::decode::read_array_len(&mut rest).ok()?.try_into().ok()
}
