//! The answers of one connection, in the order of its requests.
//!
//! An answer that is known is encoded at once, unless earlier writes are still in progress: then it waits for them. All
//! encoded answers are collected in one buffer, so that a batch of requests is answered by one write.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use tokio::io::AsyncWrite;
use vaylix_access::{AuditedResponse, Pending, Pipeline};
use vaylix_proto::error::WireError;
use vaylix_proto::frame::{COMPRESSION_THRESHOLD_BYTES, Compression, FrameEncoder};
use vaylix_proto::response::encode_reply_at;
use vaylix_proto::watch::PushFrame;
use vaylix_proto::{ErrorReply, Text};

use super::limits::{
    ANSWER_OVERHEAD_BYTES, IN_FLIGHT_BYTES_MAX, PUSHED_BYTES_HIGH, READ_BYTES_MAX, REPLY_BYTES_HIGH,
    REPLY_BYTES_LOW, WRITES_IN_FLIGHT_MAX,
};
use super::reply_len::{PREFIX_LEN, body_len};
use super::room::{Room, Taken};

/// Replies ready to be sent, and those still to come.
pub(crate) struct Replies {
    outbox: Outbox,
    writes: Pipeline,
    /// One for each of `writes`, in their order.
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
}

/// The known answers that come after that of a write in progress.
struct Waiting {
    behind: Vec<AuditedResponse>,
    /// Memory held for the write and these answers, about.
    bytes: usize,
}

/// Encoded replies that are being sent to the client.
pub(crate) struct Outbox {
    compression: Compression,
    max_frame_len: u32,
    /// What a read that is answered next has seen at least, if the client wants revisions.
    read_revision: Option<u64>,
    encoder: FrameEncoder,
    encoded: BytesMut,
    room: Room,
    /// What `encoded` has of the room of its user, until all of it has been sent.
    taken: Taken,
    /// The socket has taken bytes that it may still hold back.
    is_unflushed: bool,
    /// Since when the socket has taken nothing although there is something to take.
    stalled_since: Option<Instant>,
}

/// Not even a short error reply fits in the frames that the client accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the negotiated frame length is too small for the response")]
pub(crate) struct FrameTooSmall;

impl Replies {
    /// An empty queue, for the negotiated compression and frame length. The replies have revisions if `read_revision` is
    /// set.
    pub(crate) fn new(
        compression: Compression,
        max_frame_len: u32,
        read_revision: Option<u64>,
        room: Room,
    ) -> Self {
        let outbox = Outbox {
            compression,
            max_frame_len,
            read_revision,
            encoder: FrameEncoder::new(compression, COMPRESSION_THRESHOLD_BYTES, max_frame_len),
            encoded: BytesMut::new(),
            room,
            taken: Taken::default(),
            is_unflushed: false,
            stalled_since: None,
        };
        Self { outbox, writes: Pipeline::default(), waiting: VecDeque::new(), waiting_bytes: 0 }
    }

    /// Answers the latest request.
    ///
    /// # Errors
    /// [`FrameTooSmall`].
    pub(crate) fn answer(&mut self, answer: AuditedResponse) -> Result<(), FrameTooSmall> {
        let Some(last) = self.waiting.back_mut() else { return self.outbox.encode(answer) };
        let bytes = ANSWER_OVERHEAD_BYTES + body_len(answer.result());
        last.behind.push(answer);
        last.bytes += bytes;
        self.waiting_bytes += bytes;
        Ok(())
    }

    /// Answers the latest request with the result of a write, which holds about `bytes` bytes until then.
    pub(crate) fn answer_later(&mut self, write: Pending, bytes: usize) {
        let bytes = ANSWER_OVERHEAD_BYTES + bytes;
        self.writes.push(write);
        self.waiting.push_back(Waiting { behind: Vec::new(), bytes });
        self.waiting_bytes += bytes;
    }

    /// The writes in progress, if there are any, and the outbox for their answers.
    pub(crate) fn parts(&mut self) -> (Option<&mut Pipeline>, &mut Outbox) {
        let writes = if self.writes.is_empty() { None } else { Some(&mut self.writes) };
        (writes, &mut self.outbox)
    }

    /// Encodes the answer of the write that was next, and the known ones after it.
    ///
    /// # Errors
    /// [`FrameTooSmall`].
    pub(crate) fn finish_write(&mut self, answer: AuditedResponse) -> Result<(), FrameTooSmall> {
        let Some(next) = self.waiting.pop_front() else { return Ok(()) };
        self.waiting_bytes -= next.bytes;
        self.outbox.encode(answer)?;
        next.behind.into_iter().try_for_each(|answer| self.outbox.encode(answer))
    }

    /// Whether writes are in progress.
    pub(crate) fn has_writes(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether all requests have been answered, and all answers sent.
    pub(crate) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.outbox.is_empty()
    }

    /// Whether requests must wait until the client has read answers or writes have ended.
    pub(crate) fn is_full(&self) -> bool {
        self.outbox.has_backlog()
            || self.waiting.len() >= WRITES_IN_FLIGHT_MAX
            || self.waiting_bytes >= IN_FLIGHT_BYTES_MAX
    }

    /// Where the answers are encoded.
    pub(crate) fn outbox(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    /// Releases memory that an idle connection does not need.
    pub(crate) fn shrink(&mut self) {
        if self.is_done() {
            let Outbox { compression, max_frame_len, read_revision, ref room, .. } = self.outbox;
            *self = Self::new(compression, max_frame_len, read_revision, room.clone());
        }
    }
}

impl Outbox {
    fn encode(&mut self, mut answer: AuditedResponse) -> Result<(), FrameTooSmall> {
        let len = body_len(answer.result());
        if answer.result().is_ok() && len > self.body_len_max() {
            answer.replace(self.too_large(len));
        }
        let id = answer.request_id();
        let revision = self.read_revision.map(|read| answer.revision().unwrap_or(read));
        let mut answer = answer.complete();
        if answer.is_err() && body_len(&answer) > self.body_len_max() {
            // The message of the error does not fit, but code and name may. Otherwise the encoder refuses the frame.
            answer = answer.map_err(|error| ErrorReply { message: Text::new(), ..error });
        }
        let revision = revision.map(|revision| if answer.is_ok() { revision } else { 0 });
        self.encoder
            .encode(&mut self.encoded, |body| encode_reply_at(id, revision, &answer, body))
            .map_err(|_| FrameTooSmall)?;
        self.take_room_for_backlog();
        Ok(())
    }

    /// With that room, a connection can answer a whole pipeline in one write.
    fn take_room_for_backlog(&mut self) {
        if self.encoded.len() >= REPLY_BYTES_LOW && self.taken.is_empty() {
            self.room.try_take(REPLY_BYTES_HIGH.max(self.encoded.len()), &mut self.taken);
        }
    }

    /// Takes room for an answer of `len` bytes, if its user has that now.
    pub(crate) fn try_take_room(&mut self, len: usize) -> bool {
        self.room.try_take(len, &mut self.taken)
    }

    /// Keeps room that the connection has waited for. Earlier answers may have been sent meanwhile.
    pub(crate) fn keep_room(&mut self, taken: Taken) {
        self.taken.add(taken);
    }

    /// Whether it holds unsent answers while its user has no room for more.
    pub(crate) fn holds_scarce_room(&self) -> bool {
        self.encoded.len() >= REPLY_BYTES_LOW && self.room.lacks(REPLY_BYTES_HIGH)
    }

    /// Encodes a frame that no request waits for.
    ///
    /// # Errors
    /// [`FrameTooSmall`].
    pub(crate) fn push(&mut self, frame: &PushFrame) -> Result<(), FrameTooSmall> {
        self.encoder.encode(&mut self.encoded, |body| frame.encode(body)).map_err(|_| FrameTooSmall)?;
        self.take_room_for_backlog();
        Ok(())
    }

    /// Whether the client has to read before it gets more such frames.
    pub(crate) fn has_pushed_enough(&self) -> bool {
        self.encoded.len() >= PUSHED_BYTES_HIGH
    }

    /// The longest body that may be sent, without the revision.
    pub(crate) fn body_len_max(&self) -> usize {
        let revision_len = self.read_revision.map_or(0, |_| size_of::<u64>());
        (self.max_frame_len as usize).saturating_sub(revision_len)
    }

    /// The longest payload of a response. Not even an empty answer fits in frames as short as the prefix.
    pub(crate) fn answer_bytes_max(&self) -> usize {
        self.body_len_max().saturating_sub(PREFIX_LEN)
    }

    /// Sets what the next reads see at least, if the client wants revisions.
    pub(crate) fn set_read_revision(&mut self, revision: impl FnOnce() -> u64) {
        self.read_revision = self.read_revision.map(|_| revision());
    }

    /// The error for a reply whose body would take `len` bytes.
    pub(crate) fn too_large(&self, len: usize) -> ErrorReply {
        WireError::FrameTooLarge { size: len, max: self.body_len_max() }.into()
    }

    /// Whether the client has to read before more requests are answered.
    pub(crate) fn has_backlog(&self) -> bool {
        self.encoded.len() >= if self.taken.is_empty() { REPLY_BYTES_LOW } else { REPLY_BYTES_HIGH }
    }

    /// Whether everything has been sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.encoded.is_empty() && !self.is_unflushed
    }

    /// For how long the client has accepted none of the data that waits for it.
    pub(crate) fn stalled_for(&self, now: Instant) -> Duration {
        self.stalled_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Sends what the socket takes; ready when everything has been sent.
    pub(crate) fn poll_send<S>(&mut self, stream: &mut S, context: &mut Context<'_>) -> Poll<io::Result<()>>
    where
        S: AsyncWrite + Unpin,
    {
        let before = self.encoded.len();
        let poll = self.poll_write(stream, context);
        if poll.is_ready() || self.encoded.len() < before {
            self.stalled_since = None;
        } else if self.stalled_since.is_none() {
            self.stalled_since = Some(Instant::now());
        }
        poll
    }

    fn poll_write<S>(&mut self, stream: &mut S, context: &mut Context<'_>) -> Poll<io::Result<()>>
    where
        S: AsyncWrite + Unpin,
    {
        while !self.encoded.is_empty() {
            let sent = ready!(Pin::new(&mut *stream).poll_write(context, &self.encoded))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.encoded.advance(sent);
            self.is_unflushed = true;
        }
        self.taken.release();
        if self.encoded.capacity() > READ_BYTES_MAX {
            self.encoded = BytesMut::new();
        }
        ready!(Pin::new(stream).poll_flush(context))?;
        self.is_unflushed = false;
        Poll::Ready(Ok(()))
    }
}
