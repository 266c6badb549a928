//! A listener for etcd's v3 API, as gRPC and as JSON on one port. `docs/etcd.md` says what it serves.
//!
//! It translates, and holds no state of keys. It reaches the node through [`vaylix_services::etcd`] alone, so
//! users, rights, limits, audit and metrics are those of the other listeners.
//!
//! | Module | Is |
//! |---|---|
//! | `listener` | the service of a listener of `vaylix_http`, and what its requests share |
//! | `routes` | the table of methods, by their paths in gRPC and in JSON |
//! | `request` | one request: its login, and the headers of its responses |
//! | `incoming`, `outgoing` | messages on the wire, in both forms |
//! | `documents` | streams of JSON |
//! | `listing`, `pieces` | the responses to reads of many keys; long messages on the wire |
//! | `room` | the memory of large messages |
//! | `status` | etcd's errors |
//! | `checks` | etcd's requests about keys as those of the engine, if they are valid |
//! | `kv`, `watch`, `lease`, `cluster`, `concurrency` | the services |
//! | `watch_batch` | the responses of many watches in one write |
//! | `range_stream`, `snapshot`, `maintenance` | further calls of the services KV and Maintenance |
//! | `health`, `metrics` | what probes and Prometheus ask |
//! | `limits` | every limit |

mod checks;
mod cluster;
mod concurrency;
mod documents;
mod expired_watch;
mod health;
mod incoming;
mod kv;
mod lease;
mod limits;
mod listener;
mod listing;
mod maintenance;
mod metrics;
mod outgoing;
mod pieces;
mod range_stream;
mod request;
mod room;
mod routes;
mod snapshot;
mod status;
mod watch;
mod watch_batch;

pub use limits::{
    BRANCH_LEN_DEFAULT, BRANCH_LEN_MAX, KEY_BYTES_DEFAULT, VALUE_BYTES_DEFAULT, connections_within,
};
pub use listener::{Settings, serve};
