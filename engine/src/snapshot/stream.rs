//! The container of a snapshot: encrypted, compressed chunks between a header and an authenticated end.
//!
//! # Format, version 1
//! | Bytes | Field |
//! |---|---|
//! | 8 | magic `VXSNAPSH` |
//! | 4 | version, 1 |
//! | 16 | id of the storage key |
//! | 32 | salt |
//! | 8 | number: counts the snapshots of a directory; 0 outside of one |
//! | 4 | 1 when the snapshot covers records, else 0 |
//! | 24 | term, leader and index of the last record it covers, else zero |
//! | 8 | time, in ms since 1970 |
//! | 4 | CRC-32 of everything above (of every version) |
//!
//! Then chunks, each:
//!
//! | Bytes | Field |
//! |---|---|
//! | 1 | kind: 1 = meta (exactly the first chunk), 2 = content, 3 = end (exactly the last one) |
//! | 4 | length of the encrypted part without its tag, at most `FRAME_BYTES_MAX` |
//! | length | encrypted: for meta and content a [zstd frame](super::frames) of at most 1 MiB of plain bytes; for the end the number of content chunks (8) and of plain content bytes (8) |
//! | 16 | tag |
//!
//! Integers are little-endian. The nonce counter is the position of the chunk, from 0, and the associated data are the
//! 5 bytes before the encrypted part; the key is bound to the header. So chunks cannot be changed, moved, dropped or
//! added, and a container without its end is not a snapshot. Snapshots are never repaired.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use uuid::Uuid;
use vaylix_proto::Code;
use vaylix_seal::{FileKey, SALT_BYTES, TAG_BYTES};

use super::frames::{self, CONTENT_BYTES_MAX, FRAME_BYTES_MAX, Frame, FrameWriter};
use crate::cursor::{Cursor, Truncated};
use crate::error::{Result, StorageError, check_version};
use crate::keyring::random;
use crate::wal::RecordId;

const MAGIC: &[u8; 8] = b"VXSNAPSH";
const VERSION: u32 = 1;
pub(super) const PURPOSE: &[u8] = b"vaylix snapshot";
pub(super) const HEADER_BYTES: usize = 108;
const CHUNK_HEAD_BYTES: usize = 5;

const META: u8 = 1;
const CONTENT: u8 = 2;
const END: u8 = 3;

/// The metadata of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The last record it covers; `None` when it covers none.
    pub last: Option<RecordId>,
    /// When it was taken, in ms since 1970.
    pub time_ms: u64,
    /// Opaque to the engine, at most 1 MiB.
    pub meta: Vec<u8>,
}

/// The properties of a complete snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Info {
    /// The last record it covers.
    pub last: Option<RecordId>,
    /// When it was taken, in ms since 1970.
    pub time_ms: u64,
    /// Its size in the file.
    pub size_bytes: u64,
    /// The size of its content, uncompressed.
    pub plain_bytes: u64,
    /// The storage key under which it is encrypted.
    pub key_id: Uuid,
}

/// The unencrypted part of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) number: u64,
    pub(super) last: Option<RecordId>,
    pub(super) time_ms: u64,
    pub(super) salt: [u8; SALT_BYTES],
    pub(super) key_id: Uuid,
}

impl Header {
    fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(self.key_id.as_bytes());
        out.extend_from_slice(&self.salt);
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&encode_last(self.last));
        out.extend_from_slice(&self.time_ms.to_le_bytes());
        out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
        out.try_into().expect("the fields make up the header")
    }

    /// Reads the header of a snapshot; no key is needed for it.
    pub(super) fn read(source: &mut impl Read) -> Result<Self> {
        let mut encoded = [0; HEADER_BYTES];
        source.read_exact(&mut encoded).map_err(|error| read_error(error, 0))?;
        Self::decode(&encoded)
    }

    fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self> {
        let refuse = |code, message: String, at| Err(StorageError::new(code, message).at(at));
        let (body, checksum) = bytes.split_last_chunk::<4>().expect("the header is longer");
        if !body.starts_with(MAGIC) {
            return refuse(Code::UnsupportedStorageFormat, "not a snapshot".into(), 0);
        }
        if crc32fast::hash(body) != u32::from_le_bytes(*checksum) {
            let message = "checksum validation failed for the snapshot header";
            return refuse(Code::ChecksumValidationFailure, message.into(), 0);
        }
        let fields = |mut cursor: Cursor<'_>| -> Result<_, Truncated> {
            let version = cursor.u32()?;
            let key_id = Uuid::from_bytes(cursor.array()?);
            let salt = cursor.array()?;
            let number = cursor.u64()?;
            let last = decode_last(&mut cursor)?;
            Ok((version, Self { number, last, time_ms: cursor.u64()?, salt, key_id }))
        };
        match fields(Cursor::new(&body[MAGIC.len()..])) {
            Ok((version, header)) => check_version("the snapshot", version, VERSION).map(|()| header),
            Err(Truncated) => {
                refuse(Code::SnapshotDeserializationFailure, "malformed snapshot header".into(), 68)
            }
        }
    }
}

/// Encodes an optional record id in 28 bytes: whether there is one, and the id.
pub(super) fn encode_last(last: Option<RecordId>) -> [u8; 28] {
    let mut out = [0; 28];
    if let Some(last) = last {
        out[0] = 1;
        out[4..].copy_from_slice(&last.encode());
    }
    out
}

pub(super) fn decode_last(cursor: &mut Cursor<'_>) -> Result<Option<RecordId>, Truncated> {
    let present = cursor.u32()?;
    let last = RecordId::decode(cursor)?;
    match present {
        0 => Ok(None),
        1 => Ok(Some(last)),
        _ => Err(Truncated),
    }
}

/// The key under which a new container is encrypted.
pub(super) struct Key<'a> {
    pub(super) id: Uuid,
    pub(super) secret: &'a [u8; 32],
    /// The kind of the container: one kind cannot stand in for another.
    pub(super) purpose: &'static [u8],
}

/// Takes the bytes of a container in order. It may exchange their buffer for another one.
pub(super) type ChunkSink<'a> = &'a mut dyn FnMut(&mut Vec<u8>) -> io::Result<()>;

/// Writes a container in bounded memory. `body` writes its content.
///
/// # Errors
/// Those of `sink` and `body`; `ENG-003` when the meta bytes exceed 1 MiB or cannot be compressed.
pub(super) fn write(
    sink: ChunkSink<'_>,
    key: &Key<'_>,
    head: &Head,
    number: u64,
    body: impl FnOnce(&mut FrameWriter<'_>) -> io::Result<()>,
) -> Result<(Header, Info)> {
    if head.meta.len() > CONTENT_BYTES_MAX {
        let message =
            format!("{} bytes of metadata, more than the maximum of {CONTENT_BYTES_MAX}", head.meta.len());
        return Err(StorageError::new(Code::SnapshotSerializationFailure, message));
    }
    let meta = frames::compress(&head.meta).map_err(compression_failed)?;

    let salt = random()?;
    let header = Header { number, last: head.last, time_ms: head.time_ms, salt, key_id: key.id };
    let encoded = header.encode();
    let key = FileKey::derive(key.secret, &salt, key.purpose, &encoded);
    let mut writer = ChunkWriter { sink, key, buffer: encoded.to_vec(), counter: 0, size_bytes: 0 };
    writer.pass_on()?;
    writer.write_chunk(META, meta.len(), |out| out.extend_from_slice(&meta))?;

    let mut plain_bytes = 0;
    let mut write_content = |frame: Frame<'_>| {
        plain_bytes += frame.content_bytes();
        writer.write_chunk(CONTENT, frame.size_bytes(), |out| frame.append_to(out))
    };
    frames::write_frames(&mut write_content, body)?;

    let end = [writer.counter - 1, plain_bytes].map(u64::to_le_bytes).concat();
    writer.write_chunk(END, end.len(), |out| out.extend_from_slice(&end))?;
    let Header { last, time_ms, key_id, .. } = header;
    Ok((header, Info { last, time_ms, size_bytes: writer.size_bytes, plain_bytes, key_id }))
}

/// Encrypts the chunks of one container.
struct ChunkWriter<'a> {
    sink: ChunkSink<'a>,
    key: FileKey,
    buffer: Vec<u8>,
    counter: u64,
    size_bytes: u64,
}

impl ChunkWriter<'_> {
    /// `append` adds the `len` bytes that are to be encrypted.
    fn write_chunk(&mut self, kind: u8, len: usize, append: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut head = [kind; CHUNK_HEAD_BYTES];
        head[1..]
            .copy_from_slice(&u32::try_from(len).expect("a chunk is about a megabyte at most").to_le_bytes());

        self.buffer.clear();
        self.buffer.reserve(CHUNK_HEAD_BYTES + len + TAG_BYTES);
        self.buffer.extend_from_slice(&head);
        append(&mut self.buffer);
        assert_eq!(self.buffer.len(), CHUNK_HEAD_BYTES + len, "a chunk has the length that its head names");

        self.key.seal(self.counter, &head, &mut self.buffer, CHUNK_HEAD_BYTES);
        self.counter += 1;
        self.pass_on()
    }

    fn pass_on(&mut self) -> io::Result<()> {
        self.size_bytes += self.buffer.len() as u64;
        (self.sink)(&mut self.buffer)
    }
}

fn compression_failed(error: io::Error) -> StorageError {
    let message = format!("snapshot serialization failed: {error}");
    StorageError::new(Code::SnapshotSerializationFailure, message).because(error)
}

/// Reads a snapshot in bounded memory: the caller reads the content through [`Read`].
///
/// Each chunk is authenticated before it is returned, but only the end of the content (a read of 0 bytes) shows that it
/// is complete: callers must not use the content before that. Errors are [`StorageError`]s wrapped in `io::Error`s.
pub struct Reader {
    source: Box<dyn Read + Send>,
    /// The length of the file.
    pub(super) len: u64,
    key: FileKey,
    pub(super) header: Header,
    meta: Vec<u8>,
    decompressor: zstd::bulk::Decompressor<'static>,
    stored: Vec<u8>,
    plain: Vec<u8>,
    /// How much of `plain` has been returned.
    taken: usize,
    counter: u64,
    plain_bytes: u64,
    /// How many bytes of the file have been read and authenticated.
    pub(super) offset: u64,
    ended: bool,
    /// The file, for errors.
    pub(super) path: PathBuf,
}

impl Reader {
    /// Reads the header and the meta bytes. `key_of` derives the key from the header and its bytes.
    pub(super) fn new(
        mut source: Box<dyn Read + Send>,
        len: u64,
        path: &Path,
        key_of: &dyn Fn(&Header, &[u8]) -> Result<FileKey>,
    ) -> Result<Self> {
        let mut encoded = [0; HEADER_BYTES];
        source.read_exact(&mut encoded).map_err(|error| read_error(error, 0))?;
        let header = Header::decode(&encoded)?;
        let mut reader = Self {
            source,
            len,
            key: key_of(&header, &encoded)?,
            header,
            meta: Vec::new(),
            decompressor: zstd::bulk::Decompressor::new().map_err(|error| damaged(error.to_string(), 0))?,
            stored: Vec::new(),
            plain: Vec::new(),
            taken: 0,
            counter: 0,
            plain_bytes: 0,
            offset: HEADER_BYTES as u64,
            ended: false,
            path: path.to_owned(),
        };
        if reader.read_chunk()? != META {
            return Err(damaged("the first chunk is not metadata".into(), HEADER_BYTES as u64));
        }
        reader.meta = reader.plain.clone();
        reader.taken = reader.plain.len();
        Ok(reader)
    }

    /// The metadata of the snapshot.
    #[must_use]
    pub fn head(&self) -> Head {
        Head { last: self.header.last, time_ms: self.header.time_ms, meta: self.meta.clone() }
    }

    /// The properties of the snapshot; `None` before its end has been read.
    #[must_use]
    pub fn info(&self) -> Option<Info> {
        let Header { last, time_ms, key_id, .. } = self.header;
        let Self { offset: size_bytes, plain_bytes, .. } = *self;
        self.ended.then_some(Info { last, time_ms, size_bytes, plain_bytes, key_id })
    }

    /// The next content, in exchange for a buffer; `None` at the end.
    pub(super) fn take_chunk(&mut self, mut buffer: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
        self.fill()?;
        self.plain.drain(..std::mem::take(&mut self.taken));
        buffer.clear();
        Ok((!self.ended).then(|| std::mem::replace(&mut self.plain, buffer)))
    }

    /// Reads until there is content that has not been returned, or to the end.
    #[inline]
    fn fill(&mut self) -> io::Result<()> {
        while self.taken == self.plain.len() && !self.ended {
            self.advance().map_err(|error| error.in_file(&self.path).or_damaged())?;
        }
        Ok(())
    }

    /// Reads and decrypts the next chunk into `plain` and returns its kind.
    fn read_chunk(&mut self) -> Result<u8> {
        let at = self.offset;
        let mut head = [0; CHUNK_HEAD_BYTES];
        self.source.read_exact(&mut head).map_err(|error| read_error(error, at))?;
        let [kind, len @ ..] = head;
        let len = u32::from_le_bytes(len) as usize;
        if len > FRAME_BYTES_MAX {
            return Err(damaged(format!("chunk too large: {len} bytes"), at));
        }
        let wanted = len + TAG_BYTES;
        self.stored.resize(wanted, 0);
        self.source.read_exact(&mut self.stored).map_err(|error| read_error(error, at))?;
        let opened = self.key.open(self.counter, &head, &mut self.stored).map_err(|_| {
            let message = "decryption failed: the snapshot was modified";
            StorageError::new(Code::EncryptedStorageFailure, message).at(at)
        })?;
        self.counter += 1;
        self.offset += (CHUNK_HEAD_BYTES + wanted) as u64;
        self.plain.clear();
        // The capacity limits what a chunk may decompress to.
        self.plain.reserve_exact(CONTENT_BYTES_MAX);
        self.taken = 0;
        if kind == END {
            self.plain.extend_from_slice(opened);
        } else {
            self.decompressor
                .decompress_to_buffer(opened, &mut self.plain)
                .map_err(|error| damaged(format!("cannot decompress a chunk: {error}"), at))?;
        }
        Ok(kind)
    }

    /// Reads the next content into `plain`, or the end.
    fn advance(&mut self) -> Result<()> {
        let at = self.offset;
        match self.read_chunk()? {
            CONTENT => {
                self.plain_bytes += self.plain.len() as u64;
                Ok(())
            }
            END => {
                let mut cursor = Cursor::new(&self.plain);
                // The counter includes the chunks with the meta bytes and the end.
                let agrees = cursor.u64() == Ok(self.counter - 2) && cursor.u64() == Ok(self.plain_bytes);
                if !agrees {
                    return Err(damaged("the end marker does not match the content".into(), at));
                }
                if self.source.by_ref().take(1).read_to_end(&mut self.stored)? > 0 {
                    return Err(damaged("trailing bytes".into(), self.offset));
                }
                self.plain.clear();
                self.ended = true;
                Ok(())
            }
            kind => Err(damaged(format!("unexpected chunk type {kind}"), at)),
        }
    }
}

impl Read for Reader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.fill()?;
        let len = out.len().min(self.plain.len() - self.taken);
        out[..len].copy_from_slice(&self.plain[self.taken..self.taken + len]);
        self.taken += len;
        Ok(len)
    }
}

fn damaged(what: String, at: u64) -> StorageError {
    let message = format!("snapshot deserialization failed: {what}");
    StorageError::new(Code::SnapshotDeserializationFailure, message).at(at)
}

fn read_error(error: io::Error, at: u64) -> StorageError {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return damaged("unexpected end of file".into(), at);
    }
    StorageError::from(error).at(at)
}
