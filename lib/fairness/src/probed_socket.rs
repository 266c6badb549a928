//! A socket whose writes show the progress of a slow reader.
//!
//! Linux reports a full socket as writable only once a third of its send buffer is free, which can be more than a
//! megabyte. Until then, a write timeout cannot tell a slow client from one that has stopped reading. The system
//! accepts a write as soon as there is any room, so a blocked write is retried at intervals.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

/// The pause between retries of a blocked write. It is well below the shortest write timeout of any listener.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The slowest reader that is never taken for a stopped one.
pub const READ_BYTES_PER_SECOND_MIN: u32 = 16 * 1024;

/// Linux reopens the window of a full socket once a sixteenth of its receive buffer is free. This allows for twice that.
const REOPENING_DIVISOR: u64 = 8;

const READ_PAUSE_MAX: Duration = Duration::from_secs(300);

/// How long the socket of a steady reader may accept nothing after it has accepted `sent_bytes` in all. Its receive
/// buffer grows while it reads fast, but never holds more than that.
#[must_use]
pub fn read_pause_max(sent_bytes: u64) -> Duration {
    (Duration::from_secs(sent_bytes / REOPENING_DIVISOR) / READ_BYTES_PER_SECOND_MIN).min(READ_PAUSE_MAX)
}

/// A connection whose blocked writes continue soon after the client has made room, however little.
#[derive(Debug)]
pub struct ProbedSocket {
    stream: TcpStream,
    /// Runs while a write is blocked.
    next_probe: Option<Pin<Box<Sleep>>>,
    /// Whether the last probe succeeded. Probes then continue without a pause until the socket is full, so that old
    /// room does not count as new progress later.
    has_room: bool,
    reset: Option<Reset>,
}

/// Makes a [`ProbedSocket`] end with a reset. Unlike the end of its data, a reset does not wait until the client has
/// acknowledged earlier data.
#[derive(Clone, Debug, Default)]
pub struct Reset(Arc<AtomicBool>);

impl Reset {
    /// The socket resets its connection when it is dropped, and discards what it has not sent.
    pub fn arm(&self) {
        self.0.store(true, Ordering::Release);
    }
}

impl ProbedSocket {
    /// Wraps an accepted connection.
    #[must_use]
    pub fn new(stream: TcpStream) -> Self {
        Self { stream, next_probe: None, has_room: false, reset: None }
    }

    /// Lets `reset` decide how the connection ends.
    #[must_use]
    pub fn with_reset(mut self, reset: Reset) -> Self {
        self.reset = Some(reset);
        self
    }

    /// The connection, for its options.
    #[must_use]
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Returns the result of a write of `parts`, or retries that write if it has to wait.
    fn or_probe(
        &mut self,
        written: Poll<io::Result<usize>>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.next_probe = None;
            self.has_room = false;
            return written;
        }

        loop {
            if !self.has_room {
                let pause = self.next_probe.get_or_insert_with(|| Box::pin(sleep(PROBE_INTERVAL)));
                ready!(pause.as_mut().poll(context));
                self.next_probe = None;
            }

            // tokio's own writes make no system call until the socket is reported as writable.
            let probed = rustix::io::writev(&self.stream, parts);
            self.has_room = probed.is_ok();
            if probed != Err(Errno::AGAIN) {
                return Poll::Ready(Ok(probed?));
            }
        }
    }
}

impl Drop for ProbedSocket {
    fn drop(&mut self) {
        if self.reset.as_ref().is_some_and(|reset| reset.0.load(Ordering::Acquire)) {
            // This fails only for a connection that has ended already.
            drop(self.stream.set_zero_linger());
        }
    }
}

impl AsyncRead for ProbedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for ProbedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.or_probe(written, context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.or_probe(written, context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_blocked_write_continues_after_a_small_part_of_the_buffer_is_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(32 * 1024).unwrap();
        let mut client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let mut server = ProbedSocket::new(listener.accept().await.unwrap().0);

        let piece = vec![7; 16 * 1024];
        let mut buffered_len = 0;
        while let Ok(written) = timeout(2 * PROBE_INTERVAL, server.write(&piece)).await {
            buffered_len += written.unwrap();
        }

        client.read_exact(&mut vec![0; buffered_len / 5]).await.unwrap();
        timeout(Duration::from_secs(60), server.write_all(&piece)).await.unwrap().unwrap();
    }
}
