//! The calls of etcd's data model, and their answers: ranges of bytes, nested transactions, compaction, and
//! leases whose ids the client chooses. They work on the same keys as all other operations.
//!
//! A [`Write`] is in the log, so the names in `rename` and the order of fields never change. Numbers from
//! clients keep the sign that etcd's protocol gives them. A key that has expired exists here until the log
//! removes it: so the state at a revision is what the events up to it make.

mod answer;

use bytes::Bytes;
use bytestring::ByteString;
use serde::{Deserialize, Serialize};

pub use answer::{Answer, KeyValue, Refusal};

use crate::feature_level::FeatureLevel;
use crate::key::{Key, is_binary};
use crate::op::Relation;
use crate::shared_bytes;

/// How deeply transactions may nest, the outermost one included. The libraries for protobuf and JSON read
/// little more.
pub const DEPTH_MAX: usize = 40;

/// The same at feature level 4, whose nodes cannot decode more.
const SHALLOW_DEPTH_MAX: usize = 8;

/// The keys from `key` up to before `end`, by their bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Span {
    /// The first key.
    pub key: Bytes,
    /// Empty for the one key; one zero byte for no end.
    pub end: Bytes,
}

impl Span {
    /// All keys.
    #[must_use]
    pub fn all() -> Self {
        Self { key: Bytes::new(), end: Bytes::from_static(&[0]) }
    }

    /// Whether it names one key.
    #[must_use]
    pub fn is_one(&self) -> bool {
        self.end.is_empty()
    }

    /// The first key after it; none if it has no end, or names one key.
    #[must_use]
    pub fn bound(&self) -> Option<&[u8]> {
        Some(&*self.end).filter(|end| !matches!(end, [] | [0]))
    }

    /// Whether it has this key.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_one() {
            key == self.key
        } else {
            *key >= *self.key && self.bound().is_none_or(|end| key < end)
        }
    }

    /// Whether a bound is not UTF-8.
    #[must_use]
    pub fn is_binary(&self) -> bool {
        is_binary(&self.key) || is_binary(&self.end)
    }

    /// The key, or `first..end`, with the bytes as `write` gives them.
    #[must_use]
    pub fn written(&self, write: impl Fn(&[u8]) -> String) -> String {
        if self.is_one() {
            write(&self.key)
        } else {
            format!("{}..{}", write(&self.key), write(self.bound().unwrap_or_default()))
        }
    }

    /// Bytes with which all its keys begin.
    #[must_use]
    pub fn prefix(&self) -> &[u8] {
        if self.is_one() {
            return &self.key;
        }
        let Some(end) = self.bound() else { return &[] };
        let common = self.key.iter().zip(end).take_while(|(first, end)| first == end).count();
        // The keys with the prefix `a/` end before `a0`.
        let is_next = end.len() == common + 1
            && self.key.get(common).and_then(|byte| byte.checked_add(1)) == Some(end[common]);
        &self.key[..common + usize::from(is_next)]
    }
}

/// A change, and who makes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The user. Only a lease's owner may attach keys to it. The log checks that, because an id can come back
    /// with another owner.
    pub user: ByteString,
    /// What it does.
    pub change: Change,
}

/// See [`Write`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A transaction, at one revision.
    #[serde(rename = "T")]
    Txn(Txn),
    /// Refuses reads and watches below this revision from now on. It frees nothing.
    #[serde(rename = "C")]
    Compact(i64),
    /// Takes a revision without events, if the state still has this one.
    #[serde(rename = "P")]
    Pass(u64),
    /// Grants a lease.
    #[serde(rename = "G")]
    Grant {
        /// Its id; 0 leaves the choice to the leader, and in the log to the state.
        id: u64,
        /// How long it lives without a renewal, in milliseconds.
        ttl_ms: u64,
    },
    /// Ends a lease, and removes its keys.
    #[serde(rename = "R")]
    Revoke {
        /// Its id.
        id: u64,
        /// Whether the lease may be that of another user.
        of_any_user: bool,
    },
}

/// Executes one of two branches. All comparisons see the state before it, also those of nested transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The conditions.
    pub compares: Vec<Compare>,
    /// The steps if all hold.
    pub success: Vec<Step>,
    /// The steps otherwise.
    pub failure: Vec<Step>,
}

/// A condition that holds for every key of a span. Without any key it compares zeros, and no value fits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The keys.
    pub span: Span,
    /// How what a key has relates to the operand.
    pub relation: Relation,
    /// What is compared, and with what.
    pub operand: Operand,
}

/// See [`Compare`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "they are the fields of a key")]
pub enum Operand {
    #[serde(rename = "N")]
    Version(i64),
    #[serde(rename = "C")]
    Created(i64),
    #[serde(rename = "M")]
    Modified(i64),
    #[serde(rename = "V")]
    Value(Bytes),
    #[serde(rename = "L")]
    Lease(i64),
}

/// A step of a transaction. It sees the effects of those before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Reads keys.
    #[serde(rename = "R")]
    Range(Range),
    /// Writes a key, and removes its deadline.
    #[serde(rename = "P")]
    Put(Put),
    /// Removes keys.
    #[serde(rename = "D")]
    Delete {
        /// The keys.
        span: Span,
        /// Whether the answer has them.
        returns_previous: bool,
    },
    /// A nested transaction.
    #[serde(rename = "T")]
    Txn(Txn),
}

/// See [`Step::Put`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    #[serde(deserialize_with = "shared_bytes::deserialize")]
    pub key: Key,
    /// Its value; none keeps that of the key, which must exist.
    #[serde(default, deserialize_with = "shared_bytes::deserialize_optional")]
    pub value: Option<Bytes>,
    /// Its lease, or 0 for no lease; none keeps that of the key, which must exist.
    pub lease: Option<u64>,
    /// Whether the answer has the key as it was.
    pub returns_previous: bool,
}

/// See [`Step::Range`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The keys.
    pub span: Span,
    /// The revision at which they are read; 0 for the present one. A transaction that writes has only that:
    /// the history differs between nodes.
    pub revision: u64,
    /// At most so many keys; 0 for all.
    pub limit: u64,
    /// What they are sorted by. Equal ones stay in the order of their names.
    pub sort: Sort,
    /// Whether the greatest comes first.
    pub is_descending: bool,
    /// What the answer has of them.
    pub content: Content,
    /// The least and the greatest revision of creation; 0 for no bound.
    pub created: (i64, i64),
    /// The same for the revision of the last modification.
    pub modified: (i64, i64),
}

/// See [`Range::sort`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "they are the fields of a key")]
pub enum Sort {
    #[default]
    #[serde(rename = "K")]
    Key,
    #[serde(rename = "N")]
    Version,
    #[serde(rename = "C")]
    Created,
    #[serde(rename = "M")]
    Modified,
    #[serde(rename = "V")]
    Value,
}

/// See [`Range::content`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Everything.
    #[default]
    #[serde(rename = "A")]
    All,
    /// Everything but the values.
    #[serde(rename = "K")]
    Keys,
    /// Only their number.
    #[serde(rename = "N")]
    Count,
}

impl Txn {
    /// The transaction of one step without conditions.
    #[must_use]
    pub fn of(step: Step) -> Self {
        Self { success: vec![step], ..Self::default() }
    }

    /// This transaction and all nested ones, of both branches.
    pub fn all(&self) -> impl Iterator<Item = &Self> {
        let (mut first, mut later) = (Some(self), Vec::new());
        std::iter::from_fn(move || {
            let txn = first.take().or_else(|| later.pop())?;
            for step in txn.success.iter().chain(&txn.failure) {
                if let Step::Txn(nested) = step {
                    later.push(nested);
                }
            }
            Some(txn)
        })
    }

    /// The steps of both branches, nested ones included.
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.all().flat_map(|txn| txn.success.iter().chain(&txn.failure))
    }

    /// The conditions, nested ones included.
    pub fn all_compares(&self) -> impl Iterator<Item = &Compare> {
        self.all().flat_map(|txn| &txn.compares)
    }

    /// The puts of both branches, nested ones included.
    pub fn puts(&self) -> impl Iterator<Item = &Put> {
        self.steps().filter_map(|step| if let Step::Put(put) = step { Some(put) } else { None })
    }

    /// Its levels of transactions, itself included.
    fn depth(&self) -> usize {
        let depth_of = |step: &Step| if let Step::Txn(nested) = step { nested.depth() } else { 0 };
        1 + self.success.iter().chain(&self.failure).map(depth_of).max().unwrap_or(0)
    }

    /// Whether a branch writes.
    #[must_use]
    pub fn writes(&self) -> bool {
        self.steps().any(|step| matches!(step, Step::Put(_) | Step::Delete { .. }))
    }

    /// The spans that it compares, reads or deletes.
    pub fn spans(&self) -> impl Iterator<Item = &Span> {
        let of_steps = self.steps().filter_map(|step| match step {
            Step::Range(Range { span, .. }) | Step::Delete { span, .. } => Some(span),
            Step::Put(_) | Step::Txn(_) => None,
        });
        self.all_compares().map(|compare| &compare.span).chain(of_steps)
    }
}

impl Change {
    /// The least feature level whose nodes can apply it.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            Self::Txn(txn) if txn.depth() > SHALLOW_DEPTH_MAX => FeatureLevel::DEEP_TRANSACTIONS,
            _ if self.puts_binary_key() => FeatureLevel::BINARY_KEYS,
            _ => FeatureLevel::ETCD,
        }
    }

    /// Whether it can make the state larger.
    #[must_use]
    pub fn adds_data(&self) -> bool {
        match self {
            Self::Txn(txn) => txn.puts().next().is_some(),
            Self::Grant { .. } => true,
            Self::Compact(_) | Self::Pass(_) | Self::Revoke { .. } => false,
        }
    }

    /// Whether it may put a key that is not UTF-8.
    #[must_use]
    pub fn puts_binary_key(&self) -> bool {
        matches!(self, Self::Txn(txn) if txn.puts().any(|put| is_binary(&put.key)))
    }

    /// Whether the time to apply it grows with the number of keys, rather than with its own length.
    pub(crate) fn visits_many_keys(&self) -> bool {
        match self {
            Self::Txn(txn) => txn.spans().any(|span| !span.is_one()),
            Self::Revoke { .. } => true,
            Self::Compact(_) | Self::Pass(_) | Self::Grant { .. } => false,
        }
    }

    /// An upper estimate of its encoded bytes, if each part takes `overhead` besides its keys and values.
    pub(crate) fn size_estimate_bytes(&self, overhead: usize) -> usize {
        let Self::Txn(txn) = self else { return overhead };
        let of_compare =
            |compare: &Compare| if let Operand::Value(value) = &compare.operand { value.len() } else { 0 };
        txn.all().count() * overhead
            + txn.spans().map(|span| span.key.len() + span.end.len() + 2 * overhead).sum::<usize>()
            + txn.all_compares().map(of_compare).sum::<usize>()
            + txn
                .puts()
                .map(|put| put.key.len() + put.value.as_ref().map_or(0, Bytes::len) + overhead)
                .sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn span(key: &[u8], end: &[u8]) -> Span {
        Span { key: key.to_vec().into(), end: end.to_vec().into() }
    }

    #[test]
    fn the_prefix_of_a_span_is_the_longest_that_clients_mean() {
        for (key, end, prefix) in [
            ("a/b", "", "a/b"),
            ("a/", "a0", "a/"),
            ("a/b\0", "a0", "a/"),
            ("a/b", "a/z", "a/"),
            ("a/", "a1", "a"),
            ("a/", "a0b", "a"),
            ("a/", "\0", ""),
        ] {
            assert_eq!(span(key.as_bytes(), end.as_bytes()).prefix(), prefix.as_bytes(), "{key:?} {end:?}");
        }
    }

    #[test]
    fn every_key_of_a_span_has_its_prefix() {
        let bytes = || prop::collection::vec(prop::sample::select(vec![0, 1, 2, 254, 255_u8]), 0..4);
        let mut runner = proptest::test_runner::TestRunner::deterministic();
        let holds =
            runner.run(&(bytes(), bytes(), prop::collection::vec(bytes(), 50)), |(first, end, keys)| {
                let span = span(&first, &end);
                prop_assert!(
                    keys.iter().filter(|key| span.contains(key)).all(|key| key.starts_with(span.prefix()))
                );
                Ok(())
            });
        holds.unwrap();
    }
}
