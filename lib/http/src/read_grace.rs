//! The extra time that an HTTP/2 client gets to read what it has already received.
//!
//! The server sees progress only when the client opens its flow control window. Go's gRPC client buffers up to
//! 16 MiB of a stream, and opens the window only after the application has read a quarter of that. A steady reader
//! can therefore be silent for minutes. A frozen client gets no grace, because it does not answer pings.

use std::time::Duration;

use tokio::time::Instant;
use vaylix_fairness::READ_BYTES_PER_SECOND_MIN;

/// The grace of one response.
pub(crate) struct ReadGrace {
    end: Instant,
    time_max: Duration,
}

impl ReadGrace {
    pub(crate) fn new(time_max: Duration) -> Self {
        Self { end: Instant::now(), time_max }
    }

    /// Counts `len` bytes that are about to be sent. Returns when the slowest supported reader has read them.
    pub(crate) fn extend(&mut self, len: usize) -> Instant {
        let now = Instant::now();
        let read_time = Duration::from_secs(len as u64) / READ_BYTES_PER_SECOND_MIN;
        self.end = (self.end.max(now) + read_time).min(now + self.time_max);
        self.end
    }
}
