//! A listener for HTTP/1.1 and HTTP/2 with TLS, limits and timeouts. It knows no API: a [`Service`] answers
//! the requests, and [`Limits`] bound the connections.
//!
//! The listener limits connections, and a service tells it their users: see [`Place`]. Which requests count
//! against which limit depends on the API, so a service applies [`ShareLimit`] and [`PendingBodies`] itself.
//! A request that waits for a limit before its body has been read must wait in a [`Backlog`].

mod authority;
mod backlog;
mod bearer;
mod charged_body;
mod client_certificate;
mod connection;
mod connection_tracker;
mod counted_body;
mod gathered;
pub mod grpc;
mod grpc_gate;
mod json;
mod limits;
mod listener;
mod pending_bodies;
mod ping_timer;
mod places;
mod proxies;
pub mod query;
mod read_grace;
mod request_body;
mod service;
mod share_limit;
mod streams;
mod write_timeout;

pub use backlog::Backlog;
pub use bearer::bearer_token;
pub use charged_body::{charged_body, holding};
pub use client_certificate::ClientCertificate;
pub use counted_body::counted_body;
pub use json::to_json;
pub use limits::Limits;
pub use listener::{BindError, Settings, Socket};
pub use pending_bodies::PendingBodies;
pub use places::{NoPlace, Place};
pub use proxies::{Forwarded, Network};
pub use service::{Client, Failure, Service};
pub use share_limit::{Exhausted, Permit, ShareLimit};
