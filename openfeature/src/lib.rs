//! A listener for the providers of OpenFeature. `docs/flags.md` says what it serves.
//!
//! It holds no flags. It reaches them through [`vaylix_services::flags`] alone, so users, rights and audit are those
//! of the other listeners.
//!
//! | Module | Is |
//! |---|---|
//! | `listener` | the service of a listener of `vaylix_http`, and what its requests share |
//! | `request` | the body of a request, its selector and its login |
//! | `sync` | flagd's sync protocol, for providers that evaluate in their own process |
//! | `evaluation` | flagd's evaluation protocol, for providers with the resolver `rpc` |
//! | `rpc`, `protobuf` | gRPC and Connect on the wire, and JSON values in Protocol Buffers |
//! | `ofrep` | the OpenFeature Remote Evaluation Protocol, with its stream of events |
//! | `streams` | what the streams of all protocols share |
//! | `health` | the probes |
//! | `cors` | which pages may call it |
//! | `limits` | every limit |

mod cors;
mod evaluation;
mod health;
mod limits;
mod listener;
mod ofrep;
mod protobuf;
mod request;
mod rpc;
mod streams;
mod sync;

pub use cors::parse_origin;
pub use limits::connections_within;
pub use listener::{Settings, serve};
