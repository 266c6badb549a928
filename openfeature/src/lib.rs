//! A listener for the providers of OpenFeature. `docs/flags.md` says what it serves.
//!
//! It holds no flags. It reaches them through [`vaylix_access::flags`] alone, so users, rights and audit are those
//! of the other listeners.
//!
//! | Module | Is |
//! |---|---|
//! | `listener` | the service of a listener of `vaylix_http`, and what its requests share |
//! | `request` | the body of a request, its selector and its login |
//! | `sync` | flagd's sync protocol, for providers that evaluate in their own process |
//! | `ofrep` | the OpenFeature Remote Evaluation Protocol, for providers that must not see the rules |
//! | `cors` | which pages may call it |
//! | `limits` | every limit |

mod cors;
mod limits;
mod listener;
mod ofrep;
mod request;
mod sync;

pub use cors::parse_origin;
pub use limits::connections_within;
pub use listener::{Settings, serve};
