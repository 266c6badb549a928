//! The audit log: requests and server events, in a hash chain that reveals changes.
//!
//! This crate queues, writes, reads and verifies events. `vaylix-gateway` decides which requests have one.
//!
//! # Format
//! One JSON object per line, UTF-8, ended by a line feed. Fields in the order they are written:
//!
//! | Field | Type | Meaning |
//! |---|---|---|
//! | `audit_version` | number | 1 |
//! | `sequence` | number | 1, 2, 3 …; only the event that reports a [gap](Gap) skips numbers |
//! | `previous_hash` | string | `event_hash` of the event before; 64 zeros before event 1 |
//! | `event_hash` | string | SHA-256 of the canonical form, hexadecimal in lower case |
//! | `hash_algorithm` | string | `sha256` |
//! | `timestamp_ms` | number | unix milliseconds |
//! | `connection_id` | number | 0 for events of the server itself |
//! | `peer` | string or null | `ip:port` |
//! | `username` | string or null | the user of the session when the event was written |
//! | `request_id` | string | UUID, all zeros for events of the server itself |
//! | `opcode` | string | the command; `RUNTIME`, `RATE_LIMIT` or `DECODE` where there was none |
//! | `status` | string | `ok`, `error`, `not_found` |
//! | `error_code` | string or null | the error code of the response |
//! | `latency_ms` | number | whole milliseconds |
//! | `event_type` | string | see `docs/reference/audit-events.md` |
//! | `details` | object | text by name, sorted by the bytes of the names |
//!
//! The canonical form is the compact object in this order without `event_hash`. A verifier depends neither on
//! the order of the fields nor on spaces, and ignores fields it does not know.
//!
//! # Files
//! The chain spans several files. The active file has the configured name; at its size limit it is renamed to that
//! name, a dot, and the sequence number of its first event in 20 digits. The oldest files beyond the number to keep are
//! deleted, and `<name>.anchor` records the last deleted event: `{"sequence":N,"hash":"…"}`. The first remaining file
//! must continue it. `<name>.kept` has some of the deleted events, and `<name>.tokens` the
//! [last uses of tokens](token_uses_path). `<name>.stdout` has the number of the last event that was copied to
//! standard output. `<name>.index` has the checksum, the two ends and the latest time of each closed file. A start
//! verifies the lines of a closed file only if they differ from that record, and [`verify()`] always does.
//!
//! # Rotation by other programs
//! Before each batch, the writer checks that its file is still at the path, and has not become shorter. Otherwise it
//! continues in an empty file, with an event that reports the [gap](Gap). `<name>.head` has the form of the anchor. It
//! records the last event after each sync, so a start notices a rotation too.
//!
//! # Torn and tampered
//! A crash can leave an incomplete last line in the last file: no line feed, and no valid JSON. It is truncated, and an
//! `audit_repaired` event records that. Any other verification failure prevents the start.
//!
//! # Writing
//! A request reserves a slot in the bounded queue before its command is executed, so queueing its event never waits and
//! never fails. One thread numbers, chains and writes: one `write` for all queued events, one `fdatasync` at most
//! [`Settings::sync_interval`] after it. When a write or a sync fails, the events since the last sync are kept,
//! truncated from the file and written again until a sync succeeds. Meanwhile [`Log::is_failing`] is true, and the
//! gateway refuses logins.
//!
//! When the process ends before that, the kernel may still have lines in memory that are not on disk, and never will be:
//! a start that continued them would leave a chain with a gap after the next loss of power. So before the log is
//! verified, the end of the newest file is written again and synced ([`vaylix_engine::disk`] explains why that is
//! necessary, and sufficient). Closed files were synced before they got their names.

mod chain;
mod event;
mod files;
mod gap;
mod index;
mod kept;
mod limits;
mod log;
mod mirror;
mod rate_limit;
mod read;
mod search;
mod verify;
mod writer;

pub use event::{DETAIL_BYTES_MAX, Event, EventHeader};
pub use files::{replace, token_uses_path};
pub use gap::Gap;
pub use limits::AUDIT_RESERVED_PER_USER_MAX;
pub use log::{AuditReservation, Log, Settings, stdout_lag};
pub use rate_limit::SuppressionKind;
pub use read::{AuditCursor, AuditEvent, AuditPage, may_have_executed};
pub use search::Search;
pub use verify::{IncompleteLine, Summary, VerifyError, check_reopen, verify};
pub use writer::AuditFile;

#[cfg(test)]
mod tests;
