//! Logical backups of the state. [`vaylix_backup`] has their format.

#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};

use vaylix_backup::Entry;
pub use vaylix_backup::{
    Access, Checked, DumpError, ENTRY_BYTES_MAX, Header, Manifest, ManifestError, Purpose, Settings, Summary,
    access, check, identity, is_live, leases, prefixes,
};

use crate::op::RestoreEntry;
use crate::quotas::KEY_OVERHEAD_BYTES;
use crate::sequence::Sequence;
use crate::state::StateView;

/// The approximate size of the document that [`write`] makes of `view`. Takes constant time.
#[must_use]
pub fn estimated_byte_len(view: &StateView) -> u64 {
    let count = view.len() as u64;
    vaylix_backup::estimated_byte_len(count, view.key_bytes().saturating_sub(count * KEY_OVERHEAD_BYTES))
}

/// Writes the keys that are live at `created_at_ms` (unix milliseconds), and `settings`. Returns what the
/// manifest records.
///
/// # Errors
/// Those of `sink`.
pub fn write(
    view: &StateView,
    settings: Option<Settings>,
    created_at_ms: u64,
    sink: &mut impl Write,
) -> io::Result<Summary> {
    write_prefix(view, "", settings, created_at_ms, sink)
}

/// As [`write`], for the keys that begin with `prefix`.
///
/// # Errors
/// Those of `sink`.
pub fn write_prefix(
    view: &StateView,
    prefix: &str,
    settings: Option<Settings>,
    created_at_ms: u64,
    sink: &mut impl Write,
) -> io::Result<Summary> {
    let now_ms = view.now(created_at_ms);
    let below = view.under(prefix, None);
    let entries = below.filter(|entry| entry.is_live(now_ms) && entry.lease().is_none()).map(|entry| Entry {
        key: entry.key_bytes().into(),
        value: entry.value().into(),
        expires_at_ms: entry.expires_at_ms(),
        version: entry.version(),
    });
    vaylix_backup::write(
        entries,
        settings,
        created_at_ms,
        view.applied().map_or(0, Sequence::get),
        view.revision(),
        sink,
    )
}

/// As [`vaylix_backup::entries`], in the form that the log takes.
///
/// # Errors
/// [`DumpError`] when the document has changed since its check.
pub fn entries(
    source: impl Read,
    version: u64,
    mut each: impl FnMut(RestoreEntry<'static>) -> bool,
) -> Result<bool, DumpError> {
    vaylix_backup::entries(source, version, |Entry { key, value, expires_at_ms, version }| {
        each(RestoreEntry { key: key.into_owned().into(), value, expires_at_ms, version })
    })
}

/// A complete and checked logical backup in memory.
#[derive(Clone, Debug)]
pub struct Document {
    summary: Summary,
    entries: Vec<RestoreEntry<'static>>,
}

impl Document {
    /// Reads a document and checks all of it.
    ///
    /// # Errors
    /// [`DumpError`], whose code depends on what it was read for.
    pub fn parse(text: &str) -> Result<Self, DumpError> {
        let Checked { summary, .. } = check(text.as_bytes(), 0)?;
        let mut list = Vec::new();
        entries(text.as_bytes(), summary.header.version, |entry| {
            list.push(entry);
            true
        })?;
        Ok(Self { summary, entries: list })
    }

    /// The properties that its manifest must have.
    #[must_use]
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// How many entries a restore at `now_ms` would count: all that have not expired, repeated keys included.
    #[must_use]
    pub fn live_count(&self, now_ms: u64) -> u64 {
        self.entries.iter().filter(|entry| is_live(entry.expires_at_ms, now_ms)).count() as u64
    }

    /// All entries, in the order of the document.
    #[must_use]
    pub fn entries(&self) -> &[RestoreEntry<'static>] {
        &self.entries
    }

    /// The entries that have not expired at `now_ms`, in the order of the document.
    #[must_use]
    pub fn into_entries(mut self, now_ms: u64) -> Vec<RestoreEntry<'static>> {
        self.entries.retain(|entry| is_live(entry.expires_at_ms, now_ms));
        self.entries
    }
}
