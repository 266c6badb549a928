//! Reads a backup of either version, entry by entry.
//!
//! To get its entries, a document is read twice: once to check all of it, then, with the version known, for the
//! entries. Neither pass keeps more than one entry in memory. Errors are reported in a fixed order, independent of
//! their order in the document: I/O errors, then those of the document, of its version and of its entries.

use std::borrow::Cow;
use std::fmt;
use std::io::Read;
use std::ops::Range;

use base64::Engine as _;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer as _, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::identity::Identity;
use super::leases::Leases;
use super::lookahead::Lookahead;
use super::source::Measured;
use super::{
    Access, DumpError, ENTRY_BYTES_MAX, Entry, Header, Prefix, Quota, Summary, base64, is_live, prefixes,
};

/// Deadlines that are dates of our time in seconds, and of the year 1970 in milliseconds.
const SECONDS: Range<u64> = 1_000_000_000..100_000_000_000;
/// The year 2001. No clock that showed a later date wrote a deadline of the year 1970.
const RECENT_MS: u64 = 1_000_000_000_000;

/// The result of checking a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked {
    /// The properties that its manifest must have.
    pub summary: Summary,
    /// How many entries a restore would count: all that have not expired, repeated keys included.
    pub live_count: u64,
    /// The times for which `live_count` holds, in unix milliseconds: until the next entry expires.
    pub live_count_holds_ms: Range<u64>,
    /// The length of the longest key that has not expired.
    pub key_bytes_max: usize,
    /// The length of the longest value that has not expired.
    pub value_bytes_max: usize,
}

/// Reads a document and checks all of it. `now_ms` (unix milliseconds) decides which entries are live.
///
/// # Errors
/// [`DumpError`], whose code depends on what the document was read for.
pub fn check(source: impl Read, now_ms: u64) -> Result<Checked, DumpError> {
    let mut source = Measured::new(source);
    let content = check_content(&mut source, now_ms)?;
    let (byte_len, sha256) = source.finish();
    Ok(content.measured(byte_len, sha256))
}

/// A document that has passed [`check_content`], and whose length and hash are not known yet.
#[derive(Debug)]
pub struct CheckedContent(Checked);

impl CheckedContent {
    /// Completes the check with what [`Measured`] has found in the same bytes.
    #[must_use]
    pub fn measured(self, byte_len: u64, sha256: String) -> Checked {
        Checked { summary: Summary { byte_len, sha256, ..self.0.summary }, ..self.0 }
    }
}

/// As [`check`], for a caller that computes the hash on another thread. Without SHA instructions in the CPU, the hash
/// takes as long as the rest of the check.
///
/// # Errors
/// As [`check`].
pub fn check_content(source: &mut dyn Read, now_ms: u64) -> Result<CheckedContent, DumpError> {
    let (mut v1, mut v2) = (Findings::default(), Findings::default());
    let mut entry_count = 0;
    let members = read(source, &mut |element, known| {
        entry_count += 1;
        // By the rules of both versions, while the version is unknown.
        for (version, findings) in [(1, &mut v1), (2, &mut v2)] {
            if known.is_none_or(|known| known == version) && findings.error.is_none() {
                findings.add(entry_count, entry(element, version, entry_count), now_ms);
            }
        }
        true
    })?;
    let version = members.version.ok_or_else(|| missing("version"))?;
    let count = match version {
        1 => v1,
        2 => v2,
        other => return Err(DumpError::Version(other)),
    };
    let header = Header {
        version,
        created_at_ms: members.created_at_ms.ok_or_else(|| missing("created_at_ms"))?,
        source_engine_version: members
            .source_engine_version
            .ok_or_else(|| missing("source_engine_version"))?,
        source_sequence: members.source_sequence.ok_or_else(|| missing("source_sequence"))?,
        source_revision: members.source_revision,
    };
    if !members.has_entries {
        return Err(missing("entries"));
    }
    if let Some(error) = count.error {
        return Err(error);
    }
    if let Some((position, expires_at_ms)) = count.in_seconds
        && header.created_at_ms >= RECENT_MS
    {
        return Err(DumpError::DeadlineInSeconds { position, expires_at_ms });
    }
    let summary = Summary {
        header,
        entry_count,
        byte_len: 0,
        sha256: String::new(),
        access: members
            .access
            .map(|access| Access { identity: members.identity.unwrap_or_default(), ..access }),
        prefixes: members.prefixes,
        quotas: members.quotas.unwrap_or_default(),
        etcd_leases: members.etcd_leases.map(Into::into),
    };
    let live_count_holds_ms = now_ms..count.next_deadline_ms.unwrap_or(u64::MAX);
    let Findings { live: live_count, key_bytes_max, value_bytes_max, .. } = count;
    Ok(CheckedContent(Checked { summary, live_count, live_count_holds_ms, key_bytes_max, value_bytes_max }))
}

/// Passes the entries of a checked document to `each`, in their order, expired ones included, until it returns false.
/// Returns false if `each` did. The caller verifies that the document has not changed since the check, for example with
/// [`Measured`].
///
/// # Errors
/// [`DumpError`] when the document has changed.
pub fn entries(
    mut source: impl Read,
    version: u64,
    mut each: impl FnMut(Entry<'static>) -> bool,
) -> Result<bool, DumpError> {
    let (mut position, mut continues) = (0, Ok(true));
    let result = read(&mut source, &mut |element, _| {
        position += 1;
        continues = entry(element, version, position).map(|entry| each(owned(entry)));
        matches!(continues, Ok(true))
    });
    if continues? { result.map(|_| true) } else { Ok(false) }
}

fn missing(member: &'static str) -> DumpError {
    DumpError::Document(serde_json::Error::missing_field(member))
}

/// An element of the array of entries.
pub(super) enum Element<'a> {
    Json(&'a str),
    /// Parsed while its end was searched, which saves a second scan of the value.
    V2(EntryV2<'a>),
    /// An entry of version 2 that was in the [compact](super::compact) form.
    Decoded(Entry<'a>),
}

/// Receives each entry while it is parsed, and the version of the document if that came before the entries.
/// Returning false ends the reading.
type EntrySink<'a> = &'a mut dyn FnMut(&Element<'_>, Option<u64>) -> bool;

/// Parses the whole document. Returns its other members.
///
/// A generic source would compile the parser in the caller's crate, and release builds do not optimise the tools.
fn read(source: &mut dyn Read, sink: EntrySink<'_>) -> Result<DocumentHeader, DumpError> {
    let document = Lookahead::new(source);
    let mut visitor = DocumentVisitor { sink, document: &document, among_entries: false };
    let mut parser = serde_json::Deserializer::from_reader(&document);
    let error = match parser.deserialize_map(&mut visitor).and_then(|members| parser.end().map(|()| members))
    {
        Ok(members) => return Ok(members),
        Err(error) if error.is_io() => return Err(DumpError::Io(error.into())),
        Err(error) => error,
    };
    document.drain().map_err(DumpError::Io)?;
    let kind =
        if error.is_data() && visitor.among_entries { DumpError::Entries } else { DumpError::Document };
    Err(kind(document.locate(error)))
}

/// The document without its entries.
#[derive(Default)]
struct DocumentHeader {
    version: Option<u64>,
    created_at_ms: Option<u64>,
    source_engine_version: Option<u32>,
    source_sequence: Option<u64>,
    source_revision: Option<u64>,
    has_entries: bool,
    access: Option<Access>,
    identity: Option<Identity>,
    prefixes: Option<Vec<Prefix>>,
    quotas: Option<Vec<Quota>>,
    etcd_leases: Option<Leases>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(field_identifier, rename_all = "snake_case")]
enum Member {
    Access,
    Identity,
    Prefixes,
    Quotas,
    EtcdLeases,
    Version,
    CreatedAtMs,
    SourceEngineVersion,
    SourceSequence,
    SourceRevision,
    Entries,
    #[serde(other)]
    Unknown,
}

struct DocumentVisitor<'a, 's> {
    sink: EntrySink<'a>,
    document: &'a Lookahead<'s>,
    among_entries: bool,
}

impl<'de> Visitor<'de> for &mut DocumentVisitor<'_, '_> {
    type Value = DocumentHeader;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a logical backup")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<DocumentHeader, A::Error> {
        let mut members = DocumentHeader::default();
        let mut is_first = true;
        while let Some(member) = map.next_key()? {
            match member {
                Member::Access if is_first => {
                    let access: Access = map.next_value()?;
                    access.check().map_err(A::Error::custom)?;
                    members.access = Some(access);
                }
                Member::Access => {
                    return Err(A::Error::custom("`access` must be the first member of the JSON document"));
                }
                Member::Identity if members.access.is_some() => {
                    once(&mut members.identity, "identity", &mut map)?;
                    members.identity.iter().try_for_each(Identity::check).map_err(A::Error::custom)?;
                }
                Member::Prefixes => {
                    once(&mut members.prefixes, "prefixes", &mut map)?;
                    prefixes::check(members.prefixes.as_deref().unwrap_or_default())
                        .map_err(A::Error::custom)?;
                }
                Member::Quotas => {
                    once(&mut members.quotas, "quotas", &mut map)?;
                    prefixes::check_quotas(members.quotas.as_deref().unwrap_or_default())
                        .map_err(A::Error::custom)?;
                }
                Member::EtcdLeases => {
                    once(&mut members.etcd_leases, "etcd_leases", &mut map)?;
                    members.etcd_leases.iter().try_for_each(Leases::check).map_err(A::Error::custom)?;
                }
                Member::Version => once(&mut members.version, "version", &mut map)?,
                Member::CreatedAtMs => once(&mut members.created_at_ms, "created_at_ms", &mut map)?,
                Member::SourceEngineVersion => {
                    once(&mut members.source_engine_version, "source_engine_version", &mut map)?;
                }
                Member::SourceSequence => once(&mut members.source_sequence, "source_sequence", &mut map)?,
                Member::SourceRevision => {
                    once(&mut members.source_revision, "source_revision", &mut map)?;
                    if members.source_revision > Some(crate::REVISION_MAX) {
                        return Err(A::Error::custom("source_revision is above 2^52"));
                    }
                }
                Member::Entries if members.has_entries => return Err(A::Error::duplicate_field("entries")),
                Member::Entries => {
                    members.has_entries = true;
                    self.among_entries = true;
                    let entries =
                        Entries { sink: self.sink, document: self.document, version: members.version };
                    map.next_value_seed(entries)?;
                    self.among_entries = false;
                }
                Member::Identity | Member::Unknown => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
            is_first = false;
        }
        Ok(members)
    }
}

fn once<'de, T: Deserialize<'de>, A: MapAccess<'de>>(
    slot: &mut Option<T>,
    name: &'static str,
    map: &mut A,
) -> Result<(), A::Error> {
    if slot.replace(map.next_value()?).is_some() { Err(A::Error::duplicate_field(name)) } else { Ok(()) }
}

/// The array of entries.
struct Entries<'a, 's> {
    sink: EntrySink<'a>,
    document: &'a Lookahead<'s>,
    version: Option<u64>,
}

impl<'de> DeserializeSeed<'de> for Entries<'_, '_> {
    type Value = ();

    fn deserialize<D: serde::Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Entries<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of entries")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        // The entries are read as raw JSON first: an invalid one must not hide an error in the document.
        while let Some(entry) = list.next_element::<Box<RawValue>>()? {
            if !self.document.take_entries(entry.get(), self.version, |next| (self.sink)(next, self.version))
            {
                return Err(A::Error::custom("reading stopped early"));
            }
        }
        Ok(())
    }
}

/// What checking the entries by the rules of one version has found.
#[derive(Default)]
struct Findings {
    live: u64,
    key_bytes_max: usize,
    value_bytes_max: usize,
    /// The earliest deadline of a live entry.
    next_deadline_ms: Option<u64>,
    /// The error in the first invalid entry.
    error: Option<DumpError>,
    /// Position and deadline of the first entry whose deadline seems to be in seconds.
    in_seconds: Option<(u64, u64)>,
}

impl Findings {
    fn add(&mut self, position: u64, entry: Result<Entry<'_>, DumpError>, now_ms: u64) {
        match entry {
            Ok(entry) => {
                if is_live(entry.expires_at_ms, now_ms) {
                    self.live += 1;
                    self.key_bytes_max = self.key_bytes_max.max(entry.key.len());
                    self.value_bytes_max = self.value_bytes_max.max(entry.value.len());
                    self.next_deadline_ms =
                        self.next_deadline_ms.into_iter().chain(entry.expires_at_ms).min();
                }
                let in_seconds = entry.expires_at_ms.filter(|at| SECONDS.contains(at));
                self.in_seconds = self.in_seconds.or(in_seconds.map(|at| (position, at)));
            }
            Err(error) => self.error = Some(error),
        }
    }
}

#[derive(Deserialize)]
struct EntryV1<'a> {
    #[serde(borrow)]
    key: Cow<'a, str>,
    #[serde(borrow)]
    value: Cow<'a, str>,
    expires_at_ms: Option<u64>,
}

#[derive(Clone, Deserialize)]
pub(super) struct EntryV2<'a> {
    key: Option<Cow<'a, str>>,
    key_base64: Option<String>,
    #[serde(borrow)]
    value_base64: Cow<'a, str>,
    expires_at_ms: Option<u64>,
    version: u64,
}

pub(super) fn entry<'a>(
    element: &Element<'a>,
    document_version: u64,
    position: u64,
) -> Result<Entry<'a>, DumpError> {
    let malformed = |error| DumpError::Entry { position, error };
    let entry = if let (Element::Json(json), 1) = (element, document_version) {
        let EntryV1 { key, value, expires_at_ms } = serde_json::from_str(json).map_err(malformed)?;
        Entry { key: bytes_of(key), value: bytes_of(value), expires_at_ms, version: 1 }
    } else {
        let EntryV2 { key, key_base64, value_base64, expires_at_ms, version } = match element {
            Element::Json(json) => serde_json::from_str(json).map_err(malformed)?,
            Element::V2(parsed) => parsed.clone(),
            Element::Decoded(entry) => return check_size(entry.clone(), position),
        };
        let invalid = |problem| malformed(serde_json::Error::custom(problem));
        let key = match (key, key_base64) {
            (Some(text), None) => bytes_of(text),
            (None, Some(encoded)) => {
                base64().decode(encoded).map_err(|error| DumpError::Base64 { position, error })?.into()
            }
            (None, None) => return Err(malformed(serde_json::Error::missing_field("key"))),
            (Some(_), Some(_)) => return Err(invalid("an entry has both key and key_base64")),
        };
        if expires_at_ms.is_some() && str::from_utf8(&key).is_err() {
            return Err(invalid("a key that is not UTF-8 cannot expire"));
        }
        let value = base64().decode(&*value_base64).map_err(|error| DumpError::Base64 { position, error })?;
        Entry { key, value: value.into(), expires_at_ms, version: version.max(1) }
    };
    check_size(entry, position)
}

fn bytes_of(text: Cow<'_, str>) -> Cow<'_, [u8]> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    }
}

fn check_size(entry: Entry<'_>, position: u64) -> Result<Entry<'_>, DumpError> {
    let bytes = entry.key.len() + entry.value.len();
    if bytes > ENTRY_BYTES_MAX { Err(DumpError::EntryTooLarge { position, bytes }) } else { Ok(entry) }
}

fn owned(entry: Entry<'_>) -> Entry<'static> {
    let Entry { key, value, expires_at_ms, version } = entry;
    Entry { key: key.into_owned().into(), value: value.into_owned().into(), expires_at_ms, version }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_one_key_and_a_binary_one_has_no_deadline() {
        let key_of = |members: &str| {
            let json = format!(r#"{{{members}"value_base64":"","version":1}}"#);
            entry(&Element::Json(&json), 2, 1)
                .map(|entry| entry.key.into_owned())
                .map_err(|error| error.to_string())
        };
        assert_eq!(key_of(r#""key_base64":"Yf8=","#).unwrap(), b"a\xff");
        for (members, problem) in [
            ("", "missing field `key`"),
            (r#""key":"a","key_base64":"Yf8=","#, "both"),
            (r#""key_base64":"Yf8","#, "padding"),
            (r#""key_base64":"Yf8=","expires_at_ms":1,"#, "cannot expire"),
        ] {
            assert!(key_of(members).unwrap_err().contains(problem), "{members}");
        }
    }

    #[test]
    fn key_and_value_count_for_the_size_of_an_entry() {
        let value = vec![0; ENTRY_BYTES_MAX];
        let entry = |key: &'static str| Entry {
            key: key.as_bytes().into(),
            value: (&value).into(),
            expires_at_ms: None,
            version: 1,
        };
        assert!(check_size(entry(""), 1).is_ok());
        assert!(check_size(entry("k"), 1).is_err());
    }
}
