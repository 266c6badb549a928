//! Every limit of the listener that operators cannot set.

use std::time::Duration;

/// etcd's limit for a request that writes, and so the default for a value.
pub const VALUE_BYTES_DEFAULT: usize = 1536 * 1024;

/// etcd has no other limit for a key. This default is the longest key that the data plane can name.
pub const KEY_BYTES_DEFAULT: usize = u16::MAX as usize;

/// What a message may have beyond that: it is read, and then refused as etcd refuses it.
pub(crate) const MESSAGE_SLACK_BYTES: usize = 512 * 1024;

/// A message of a client without a login. That of a stream may have two keys more.
pub(crate) const SMALL_MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// A message above this size needs room among such messages of its user.
pub(crate) const LARGE_MESSAGE_BYTES: usize = vaylix_fairness::SMALL_RESPONSE_BYTES;

/// The listener has too many calls to leave all smaller responses uncharged. It leaves those up to this size.
pub(crate) const UNCHARGED_RESPONSE_BYTES: usize = 4 * 1024;

/// The longest response to a write, which the state enforces.
pub(crate) const WRITE_RESPONSE_BYTES_MAX: usize = 64 << 20;

/// While its user has room to spare, a write that returns at most so many keys reserves none.
pub(crate) const UNRESERVED_KEYS_MAX: u64 = 4;

/// A longer response to a Range is encoded in pieces of about this size.
pub(crate) const WHOLE_LISTING_BYTES_MAX: usize = 1024 * 1024;
pub(crate) const PIECE_BYTES: usize = 256 * 1024;

/// The keys and values of one part of a RangeStream, while its user has room for them.
pub(crate) const STREAM_PART_BYTES: usize = 1024 * 1024;

/// Without room, a connection sends a response in slices of this size. Each slice encodes the response again, so a
/// response has a limited number of slices, and those of a long one are larger.
pub(crate) const SLICE_BYTES: usize = 128 * 1024;
pub(crate) const SLICES_MAX: usize = 16;

/// How long a response waits for room before it is sent in slices. A burst of responses to fast readers frees the room
/// sooner.
pub(crate) const ROOM_WAIT_MAX: Duration = Duration::from_millis(500);
/// For how long the responses of a connection skip that wait after it was in vain.
pub(crate) const ROOM_WAIT_PAUSE: Duration = Duration::from_secs(10);

/// How long a listing waits for the room of its list of keys, before it is refused.
pub(crate) const LISTING_WAIT_MAX: Duration = Duration::from_secs(5);

/// How often a long listing checks whether the node is short of memory, and how long it may then wait for room.
pub(crate) const MEMORY_POLL: Duration = Duration::from_millis(250);

/// Reads of many keys whose answers one connection can have in memory before they are encoded. Its user has
/// twice as many.
pub(crate) const LONG_READS_MAX: usize = 2;

/// How long the message of a call may take to arrive.
pub(crate) const MESSAGE_TIME_MAX: Duration = Duration::from_secs(30);

/// Requests without a login whose bodies have not arrived.
pub(crate) const ANONYMOUS_BODIES_MAX: usize = 256;

/// Conditions, or steps of one branch: etcd's default.
pub const BRANCH_LEN_DEFAULT: usize = 128;

/// The most that an operator can allow.
pub const BRANCH_LEN_MAX: usize = 10_000;

/// Conditions and steps of a whole request. Each counts once for every transaction that it is in, since each of
/// those is checked with all that it contains.
pub(crate) const TXN_WEIGHT_MAX: usize = 65_536;

/// The values in a request in JSON. Each takes memory while it is read.
pub(crate) const JSON_VALUES_MAX: usize = 65_536;

/// Probes that wait for a majority, and streams that watch the health. One address has a quarter of the streams.
pub(crate) const WAITING_PROBES_MAX: usize = 256;
pub(crate) const HEALTH_WATCHES_MAX: usize = 4096;

/// Streams of watches whose token does not hold. One address has a quarter of them.
pub(crate) const EXPIRED_WATCHES_MAX: usize = 4096;
/// How long the client of such a stream has to close its half.
pub(crate) const EXPIRED_WATCH_GRACE: Duration = Duration::from_secs(5);

/// A message of a snapshot. It stays below [`LARGE_MESSAGE_BYTES`], and so never waits behind large answers.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 60 * 1024;

/// Messages of a snapshot that wait to be sent. They feed the stream while their low-priority writer waits for a core.
pub(crate) const SNAPSHOT_CHUNKS_AHEAD_MAX: usize = 8;

/// The longest TTL of a lease, as in etcd.
pub(crate) const TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// Calls in progress that wait for other clients, and as many other ones. One user may have three quarters.
pub(crate) const CALLS_MAX: usize = 32_768;
/// With logins there are fewer calls where the memory limit has less than this for each.
pub(crate) const MEMORY_PER_CALL_BYTES: u64 = 64 * 1024;
/// Calls and streams of one connection.
pub(crate) const CALLS_PER_CONNECTION_MAX: u32 = 4096;

/// The most that a call uploads in one round trip. The largest default value takes six.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 * 1024;

/// Go's client sends the renewals of all its leases at once, in frames of 7 to 16 bytes that fill the window of their
/// stream. The HTTP/2 library closes the connection unless this window has about 512 bytes for each unread frame.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 96 * STREAM_WINDOW_BYTES;

/// Calls of one connection that wait for a leader before their login is checked. Each can fill its window.
pub(crate) const ANONYMOUS_WAITS_MAX: usize = 24;

/// The lease renewals of one connection that wait for the quorum beside the first of each stream.
pub(crate) const OVERLAPPING_RENEWALS_MAX: usize = 128;

/// How long calls in progress may take when the server stops.
pub(crate) const STOP_GRACE: Duration = Duration::from_secs(10);

/// How often an idle stream that needs a leader looks for one.
pub(crate) const LEADER_POLL: Duration = Duration::from_millis(250);

/// How often a quiet watch tells its revision, if it asks for that.
pub(crate) const NOTIFY_EVERY: Duration = Duration::from_secs(5);

/// How often a progress request looks whether the state has reached the starts of its watches.
pub(crate) const PROGRESS_POLL: Duration = Duration::from_millis(50);

/// How long the term in headers, and the validity of a client's certificate, are taken for granted.
pub(crate) const TERM_AGE_MAX: Duration = Duration::from_millis(100);
pub(crate) const CERTIFICATE_AGE_MAX: Duration = Duration::from_secs(1);

/// The connections of the listener in a process that may open so many files: a quarter of them. One
/// kube-apiserver has about 70.
#[must_use]
pub fn connections_within(files_max: usize) -> usize {
    (files_max / 4).clamp(256, 10_000)
}
