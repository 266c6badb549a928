//! Managed prefixes: the rules for the keys that begin with a text.
//!
//! Each is the system record `prefix/<prefix>`: one byte of format version, then [`PrefixRules`] as a
//! MessagePack map. So a change of the rules has all writes in flight authorized again, and none slips past a
//! new rule. They need feature level 4.

use std::sync::Arc;

use bytestring::ByteString;
use serde::{Deserialize, Serialize};

use crate::feature_level::FeatureLevel;
use crate::glob::Pattern;
use crate::state::SystemRecords;

/// The names of the records begin with this.
pub const RECORD_PREFIX: &str = "prefix/";

const VERSION: u8 = 1;

/// The rules of one prefix. An unknown field is refused, because it could mask a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrefixRules {
    /// None if changes are not recorded.
    pub history: Option<HistoryLimits>,
    /// Patterns of the keys whose values are masked. One may match the whole key, or its part after the
    /// prefix.
    pub secrets: Vec<String>,
    /// None if the keys are no feature flags.
    pub flags: Option<FlagSet>,
    /// Random, and never shown. A hash of a secret with it tells nothing about the secret.
    pub salt: [u64; 2],
}

/// What the history of a prefix may keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryLimits {
    /// The age at which a change is dropped, in milliseconds.
    pub age_ms: u64,
    /// The memory of all changes, but for the [largest revision](Self::exempt_bytes).
    pub bytes: u64,
}

impl HistoryLimits {
    /// The bytes of its largest revision that do not count. So one change of all keys can be undone, and
    /// does not take the earlier history with it.
    #[must_use]
    pub fn exempt_bytes(self) -> u64 {
        self.bytes.saturating_mul(4).min(64 << 20)
    }

    /// A revision above this size is large.
    #[must_use]
    pub fn large_bytes(self) -> u64 {
        self.bytes / 2
    }

    /// The largest revision whose values it keeps.
    #[must_use]
    pub fn revision_bytes_max(self, level: FeatureLevel) -> u64 {
        let counted = if level >= FeatureLevel::WHOLE_HISTORY { self.large_bytes() } else { self.bytes };
        counted.saturating_add(self.exempt_bytes())
    }
}

/// The keys of a prefix as feature flags.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlagSet {
    /// By this name providers select it. No other prefix has it.
    pub name: String,
    /// How it distributes users.
    pub bucketing: Bucketing,
}

/// The two hashes that flagd's providers use for percentages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bucketing {
    /// Of joined strings.
    V2,
    /// Of canonical CBOR.
    #[default]
    V3,
}

impl PrefixRules {
    /// The content of their record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        rmp_serde::encode::write_named(&mut bytes, self).expect("a vector takes every write");
        bytes
    }

    fn decode(record: &[u8]) -> Option<Self> {
        rmp_serde::from_slice(record.strip_prefix(&[VERSION])?).ok()
    }

    /// What holds for a record that this release cannot read: no value is shown, and none is kept.
    fn strictest() -> Self {
        Self { secrets: vec![Pattern::ALL.as_str().to_owned()], ..Self::default() }
    }
}

/// A prefix with its rules.
#[derive(Debug)]
pub struct ManagedPrefix {
    /// Literal text.
    pub prefix: ByteString,
    /// Its rules.
    pub rules: PrefixRules,
    /// The place of the longest other prefix with which this one begins.
    enclosing: Option<usize>,
}

/// All managed prefixes, in order. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct ManagedPrefixes(Arc<[ManagedPrefix]>);

impl ManagedPrefixes {
    pub(crate) fn of(records: &SystemRecords) -> Self {
        let mut all: Vec<ManagedPrefix> = Vec::new();
        for (name, record) in records.range(ByteString::from_static(RECORD_PREFIX)..) {
            let Some(prefix) = name.strip_prefix(RECORD_PREFIX) else { break };
            let rules = PrefixRules::decode(record).unwrap_or_else(PrefixRules::strictest);
            let enclosing = all.iter().rposition(|earlier| prefix.starts_with(&*earlier.prefix));
            all.push(ManagedPrefix { prefix: prefix.into(), rules, enclosing });
        }
        Self(all.into())
    }

    /// All of them, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &ManagedPrefix> {
        self.0.iter()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The rules of exactly this prefix.
    #[must_use]
    pub fn get(&self, prefix: &str) -> Option<&PrefixRules> {
        self.deciding(prefix).filter(|found| found.prefix == prefix).map(|found| &found.rules)
    }

    /// Those with which a key begins, the longest first.
    pub fn covering(&self, key: &str) -> impl Iterator<Item = &ManagedPrefix> {
        // Each prefix of the key encloses the last prefix that sorts before the key, or is that one.
        let last = self.0.partition_point(|managed| *managed.prefix <= *key).checked_sub(1);
        let places = std::iter::successors(last, |place| self.0[*place].enclosing);
        places.map(|place| &self.0[place]).filter(move |managed| key.starts_with(&*managed.prefix))
    }

    /// The one that decides about the history of a key, and whether it is a flag.
    #[must_use]
    pub fn deciding(&self, key: &str) -> Option<&ManagedPrefix> {
        // Every write asks, and most keys differ from a prefix in their first bytes. So loops over the bytes
        // cost less than the calls of `memcmp` that `<=` and `starts_with` make.
        let is_before = |managed: &ManagedPrefix| managed.prefix.bytes().le(key.bytes());
        let is_under = |prefix: &str| prefix.bytes().eq(key.bytes().take(prefix.len()));
        let mut place = self.0.partition_point(is_before).checked_sub(1)?;
        while !is_under(&self.0[place].prefix) {
            place = self.0[place].enclosing?;
        }
        Some(&self.0[place])
    }

    /// Those that decide about some keys with this prefix.
    pub fn deciding_under(&self, prefix: &str) -> impl Iterator<Item = &ManagedPrefix> {
        let is_longer =
            move |managed: &&ManagedPrefix| managed.prefix.starts_with(prefix) && managed.prefix != prefix;
        self.deciding(prefix).into_iter().chain(self.0.iter().filter(is_longer))
    }

    /// Whether the changes of a key are recorded.
    #[must_use]
    pub fn records(&self, key: &str) -> bool {
        self.deciding(key).is_some_and(|managed| managed.rules.history.is_some())
    }

    /// Whether the changes of some keys with this prefix are recorded.
    #[must_use]
    pub fn records_under(&self, prefix: &str) -> bool {
        self.deciding_under(prefix).any(|managed| managed.rules.history.is_some())
    }

    /// Whether the value of a key is masked.
    #[must_use]
    pub fn is_secret(&self, key: &str) -> bool {
        self.covering(key).any(|ManagedPrefix { prefix, rules, .. }| {
            let mut patterns = rules.secrets.iter().map(|pattern| Pattern::new(pattern));
            patterns.any(|pattern| pattern.matches(key) || pattern.matches(&key[prefix.len()..]))
        })
    }
}

/// The longest text with which both begin.
#[must_use]
pub fn common_prefix<'a>(one: &'a str, other: &'a str) -> &'a str {
    let len = one.bytes().zip(other.bytes()).take_while(|(one, other)| one == other).count();
    &one[..one.floor_char_boundary(len)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixes(rules: &[(&str, &[&str])]) -> ManagedPrefixes {
        let record = |(prefix, secrets): &(&str, &[&str])| {
            let secrets = secrets.iter().map(ToString::to_string).collect();
            let content = PrefixRules { secrets, ..PrefixRules::default() }.encode();
            (ByteString::from(format!("{RECORD_PREFIX}{prefix}")), bytes::Bytes::from(content))
        };
        ManagedPrefixes::of(&rules.iter().map(record).collect())
    }

    #[test]
    fn the_longest_prefix_decides_whatever_sorts_between() {
        let all = prefixes(&[("a", &[]), ("a/b/", &[]), ("a/b/c", &[]), ("a/c", &[]), ("b*", &[])]);
        for (key, expected) in [
            ("", vec![]),
            ("a/b/d", vec!["a/b/", "a"]),
            ("a/b/c", vec!["a/b/c", "a/b/", "a"]),
            ("a/z", vec!["a"]),
            ("b", vec![]),
            ("bb", vec![]),
            ("b*c", vec!["b*"]),
        ] {
            assert_eq!(all.covering(key).map(|managed| &*managed.prefix).collect::<Vec<_>>(), expected);
            assert_eq!(all.deciding(key).map(|managed| &*managed.prefix), expected.first().copied());
        }
    }

    #[test]
    fn the_secrets_of_all_prefixes_apply_to_the_whole_key_or_its_rest() {
        let all = prefixes(&[("shop/", &["*/password", "api-key"]), ("shop/db/", &[])]);
        for key in ["shop/password", "shop/db/password", "shop/api-key"] {
            assert!(all.is_secret(key), "{key}");
        }
        for key in ["shop/db/api-key", "shop/db/host", "other/password"] {
            assert!(!all.is_secret(key), "{key}");
        }
    }

    #[test]
    fn an_unreadable_record_masks_every_value() {
        let records = SystemRecords::unit("prefix/a/".into(), bytes::Bytes::from_static(&[9, 0x80]));
        assert!(ManagedPrefixes::of(&records).is_secret("a/b"));
    }
}
