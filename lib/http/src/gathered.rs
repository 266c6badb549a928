//! Gathers the responses of a connection that are ready together, and sends them in one write.
//!
//! One log entry answers many calls, and each has a task of its own. The connection lets all of them run before
//! it encodes their frames. The library for HTTP/2 flushes after each frame of more than 256 bytes, so a flush
//! does nothing here: the bytes leave when the poll of the connection has ended.

use std::error::Error;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::{GATHERED_BYTES_KEPT, GATHERED_BYTES_MAX};

/// How a connection has ended.
pub(crate) type Ended = Result<(), Box<dyn Error + Send + Sync>>;

/// A stream with a buffer for its writes. The connection has one clone, and [`drive`](Self::drive) the other.
pub(crate) struct Gathered<S>(Arc<Mutex<Buffered<S>>>);

struct Buffered<S> {
    stream: S,
    unsent: BytesMut,
    /// The most that `unsent` has held since it was allocated.
    peak_len: usize,
    needs_flush: bool,
}

impl<S> Clone for Gathered<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: AsyncWrite + Unpin> Gathered<S> {
    pub(crate) fn new(stream: S) -> Self {
        let buffered = Buffered { stream, unsent: BytesMut::new(), peak_len: 0, needs_flush: false };
        Self(Arc::new(Mutex::new(buffered)))
    }

    /// Polls the connection that writes to this stream, and sends what it has written. Dropping the future loses
    /// nothing.
    pub(crate) async fn drive(&self, mut poll: impl FnMut(&mut Context<'_>) -> Poll<Ended>) -> Ended {
        let mut is_behind_ready_tasks = false;
        poll_fn(|context| {
            // As `vaylix_fairness::after_ready_tasks`, before each poll.
            is_behind_ready_tasks = !is_behind_ready_tasks;
            if is_behind_ready_tasks {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let polled = poll(context);
            // A connection that ends in order has shut the stream down, and so has sent all.
            match self.0.lock().poll_send(context) {
                Poll::Ready(Err(error)) if polled.is_pending() => Poll::Ready(Err(error.into())),
                _ => polled,
            }
        })
        .await
    }
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.needs_flush {
            ready!(self.poll_drain(context))?;
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.needs_flush = false;
            if self.peak_len > GATHERED_BYTES_KEPT {
                self.unsent = BytesMut::new();
                self.peak_len = 0;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        self.needs_flush = true;
        if self.unsent.len() + len > GATHERED_BYTES_MAX {
            ready!(self.poll_drain(context))?;
        }
        if len > GATHERED_BYTES_MAX {
            return Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        }
        self.unsent.reserve(len);
        parts.iter().for_each(|part| self.unsent.extend_from_slice(part));
        self.peak_len = self.peak_len.max(self.unsent.len());
        Poll::Ready(Ok(len))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Gathered<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathered<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.0.lock();
        ready!(buffered.poll_send(context))?;
        Pin::new(&mut buffered.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn flushed_bytes_leave_together_after_the_poll_of_the_connection() {
        let (here, mut there) = tokio::io::duplex(1024);
        let gathered = Gathered::new(here);
        let mut stream = gathered.clone();
        let mut received = [0; 16];
        for part in [b"ab", b"cd"] {
            stream.write_all(part).await.unwrap();
            stream.flush().await.unwrap();
        }
        assert!(there.read(&mut received).now_or_never().is_none());
        tokio::select! {
            _ = gathered.drive(|_| Poll::Pending) => panic!("the connection goes on"),
            len = there.read(&mut received) => assert_eq!(&received[..len.unwrap()], b"abcd"),
        }
    }

    #[tokio::test]
    async fn a_slow_reader_gets_all_bytes_in_order_and_holds_the_writer_back() {
        let (here, mut there) = tokio::io::duplex(1000);
        let gathered = Gathered::new(here);
        let mut stream = gathered.clone();
        let lens = [1, 300, GATHERED_BYTES_MAX, 7, 3 * GATHERED_BYTES_MAX, 5000, GATHERED_BYTES_MAX - 1, 9];
        let parts: Vec<Vec<u8>> = lens.into_iter().zip(0..).map(|(len, byte)| vec![byte; len]).collect();
        let mut connection = pin!(async {
            for part in &parts {
                stream.write_all(part).await?;
                assert!(stream.0.lock().unsent.len() <= GATHERED_BYTES_MAX);
            }
            Ok(stream.shutdown().await?)
        });
        let mut received = Vec::new();
        let (ended, read) = tokio::join!(
            gathered.drive(|context| connection.as_mut().poll(context)),
            there.read_to_end(&mut received)
        );
        ended.unwrap();
        read.unwrap();
        assert!(received == parts.concat());
    }
}
