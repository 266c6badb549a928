//! A key with everything about it.

use std::time::Duration;

use bytes::Bytes;
use vaylix_proto::NamedValue;

use crate::error::Error;
use crate::value::Value;

/// A key, its value, and what else the database knows about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub(crate) key: String,
    pub(crate) value: Value,
    pub(crate) version: u64,
    pub(crate) created: u64,
    pub(crate) revision: u64,
    pub(crate) ttl: Option<Duration>,
    pub(crate) lease: Option<u64>,
}

impl Entry {
    /// The key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Its value.
    #[must_use]
    pub fn value(&self) -> &Value {
        &self.value
    }

    /// The value alone.
    #[must_use]
    pub fn into_value(self) -> Value {
        self.value
    }

    /// How many values the key has had since it was created: 1 for the first.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The revision at which the key was last modified. Revisions rise with every change in the database and are never used
    /// again, so an equal revision means that nothing has happened to the key.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The revision at which the key was created. It tells two lives of a key apart.
    #[must_use]
    pub fn created(&self) -> u64 {
        self.created
    }

    /// The time until the key expires, if it does.
    #[must_use]
    pub fn ttl(&self) -> Option<Duration> {
        self.ttl
    }

    /// The lease with which the key ends, if it has one: see [`Lease`](crate::Lease).
    #[must_use]
    pub fn lease(&self) -> Option<u64> {
        self.lease
    }

    /// Reads the answer to `SHOW KEY`.
    pub(crate) fn from_fields(key: String, fields: &[NamedValue]) -> Result<Self, Error> {
        let field = |name: &str| fields.iter().find(|field| field.name == name).map(|field| &field.value);
        let entry = Self::from_parts(key, ["value", "version", "created", "modified", "ttl_ms"].map(field));
        Ok(Self { lease: number(field("lease")), ..entry.ok_or_else(Error::unexpected)? })
    }

    /// Reads what a server says about a key: its value, then version and revisions, then the milliseconds left.
    pub(crate) fn from_parts(key: String, parts: [Option<&Bytes>; 5]) -> Option<Self> {
        let [value, version, created, modified, ttl_ms] = parts;
        let (version, created, revision) = (number(version)?, number(created)?, number(modified)?);
        let ttl = number(ttl_ms).map(Duration::from_millis);
        Some(Self { key, value: Value::received(value?), version, created, revision, ttl, lease: None })
    }
}

/// A number that an answer has as text.
pub(crate) fn number(text: Option<&Bytes>) -> Option<u64> {
    std::str::from_utf8(text?).ok()?.parse().ok()
}
