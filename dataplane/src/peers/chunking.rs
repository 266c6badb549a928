//! Splits messages into chunks: each chunk is the payload of one request or response.
//!
//! A chunk begins with one byte, 1 when another chunk of the same message follows and 0 when it is the last. The next
//! bytes of the message follow. The chunks of a message have the same id and come one after the other.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use vaylix_proto::error::WireError;
use vaylix_proto::frame::{Compression, FRAME_LEN_MAX, FrameEncoder};
use vaylix_proto::opcode::Opcode;
use vaylix_proto::request::{Metadata, Request, RequestId};
use vaylix_proto::response::Status;
use vaylix_proto::{ErrorReply, response};

use super::MESSAGE_BYTES_MAX;

/// Bytes of a message in one chunk.
const CHUNK_BYTES: usize = 1 << 20;
/// For a distant peer, chunks of this size are compressed.
const DISTANT_COMPRESSION_BYTES_MIN: usize = 256 << 10;
const DISTANT_ROUND_TRIP_MIN: Duration = Duration::from_millis(5);
/// For a nearby peer, only the full chunks of a longer message are compressed. A batch or a part of a restore is not
/// longer, and would wait more for the compression than for the link.
const NEARBY_PLAIN_BYTES_MAX: usize = 2 * CHUNK_BYTES;

/// The most that is reserved for a message because an earlier one was as long.
const RESERVED_BYTES_MAX: usize = 6 * CHUNK_BYTES;

const LAST: u8 = 0;
const MORE: u8 = 1;

const _: () = assert!(CHUNK_BYTES + 64 < FRAME_LEN_MAX as usize, "a chunk fits in a frame");

/// An encoder for the chunks of responses and of the handshake.
pub(super) fn encoder(compression: Compression) -> FrameEncoder {
    FrameEncoder::new(compression, CHUNK_BYTES, FRAME_LEN_MAX)
}

/// An encoder for the chunks of a request of `len` bytes to a peer with this round trip time.
pub(super) fn request_encoder(compression: Compression, round_trip: Duration, len: usize) -> FrameEncoder {
    if round_trip >= DISTANT_ROUND_TRIP_MIN {
        return FrameEncoder::new(compression, DISTANT_COMPRESSION_BYTES_MIN, FRAME_LEN_MAX);
    }
    encoder(if len > NEARBY_PLAIN_BYTES_MAX { compression } else { Compression::None })
}

/// Splits a message into chunks.
pub(super) fn split(mut message: Bytes) -> impl Iterator<Item = (u8, Bytes)> {
    (0..message.len().div_ceil(CHUNK_BYTES).max(1)).map(move |_| {
        let chunk = message.split_to(message.len().min(CHUNK_BYTES));
        (if message.is_empty() { LAST } else { MORE }, chunk)
    })
}

/// Appends a chunk of a request as a frame.
pub(super) fn put_request(
    encoder: &mut FrameEncoder,
    out: &mut BytesMut,
    id: RequestId,
    opcode: Opcode,
    (flag, chunk): &(u8, Bytes),
) -> Result<(), WireError> {
    encoder.encode(out, |body| {
        Request::encode_opaque(id, &Metadata::default(), opcode, &[*flag], body);
        body.put_slice(chunk);
        Ok(())
    })
}

/// Appends the frames of a response: the chunks of its message, or its error.
pub(super) fn put_answer(
    encoder: &mut FrameEncoder,
    out: &mut BytesMut,
    id: RequestId,
    answer: Result<Bytes, ErrorReply>,
) -> Result<(), WireError> {
    match answer {
        Ok(message) => split(message).try_for_each(|(flag, chunk)| {
            encoder.encode(out, |body| {
                body.put_slice(&id);
                body.put_slice(&[Status::Ok.as_u8(), flag]);
                body.put_slice(&chunk);
                Ok(())
            })
        }),
        Err(refusal) => encoder.encode(out, |body| response::encode_reply(id, &Err(refusal), body)),
    }
}

/// Joins chunks to messages again.
#[derive(Default)]
pub(super) struct Reassembler {
    partial: Option<(RequestId, BytesMut)>,
    /// The length of the last message that had several chunks. A node that catches up gets many of the same
    /// length, and a buffer that grows by doubling would copy each of them once more.
    previous_len: usize,
}

/// The chunks do not form a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChunkError {
    #[error("chunk without a valid flag")]
    Flag,
    #[error("unexpected chunk of another message")]
    Mixed,
    #[error("the message is longer than {MESSAGE_BYTES_MAX} bytes")]
    TooLong,
}

impl Reassembler {
    /// Adds the payload of a frame. Returns the message that is complete with it.
    pub(super) fn add(&mut self, id: RequestId, mut payload: Bytes) -> Result<Option<Bytes>, ChunkError> {
        let flag = *payload.first().ok_or(ChunkError::Flag)?;
        drop(payload.split_to(1));
        let mut message = match self.partial.take() {
            None if flag == LAST => return Ok(Some(payload)),
            None => BytesMut::with_capacity(self.previous_len.min(RESERVED_BYTES_MAX) + payload.len()),
            Some((partial_id, _)) if partial_id != id => return Err(ChunkError::Mixed),
            Some((_, message)) => message,
        };
        if message.len() + payload.len() > MESSAGE_BYTES_MAX {
            return Err(ChunkError::TooLong);
        }
        message.put_slice(&payload);
        match flag {
            LAST => {
                self.previous_len = message.len();
                Ok(Some(message.freeze()))
            }
            MORE => {
                self.partial = Some((id, message));
                Ok(None)
            }
            _ => Err(ChunkError::Flag),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload((flag, chunk): (u8, Bytes)) -> Bytes {
        [&[flag][..], &chunk].concat().into()
    }

    #[test]
    fn a_message_of_any_length_is_reassembled() {
        for len in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES + 7] {
            let message: Bytes = (0..len).map(|i| u8::try_from(i % 251).unwrap()).collect();
            let mut reassembler = Reassembler::default();
            let chunks: Vec<_> = split(message.clone()).collect();
            assert_eq!(chunks.len(), len.div_ceil(CHUNK_BYTES).max(1));
            let mut whole = None;
            for chunk in chunks {
                assert!(whole.is_none(), "complete before the last chunk");
                assert!(chunk.1.len() <= CHUNK_BYTES);
                whole = reassembler.add([7; 16], payload(chunk)).unwrap();
            }
            assert_eq!(whole, Some(message));
        }
    }

    #[test]
    fn a_batch_is_compressed_only_for_a_distant_peer() {
        let is_compressed = |len, round_trip| {
            let mut encoder = request_encoder(Compression::Zstd, round_trip, len);
            let mut out = BytesMut::new();
            let chunk = split(vec![0; len].into()).next().unwrap();
            put_request(&mut encoder, &mut out, [0; 16], Opcode::ReplicationAppend, &chunk).unwrap();
            out.len() < chunk.1.len()
        };
        assert!(!is_compressed(CHUNK_BYTES / 2, Duration::ZERO));
        assert!(is_compressed(CHUNK_BYTES / 2, DISTANT_ROUND_TRIP_MIN));
        assert!(!is_compressed(NEARBY_PLAIN_BYTES_MAX, Duration::ZERO));
        assert!(is_compressed(NEARBY_PLAIN_BYTES_MAX + 1, Duration::ZERO));
    }

    #[test]
    fn invalid_chunks_are_refused() {
        let mut reassembler = Reassembler::default();
        assert_eq!(reassembler.add([0; 16], Bytes::new()), Err(ChunkError::Flag));
        assert_eq!(reassembler.add([0; 16], Bytes::from_static(&[MORE, 1])), Ok(None));
        assert_eq!(reassembler.add([1; 16], Bytes::from_static(&[LAST, 1])), Err(ChunkError::Mixed));
        assert_eq!(reassembler.add([0; 16], Bytes::from_static(&[9, 1])), Err(ChunkError::Flag));
        let chunk = payload((MORE, vec![0; CHUNK_BYTES].into()));
        let mut reassembler = Reassembler::default();
        let refused =
            (0..=MESSAGE_BYTES_MAX / CHUNK_BYTES).find_map(|_| reassembler.add([0; 16], chunk.clone()).err());
        assert_eq!(refused, Some(ChunkError::TooLong));
    }
}
