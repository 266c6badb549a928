//! The connections that a node opens to other services: HTTP/1.1 by hyper, with rustls and the proxies of the environment.

mod dialer;
mod fetch;
mod proxy;

use std::error::Error;
use std::time::Duration;

pub use dialer::{Dialer, TlsSource, Watched, is_plain};
pub use fetch::fetch;
pub use proxy::Proxies;

/// A connection ends after this time without progress.
pub const STALL_MAX: Duration = Duration::from_secs(30);

/// The text of the innermost cause. The errors above it say no more than "client error".
#[must_use]
pub fn last_cause(error: &(dyn Error + 'static)) -> String {
    std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error).to_string()
}
