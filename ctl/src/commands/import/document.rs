//! The backup document through which an import restores its keys.
//!
//! A restore creates keys in the order of its entries, but etcd lists them by name. So the entries wait in a file, and
//! are read from it in the order of their creation. Only their positions are kept in memory.

use std::fs::File;
use std::io::{self, BufWriter, Cursor, Read, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use vaylix_backup::leases::Leases;
use vaylix_etcd_proto::mvccpb::KeyValue;

use crate::error::{Error, file_error};
use crate::render::time;

/// The entries of a backup of version 2.
pub(super) struct Document {
    /// Each entry follows a comma. The file has no name, so no secret of etcd stays on the disk, however this program ends.
    file: BufWriter<File>,
    file_bytes: u64,
    entries: Vec<Stored>,
}

struct Stored {
    create_revision: i64,
    /// Its position in the file.
    bytes: Range<u64>,
}

impl Document {
    pub(super) fn new() -> Result<Self, Error> {
        let file = tempfile::tempfile().map_err(file_error(&std::env::temp_dir()))?;
        Ok(Self { file: BufWriter::new(file), file_bytes: 0, entries: Vec::new() })
    }

    pub(super) fn add(&mut self, entry: &KeyValue, expires_at_ms: Option<u64>) -> io::Result<()> {
        let (member, key) = match str::from_utf8(&entry.key) {
            Ok(text) => ("key", text.to_owned()),
            Err(_) => ("key_base64", STANDARD.encode(&entry.key)),
        };
        let mut object =
            json!({ member: key, "value_base64": STANDARD.encode(&entry.value), "version": entry.version });
        if let Some(expires_at_ms) = expires_at_ms {
            object["expires_at_ms"] = expires_at_ms.into();
        }

        let text = format!(",{object}");
        self.file.write_all(text.as_bytes())?;
        let start = self.file_bytes;
        self.file_bytes += text.len() as u64;
        self.entries.push(Stored { create_revision: entry.create_revision, bytes: start..self.file_bytes });
        Ok(())
    }

    /// Returns the bytes of the whole document, and their number. The restore continues above `revision`, which is that
    /// of etcd.
    pub(super) fn finish(mut self, revision: i64, leases: &Leases) -> io::Result<(Box<dyn Read>, u64)> {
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
        // The first entry has no comma.
        let comma_bytes = u64::from(!self.entries.is_empty());
        if let Some(first) = self.entries.first_mut() {
            first.bytes.start += comma_bytes;
        }

        let total = (head.len() + tail.len()) as u64 + self.file_bytes - comma_bytes;
        let file = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
        let entries = Sorted { file, current: 0..0, later: self.entries.into_iter() };
        Ok((Box::new(Cursor::new(head).chain(entries).chain(Cursor::new(tail))), total))
    }
}

/// Reads the stored entries in the order of their list.
struct Sorted {
    file: File,
    /// What is left of the entry that is being read.
    current: Range<u64>,
    later: std::vec::IntoIter<Stored>,
}

impl Read for Sorted {
    /// Fills the buffer, because each read becomes a message of the upload.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            if self.current.is_empty() {
                let Some(next) = self.later.next() else { break };
                self.current = next.bytes;
            }
            let left = usize::try_from(self.current.end - self.current.start).unwrap_or(usize::MAX);
            let count = left.min(buffer.len() - filled);
            self.file.read_exact_at(&mut buffer[filled..][..count], self.current.start)?;
            self.current.start += count as u64;
            filled += count;
        }
        Ok(filled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let (mut content, total) = document.finish(9, &Leases::default()).unwrap();
            let mut bytes = Vec::new();
            content.read_to_end(&mut bytes).unwrap();
            assert_eq!(vaylix_backup::check(&bytes[..], 0).unwrap().summary.byte_len, total);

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
