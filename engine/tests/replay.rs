//! The same log gives the same state and the same answers in every release: nodes of two releases work in one
//! cluster and compare their states, and a restore from an archive applies an old log.
//!
//! `examples/record_log.rs` has written the logs. They contain the digests on which the nodes of their
//! release agreed.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use vaylix_engine::etcd;
use vaylix_engine::op::{Batch, Guard, Op, Operand, SystemChange};
use vaylix_engine::sequence::Sequence;
use vaylix_engine::state::{Outcome, State};
use vaylix_proto::Reply;

/// The first byte of the entries that have a batch.
const BATCH: u8 = 1;

/// The operations that no recorded log can have. One of a new feature level stands here until its release is
/// recorded.
const NEVER_RECORDED: [&str; 4] = [
    "Op::IC", // Feature level 6.
    "Op::LD", // Feature level 9.
    "Op::RV", // Feature level 6.
    "Op::X",  // Every release writes `ExecWithin` instead of `Exec`.
];

fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(name)
}

/// An operation of a recorded log, and what this release makes of it.
struct Applied<'a> {
    at: Sequence,
    op: &'a Op<'a>,
    outcome: Outcome,
    /// The revision of the state after it.
    revision: u64,
}

/// Applies the log of a release to a new state.
fn replay(release: &str, mut visit: impl FnMut(Applied<'_>)) {
    let file = fs::read(data(&format!("log-{release}.bin"))).unwrap();
    let bytes = zstd::decode_all(&file[..]).unwrap();
    let mut rest = &bytes[..];
    let mut state = State::new();
    while let Some((len, after)) = rest.split_first_chunk() {
        let (body, after) = after.split_at(u32::from_le_bytes(*len) as usize);
        rest = after;
        let at = state.applied().map_or(Sequence::FIRST, Sequence::next);
        let Some((&BATCH, batch)) = body.split_first() else {
            state.skip(at);
            continue;
        };
        let batch = Batch::decode(batch).unwrap();
        let outcomes = state.apply(at, &batch);
        for ((op, outcome), &revision) in batch.ops.iter().zip(outcomes).zip(state.revisions()) {
            visit(Applied { at, op, outcome, revision });
        }
    }
}

#[test]
fn a_recorded_log_gives_the_recorded_digests() {
    for (release, operations_min, digests_min) in [("0.10.0", 1001, 6), ("0.12.0", 400, 6)] {
        let mut operations = 0;
        let mut digests = 0;
        replay(release, |Applied { at, op, outcome, .. }| {
            operations += 1;
            if matches!(op, Op::Check { .. }) {
                assert_eq!(outcome, Outcome::Reply(Reply::Bool(true)), "entry {at} of {release}");
                digests += 1;
            }
        });
        assert!(operations >= operations_min, "{release} has {operations} operations");
        assert!(digests >= digests_min, "{release} has {digests} digests");
    }
}

/// The file has a line for each operation: its entry, its tags, the revision after it, and the outcome that
/// the engine of release 0.12.0 gave.
#[test]
fn a_recorded_log_gives_the_recorded_outcomes() {
    const FILE: &str = "log-0.12.0.outcomes.txt";
    let mut seen = String::new();
    replay("0.12.0", |Applied { at, op, outcome, revision }| {
        let layers: Vec<_> = layers(op).collect();
        let tags: Vec<_> = layers.iter().map(tag).collect();
        let outcome = describe(outcome);
        seen += &format!("{at} {} {revision} {outcome}\n", tags.join("."));
    });
    let written = Path::new(env!("CARGO_TARGET_TMPDIR")).join(FILE);
    fs::write(&written, &seen).unwrap();
    let recorded = fs::read_to_string(data(FILE)).unwrap();
    for (seen, recorded) in seen.lines().zip(recorded.lines()) {
        assert_eq!(seen, recorded, "all outcomes are in {}", written.display());
    }
    assert_eq!(seen.lines().count(), recorded.lines().count());
}

/// An operation and those that it wraps: with an author, with a number, and what is done.
fn layers<'a>(op: &'a Op<'a>) -> impl Iterator<Item = &'a Op<'a>> {
    std::iter::successors(Some(op), |op| match op {
        Op::Attributed { op, .. } | Op::Numbered { op, .. } => Some(op),
        _ => None,
    })
}

/// An outcome in encoded forms, which do not depend on the names of Rust types.
fn describe(outcome: Outcome) -> String {
    match outcome {
        Outcome::Stale => "stale".to_owned(),
        Outcome::Failed(error) => format!("failed {} {error}", error.code().code()),
        Outcome::Etcd(result) => format!("etcd \"{}\"", rmp_serde::to_vec(&result).unwrap().escape_ascii()),
        Outcome::Reply(reply) => {
            let mut bytes = BytesMut::new();
            reply.encode_tagged(&mut bytes).unwrap();
            format!("reply \"{}\"", bytes.escape_ascii())
        }
    }
}

#[test]
fn the_log_of_0_12_has_every_kind_of_operation() {
    let mut missing = Missing::default();
    missing.expect::<Op<'_>>("Op");
    missing.expect::<Operand<'_>>("Operand");
    missing.expect::<Guard<'_>>("Guard");
    missing.expect::<SystemChange<'_>>("SystemChange");
    missing.expect::<etcd::Change>("etcd Change");
    missing.expect::<etcd::Step>("etcd Step");
    missing.expect::<etcd::Operand>("etcd Operand");
    replay("0.12.0", |applied| missing.remove_all_in(applied.op));
    assert_eq!(Vec::from_iter(missing.0), NEVER_RECORDED);
}

/// The variants that have not occurred yet, each as the name of its enum and its tag.
#[derive(Default)]
struct Missing(BTreeSet<String>);

impl Missing {
    /// Adds all variants of an enum. Serde lists them, so that a new one cannot be forgotten here.
    fn expect<T: Deserialize<'static>>(&mut self, name: &str) {
        let mut tags = &[][..];
        assert!(T::deserialize(TagsOfEnum(&mut tags)).is_err() && !tags.is_empty(), "{name} is an enum");
        self.0.extend(tags.iter().map(|tag| format!("{name}::{tag}")));
    }

    fn remove(&mut self, name: &str, variant: &impl Serialize) {
        self.0.remove(&format!("{name}::{}", tag(variant)));
    }

    fn remove_all_in(&mut self, op: &Op<'_>) {
        self.remove("Op", op);
        match op {
            Op::Attributed { op, .. } | Op::Numbered { op, .. } => self.remove_all_in(op),
            Op::ExecWithin { steps, .. } => steps.iter().for_each(|step| self.remove_all_in(step)),
            Op::Txn { compares, then, otherwise, .. } => {
                compares.iter().for_each(|compare| self.remove("Operand", &compare.operand));
                then.iter().chain(otherwise).for_each(|step| self.remove_all_in(step));
            }
            Op::Apply { guard, .. } => self.remove("Guard", guard),
            Op::System { changes, .. } => {
                changes.iter().for_each(|change| self.remove("SystemChange", change))
            }
            Op::Etcd(write) => {
                self.remove("etcd Change", &write.change);
                if let etcd::Change::Txn(txn) = &write.change {
                    txn.steps().for_each(|step| self.remove("etcd Step", step));
                    txn.all_compares().for_each(|compare| self.remove("etcd Operand", &compare.operand));
                }
            }
            _ => {}
        }
    }
}

/// The name that a variant has in the log.
fn tag(variant: &impl Serialize) -> String {
    let bytes = rmp_serde::to_vec(variant).unwrap();
    // A variant with arguments is a map of one pair, and any other is its tag alone.
    let tag = bytes.strip_prefix(&[rmp::Marker::FixMap(1).to_u8()]).unwrap_or(&bytes);
    rmp::decode::read_str_from_slice(tag).unwrap().0.to_owned()
}

/// A deserializer without input. It notes which tags an enum accepts.
struct TagsOfEnum<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for TagsOfEnum<'_> {
    type Error = de::value::Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        tags: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = tags;
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("there is no input"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}
