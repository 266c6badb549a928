//! The arguments of [`Op::Apply`](super::Op::Apply). With `'static` they own their text.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::OVERHEAD_BYTES;
use crate::key::Key;

/// What must not have changed after the revision from which a plan was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Guard<'a> {
    /// Any key without a lease under a prefix.
    #[serde(rename = "P")]
    Prefix {
        /// Literal text.
        #[serde(borrow)]
        prefix: Cow<'a, str>,
        /// The revision.
        revision: u64,
        /// How many such keys there were.
        count: u64,
    },
    /// Any key with history under a prefix.
    #[serde(rename = "R")]
    Recorded {
        /// Literal text.
        #[serde(borrow)]
        prefix: Cow<'a, str>,
        /// The revision.
        revision: u64,
    },
    /// The keys of the plan, which all have history.
    #[serde(rename = "K")]
    Keys {
        /// The revision.
        revision: u64,
    },
}

impl Guard<'_> {
    pub(super) fn prefix(&self) -> &str {
        match self {
            Self::Prefix { prefix, .. } | Self::Recorded { prefix, .. } => prefix,
            Self::Keys { .. } => "",
        }
    }
}

/// One change of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyWrite<'a> {
    /// The key.
    pub key: Key,
    /// Its new value; none deletes it.
    #[serde(borrow, with = "serde_bytes")]
    pub value: Option<Cow<'a, [u8]>>,
    /// Its deadline in unix milliseconds. One that has passed deletes the key.
    pub expires_at_ms: Option<u64>,
}

impl KeyWrite<'_> {
    /// The same without a copy of its text.
    #[must_use]
    pub fn borrowed(&self) -> KeyWrite<'_> {
        let Self { key, value, expires_at_ms } = self;
        KeyWrite {
            key: key.clone(),
            value: value.as_deref().map(Cow::Borrowed),
            expires_at_ms: *expires_at_ms,
        }
    }

    pub(super) fn size_estimate_bytes(&self) -> usize {
        self.key.len() + self.value.as_deref().map_or(0, <[u8]>::len) + OVERHEAD_BYTES
    }
}
