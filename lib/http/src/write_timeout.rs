//! A stream with a write timeout: the client must not block the server by not reading.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};
use vaylix_fairness::read_pause_max;

use crate::connection_tracker::ConnectionTracker;

/// Fails a write that makes no progress for `stall_max` longer than a slow reader can cause. Reads have no timeout here.
pub(crate) struct WriteTimeout<S> {
    stream: S,
    stall_max: Duration,
    tracker: Arc<ConnectionTracker>,
    /// Runs while a write waits.
    timer: Option<Pin<Box<Sleep>>>,
    is_flush_blocked: bool,
    sent_bytes: u64,
}

impl<S> WriteTimeout<S> {
    pub(crate) fn new(stream: S, stall_max: Duration, tracker: Arc<ConnectionTracker>) -> Self {
        Self { stream, stall_max, tracker, timer: None, is_flush_blocked: false, sent_bytes: 0 }
    }

    fn count(&mut self, written: &Poll<io::Result<usize>>) {
        if let Poll::Ready(Ok(len)) = written {
            self.sent_bytes += *len as u64;
        }
    }

    /// Handles the result of a write: progress resets the timer, waiting starts it.
    fn apply_timeout<T>(&mut self, cx: &mut Context<'_>, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if result.is_ready() {
            if self.timer.take().is_some() {
                self.tracker.note_progress();
            }
            return result;
        }

        let timer = self.timer.get_or_insert_with(|| {
            let deadline = Instant::now() + read_pause_max(self.sent_bytes) + self.stall_max;
            self.tracker.note_blocked_write(deadline);
            Box::pin(tokio::time::sleep_until(deadline))
        });
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_write(cx, bytes);
        this.count(&result);
        this.apply_timeout(cx, result)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_write_vectored(cx, parts);
        this.count(&result);
        this.apply_timeout(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_flush(cx);
        let was_blocked = std::mem::replace(&mut this.is_flush_blocked, result.is_pending());
        if result.is_ready() && !was_blocked {
            // This flush had nothing to send, so it is no progress for a write that waits.
            return result;
        }
        this.apply_timeout(cx, result)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_shutdown(cx);
        this.apply_timeout(cx, result)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    #[tokio::test]
    async fn a_write_fails_if_nothing_is_read() {
        let (here, _there) = tokio::io::duplex(16);
        let stall_max = Duration::from_millis(100);
        let mut stream = WriteTimeout::new(here, stall_max, Arc::default());
        let begun = Instant::now();
        let error = stream.write_all(&[0; 64]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(begun.elapsed() >= stall_max);
    }

    /// Tries to write once. If the write has to wait, returns its deadline.
    fn try_write(stream: &mut WriteTimeout<DuplexStream>) -> Result<usize, Instant> {
        match Pin::new(&mut *stream).poll_write(&mut Context::from_waker(Waker::noop()), &[7; 16]) {
            Poll::Ready(written) => Ok(written.unwrap()),
            Poll::Pending => Err(stream.timer.as_ref().unwrap().deadline()),
        }
    }

    #[tokio::test]
    async fn progress_restarts_the_timeout() {
        let (here, mut there) = tokio::io::duplex(16);
        let mut stream = WriteTimeout::new(here, Duration::from_secs(3600), Arc::default());
        assert_eq!(try_write(&mut stream), Ok(16));
        let first = try_write(&mut stream).unwrap_err();
        assert_eq!(try_write(&mut stream), Err(first), "the clock runs on while nothing is read");
        there.read_exact(&mut [0; 16]).await.unwrap();
        assert_eq!(try_write(&mut stream), Ok(16));
        assert!(stream.timer.is_none(), "progress stops the clock");
        assert!(try_write(&mut stream).unwrap_err() > first, "the next wait has all the time again");
    }
}
