//! The limits of a listener.

use std::time::Duration;

/// The limits that differ between APIs.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Concurrent connections, without the [guests](Self::guests_max).
    pub connections_max: usize,
    /// Requests in progress at once on one HTTP/2 connection.
    pub streams_per_connection_max: u32,
    /// What a client of HTTP/2 may send on a connection before the service reads it. The library closes a
    /// connection with more unread small frames than one for every 512 bytes of this.
    pub connection_window_bytes: u32,
    /// The same for one stream, and so the most that a request uploads in a round trip. It is smaller than the
    /// window of the connection, so that a request that is not read does not stop the others.
    pub stream_window_bytes: u32,
    /// The largest frame that a client of HTTP/2 may send. The service sees only whole frames, so with larger ones
    /// a client must upload faster to avoid a [stall](crate::Backlog).
    pub frame_bytes_max: u32,
    /// Size of the head of a request; for HTTP/2 after decompression.
    pub head_bytes_max: u32,
    /// Timeout of the TLS handshake, and then of the head of the first request.
    pub handshake_time_max: Duration,
    /// Timeout of the head of each further request of HTTP/1.1, from the time the connection became idle.
    pub head_time_max: Duration,
    /// Timeout of a connection without a request in progress.
    pub idle_time_max: Duration,
    /// Whether a connection of HTTP/2 may be idle for any time, also before its first request. It still has to
    /// answer pings, and a full listener evicts it.
    pub keeps_idle_http2: bool,
    /// Timeout of a write that makes no progress, beyond the [pause](vaylix_fairness::read_pause_max) of a slow reader.
    pub write_stall_max: Duration,
    /// Timeout of a response of HTTP/2 of which the client takes nothing. It is longer than that of a ping:
    /// a frozen client loses its connection and repeats its calls, but Go's client gives up after a reset.
    pub unread_time_max: Duration,
    /// The most that is added to both timeouts for the bytes that a client of HTTP/2 may still have in its buffer.
    pub read_grace_max: Duration,
    /// How long requests in progress may take to finish when their connection is to be closed.
    pub shutdown_grace: Duration,
    /// The same when the listener stops, if that is longer.
    pub stop_grace: Duration,
}

impl Limits {
    /// Limits for an API with few clients.
    pub const DEFAULT: Self = Self {
        connections_max: 256,
        streams_per_connection_max: 32,
        connection_window_bytes: 256 * 1024,
        stream_window_bytes: 64 * 1024,
        frame_bytes_max: 16 * 1024,
        head_bytes_max: 16 * 1024,
        handshake_time_max: Duration::from_secs(10),
        head_time_max: Duration::from_secs(60),
        idle_time_max: Duration::from_secs(300),
        keeps_idle_http2: false,
        write_stall_max: Duration::from_secs(30),
        unread_time_max: Duration::from_secs(45),
        read_grace_max: Duration::from_secs(300),
        shutdown_grace: Duration::from_secs(2),
        stop_grace: Duration::ZERO,
    };

    /// The connections that a full listener accepts to learn their users. Each takes an open file.
    #[must_use]
    pub fn guests_max(connections_max: usize) -> usize {
        (connections_max / 16).clamp(16, 256)
    }
}

/// Pause after a failed accept; the usual cause is a lack of file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// For so long an idle connection is not closed for a user who has more connections than its own.
pub(crate) const IDLE_PROTECTION: Duration = Duration::from_secs(60);

/// Interval of HTTP/2 pings, and how long the response may take. A slow reader [delays](crate::ping_timer) both.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(20);
pub(crate) const PING_TIME_MAX: Duration = Duration::from_secs(20);

/// The unsent bytes that the system may queue for a connection of HTTP/2. A ping waits behind them, and on a slow link
/// it would time out behind a full send buffer of several megabytes.
pub(crate) const UNSENT_BYTES_MAX: u32 = 256 * 1024;

/// A download that shows no progress for this long may have stopped, or its client may be reading from a buffer. A full
/// listener leaves one in so many places to such downloads.
pub(crate) const SILENT_AFTER: Duration = Duration::from_secs(2);
pub(crate) const PLACES_PER_SILENT_DOWNLOAD: usize = 4;

/// How long a client that is sent away has to react before its connection is reset.
pub(crate) const REACTION_TIME_MAX: Duration = Duration::from_millis(500);

/// Fields in the head of an HTTP/1.1 request.
pub(crate) const HEAD_FIELDS_MAX: usize = 64;

/// Smallest buffer for the head of an HTTP/1.1 request that hyper accepts.
pub(crate) const HEAD_BUFFER_BYTES_MIN: usize = 8 * 1024;

/// HTTP/2 streams that the server resets for errors of one client: more indicate an attack.
pub(crate) const LOCAL_RESETS_MAX: usize = 64;

/// What is read of a request after its service has dropped it, and for how long; and such requests at once.
/// Beyond these limits its stream is reset.
pub(crate) const REST_BYTES_MAX: usize = 4 << 20;
pub(crate) const REST_TIME_MAX: Duration = Duration::from_secs(5);
pub(crate) const RESTS_MAX: usize = 16_384;

/// A connection has stalled when this many consecutive checks find that no admitted request has received data. With
/// a single long check, a pause of the server's own process would look like a stall.
pub(crate) const STALL_CHECKS: u32 = 4;
pub(crate) const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A connection is closed so long before the certificate of its client expires. Its requests then finish in
/// time, and none is refused.
pub(crate) const EXPIRY_MARGIN: Duration = Duration::from_secs(3);

/// How often the wall clock is read for that. It can jump.
pub(crate) const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Bytes of responses that are buffered for a stream.
pub(crate) const SEND_BUFFER_BYTES: usize = 64 * 1024;

/// The bytes of responses that a connection gathers for one write. A buffer that has held more than the second
/// number is freed after it, so that idle connections stay small.
pub(crate) const GATHERED_BYTES_MAX: usize = 60 * 1024;
pub(crate) const GATHERED_BYTES_KEPT: usize = 2 * 1024;

/// A larger message goes to HTTP/2 in pieces, so that its stream can end when it is not read.
pub(crate) const WHOLE_BYTES_MAX: usize = 4 * 1024;
pub(crate) const PIECE_BYTES: usize = 64 * 1024;

const _: () = assert!(
    PING_INTERVAL.as_secs() + PING_TIME_MAX.as_secs() < Limits::DEFAULT.unread_time_max.as_secs(),
    "a frozen client must lose its connection, not single streams"
);
