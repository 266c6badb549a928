//! Spans, and their export to a collector: the only crate that uses OpenTelemetry. It also has the [`LogQueue`].
//!
//! All other crates make their spans with `tracing`, under targets that begin with [`TARGET`]. Only the layer of
//! [`Telemetry`] enables them. Without a collector they are disabled where they are made, and the check for that costs
//! one load.
//!
//! - A span never holds keys, values, names of users or passwords.
//! - Spans are exported in batches, on separate threads. Those that find the queue full are dropped and counted, and so
//!   are those that the collector does not accept.
//! - What a client sends about traces decides on ids, and whether its own spans are kept; on nothing else.
//!
//! # Spans
//! | Span | From, to | Part of | Attributes |
//! |---|---|---|---|
//! | `connection` | accepted, closed | – | `connection_id`, `peer` |
//! | `request` | read, answer known | the trace of the client | `db.system.name`, `db.operation.name`, or `surface`, `http.request.method`, `http.route`, `http.response.status_code`; `error.type` |
//! | `proposal` | enqueued, answered by the node | `request` | `batch.commands`, `log.index` |
//! | `wal_sync` | one sync of the log on this node | `proposal` | – |
//! | `replication` | entries sent to a member, its answer | `proposal` | `peer.node`, `entries` |
//! | `apply` | the entry becomes part of the state | `proposal` | `log.index` |
//!
//! - A `request` links to its `connection` and is no part of it: a connection may last for weeks, and its span is exported when it ends.
//! - Probes and health checks have no `request`. Changes of users, roles and maintenance mode, and RESTORE, have one without parts.
//! - A log entry holds the commands of many requests. Its spans are part of the `proposal` whose command comes first; the others of the
//!   batch link to that one.
//! - A write that is authorized again, because rights were changed meanwhile, has a `proposal` for each attempt. Failed ones have no
//!   attributes.
//! - Other members make no spans for a request. One that gets the entry only after it was applied has no `replication`.

mod export;
mod log_queue;
mod trace;

pub use export::{Settings, SettingsError, StartError, Telemetry};
pub use log_queue::{LogQueue, dropped_log_lines};
pub use trace::{Trace, finish, join};

/// The prefix of the targets of spans for collectors.
pub const TARGET: &str = "span";

/// The target of spans of requests.
pub const REQUEST: &str = "span.request";

/// The target of spans of connections that logs do not show.
pub const CONNECTION: &str = "span.connection";
