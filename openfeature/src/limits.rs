//! Every limit of the listener that operators cannot set.

use std::time::Duration;

use vaylix_services::Rate;

/// Lines in the log about refused providers.
pub(crate) const WARNINGS: Rate = Rate { per_second: 1, burst: 5 };

/// A body: a context, and what surrounds it.
pub(crate) const BODY_BYTES_MAX: usize = vaylix_flags::CONTEXT_BYTES_MAX + 1024;

/// How long a body may take to arrive.
pub(crate) const BODY_TIME_MAX: Duration = Duration::from_secs(10);

/// A stream of events sends something after this time, so that no proxy closes it.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(20);

/// A stream of OFREP repeats its last event after each of so many silences: for five minutes.
pub(crate) const EVENT_REPEATS: u64 = 15;
/// After that, it repeats the event every five minutes. Each repetition costs an evaluation.
pub(crate) const SILENCES_PER_LATE_REPEAT: u64 = 15;

/// Requests whose bodies have not arrived.
pub(crate) const PENDING_BODIES_MAX: usize = 4096;

/// Requests and streams of one connection. A proxy puts those of many providers on one.
pub(crate) const CALLS_PER_CONNECTION_MAX: u32 = 128;

/// Results of evaluations that have not been sent.
pub(crate) const RESPONSES_MAX: usize = 4096;

/// With logins there are fewer responses where the memory limit has less than this for each.
pub(crate) const MEMORY_PER_RESPONSE_BYTES: u64 = 8 * vaylix_fairness::SMALL_RESPONSE_BYTES as u64;

/// What one user may have of the streams, and of the responses. All instances of an application are one user.
pub(crate) const fn share_of(all: usize) -> usize {
    all - all / 4
}

/// The connections of the listener in a process that may open so many files: a quarter of them.
#[must_use]
pub fn connections_within(files_max: usize) -> usize {
    (files_max / 4).clamp(256, 16_384)
}
