//! Writing a backup, entry by entry.

use std::io::{self, BufWriter, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest as _, Sha256};

use super::{Entry, EntryV2, Header, SOURCE_ENGINE_VERSION, Settings, Summary, VERSION, hex};

/// The size of writes to the sink.
const BUFFER_BYTES: usize = 256 << 10;

/// Writes the `entries` of the state after the log entry `source_sequence`, and `settings`. Returns what the
/// manifest records.
///
/// # Errors
/// Those of `sink`.
pub fn write<'a>(
    entries: impl Iterator<Item = Entry<'a>>,
    settings: Option<Settings>,
    created_at_ms: u64,
    source_sequence: u64,
    revision: u64,
    sink: &mut impl Write,
) -> io::Result<Summary> {
    let header = Header {
        version: VERSION,
        created_at_ms,
        source_engine_version: SOURCE_ENGINE_VERSION,
        source_sequence,
        source_revision: crate::source_revision(revision, created_at_ms),
    };
    let sink = HashingWriter { sink, hash: Sha256::new(), byte_len: 0 };
    let mut sink = BufWriter::with_capacity(BUFFER_BYTES, sink);
    let (access, prefixes, quotas) = match settings {
        Some(Settings { access, prefixes, quotas }) => (access, Some(prefixes), quotas),
        None => (None, None, Vec::new()),
    };
    sink.write_all(b"{")?;
    if let Some(access) = &access {
        sink.write_all(b"\"access\":")?;
        serde_json::to_writer(&mut sink, access)?;
        sink.write_all(b",")?;
    }
    if let Some(prefixes) = &prefixes {
        sink.write_all(b"\"prefixes\":")?;
        serde_json::to_writer(&mut sink, prefixes)?;
        sink.write_all(b",")?;
    }
    if !quotas.is_empty() {
        sink.write_all(b"\"quotas\":")?;
        serde_json::to_writer(&mut sink, &quotas)?;
        sink.write_all(b",")?;
    }
    // The members of the header, without its braces.
    let head = serde_json::to_vec(&header)?;
    sink.write_all(&head[1..head.len() - 1])?;
    sink.write_all(b",\"entries\":[")?;
    let mut entry_count = 0;
    let mut value_base64 = String::new();
    for Entry { key, value, expires_at_ms, version } in entries {
        if entry_count > 0 {
            sink.write_all(b",")?;
        }
        value_base64.clear();
        STANDARD.encode_string(value, &mut value_base64);
        let text = str::from_utf8(&key).ok();
        let key_base64 = text.is_none().then(|| STANDARD.encode(&key));
        let entry = EntryV2 {
            key: text.map(Into::into),
            key_base64,
            value_base64: value_base64.as_str().into(),
            expires_at_ms,
            version,
        };
        serde_json::to_writer(&mut sink, &entry)?;
        entry_count += 1;
    }
    sink.write_all(b"]}")?;
    let sink = sink.into_inner().map_err(io::IntoInnerError::into_error)?;
    let sha256 = hex(&sink.hash.finalize());
    Ok(Summary {
        header,
        entry_count,
        byte_len: sink.byte_len,
        sha256,
        access,
        prefixes,
        quotas,
        etcd_leases: None,
    })
}

/// A sink that counts and hashes the bytes written to it.
struct HashingWriter<'a, W> {
    sink: &'a mut W,
    hash: Sha256,
    byte_len: u64,
}

impl<W: Write> Write for HashingWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.sink.write(bytes)?;
        self.hash.update(&bytes[..written]);
        self.byte_len += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}
