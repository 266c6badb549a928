//! Every limit of the listener that operators cannot set.

use std::time::Duration;

/// etcd's limit for a request that writes, and so the default for a value.
pub const VALUE_BYTES_DEFAULT: usize = 1536 * 1024;

/// What a message may have beyond that: it is read, and then refused as etcd refuses it.
pub(crate) const MESSAGE_SLACK_BYTES: usize = 512 * 1024;

/// A message of a stream, or of a client without a login.
pub(crate) const SMALL_MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// A message above this size waits for room among such messages of its user.
pub(crate) const LARGE_MESSAGE_BYTES: usize = 64 * 1024;

/// Reads of many keys whose answers one user can have in memory before they are encoded.
pub(crate) const LONG_READS_MAX: u32 = 4;

/// How long the message of a call may take to arrive.
pub(crate) const MESSAGE_TIME_MAX: Duration = Duration::from_secs(30);

/// Requests without a login whose bodies have not arrived.
pub(crate) const ANONYMOUS_BODIES_MAX: usize = 256;

/// Conditions or steps of one branch, as in etcd; and of a whole request with its nested transactions.
pub(crate) const BRANCH_LEN_MAX: usize = 128;
pub(crate) const TXN_LEN_MAX: usize = 4096;

/// The values in a request in JSON. Each takes memory while it is read.
pub(crate) const JSON_VALUES_MAX: usize = 16 * TXN_LEN_MAX;

/// The longest TTL of a lease, as in etcd.
pub(crate) const TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// Calls and streams in progress, of which one user may have three quarters; and those of one connection.
pub(crate) const CALLS_MAX: usize = 32_768;
pub(crate) const CALLS_PER_CONNECTION_MAX: u32 = 4096;

/// Go's client sends the renewals of all its leases at once, each in a frame. This window has room for as
/// many of them as two streams can have unread.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 6 << 20;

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
