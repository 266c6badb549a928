//! The limits of a listener.

use std::time::Duration;

/// The limits that differ between APIs.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Concurrent connections. A further one replaces the connection that has been idle for longest; if none
    /// is idle, it is closed.
    pub connections_max: usize,
    /// Requests in progress at once on one HTTP/2 connection.
    pub streams_per_connection_max: u32,
    /// What a client of HTTP/2 may send on a connection before the service reads it. The library closes a
    /// connection with more unread small frames than one for every 512 bytes of this.
    pub connection_window_bytes: u32,
    /// Size of the head of a request; for HTTP/2 after decompression.
    pub head_bytes_max: u32,
    /// Timeout of the TLS handshake, and then of the head of the first request.
    pub handshake_time_max: Duration,
    /// Timeout of the head of each further request of HTTP/1.1, from the time the connection became idle.
    pub head_time_max: Duration,
    /// Timeout of a connection without a request in progress.
    pub idle_time_max: Duration,
    /// Timeout of a write that makes no progress.
    pub write_stall_max: Duration,
    /// How long requests in progress may take to finish when their connection is to be closed.
    pub shutdown_grace: Duration,
}

impl Limits {
    /// Limits for an API with few clients.
    pub const DEFAULT: Self = Self {
        connections_max: 256,
        streams_per_connection_max: 32,
        connection_window_bytes: 256 * 1024,
        head_bytes_max: 16 * 1024,
        handshake_time_max: Duration::from_secs(10),
        head_time_max: Duration::from_secs(60),
        idle_time_max: Duration::from_secs(300),
        write_stall_max: Duration::from_secs(30),
        shutdown_grace: Duration::from_secs(2),
    };
}

/// Pause after a failed accept; the usual cause is a lack of file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Interval of HTTP/2 pings, and how long the response may take.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(20);
pub(crate) const PING_TIME_MAX: Duration = Duration::from_secs(20);

/// Fields in the head of an HTTP/1.1 request.
pub(crate) const HEAD_FIELDS_MAX: usize = 64;

/// Smallest buffer for the head of an HTTP/1.1 request that hyper accepts.
pub(crate) const HEAD_BUFFER_BYTES_MIN: usize = 8 * 1024;

/// HTTP/2 streams that a client may reset before they are handled: more indicate an attack.
pub(crate) const PENDING_RESETS_MAX: usize = 20;
pub(crate) const LOCAL_RESETS_MAX: usize = 64;

/// Flow control window of a stream: what a client may send before the service reads it.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 64 * 1024;

/// Bytes of responses that are buffered for a stream.
pub(crate) const SEND_BUFFER_BYTES: usize = 64 * 1024;
