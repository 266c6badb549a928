//! The settings of managed prefixes in a backup. It has neither their histories nor their salts.

use serde::{Deserialize, Serialize};

/// An element of the member `prefixes`. An unknown member in it is refused, because it could mask a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Prefix {
    /// Literal text.
    pub prefix: String,
    /// None if changes are not recorded.
    pub history: Option<History>,
    /// Patterns of the keys whose values are masked.
    pub secrets: Vec<String>,
    /// Those of the patterns that ignore case. Left out if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub caseless_secrets: Vec<String>,
    /// None if the keys are no feature flags.
    pub flags: Option<FlagSet>,
    /// Whether reads and writes are audited. Left out if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub audit: bool,
}

/// What the history of a prefix may keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct History {
    /// The age at which a change is dropped, in milliseconds.
    pub age_ms: u64,
    /// The memory of all changes.
    pub bytes: u64,
}

/// The keys of a prefix as feature flags.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FlagSet {
    /// By this name providers select it.
    pub name: String,
    /// How it distributes users.
    pub bucketing: Bucketing,
}

/// The hash for percentages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Bucketing {
    /// Of joined strings.
    V2,
    /// Of canonical CBOR.
    V3,
}

/// An element of the member `quotas`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quota {
    /// Literal text.
    pub prefix: String,
    /// What its keys may take.
    pub bytes: u64,
}

/// Checks that no prefix is there twice. A restore checks the limits, which are those of its server.
pub(super) fn check(prefixes: &[Prefix]) -> Result<(), String> {
    super::access::unique("prefix", prefixes.iter().map(|settings| &*settings.prefix)).map(drop)
}

/// The same for quotas.
pub(super) fn check_quotas(quotas: &[Quota]) -> Result<(), String> {
    super::access::unique("quota", quotas.iter().map(|quota| &*quota.prefix)).map(drop)
}
