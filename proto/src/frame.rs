//! Frames: the envelope of every message in both directions.
//!
//! | Offset | Size | Field | Value |
//! |---:|---:|---|---|
//! | 0 | 4 | magic | ASCII `VTP2` |
//! | 4 | 1 | version | 2 |
//! | 5 | 1 | flags | bit 0: the payload is zstd-compressed; all others 0 |
//! | 6 | 4 | length | bytes of payload as transmitted, big-endian |
//! | 10 | 4 | checksum | CRC-32 (ISO-HDLC) of the payload as transmitted, big-endian |
//! | 14 | length | payload | the body, or one or more zstd frames that contain it |
//!
//! The header is checked before the payload is read, in this order: magic, version, absolute limit, flags, negotiated
//! limit. Checksum and decompression follow. After any error the connection is unusable.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::compress::{decompress, with_compressor};
use crate::error::{Result, WireError};

/// Bytes of a frame before its payload.
pub const HEADER_LEN: usize = 14;
/// The first bytes of every frame.
pub const MAGIC: [u8; 4] = *b"VTP2";
/// The version of frames and hellos.
pub const VERSION: u8 = 2;
/// Largest payload and largest body of a frame in bytes; peers may agree on less.
pub const FRAME_LEN_MAX: u32 = 8_388_608;
/// Bodies of at least this many bytes are compressed, if that makes them smaller.
pub const COMPRESSION_THRESHOLD_BYTES: usize = 1024;

const FLAG_COMPRESSED: u8 = 1;

/// How a sender may compress its payloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// Bodies are sent uncompressed.
    #[default]
    None,
    /// Bodies may be sent as zstd frames.
    Zstd,
}

/// A header that passed all checks that need only the header.
struct Header {
    compressed: bool,
    payload_len: usize,
    checksum: u32,
}

impl Header {
    /// Reads the header that `input` starts with; `None` when it is not complete.
    fn parse(input: &[u8], max_frame_len: u32) -> Result<Option<Self>> {
        let Some((header, _)) = input.split_first_chunk::<HEADER_LEN>() else { return Ok(None) };
        let [m0, m1, m2, m3, version, flags, l0, l1, l2, l3, c0, c1, c2, c3] = *header;
        if [m0, m1, m2, m3] != MAGIC {
            return Err(WireError::InvalidFrame);
        }
        if version != VERSION {
            return Err(WireError::VersionMismatch { found: version });
        }
        let length = u32::from_be_bytes([l0, l1, l2, l3]);
        check_size(size(length), FRAME_LEN_MAX)?;
        if flags & !FLAG_COMPRESSED != 0 {
            return Err(WireError::UnsupportedFrameFlags(flags));
        }
        check_size(size(length), max_frame_len)?;
        Ok(Some(Self {
            compressed: flags == FLAG_COMPRESSED,
            payload_len: size(length),
            checksum: u32::from_be_bytes([c0, c1, c2, c3]),
        }))
    }

    fn check(&self, payload: &[u8]) -> Result<()> {
        let found = crc32fast::hash(payload);
        if found == self.checksum {
            Ok(())
        } else {
            Err(WireError::ChecksumMismatch { expected: self.checksum, found })
        }
    }
}

/// Takes the body of a complete, uncompressed frame off `input`, without verifying its checksum.
pub(crate) fn split_unverified<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let header = Header::parse(input, FRAME_LEN_MAX).ok()?.filter(|header| !header.compressed)?;
    input.split_off(..HEADER_LEN.saturating_add(header.payload_len))?.get(HEADER_LEN..)
}

fn size(length: u32) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX)
}

fn check_size(bytes: usize, max: u32) -> Result<()> {
    if bytes > size(max) { Err(WireError::FrameTooLarge { size: bytes, max: size(max) }) } else { Ok(()) }
}

/// Encodes bodies as frames.
pub struct FrameEncoder {
    compression: Compression,
    threshold_bytes: usize,
    max_frame_len: u32,
}

impl FrameEncoder {
    /// An encoder that tries to compress bodies of at least `threshold_bytes` bytes when `compression` allows it, and
    /// rejects bodies above `max_frame_len` bytes.
    #[must_use]
    pub fn new(compression: Compression, threshold_bytes: usize, max_frame_len: u32) -> Self {
        Self { compression, threshold_bytes, max_frame_len: max_frame_len.min(FRAME_LEN_MAX) }
    }

    /// Appends one frame to `out`. `body` appends the body to the buffer it is given and must not change its existing
    /// content.
    ///
    /// # Errors
    /// Those of `body`, or [`WireError::FrameTooLarge`] when the body is above the limit. `out` is then unchanged.
    pub fn encode(
        &mut self,
        out: &mut BytesMut,
        body: impl FnOnce(&mut BytesMut) -> Result<()>,
    ) -> Result<()> {
        let start = out.len();
        out.extend_from_slice(&[0; HEADER_LEN]);
        body(out).and_then(|()| self.finish(out, start)).inspect_err(|_| out.truncate(start))
    }

    /// Compresses the body of the frame that begins at `start`, and fills in its header.
    fn finish(&self, out: &mut BytesMut, start: usize) -> Result<()> {
        let body_start = start.saturating_add(HEADER_LEN);
        let plain_len = out.len().saturating_sub(body_start);
        check_size(plain_len, self.max_frame_len)?;

        let mut flags = 0;
        if self.compression == Compression::Zstd && plain_len >= self.threshold_bytes {
            with_compressor(|compressor| {
                if let Some(compressed) = compressor.compress(out.get(body_start..).unwrap_or_default()) {
                    out.truncate(body_start);
                    out.put_slice(compressed);
                    flags = FLAG_COMPRESSED;
                }
            });
        }

        let frame = out.get_mut(start..).unwrap_or_default();
        if let Some((header, payload)) = frame.split_first_chunk_mut::<HEADER_LEN>() {
            let length = u32::try_from(payload.len()).map_err(|_| WireError::CorruptedPayload)?;
            let mut header = header.as_mut_slice();
            header.put_slice(&MAGIC);
            header.put_u8(VERSION);
            header.put_u8(flags);
            header.put_u32(length);
            header.put_u32(crc32fast::hash(payload));
        }
        Ok(())
    }
}

/// Decodes frames from a stream of bytes. It does no I/O and owns no buffer.
pub struct FrameDecoder {
    max_frame_len: u32,
    needed: usize,
}

impl FrameDecoder {
    /// A decoder that rejects payloads and bodies above `max_frame_len` bytes.
    #[must_use]
    pub fn new(max_frame_len: u32) -> Self {
        let max_frame_len = max_frame_len.min(FRAME_LEN_MAX);
        Self { max_frame_len, needed: HEADER_LEN }
    }

    /// Changes the limit from the next frame on, after the negotiation.
    pub fn set_max_frame_len(&mut self, max_frame_len: u32) {
        self.max_frame_len = max_frame_len.min(FRAME_LEN_MAX);
    }

    /// How many more bytes the last incomplete [`decode`](Self::decode) needed: a hint for the next read. The peer
    /// announced this number, so it must not be allocated at once.
    #[must_use]
    pub const fn needed(&self) -> usize {
        self.needed
    }

    /// Removes the next complete frame from `input` and returns its body, which shares the memory of `input` unless it
    /// was compressed. `None`: more bytes are needed, and `input` is unchanged.
    ///
    /// # Errors
    /// Any error in the frame. The stream cannot be decoded any further.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Bytes>> {
        let Some(header) = Header::parse(input, self.max_frame_len)? else {
            self.needed = HEADER_LEN.saturating_sub(input.len());
            return Ok(None);
        };
        let frame_len = HEADER_LEN.saturating_add(header.payload_len);
        let Some(payload) = input.get(HEADER_LEN..frame_len) else {
            self.needed = frame_len.saturating_sub(input.len());
            return Ok(None);
        };
        header.check(payload)?;
        self.needed = HEADER_LEN;
        if header.compressed {
            let body = decompress(payload, size(self.max_frame_len))?;
            input.advance(frame_len);
            return Ok(Some(body));
        }
        input.advance(HEADER_LEN);
        Ok(Some(input.split_to(header.payload_len).freeze()))
    }

    /// The body of the one frame that `input` consists of.
    ///
    /// # Errors
    /// [`WireError::UnexpectedEnd`] when the frame is not complete, [`WireError::InvalidFrame`] when bytes
    /// follow it, and any failure of the frame.
    pub fn decode_exact(&mut self, input: &[u8]) -> Result<Bytes> {
        let mut input = BytesMut::from(input);
        let body = self.decode(&mut input)?.ok_or(WireError::UnexpectedEnd)?;
        if input.is_empty() { Ok(body) } else { Err(WireError::InvalidFrame) }
    }
}
