//! The backup document through which an import restores its keys.
//!
//! A restore creates keys in the order of its entries, but etcd lists them by name. So the entries wait in a file, and
//! are read from it in the order of their creation. Only their positions are kept in memory.

use std::fs::File;
use std::io::{self, BufWriter, Cursor, Read, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use vaylix_backup::leases::Leases;
use vaylix_backup::{Entry, append_entry};
use vaylix_etcd_proto::mvccpb::KeyValue;

use crate::error::{Error, file_error};
use crate::render::time;

/// The entries of a backup of version 2.
pub(super) struct Document {
    /// The records of the entries. The file has no name, so no secret of etcd stays on the disk, however this program
    /// ends.
    file: BufWriter<File>,
    file_bytes: u64,
    /// The length of the entries in the document, without commas.
    json_bytes: u64,
    entries: Vec<Stored>,
}

struct Stored {
    create_revision: i64,
    /// Its position in the file.
    bytes: Range<u64>,
}

/// An entry in the file: the version (8 bytes), the deadline or `u64::MAX` (8), the length of the key (4),
/// the key and the value. JSON would take a third more.
fn to_record(entry: &Entry<'_>) -> io::Result<Vec<u8>> {
    let key_len = u32::try_from(entry.key.len()).map_err(io::Error::other)?;
    let version = entry.version.to_le_bytes();
    let deadline = entry.expires_at_ms.unwrap_or(u64::MAX).to_le_bytes();
    Ok([&version[..], &deadline, &key_len.to_le_bytes(), &entry.key, &entry.value].concat())
}

fn from_record(record: &[u8]) -> Option<Entry<'_>> {
    let (version, rest) = record.split_first_chunk()?;
    let (deadline, rest) = rest.split_first_chunk()?;
    let (key_len, rest) = rest.split_first_chunk()?;
    let (key, value) = rest.split_at_checked(u32::from_le_bytes(*key_len) as usize)?;
    let deadline = u64::from_le_bytes(*deadline);
    let expires_at_ms = if deadline == u64::MAX { None } else { Some(deadline) };
    Some(Entry { key: key.into(), value: value.into(), expires_at_ms, version: u64::from_le_bytes(*version) })
}

fn with_advice(error: &io::Error) -> io::Error {
    let message = format!(
        "cannot write a temporary file in {}: {error}; set TMPDIR to a directory with room for all keys and values",
        std::env::temp_dir().display()
    );
    io::Error::new(error.kind(), message)
}

impl Document {
    pub(super) fn new() -> Result<Self, Error> {
        let file = tempfile::tempfile().map_err(file_error(&std::env::temp_dir()))?;
        Ok(Self { file: BufWriter::new(file), file_bytes: 0, json_bytes: 0, entries: Vec::new() })
    }

    pub(super) fn add(&mut self, added: &KeyValue, expires_at_ms: Option<u64>) -> io::Result<()> {
        let entry = Entry {
            key: added.key[..].into(),
            value: added.value[..].into(),
            expires_at_ms,
            version: u64::try_from(added.version).map_err(io::Error::other)?,
        };
        let record = to_record(&entry)?;
        self.file.write_all(&record).map_err(|error| with_advice(&error))?;
        let start = self.file_bytes;
        self.file_bytes += record.len() as u64;
        self.entries.push(Stored { create_revision: added.create_revision, bytes: start..self.file_bytes });

        let mut json = Vec::new();
        append_entry(&entry, &mut json);
        self.json_bytes += json.len() as u64;
        Ok(())
    }

    /// The restore continues above `revision`, which is that of etcd.
    pub(super) fn finish(mut self, revision: i64, leases: &Leases) -> io::Result<FinishedDocument> {
        let now_ms = time::now_ms();
        let head = format!(
            r#"{{"version":2,"created_at_ms":{now_ms},"source_engine_version":3,"source_sequence":0,"entries":["#
        );

        let mut tail = b"]".to_vec();
        if let Some(revision) = vaylix_backup::source_revision(revision.unsigned_abs(), now_ms) {
            write!(tail, r#","source_revision":{revision}"#)?;
        }
        if !leases.leases.is_empty() {
            tail.extend(br#","etcd_leases":"#);
            serde_json::to_writer(&mut tail, leases)?;
        }
        tail.push(b'}');

        // Keys of one transaction stay in the order in which they were added.
        self.entries.sort_unstable_by_key(|entry| (entry.create_revision, entry.bytes.start));
        let comma_count = self.entries.len().saturating_sub(1);
        let size_bytes = (head.len() + comma_count + tail.len()) as u64 + self.json_bytes;
        let file = self.file.into_inner().map_err(|failed| with_advice(failed.error()))?;
        Ok(FinishedDocument { head, file, entries: self.entries, tail, size_bytes })
    }
}

/// A whole backup, which can be read several times.
pub(super) struct FinishedDocument {
    head: String,
    file: File,
    /// In the order of their creation.
    entries: Vec<Stored>,
    tail: Vec<u8>,
    pub(super) size_bytes: u64,
}

impl FinishedDocument {
    pub(super) fn reader(&self) -> impl Read {
        let entries = Sorted { file: &self.file, current: Cursor::default(), later: self.entries.iter() };
        self.head.as_bytes().chain(entries).chain(&self.tail[..])
    }
}

/// Reads the stored entries as JSON, in the order of their list.
struct Sorted<'a> {
    file: &'a File,
    /// The entry that is being read, with the comma after it.
    current: Cursor<Vec<u8>>,
    later: std::slice::Iter<'a, Stored>,
}

impl Sorted<'_> {
    /// Returns false after the last entry.
    fn advance(&mut self) -> io::Result<bool> {
        let Some(Stored { bytes, .. }) = self.later.next() else { return Ok(false) };
        let mut record = vec![0; usize::try_from(bytes.end - bytes.start).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut record, bytes.start)?;
        let entry = from_record(&record).ok_or_else(|| io::Error::other("the temporary file is damaged"))?;

        let mut json = Vec::new();
        append_entry(&entry, &mut json);
        if self.later.len() > 0 {
            json.push(b',');
        }
        self.current = Cursor::new(json);
        Ok(true)
    }
}

impl Read for Sorted<'_> {
    /// Fills the buffer, because each read becomes a message of the upload.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = self.current.read(buffer)?;
        while filled < buffer.len() && self.advance()? {
            filled += self.current.read(&mut buffer[filled..])?;
        }
        Ok(filled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_temporary_file_is_hardly_larger_than_the_keys_and_values_and_keeps_their_attributes() {
        let entries = [(&b"text"[..], Some(1 << 41)), (b"\xff", None)].map(|(key, expires_at_ms)| Entry {
            key: key.into(),
            value: vec![7; 3000].into(),
            expires_at_ms,
            version: 5,
        });
        let mut document = Document::new().unwrap();
        for Entry { key, value, expires_at_ms, .. } in &entries {
            let key = key.to_vec().into();
            let value = value.to_vec().into();
            let added = KeyValue { key, value, version: 5, ..KeyValue::default() };
            document.add(&added, *expires_at_ms).unwrap();
        }
        document.file.flush().unwrap();
        assert!(document.file.get_ref().metadata().unwrap().len() < 6100);

        let mut found = Vec::new();
        let collect = |entry| {
            found.push(entry);
            true
        };
        let finished = document.finish(9, &Leases::default()).unwrap();
        vaylix_backup::entries(finished.reader(), 2, collect).unwrap();
        assert_eq!(found, entries);
    }

    #[test]
    fn entries_are_in_the_order_of_their_creation() {
        for created in [&[][..], &[("a", 9), ("b", 2), ("c", 9), ("d", 5)]] {
            let mut document = Document::new().unwrap();
            for (key, create_revision) in created.iter().copied() {
                let value = vec![7; 5000].into();
                document
                    .add(&KeyValue { key: key.into(), value, create_revision, ..KeyValue::default() }, None)
                    .unwrap();
            }
            let finished = document.finish(9, &Leases::default()).unwrap();
            let mut bytes = Vec::new();
            finished.reader().read_to_end(&mut bytes).unwrap();
            assert_eq!(vaylix_backup::check(&bytes[..], 0).unwrap().summary.byte_len, finished.size_bytes);

            let mut keys = Vec::new();
            let collect = |entry: vaylix_backup::Entry<'_>| {
                keys.extend_from_slice(&entry.key);
                true
            };
            vaylix_backup::entries(&bytes[..], 2, collect).unwrap();
            assert_eq!(keys, b"bdac"[..created.len()]);
        }
    }
}
