//! The content of a snapshot as a sequence of zstd frames, which files and transfers have in common.
//!
//! A frame holds up to [`CONTENT_BYTES`] of content, and does not depend on other frames. So the receiver of a
//! transfer stores the frames as they arrive, and nothing is compressed twice. Any zstd decoder reads the
//! sequence as one stream.
//!
//! After a frame that compression has hardly shrunk, the next frames are *raw*: their zstd blocks hold the
//! content as it is. The number of raw frames doubles with each further such frame. Only the bytes decide, so
//! equal content gives equal frames, on which a resumed transfer relies.

use std::io::{self, BufRead, Read, Write};

use zstd::stream::raw::{Decoder, InBuffer, Operation as _, OutBuffer};

/// The content of one frame as written.
const CONTENT_BYTES: usize = 256 << 10;
/// The content of one frame as read.
pub(super) const CONTENT_BYTES_MAX: usize = 1 << 20;
/// The maximum size of [`CONTENT_BYTES_MAX`] bytes compressed by zstd.
pub(super) const FRAME_BYTES_MAX: usize = CONTENT_BYTES_MAX + CONTENT_BYTES_MAX / 128 + 1024;
const _: () = assert!(CONTENT_BYTES <= CONTENT_BYTES_MAX, "what is written must be readable");

/// Measured on snapshots: higher levels cost more time than they save bytes.
const ZSTD_LEVEL: i32 = 1;
/// Compression is worth its time if it saves this part (1/10) of a frame.
const SAVED_PART: usize = 10;
/// The maximum number of raw frames between two attempts to compress.
const RAW_FRAMES_MAX: u32 = 32;

/// The start of a raw frame (RFC 8878, 3.1.1): the magic number, and the descriptor of a single segment whose
/// length follows in four bytes.
const RAW_FRAME_START: [u8; 5] = [0x28, 0xB5, 0x2F, 0xFD, 0xA0];
/// The maximum content of a zstd block.
const BLOCK_BYTES_MAX: usize = 128 << 10;
const BLOCK_HEAD_BYTES: usize = 3;

/// One frame, with its content.
#[derive(Clone, Copy)]
pub struct Frame<'a> {
    content: &'a [u8],
    /// `None` for a raw frame, which has at least one byte of content.
    encoded: Option<&'a [u8]>,
}

impl Frame<'_> {
    /// The size of its content.
    #[must_use]
    pub fn content_bytes(&self) -> u64 {
        self.content.len() as u64
    }

    /// The number of bytes that [`append_to`](Self::append_to) adds.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let blocks = self.content.len().div_ceil(BLOCK_BYTES_MAX);
        let raw_bytes =
            RAW_FRAME_START.len() + size_of::<u32>() + blocks * BLOCK_HEAD_BYTES + self.content.len();
        self.encoded.map_or(raw_bytes, <[u8]>::len)
    }

    /// Appends the frame to `out`.
    pub fn append_to(&self, out: &mut Vec<u8>) {
        if let Some(encoded) = self.encoded {
            out.extend_from_slice(encoded);
            return;
        }

        let len_of = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a frame is a megabyte at most");
        out.extend_from_slice(&RAW_FRAME_START);
        out.extend_from_slice(&len_of(self.content).to_le_bytes());

        let mut blocks = self.content.chunks(BLOCK_BYTES_MAX).peekable();
        while let Some(block) = blocks.next() {
            // From the lowest bit: whether the block is the last one, two bits of 0 for a raw block, its length.
            let head = len_of(block) << 3 | u32::from(blocks.peek().is_none());
            out.extend_from_slice(&head.to_le_bytes()[..BLOCK_HEAD_BYTES]);
            out.extend_from_slice(block);
        }
    }
}

/// Compresses a small content into one frame.
pub(super) fn compress(content: &[u8]) -> io::Result<Vec<u8>> {
    zstd::bulk::compress(content, ZSTD_LEVEL)
}

/// Passes what `body` writes to `sink`, frame by frame.
///
/// # Errors
/// Those of `body` and `sink`.
pub fn write_frames(
    sink: &mut dyn FnMut(Frame<'_>) -> io::Result<()>,
    body: impl FnOnce(&mut FrameWriter<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let mut writer = FrameWriter {
        sink,
        compressor: zstd::bulk::Compressor::new(ZSTD_LEVEL)?,
        content: Vec::with_capacity(CONTENT_BYTES),
        compressed: Vec::new(),
        raw_frames: 0,
        raw_frames_left: 0,
    };
    body(&mut writer)?;
    writer.end_frame()
}

/// Splits what is written to it into frames.
pub struct FrameWriter<'a> {
    sink: &'a mut dyn FnMut(Frame<'_>) -> io::Result<()>,
    compressor: zstd::bulk::Compressor<'static>,
    /// The content of the next frame, which is never full.
    content: Vec<u8>,
    compressed: Vec<u8>,
    /// The number of raw frames that follow the last attempt to compress.
    raw_frames: u32,
    raw_frames_left: u32,
}

impl FrameWriter<'_> {
    /// Writes content whose frame exists already.
    fn copy_frame(&mut self, encoded: &[u8], content: &[u8]) -> io::Result<()> {
        if content.is_empty() || content.len() > CONTENT_BYTES_MAX || encoded.len() > FRAME_BYTES_MAX {
            return self.write_all(content);
        }
        self.end_frame()?;
        (self.sink)(Frame { content, encoded: Some(encoded) })
    }

    fn end_frame(&mut self) -> io::Result<()> {
        if self.content.is_empty() {
            return Ok(());
        }

        let encoded = if self.raw_frames_left > 0 {
            self.raw_frames_left -= 1;
            None
        } else {
            self.compress()?;
            Some(&self.compressed[..])
        };
        let passed = (self.sink)(Frame { content: &self.content, encoded });
        self.content.clear();
        passed
    }

    fn compress(&mut self) -> io::Result<()> {
        self.compressed.clear();
        self.compressed.reserve(zstd::zstd_safe::compress_bound(self.content.len()));
        self.compressor.compress_to_buffer(&self.content, &mut self.compressed)?;

        let has_gained = self.compressed.len() <= self.content.len() - self.content.len() / SAVED_PART;
        self.raw_frames = if has_gained { 0 } else { (2 * self.raw_frames).clamp(1, RAW_FRAMES_MAX) };
        self.raw_frames_left = self.raw_frames;
        Ok(())
    }

    fn write_across_frames(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some((last, rest)) = bytes.split_at_checked(CONTENT_BYTES - self.content.len()) {
            self.content.extend_from_slice(last);
            self.end_frame()?;
            bytes = rest;
        }
        self.content.extend_from_slice(bytes);
        Ok(())
    }
}

impl Write for FrameWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() >= CONTENT_BYTES - self.content.len() {
            return self.write_across_frames(bytes);
        }
        self.content.extend_from_slice(bytes);
        Ok(())
    }

    /// Does nothing: a frame ends when it is full.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the content of a zstd stream, and can copy it to a [`FrameWriter`].
///
/// A small frame that the source has in one piece is copied as it is. All other content is compressed again,
/// such as the one long frame that releases up to 0.18 send.
pub struct FrameReader<'a, 'w> {
    source: &'a mut dyn BufRead,
    copy: Option<&'a mut FrameWriter<'w>>,
    decoder: Decoder<'static>,
    is_within_frame: bool,
    content: Vec<u8>,
    /// How much of `content` has been returned.
    taken: usize,
}

impl<'a, 'w> FrameReader<'a, 'w> {
    /// A reader that writes all content to `copy` before it returns it.
    ///
    /// # Errors
    /// When zstd has no memory.
    pub fn new(source: &'a mut dyn BufRead, copy: Option<&'a mut FrameWriter<'w>>) -> io::Result<Self> {
        let content = Vec::with_capacity(CONTENT_BYTES_MAX);
        Ok(Self { source, copy, decoder: Decoder::new()?, is_within_frame: false, content, taken: 0 })
    }

    /// Decodes the next piece of the stream, which may have no content. Returns `false` at the end.
    fn advance(&mut self) -> io::Result<bool> {
        let available = self.source.fill_buf()?;
        if available.is_empty() {
            return if self.is_within_frame { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(false) };
        }

        self.content.clear();
        self.taken = 0;
        let mut input = InBuffer::around(available);
        // The decoder stops at the end of a frame, and only then expects no more bytes.
        let has_ended_frame = self.decoder.run(&mut input, &mut OutBuffer::around(&mut self.content))? == 0;
        let is_whole_frame = has_ended_frame && !self.is_within_frame;
        self.is_within_frame = !has_ended_frame;

        let used = input.pos();
        match &mut self.copy {
            Some(copy) if is_whole_frame => copy.copy_frame(&available[..used], &self.content)?,
            Some(copy) => copy.write_all(&self.content)?,
            None => {}
        }
        self.source.consume(used);
        Ok(true)
    }

    fn read_across_pieces(&mut self, mut out: &mut [u8]) -> io::Result<()> {
        while !out.is_empty() {
            match self.read(out)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                len => out = &mut out[len..],
            }
        }
        Ok(())
    }
}

impl Read for FrameReader<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.content.len() && self.advance()? {}
        let len = (&self.content[self.taken..]).read(out)?;
        self.taken += len;
        Ok(len)
    }

    #[inline]
    fn read_exact(&mut self, out: &mut [u8]) -> io::Result<()> {
        let Some(bytes) = self.content.get(self.taken..self.taken + out.len()) else {
            return self.read_across_pieces(out);
        };
        out.copy_from_slice(bytes);
        self.taken += out.len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::tests::noise;

    fn text(len: usize) -> Vec<u8> {
        (0..).flat_map(|number| format!("key {number} has a value. ").into_bytes()).take(len).collect()
    }

    fn frames_of(body: impl FnOnce(&mut FrameWriter<'_>) -> io::Result<()>) -> Vec<Vec<u8>> {
        let mut frames = Vec::new();
        let mut collect = |frame: Frame<'_>| {
            let mut bytes = Vec::new();
            frame.append_to(&mut bytes);
            assert_eq!(bytes.len(), frame.size_bytes());
            frames.push(bytes);
            Ok(())
        };
        write_frames(&mut collect, body).unwrap();
        frames
    }

    /// The frames that a receiver stores of a stream that arrives in pieces of this size.
    fn copy_of(stream: &[u8], piece_bytes: usize, expected: &[u8]) -> Vec<Vec<u8>> {
        frames_of(|copy| {
            let mut source = io::BufReader::with_capacity(piece_bytes, stream);
            let mut content = Vec::new();
            FrameReader::new(&mut source, Some(copy))?.read_to_end(&mut content)?;
            assert!(content == expected);
            Ok(())
        })
    }

    #[test]
    fn compression_pauses_while_it_gains_nothing_and_then_resumes() {
        let content = [noise(8 * CONTENT_BYTES), text(4 * CONTENT_BYTES)].concat();
        let mut kinds = String::new();
        let mut note_kind = |frame: Frame<'_>| {
            kinds.push(if frame.encoded.is_some() { 'c' } else { 'r' });
            Ok(())
        };
        write_frames(&mut note_kind, |out| out.write_all(&content)).unwrap();
        assert_eq!(kinds, "crcrrcrrrrcc");
    }

    #[test]
    fn zstd_reads_raw_frames_of_any_size_as_one_stream() {
        for len in [1, BLOCK_BYTES_MAX, BLOCK_BYTES_MAX + 1, CONTENT_BYTES] {
            let content = noise(CONTENT_BYTES + len);
            let frames = frames_of(|out| out.write_all(&content));
            assert!(frames[1].starts_with(&RAW_FRAME_START));
            assert!(zstd::decode_all(&frames.concat()[..]).unwrap() == content, "{len}");
        }
    }

    #[test]
    fn equal_content_has_equal_frames_however_it_is_written() {
        let content = [noise(600_000), text(600_000)].concat();
        let in_pieces = frames_of(|out| content.chunks(777).try_for_each(|piece| out.write_all(piece)));
        assert!(in_pieces == frames_of(|out| out.write_all(&content)));
    }

    #[test]
    fn whole_frames_are_copied_and_not_compressed_again() {
        let content = text(100_000);
        // No writer here uses this level, or ends a frame so early.
        let frames: Vec<_> =
            content.chunks(40_000).map(|piece| zstd::bulk::compress(piece, 7).unwrap()).collect();
        assert!(copy_of(&frames.concat(), 1 << 20, &content) == frames);
    }

    #[test]
    fn a_long_frame_and_frames_in_pieces_are_copied_too() {
        let content = [text(CONTENT_BYTES_MAX + 5), noise(600_000)].concat();
        let frames = frames_of(|out| out.write_all(&content));
        let long = zstd::encode_all(&content[..], ZSTD_LEVEL).unwrap();
        assert!(copy_of(&long, 1 << 20, &content) == frames);

        let copied = copy_of(&frames.concat(), 100_000, &content);
        assert!(zstd::decode_all(&copied.concat()[..]).unwrap() == content);
    }

    #[test]
    fn a_stream_that_ends_within_a_frame_is_refused() {
        let stream = frames_of(|out| out.write_all(&text(500))).concat();
        for len in 1..stream.len() {
            let read = FrameReader::new(&mut &stream[..len], None).unwrap().read_to_end(&mut Vec::new());
            assert_eq!(read.unwrap_err().kind(), io::ErrorKind::UnexpectedEof, "{len}");
        }
    }
}
