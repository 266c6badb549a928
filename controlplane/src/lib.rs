//! The control plane: administration over gRPC and HTTP on one port.
//!
//! It uses the same gateway as the data plane and is independent of it: [`vaylix_services::Gateway`] authorizes every
//! request by the same rules, and audits every answer.
//!
//! | Module | Is |
//! |---|---|
//! | `server` | the control plane as the service of a listener of `vaylix_http` |
//! | `conn_info` | the client of a connection, and its certificate |
//! | `lifecycle` | the state of the server between start and stop; the gateway exists only when it is ready |
//! | `middleware` | the steps common to all requests: ids, limits, timeouts, traces, metrics |
//! | `request_metrics` | counts and durations of requests |
//! | `auth` | authentication, and the way to the gateway |
//! | `cookie` | the browser's cookie, and the protection against cross-site requests |
//! | `error` | errors in gRPC and in HTTP |
//! | `service` | the handlers: plain functions on typed messages |
//! | `api` | the one table of operations, from which the gRPC services, the JSON routes and the OpenAPI document come |
//! | `console` | the web console |
//! | `stream` | streams of responses |
//! | `stream_limits` | the limits of open streams, with a share for each user |
//! | `events` | event streams over HTTP |
//! | `metrics_history` | recent metrics and changes of the leader |
//! | `recent_delays` | slow syncs and pauses of the last ten seconds |
//! | `member_figures` | the metrics of all members |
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
mod binary_keys;
mod confirmation;
mod conn_info;
mod console;
mod cookie;
mod error;
mod events;
mod handlers;
mod health;
mod lifecycle;
mod limits;
mod member_figures;
mod metrics;
mod metrics_history;
mod middleware;
mod openapi;
mod pagination;
mod permits;
mod probes;
mod query;
mod recent_delays;
mod request_metrics;
mod request_timeout;
mod room;
mod server;
mod service;
mod settings;
mod stream;
mod stream_limits;

pub use api::Scope;
pub use api::forwarding::accept_forwarded;
pub use console::ClusterLabel;
pub use lifecycle::{Lifecycle, StartupProgress};
pub use server::{Settings, connections_max, default_streams_max, serve};
pub use settings::{Setting, SettingSource};
