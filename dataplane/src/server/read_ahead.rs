//! Bytes that a connection receives while an earlier request waits for other nodes.
//!
//! They are not decoded until their turn comes. Only their arrival is recorded, so that their reads can use a
//! confirmation that begins now, and so that each request keeps its own deadline.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use vaylix_gateway::{Arrival, Gateway};

use super::limits::{READ_AHEAD_BYTES_MAX, READ_AHEAD_PARTS_MAX, READ_BYTES_MIN};
use crate::input::reserve_for_read;

/// The bytes that follow a connection's input.
#[derive(Default)]
pub(crate) struct ReadAhead {
    bytes: BytesMut,
    parts: VecDeque<Part>,
    /// How the stream has ended after these bytes.
    end: Option<io::Result<()>>,
}

/// Bytes that were received together. A request has the arrival of the part that contains its last byte.
pub(crate) struct Part {
    len: usize,
    pub(crate) received_at: Instant,
    pub(crate) arrival: Arrival,
}

impl ReadAhead {
    /// Receives the available bytes as one part, within the limits. Returns whether there were any.
    pub(crate) fn receive<S>(&mut self, stream: &mut S, gateway: &Gateway, context: &mut Context<'_>) -> bool
    where
        S: AsyncRead + Unpin,
    {
        if self.parts.len() >= READ_AHEAD_PARTS_MAX {
            return false;
        }

        let len_before = self.bytes.len();
        while self.end.is_none() && self.bytes.len() < READ_AHEAD_BYTES_MAX {
            reserve_for_read(&mut self.bytes, READ_BYTES_MIN);
            let space = READ_AHEAD_BYTES_MAX - self.bytes.len();
            let mut buffer = (&mut self.bytes).limit(space);
            match pin!(stream.read_buf(&mut buffer)).poll(context) {
                Poll::Pending => break,
                Poll::Ready(Ok(1..)) => {}
                Poll::Ready(end) => self.end = Some(end.map(drop)),
            }
        }

        let len = self.bytes.len() - len_before;
        if len > 0 {
            self.parts.push_back(Part { len, received_at: Instant::now(), arrival: gateway.arrival() });
        }
        len > 0
    }

    pub(crate) fn part_count(&self) -> usize {
        self.parts.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Moves the oldest part to the end of `input`.
    pub(crate) fn move_part(&mut self, input: &mut BytesMut) -> Option<Part> {
        let part = self.parts.pop_front()?;
        input.extend_from_slice(&self.bytes[..part.len]);
        self.bytes.advance(part.len);
        Some(part)
    }

    /// How the stream has ended, if it has. Call it after the last part was moved.
    pub(crate) fn take_end(&mut self) -> Option<io::Result<()>> {
        self.end.take()
    }

    /// Releases the memory that an idle connection does not need.
    pub(crate) fn shrink(&mut self) {
        if self.is_empty() {
            self.bytes = BytesMut::new();
            self.parts = VecDeque::new();
        }
    }
}
