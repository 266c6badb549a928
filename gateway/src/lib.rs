//! The core: who the caller is, what it may do, and how its request is read, written, forwarded and audited.
//! The core imports no feature, and calls features only through [`hooks`].

pub(crate) mod activity;
pub mod audit;
pub(crate) mod auth;
mod bootstrap;
mod confirmation;
pub mod convert;
pub(crate) mod counters;
pub(crate) mod entries;
pub mod errors;
pub(crate) mod execute;
pub(crate) mod forwarding;
pub(crate) mod gateway;
pub(crate) mod hooks;
pub(crate) mod latency;
pub(crate) mod leases;
pub(crate) mod limits;
pub(crate) mod rbac;
pub(crate) mod request;
pub(crate) mod server_info;
pub(crate) mod settings;
pub(crate) mod start_writes;
pub(crate) mod user_limit;
pub(crate) mod watch;
pub(crate) mod write;

pub(crate) use vaylix_policy::{Identity, Keys, Policy};

pub(crate) use self::audit::audit_details::AuditDetails;
pub(crate) use self::counters::Metric;
pub(crate) use self::gateway::Gateway;
pub(crate) use self::limits::concurrency_limit::ConcurrencyLimit;
pub(crate) use self::limits::size_limits;
pub(crate) use self::request::caller::{CallError, CallFuture, Caller};
pub(crate) use self::request::listener::{Connection, Listener};
pub(crate) use self::request::operation::Operation;
pub(crate) use self::request::{ClientContext, RequestContext};
pub(crate) use self::settings::Limits;
pub(crate) use self::write::effects::Effects;
pub(crate) use self::write::{Attempt, Authority, Draft};
