//! Managed prefixes: the rules for the keys that begin with a text.
//!
//! Each is the system record `prefix/<prefix>`: one byte of format version, then [`PrefixRules`] as a
//! MessagePack map. So a change of the rules has all writes in flight authorized again, and none slips past a
//! new rule. They need feature level 4.

use std::sync::{Arc, OnceLock};

use bytestring::ByteString;
use serde::{Deserialize, Serialize};
use vaylix_rules::pattern_set::PatternSet;

use crate::feature_level::FeatureLevel;
use crate::glob::{Pattern, matched_text};
use crate::key::text_start;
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
    /// Those of the patterns that ignore case, and that also match the names inside a value of JSON. They need
    /// [`FeatureLevel::CASELESS_SECRETS`], so the record has the field only if there are any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub caseless_secrets: Vec<String>,
    /// None if the keys are no feature flags.
    pub flags: Option<FlagSet>,
    /// Whether reads and writes are audited, also under longer prefixes. It needs
    /// [`FeatureLevel::AUDITED_PREFIXES`], so the record has it only if it is set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub audit: bool,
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

    /// Adds patterns of secrets. One that ignores case already goes on doing so.
    pub fn add_secrets(&mut self, patterns: &[String], ignores_case: bool) {
        let add = |present: &mut Vec<String>| {
            present.extend_from_slice(patterns);
            present.sort_unstable();
            present.dedup();
        };
        add(&mut self.secrets);
        if ignores_case {
            add(&mut self.caseless_secrets);
        }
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
    /// Prepared at the first match, so that the thread that applies the log does not pay for it.
    secrets: OnceLock<Secrets>,
    /// The place of the longest other prefix with which this one begins.
    enclosing: Option<usize>,
}

/// The secret patterns of a prefix, prepared for matching.
#[derive(Debug)]
struct Secrets {
    /// [`PrefixRules::secrets`].
    exact: PatternSet,
    /// [`PrefixRules::caseless_secrets`] in lower case.
    lowered: PatternSet,
}

/// All managed prefixes, in order. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct ManagedPrefixes(Arc<[ManagedPrefix]>);

impl ManagedPrefixes {
    /// One prefix with these rules.
    #[must_use]
    pub fn only(prefix: &str, rules: &PrefixRules) -> Self {
        Self::of(&SystemRecords::unit(format!("{RECORD_PREFIX}{prefix}").into(), rules.encode().into()))
    }

    pub(crate) fn of(records: &SystemRecords) -> Self {
        let mut all: Vec<ManagedPrefix> = Vec::new();
        for (name, record) in records.range(ByteString::from_static(RECORD_PREFIX)..) {
            let Some(prefix) = name.strip_prefix(RECORD_PREFIX) else { break };
            let rules = PrefixRules::decode(record).unwrap_or_else(PrefixRules::strictest);
            let enclosing = all.iter().rposition(|earlier| prefix.starts_with(&*earlier.prefix));
            all.push(ManagedPrefix { prefix: prefix.into(), rules, secrets: OnceLock::new(), enclosing });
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
    pub fn covering(&self, key: &[u8]) -> impl Iterator<Item = &ManagedPrefix> {
        let key = text_start(key);
        // Each prefix of the key encloses the last prefix that sorts before the key, or is that one.
        let last = self.0.partition_point(|managed| *managed.prefix <= *key).checked_sub(1);
        let places = std::iter::successors(last, |place| self.0[*place].enclosing);
        places.map(|place| &self.0[place]).filter(move |managed| key.starts_with(&*managed.prefix))
    }

    /// The one that decides about the history of a key, and whether it is a flag.
    #[must_use]
    pub fn deciding(&self, key: impl AsRef<[u8]>) -> Option<&ManagedPrefix> {
        let key = key.as_ref();
        // Every write asks, and most keys differ from a prefix in their first bytes. So loops over the bytes
        // cost less than the calls of `memcmp` that `<=` and `starts_with` make.
        let is_before = |managed: &ManagedPrefix| managed.prefix.bytes().le(key.iter().copied());
        let is_under = |prefix: &str| prefix.bytes().eq(key.iter().copied().take(prefix.len()));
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
    pub fn records(&self, key: impl AsRef<[u8]>) -> bool {
        self.deciding(key).is_some_and(|managed| managed.rules.history.is_some())
    }

    /// Whether the changes of some keys with this prefix are recorded.
    #[must_use]
    pub fn records_under(&self, prefix: &str) -> bool {
        self.deciding_under(prefix).any(|managed| managed.rules.history.is_some())
    }

    /// Whether every value of a key is masked.
    #[must_use]
    pub fn is_secret(&self, key: impl AsRef<[u8]>) -> bool {
        self.covering(key.as_ref()).any(|managed| managed.masks_key(key.as_ref()))
    }

    /// Whether this value of a key is masked: for the key, or for a name inside the value.
    #[must_use]
    pub fn masks(&self, key: impl AsRef<[u8]>, value: &[u8]) -> bool {
        let key = key.as_ref();
        self.covering(key).any(|managed| managed.masks_key(key) || managed.masks_name_in(value))
    }
}

impl ManagedPrefix {
    fn secrets(&self) -> &Secrets {
        self.secrets.get_or_init(|| Secrets {
            exact: PatternSet::new(&self.rules.secrets),
            lowered: PatternSet::new(self.rules.caseless_secrets.iter().map(|text| lowered(text.as_bytes()))),
        })
    }

    fn masks_key(&self, key: &[u8]) -> bool {
        let secrets = self.secrets();
        if secrets.exact.matches_whole_or_rest(&matched_text(key), self.prefix.len()) {
            return true;
        }
        if secrets.lowered.is_empty() {
            return false;
        }

        // Lowering can change the length of the prefix.
        let (prefix, rest) = key.split_at(self.prefix.len());
        let mut name = lowered(prefix);
        let prefix_len = name.len();
        push_lowered(&mut name, rest);
        secrets.lowered.matches_whole_or_rest(&name, prefix_len)
    }

    fn masks_name_in(&self, value: &[u8]) -> bool {
        let patterns = &self.secrets().lowered;
        if patterns.is_empty() {
            return false;
        }

        let mut nested = String::new();
        vaylix_settings::names_in_json(value).any(|name| {
            // The separator in front is for patterns such as `*/password`.
            if name.is_ascii() && !patterns.may_match(b"/".iter().chain(name).copied()) {
                return false;
            }

            nested.clear();
            nested.push('/');
            push_lowered(&mut nested, name);
            patterns.matches_whole_or_rest(&nested, 1)
        })
    }
}

fn lowered(name: &[u8]) -> String {
    let mut text = String::new();
    push_lowered(&mut text, name);
    text
}

/// Appends a name in lower case. Each character is lowered by itself, so that a `*` beside it makes no
/// difference.
fn push_lowered(text: &mut String, name: &[u8]) {
    match str::from_utf8(name) {
        Ok(name) if name.is_ascii() => {
            let start = text.len();
            text.push_str(name);
            text[start..].make_ascii_lowercase();
        }
        _ => text.extend(String::from_utf8_lossy(name).chars().flat_map(char::to_lowercase)),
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
    use proptest::prelude::*;
    use proptest::sample::{select, subsequence};
    use vaylix_rules::secrets::usual_patterns;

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
            assert_eq!(
                all.covering(key.as_bytes()).map(|managed| &*managed.prefix).collect::<Vec<_>>(),
                expected
            );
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
    fn only_a_caseless_pattern_masks_other_cases_and_names_inside_a_value() {
        for ignores_case in [false, true] {
            let mut rules = PrefixRules::default();
            rules.add_secrets(&["*/Password".to_owned(), "schlüssel".to_owned()], ignores_case);
            let all = ManagedPrefixes::only("Shop/", &rules);
            assert!(all.masks("Shop/db/Password", b""));
            assert!(!all.masks("shop/db/Password", b"") && !all.masks("Shop/a", br#"["password"]"#));
            assert_eq!(all.is_secret("Shop/db/PASSWORD"), ignores_case);
            assert_eq!(all.is_secret("Shop/SCHLÜSSEL"), ignores_case);
            assert_eq!(all.masks("Shop/pools", br#"[{"password":"x"}]"#), ignores_case);
            // Release 0.12 refuses a record with the field.
            assert_eq!(String::from_utf8_lossy(&rules.encode()).contains("caseless"), ignores_case);
        }
    }

    /// The definition of masking, which prepares nothing.
    fn masks_by_definition(prefix: &str, rules: &PrefixRules, key: &[u8], value: &[u8]) -> bool {
        let lowered = |name: &[u8]| -> String {
            String::from_utf8_lossy(name).chars().flat_map(char::to_lowercase).collect()
        };
        let matches_exactly = |name| rules.secrets.iter().any(|text| Pattern::new(text).matches_bytes(name));
        let matches_lowered = |name: &str| {
            rules.caseless_secrets.iter().any(|text| Pattern::new(&lowered(text.as_bytes())).matches(name))
        };

        let masks_key = [key, &key[prefix.len()..]]
            .into_iter()
            .any(|name| matches_exactly(name) || matches_lowered(&lowered(name)));
        masks_key
            || vaylix_settings::names_in_json(value).any(|name| {
                let nested = format!("/{}", lowered(name));
                matches_lowered(&nested) || matches_lowered(&nested[1..])
            })
    }

    /// Beside ASCII: the Kelvin sign, which lowers to `k`; `İ`, which lowers to two characters; `Ⱥ`, which
    /// gets longer; the sigmas; and the character that stands for bytes that are not UTF-8.
    const LETTERS: [&str; 16] =
        ["a", "A", "k", "\u{212a}", "i", "İ", "\u{307}", "é", "É", "Ⱥ", "ⱥ", "Σ", "σ", "ς", "\u{fffd}", "/"];
    const WORDS: [&str; 12] =
        ["pass", "PASS", "Word", "s", "secret", "api", "key", "\u{212a}EY", "_", ".", "/", "İ"];
    const NOT_TEXT: [&[u8]; 3] = [b"\xff", b"\xc3", b"\xe2\x84"];

    fn pattern() -> impl Strategy<Value = String> {
        let part = prop_oneof![3 => select(&LETTERS[..]), 2 => Just("*"), 1 => Just("?")];
        prop::collection::vec(part, 0..5).prop_map(|parts| parts.concat())
    }

    fn name(parts: &'static [&'static str]) -> impl Strategy<Value = Vec<u8>> {
        let part = prop_oneof![
            12 => select(parts).prop_map(str::as_bytes),
            1 => select(&["?", "*"][..]).prop_map(str::as_bytes),
            1 => select(&NOT_TEXT[..]),
        ];
        prop::collection::vec(part, 0..4).prop_map(|parts| parts.concat())
    }

    /// Compares both matchers on one key, on its value alone, and on both.
    fn check_masks(prefix: &str, rules: &PrefixRules, rest: &[u8], members: &[Vec<u8>]) {
        let all = ManagedPrefixes::only(prefix, rules);
        let key = [prefix.as_bytes(), rest].concat();
        let mut value = b"{".to_vec();
        for member in members {
            value.extend([&b"\""[..], member, b"\":1,"].concat());
        }

        assert_eq!(all.is_secret(&key), masks_by_definition(prefix, rules, &key, b""));
        for key in [prefix.as_bytes(), &key] {
            assert_eq!(all.masks(key, &value), masks_by_definition(prefix, rules, key, &value));
        }
    }

    proptest! {
        #![proptest_config(crate::random::cases(4096))]

        #[test]
        fn prepared_patterns_mask_what_the_definition_masks(
            prefix in subsequence(&LETTERS[..], 1..3),
            exact in prop::collection::vec(pattern(), 0..2),
            caseless in prop::collection::vec(pattern(), 0..3),
            rest in name(&LETTERS),
            members in prop::collection::vec(name(&LETTERS), 0..3),
        ) {
            let mut rules = PrefixRules::default();
            rules.add_secrets(&exact, false);
            rules.add_secrets(&caseless, true);
            check_masks(&prefix.concat(), &rules, &rest, &members);
        }
    }

    proptest! {
        #![proptest_config(crate::random::cases(512))]

        #[test]
        fn the_usual_patterns_mask_what_the_definition_masks(
            prefix in select(&["shop/", "Shop.", "İ/Secrets"][..]),
            rest in name(&WORDS),
            members in prop::collection::vec(name(&WORDS), 0..3),
        ) {
            let mut rules = PrefixRules::default();
            rules.add_secrets(&Vec::from_iter(usual_patterns(prefix)), true);
            check_masks(prefix, &rules, &rest, &members);
        }
    }

    /// Random names rarely match a long pattern, so these are made from the pattern itself.
    fn matching_name() -> impl Strategy<Value = (String, String)> {
        let literals = (' '..='~').chain(['é']).filter(|letter| !r#"*?"\"#.contains(*letter));
        let literal = select(Vec::from_iter(literals.map(String::from)));
        let part = prop_oneof![
            6 => (literal.clone(), any::<bool>()).prop_map(|(text, is_raised)| {
                let name = if is_raised { text.to_uppercase() } else { text.clone() };
                (text, name)
            }),
            1 => literal.clone().prop_map(|name| ("?".to_owned(), name)),
            1 => prop::collection::vec(literal, 0..3).prop_map(|name| ("*".to_owned(), name.concat())),
        ];
        prop::collection::vec(part, 1..16).prop_map(|parts| parts.into_iter().unzip())
    }

    proptest! {
        #![proptest_config(crate::random::cases(256))]

        #[test]
        fn no_name_that_matches_in_another_case_is_skipped((pattern, name) in matching_name()) {
            let mut rules = PrefixRules::default();
            rules.add_secrets(&[pattern], true);
            let all = ManagedPrefixes::only("shop/", &rules);

            assert!(all.is_secret(format!("shop/{name}")));
            assert!(all.masks("shop/", format!(r#"{{"{name}":1}}"#).as_bytes()));
        }
    }

    #[test]
    fn an_unreadable_record_masks_every_value() {
        let records = SystemRecords::unit("prefix/a/".into(), bytes::Bytes::from_static(&[9, 0x80]));
        assert!(ManagedPrefixes::of(&records).is_secret("a/b"));
    }
}
