//! zstd: bounded decompression, and compression that is used only where it makes a body smaller.
//!
//! Working memory belongs to the thread. It is about 200 KiB for a body of 10 KiB, which would be slow to allocate and
//! costly to keep for each of thousands of connections.

use std::cell::Cell;
use std::thread::LocalKey;

use bytes::Bytes;
use zstd::zstd_safe::{self, CCtx, CParameter, DCtx, DParameter, InBuffer, OutBuffer, ResetDirective};

use crate::error::{Result, WireError};

/// Fastest level of the format: frames are short-lived, and the network is seldom the bottleneck.
const LEVEL: i32 = 1;

/// The largest window that a peer can make us allocate: 2^23 bytes, the size of the largest frame.
const WINDOW_LOG_MAX: u32 = 23;

/// The maximum size of the output buffer before there is any output.
const OUTPUT_RESERVED_MAX: usize = 256 * 1024;

/// The expected output for a payload of unknown size, per byte of input.
const RATIO_EXPECTED: usize = 4;

/// The smallest step by which the output buffer grows.
const OUTPUT_STEP_MIN: usize = 4096;

/// Memory that a thread keeps between frames. What a large frame needed beyond it is freed.
const RETAINED_SIZE_MAX: usize = 1024 * 1024;

/// A body of this size is compressed only if a sample from its middle shrinks. zstd needs a millisecond or two to find
/// that a mebibyte of encrypted or compressed values does not.
const SAMPLED_SIZE_MIN: usize = 512 * 1024;
const SAMPLE_SIZE: usize = 32 * 1024;

thread_local! {
    static COMPRESSOR: Cell<Compressor> = Cell::default();
    static DECOMPRESSOR: Cell<Decompressor> = Cell::default();
}

/// Runs `work` with the compressor of this thread.
pub(crate) fn with_compressor<R>(work: impl FnOnce(&mut Compressor) -> R) -> R {
    lend(&COMPRESSOR, |compressor| {
        let result = work(compressor);
        compressor.shrink();
        result
    })
}

/// [`Decompressor::decompress`] with the decompressor of this thread.
pub(crate) fn decompress(payload: &[u8], limit: usize) -> Result<Bytes> {
    lend(&DECOMPRESSOR, |decompressor| decompressor.decompress(payload, limit))
}

/// A thread that is ending may have dropped its value. `work` then gets a temporary one.
fn lend<T: Default, R>(key: &'static LocalKey<Cell<T>>, work: impl FnOnce(&mut T) -> R) -> R {
    let mut value = key.try_with(Cell::take).unwrap_or_default();
    let result = work(&mut value);
    _ = key.try_with(|kept| kept.set(value));
    result
}

/// Compresses bodies one at a time, reusing its working memory.
#[derive(Default)]
pub(crate) struct Compressor {
    context: Option<CCtx<'static>>,
    output: Vec<u8>,
}

impl Compressor {
    /// The compressed form of `body`, or `None` when it is not shorter, or a sample of it is hardly shorter.
    pub(crate) fn compress(&mut self, body: &[u8]) -> Option<&[u8]> {
        if body.len() >= SAMPLED_SIZE_MIN {
            let sample = body.get(body.len() / 2..)?.get(..SAMPLE_SIZE)?;
            self.compress_into(sample, SAMPLE_SIZE - SAMPLE_SIZE / 8)?;
        }
        self.compress_into(body, body.len().checked_sub(1)?)
    }

    fn compress_into(&mut self, body: &[u8], size_max: usize) -> Option<&[u8]> {
        if self.context.is_none() {
            let mut context = CCtx::try_create()?;
            context.set_parameter(CParameter::CompressionLevel(LEVEL)).ok()?;
            self.context = Some(context);
        }
        if self.output.len() < size_max {
            self.output.resize(size_max, 0);
        }
        let output = self.output.get_mut(..size_max)?;
        // zstd fails when the buffer is too small, which means that the result would not be shorter.
        let size = self.context.as_mut()?.compress2(output, body).ok()?;
        self.output.get(..size)
    }

    /// Frees the memory that a large body needed.
    fn shrink(&mut self) {
        if self.output.len() > RETAINED_SIZE_MAX {
            self.output = Vec::new();
        }
        self.context.take_if(|context| context.sizeof() > RETAINED_SIZE_MAX);
    }
}

/// Decompresses payloads one at a time, reusing its working memory.
#[derive(Default)]
struct Decompressor {
    context: Option<DCtx<'static>>,
}

impl Decompressor {
    /// The content of `payload`, which is one or more whole zstd frames and nothing else. At most `limit` + 1 bytes are
    /// ever produced, and memory grows with the bytes produced, not with the announced size.
    fn decompress(&mut self, payload: &[u8], limit: usize) -> Result<Bytes> {
        if payload.is_empty() {
            return Err(WireError::CompressionFailure);
        }
        let mut context = match self.context.take() {
            Some(context) => context,
            None => new_context().ok_or(WireError::CompressionFailure)?,
        };
        let mut output = Vec::new();
        let mut rest = payload;
        while !rest.is_empty() {
            let consumed = append_frame(&mut context, rest, &mut output, limit)?;
            rest = rest.get(consumed..).unwrap_or_default();
        }
        if context.sizeof() <= RETAINED_SIZE_MAX {
            self.context = Some(context);
        }
        Ok(output.into())
    }
}

fn new_context() -> Option<DCtx<'static>> {
    let mut context = DCtx::try_create()?;
    context.set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX)).ok()?;
    Some(context)
}

/// Appends the content of the zstd frame that `input` starts with; returns how many bytes that frame has.
fn append_frame(
    context: &mut DCtx<'static>,
    input: &[u8],
    output: &mut Vec<u8>,
    limit: usize,
) -> Result<usize> {
    let failed = |_| WireError::CompressionFailure;
    let too_large = |size: u64| WireError::DecompressedTooLarge { size, max: limit };
    let remaining = limit.saturating_sub(output.len());
    let announced = zstd_safe::get_frame_content_size(input).map_err(|_| WireError::CompressionFailure)?;
    let expected = match announced.map(usize::try_from) {
        None => input.len().saturating_mul(RATIO_EXPECTED).min(remaining),
        Some(Ok(size)) if size <= remaining => size,
        Some(_) => return Err(too_large(announced.unwrap_or(0).saturating_add(as_u64(output.len())))),
    };
    output.reserve_exact(expected.min(OUTPUT_RESERVED_MAX));

    context.reset(ResetDirective::SessionOnly).map_err(failed)?;
    let mut source = InBuffer::around(input);
    loop {
        let filled = output.len();
        let mut target = OutBuffer::around_pos(output, filled);
        let pending = context.decompress_stream(&mut target, &mut source).map_err(failed)?;
        if output.len() > limit {
            return Err(too_large(as_u64(output.len())));
        }
        if pending == 0 {
            return Ok(source.pos());
        }
        if output.len() < output.capacity() {
            // The output buffer was not full, so the input has ended inside the frame.
            return Err(WireError::CompressionFailure);
        }
        let until_too_large = limit.saturating_sub(output.len()).saturating_add(1);
        output.reserve_exact(output.len().max(OUTPUT_STEP_MIN).min(until_too_large));
    }
}

fn as_u64(size: usize) -> u64 {
    u64::try_from(size).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut as _, BytesMut};

    use super::*;
    use crate::frame::{Compression, FRAME_LEN_MAX, FrameDecoder, FrameEncoder, HEADER_LEN};

    #[test]
    fn connections_share_the_working_memory_of_their_thread_but_no_state() {
        for (byte, len) in [(1, 20_000), (2, 2_000), (3, 5_000)] {
            let body = vec![byte; len];
            let mut frame = BytesMut::new();
            let mut encoder = FrameEncoder::new(Compression::Zstd, 0, FRAME_LEN_MAX);
            let put = |out: &mut BytesMut| {
                out.put_slice(&body);
                Ok(())
            };
            encoder.encode(&mut frame, put).unwrap();
            assert!(with_compressor(|compressor| compressor.context.is_some()));

            let (_, truncated) = frame.get(HEADER_LEN..).unwrap().split_last().unwrap();
            assert!(decompress(truncated, len).is_err());
            assert_eq!(FrameDecoder::new(FRAME_LEN_MAX).decode_exact(&frame).unwrap(), body);
            assert!(lend(&DECOMPRESSOR, |decompressor| decompressor.context.is_some()));
        }
    }

    #[test]
    fn a_large_body_is_compressed_only_if_its_middle_shrinks() {
        let mut state = 1_u64;
        let mut noise = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            state.to_be_bytes()[0]
        };
        let mut compressor = Compressor::default();
        let mut body = vec![0; SAMPLED_SIZE_MIN];
        let compressed = compressor.compress(&body).unwrap().to_vec();
        assert_eq!(Decompressor::default().decompress(&compressed, body.len()).unwrap(), body);

        body.truncate(SAMPLED_SIZE_MIN / 2);
        body.resize_with(SAMPLED_SIZE_MIN, &mut noise);
        assert!(compressor.compress(&body).is_none());
        body.pop();
        assert!(compressor.compress(&body).is_some(), "a smaller body is not sampled");
    }
}
