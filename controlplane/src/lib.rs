//! The control plane: administration over gRPC and HTTP on one port.
//!
//! It uses the same gateway as the data plane and is independent of it: [`vaylix_access::Gateway`] authorizes every
//! request by the same rules, and audits every answer.
//!
//! | Module | Is |
//! |---|---|
//! | `listener` | the accept loop |
//! | `connection` | one connection from accept to close: TLS, HTTP, timeouts |
//! | `write_timeout` | a stream whose writes time out |
//! | `lifecycle` | the state of the server between start and stop; the gateway exists only when it is ready |
//! | `middleware` | the steps common to all requests: ids, limits, timeouts, traces, metrics |
//! | `pending_bodies` | requests whose bodies have not arrived yet |
//! | `per_ip_limit` | concurrency limits, with a share for each address |
//! | `auth` | authentication, and the way to the gateway |
//! | `cookie` | the browser's cookie, and the protection against cross-site requests |
//! | `error` | errors in gRPC and in HTTP |
//! | `service` | the handlers: plain functions on typed messages |
//! | `api` | the one table of operations, from which the gRPC services, the JSON routes and the OpenAPI document come |
//! | `console` | the web console |
//! | `stream` | streams of responses |
//! | `events` | event streams over HTTP |
//! | `metrics_history` | recent metrics and changes of the leader |
//! | `settings` | the settings that the server was started with |
//! | `health` | `grpc.health.v1` |
//! | `probes` | `/livez`, `/readyz` and the others |
//! | `metrics` | `/metrics` |
//! | `query` | the parameters of URLs |
//! | `pagination` | pages of lists, and their tokens |
//! | `openapi` | the description of the JSON API |
//! | `limits` | the limits for sizes, numbers and times |
//!
//! This crate opens no files and reaches the node only through the gateway, and GET requests change nothing.

#![allow(clippy::result_large_err, reason = "an error contains all its details, and is rare")]

mod api;
mod auth;
#[path = "../../lib/http/src/connection.rs"]
mod connection;
mod console;
mod cookie;
mod error;
mod events;
mod health;
mod lifecycle;
mod limits;
#[path = "../../lib/http/src/listener.rs"]
mod listener;
mod metrics;
mod metrics_history;
mod middleware;
mod openapi;
mod pagination;
#[path = "../../lib/http/src/pending_bodies.rs"]
mod pending_bodies;
#[path = "../../lib/http/src/share_limit.rs"]
mod per_ip_limit;
mod probes;
mod query;
mod service;
mod settings;
mod stream;
#[path = "../../lib/http/src/write_timeout.rs"]
mod write_timeout;

pub use lifecycle::{Lifecycle, StartupProgress};
pub use listener::{BindError, Scope, Server, Settings, Socket};
pub use settings::{Setting, SettingSource};
