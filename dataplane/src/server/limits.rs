//! Every limit of the server that operators cannot set.

use std::time::Duration;

/// The read buffer of an idle connection.
pub(crate) const READ_BYTES_MIN: usize = 1024;

/// Most bytes asked of the socket at once, unless a larger frame is already half here.
pub(crate) const READ_BYTES_MAX: usize = 64 * 1024;

/// Bytes that a connection receives while one of its requests waits for other nodes: about 1,000 reads.
pub(crate) const READ_AHEAD_BYTES_MAX: usize = 64 * 1024;

/// The number of separate arrivals among those bytes. Each can begin a round of messages between the nodes.
pub(crate) const READ_AHEAD_PARTS_MAX: usize = 32;

/// Longest body of a client hello: two texts of 65 535 bytes and 20 bytes beside them.
pub(crate) const HELLO_LEN_MAX: u32 = 2 * 65_535 + 20;

/// Encoded replies that may wait for a slow reader before its requests are no longer handled. One more reply
/// may come on top, and no reply is longer than a frame.
pub(crate) const REPLY_BYTES_HIGH: usize = 256 * 1024;

/// The same for a connection whose user has no room left for answers.
pub(crate) const REPLY_BYTES_LOW: usize = 16 * 1024;

/// A request or an answer above this size needs room among such messages of its user.
pub(crate) const LARGE_MESSAGE_BYTES: usize = vaylix_fairness::SMALL_RESPONSE_BYTES;

/// An answer without room for a copy shares values from this size on with the store. Each takes two writes.
pub(crate) const SHARED_VALUE_BYTES_MIN: usize = 4 * 1024;

/// Connections that a full server accepts to learn their users. They use file descriptors of [`PEERS_MAX`].
pub(crate) const GUESTS_MAX: usize = 128;

/// Encoded bytes that may wait for a slow reader before its watches make no more frames.
pub(crate) const PUSHED_BYTES_HIGH: usize = 64 * 1024;

/// Writes of one connection that may be in progress at once.
pub(crate) const WRITES_IN_FLIGHT_MAX: usize = 1024;

/// Bytes that the writes in progress of one connection, and their answers, may hold.
pub(crate) const IN_FLIGHT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// What a waiting answer costs besides its own bytes, about.
pub(crate) const ANSWER_OVERHEAD_BYTES: usize = 256;

/// Requests of one connection that are handled before other tasks run.
pub(crate) const REQUESTS_PER_YIELD: usize = 128;

/// Request bytes of the commands queued in one transaction. The usual limits allow at most 127 values of
/// 256 KiB, which fit.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 48 * 1024 * 1024;

/// The interval of a connection's housekeeping: it shrinks buffers, and detects idle clients and stalled readers.
pub(crate) const HOUSEKEEPING_EVERY: Duration = Duration::from_secs(1);

/// A connection whose client accepts no data during this time, beyond the
/// [pause](vaylix_fairness::read_pause_max) of a slow reader, is closed. So is one that stops within a large request.
pub(crate) const WRITE_STALL_MAX: Duration = Duration::from_secs(60);

/// How long a client may accept none of a backlog of answers while the memory is full, or while another client
/// needs its room: each can take a frame, and no delete frees it.
pub(crate) const FULL_MEMORY_STALL_MAX: Duration = Duration::from_secs(2);

/// How long a connection that is being closed waits for its peer to close too, so that the last replies are
/// not lost to a reset.
pub(crate) const LINGER_MAX: Duration = Duration::from_millis(500);

/// Bytes discarded while waiting for that.
pub(crate) const LINGER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Connections of other nodes: a few for each of them, and those that are not yet known to be broken.
pub(crate) const PEERS_MAX: usize = 256;

/// Connections that the operating system may queue before the server accepts them. The system lowers this to its
/// maximum. A client that finds the queue full waits a second, and after a restart all clients connect at once.
pub(crate) const ACCEPT_BACKLOG: u32 = i32::MAX.cast_unsigned();

/// File descriptors that connections leave to the log, snapshots and other files.
pub(crate) const FILES_RESERVED: usize = 256;

/// File descriptors that connections leave to the other listeners of the process, unless it names their
/// number.
pub(crate) const OTHER_CONNECTIONS_DEFAULT: usize = 256;

/// Failed accepts are reported once in this time.
pub(crate) const ACCEPT_WARNING_EVERY: Duration = Duration::from_secs(1);

/// First pause after a failed accept; it doubles up to [`ACCEPT_PAUSE_MAX`].
pub(crate) const ACCEPT_PAUSE_MIN: Duration = Duration::from_millis(5);

/// Longest pause after a failed accept.
pub(crate) const ACCEPT_PAUSE_MAX: Duration = Duration::from_millis(500);

const _: () =
    assert!(REPLY_BYTES_HIGH >= READ_BYTES_MAX, "a batch of small requests must be answerable in one write");
