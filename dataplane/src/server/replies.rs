//! The answers of one connection, in the order of its requests.
//!
//! An answer that is known is encoded at once, unless earlier writes are still in progress: then it waits for them. All
//! encoded answers are collected in one buffer, so that a batch of requests is answered by one write.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::AsyncWrite;
use vaylix_fairness::{HeldRoom, Need, ResponseRoom, current};
use vaylix_gateway::{AuditedResponse, Pending, Pipeline, errors};
use vaylix_proto::error::WireError;
use vaylix_proto::frame::{COMPRESSION_THRESHOLD_BYTES, Compression, FrameEncoder, HEADER_LEN};
use vaylix_proto::response::encode_reply_at;
use vaylix_proto::watch::PushFrame;
use vaylix_proto::{ErrorReply, Text};

use super::limits::{
    ANSWER_OVERHEAD_BYTES, IN_FLIGHT_BYTES_MAX, LARGE_MESSAGE_BYTES, PUSHED_BYTES_HIGH, READ_BYTES_MAX,
    REPLY_BYTES_HIGH, REPLY_BYTES_LOW, WRITES_IN_FLIGHT_MAX,
};
use super::reply_len::{PREFIX_LEN, body_len};
use super::shared_frame::SharedValues;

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
    /// The room for the answer of the write, until it is encoded.
    _reserved: HeldRoom,
}

/// Encoded replies that are being sent to the client.
pub(crate) struct Outbox {
    compression: Compression,
    max_frame_len: u32,
    /// What a read that is answered next has seen at least, if the client wants revisions.
    read_revision: Option<u64>,
    encoder: FrameEncoder,
    /// What is sent before `encoded`: the parts of a [shared frame](super::shared_frame), and the answers before it.
    parts: VecDeque<Bytes>,
    encoded: BytesMut,
    room: ResponseRoom,
    /// What `parts` and `encoded` hold of the room, until most of them has been sent. No item is empty.
    held: Vec<HeldRoom>,
    /// The socket has taken bytes that it may still hold back.
    is_unflushed: bool,
    /// Since when the socket has taken nothing although there is something to take.
    stalled_since: Option<Instant>,
    /// All that the socket has taken.
    sent_bytes: u64,
    /// What the socket has taken since [`take_uncounted_bytes`](Self::take_uncounted_bytes).
    uncounted_bytes: usize,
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
        room: ResponseRoom,
    ) -> Self {
        let outbox = Outbox {
            compression,
            max_frame_len,
            read_revision,
            encoder: FrameEncoder::new(compression, COMPRESSION_THRESHOLD_BYTES, max_frame_len),
            parts: VecDeque::new(),
            encoded: BytesMut::new(),
            room,
            held: Vec::new(),
            is_unflushed: false,
            stalled_since: None,
            sent_bytes: 0,
            uncounted_bytes: 0,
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
    pub(crate) fn answer_later(&mut self, write: Pending, bytes: usize, reserved: HeldRoom) {
        let bytes = ANSWER_OVERHEAD_BYTES + bytes;
        self.writes.push(write);
        self.waiting.push_back(Waiting { behind: Vec::new(), bytes, _reserved: reserved });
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
            let sent_bytes = self.outbox.sent_bytes;
            *self = Self::new(compression, max_frame_len, read_revision, room.clone());
            self.outbox.sent_bytes = sent_bytes;
        }
    }
}

impl Outbox {
    fn encode(&mut self, mut answer: AuditedResponse) -> Result<(), FrameTooSmall> {
        let len = body_len(answer.result());
        if answer.result().is_ok() && len > self.body_len_max() {
            answer.replace(self.too_large(len));
        }
        let shared = if len > LARGE_MESSAGE_BYTES { self.take_room(&mut answer, len) } else { None };
        answer.charge_bytes(len);
        let id = answer.request_id();
        let revision = self.read_revision.map(|read| answer.revision().unwrap_or(read));
        let mut answer = answer.complete();
        if answer.is_err() && body_len(&answer) > self.body_len_max() {
            // The message of the error does not fit, but code and name may. Otherwise the encoder refuses the frame.
            answer = answer.map_err(|error| ErrorReply { message: Text::new(), ..error });
        }
        let revision = revision.map(|revision| if answer.is_ok() { revision } else { 0 });
        let body = |body: &mut BytesMut| encode_reply_at(id, revision, &answer, body);
        if let Some(shared) = shared {
            let mut frame = BytesMut::with_capacity(HEADER_LEN + size_of::<u64>() + len);
            let mut plain =
                FrameEncoder::new(Compression::None, COMPRESSION_THRESHOLD_BYTES, self.max_frame_len);
            plain.encode(&mut frame, body).map_err(|_| FrameTooSmall)?;
            if !self.encoded.is_empty() {
                self.parts.push_back(Bytes::copy_from_slice(&std::mem::take(&mut self.encoded)));
            }
            self.parts.extend(shared.into_parts(&frame));
            return Ok(());
        }
        self.encoder.encode(&mut self.encoded, body).map_err(|_| FrameTooSmall)?;
        self.take_room_for_backlog();
        Ok(())
    }

    /// Takes the room for a large answer, or refuses the read that has made it. Returns the values that its frame has to
    /// share with the store, if there is no room for a copy.
    fn take_room(&mut self, answer: &mut AuditedResponse, len: usize) -> Option<SharedValues> {
        let reply = answer.result().as_ref().ok()?;
        let user = current();
        // Writes and transactions have waited for their room before they began.
        if answer.revision().is_some() {
            self.hold(self.room.charge(user, len));
            return None;
        }
        if let Some(held) = self.room.try_take(user, len, Need::Optional) {
            self.hold(held);
            return None;
        }

        let shared = SharedValues::of(reply);
        match self.room.admit(user, shared.owned_len(len)) {
            Ok(held) => {
                self.hold(held);
                (!shared.is_empty()).then_some(shared)
            }
            Err(no_room) => {
                answer.replace(errors::busy(no_room));
                None
            }
        }
    }

    /// With that room, a connection can answer a whole pipeline in one write.
    fn take_room_for_backlog(&mut self) {
        if self.encoded.len() >= REPLY_BYTES_LOW && self.held.is_empty() {
            let bytes = REPLY_BYTES_HIGH.max(self.encoded.len());
            self.held.extend(self.room.try_take(current(), bytes, Need::Optional));
        }
    }

    fn hold(&mut self, held: HeldRoom) {
        if held.bytes() > 0 {
            self.held.push(held);
        }
    }

    fn held_bytes(&self) -> usize {
        self.held.iter().map(HeldRoom::bytes).sum()
    }

    /// Releases the room and the buffer of answers that have been sent. The buffer of a slow reader with a pipeline or
    /// a watch may never be empty.
    fn release_sent(&mut self) {
        let is_mostly_sent = self.parts.is_empty() && self.encoded.len() < REPLY_BYTES_HIGH;
        if is_mostly_sent && self.held_bytes() > 2 * REPLY_BYTES_HIGH {
            self.encoded = BytesMut::from(&*self.encoded);
            self.held.clear();
            self.take_room_for_backlog();
        }
    }

    /// Whether it holds room that other clients of its user need.
    pub(crate) fn holds_scarce_room(&self) -> bool {
        !self.held.is_empty() && self.room.is_scarce(current())
    }

    /// Encodes a frame that no request waits for.
    ///
    /// # Errors
    /// [`FrameTooSmall`].
    pub(crate) fn push(&mut self, frame: &PushFrame) -> Result<(), FrameTooSmall> {
        self.encoder.encode(&mut self.encoded, |body| frame.encode(body)).map_err(|_| FrameTooSmall)?;
        self.take_room_for_backlog();
        // The frame has left its watch, so it cannot be refused.
        let uncharged_len = self.encoded.len().saturating_sub(self.held_bytes());
        if uncharged_len > PUSHED_BYTES_HIGH + LARGE_MESSAGE_BYTES {
            self.hold(self.room.charge(current(), uncharged_len));
        }
        Ok(())
    }

    /// Whether the client has to read before it gets more such frames.
    pub(crate) fn has_pushed_enough(&self) -> bool {
        !self.parts.is_empty() || self.encoded.len() >= PUSHED_BYTES_HIGH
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
        !self.parts.is_empty()
            || self.encoded.len() >= if self.held.is_empty() { REPLY_BYTES_LOW } else { REPLY_BYTES_HIGH }
    }

    /// Whether everything has been sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.encoded.is_empty() && !self.is_unflushed
    }

    /// For how long the client has accepted none of the data that waits for it.
    pub(crate) fn stalled_for(&self, now: Instant) -> Duration {
        self.stalled_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// How long that can last although the client reads steadily.
    pub(crate) fn read_pause_max(&self) -> Duration {
        vaylix_fairness::read_pause_max(self.sent_bytes)
    }

    /// The bytes that the socket has taken since the last call.
    pub(crate) fn take_uncounted_bytes(&mut self) -> usize {
        std::mem::take(&mut self.uncounted_bytes)
    }

    /// Sends what the socket takes; ready when everything has been sent.
    pub(crate) fn poll_send<S>(&mut self, stream: &mut S, context: &mut Context<'_>) -> Poll<io::Result<()>>
    where
        S: AsyncWrite + Unpin,
    {
        let before = self.sent_bytes;
        let poll = self.poll_write(stream, context);
        if poll.is_ready() || self.sent_bytes > before {
            self.stalled_since = None;
            self.release_sent();
        } else if self.stalled_since.is_none() {
            self.stalled_since = Some(Instant::now());
        }
        poll
    }

    fn poll_write<S>(&mut self, stream: &mut S, context: &mut Context<'_>) -> Poll<io::Result<()>>
    where
        S: AsyncWrite + Unpin,
    {
        while !self.parts.is_empty() || !self.encoded.is_empty() {
            let next = self.parts.front().map_or(&*self.encoded, |part| part);
            let sent = ready!(Pin::new(&mut *stream).poll_write(context, next))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            match self.parts.front_mut() {
                Some(part) => part.advance(sent),
                None => self.encoded.advance(sent),
            }
            self.parts.pop_front_if(|part| part.is_empty());
            self.sent_bytes += sent as u64;
            self.uncounted_bytes += sent;
            self.is_unflushed = true;
        }
        self.held.clear();
        if self.encoded.capacity() > READ_BYTES_MAX {
            self.encoded = BytesMut::new();
        }
        ready!(Pin::new(stream).poll_flush(context))?;
        self.is_unflushed = false;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    const ANSWER_BYTES: usize = 8 << 20;

    #[tokio::test]
    async fn a_connection_whose_buffer_is_never_empty_releases_the_room_of_what_it_has_sent() {
        let room = ResponseRoom::new(2 * ANSWER_BYTES);
        let mut slow = Replies::new(Compression::None, u32::MAX, None, room.clone()).outbox;
        slow.hold(room.charge(current(), ANSWER_BYTES));
        slow.encoded.resize(ANSWER_BYTES, 0);
        assert!(room.try_take(current(), ANSWER_BYTES, Need::Optional).is_none());

        let (mut socket, _client) = tokio::io::duplex(ANSWER_BYTES - 1000);
        assert!(slow.poll_send(&mut socket, &mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(slow.encoded.len(), 1000);
        assert!(room.try_take(current(), ANSWER_BYTES, Need::Optional).is_some());
    }
}
