//! Limits the open streams. A stream holds one of these permits, and none of those for requests.

use vaylix_http::{Exhausted, Permit, ShareLimit};
use vaylix_proto::{Code, Text};

use crate::error::{ApiError, Result};
use crate::limits::{CONSOLE_WATCH_SHARE_MAX, CONSOLE_WATCHES_MAX, MONITOR_STREAMS_MAX};

/// What a stream follows.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StreamKind {
    /// Keys: a watch, or a request that waits for a change.
    Watch,
    /// The status of the node, or its audit log.
    Monitor,
}

/// The permits for streams, each with a share for one user.
pub(crate) struct StreamLimits {
    watches: ShareLimit<Text>,
    /// For the console, when `watches` has no permit left.
    console_watches: ShareLimit<Text>,
    monitors: ShareLimit<Text>,
}

impl StreamLimits {
    pub(crate) fn new(watches_max: usize) -> Self {
        // A fleet often logs in as one user, so the share is large.
        let limit = |permits_max| ShareLimit::new(permits_max, permits_max - permits_max / 4);
        Self {
            watches: limit(watches_max),
            console_watches: ShareLimit::new(CONSOLE_WATCHES_MAX, CONSOLE_WATCH_SHARE_MAX),
            monitors: limit(MONITOR_STREAMS_MAX),
        }
    }

    /// A permit for a stream of `user`.
    ///
    /// # Errors
    /// `SRV-012` when none is left.
    pub(crate) fn acquire(&self, kind: StreamKind, user: Text, is_console: bool) -> Result<Permit> {
        let (permit, what) = match kind {
            StreamKind::Monitor => (self.monitors.acquire(user), "status and audit log streams"),
            StreamKind::Watch => {
                let permit = self.watches.acquire(user.clone()).or_else(|exhausted| {
                    is_console.then(|| self.console_watches.acquire(user).ok()).flatten().ok_or(exhausted)
                });
                (permit, "watches over HTTP and gRPC (--admin-max-streams)")
            }
        };
        permit.map_err(|exhausted| {
            let problem = match exhausted {
                Exhausted::Total(count) => format!("this node serves at most {count} {what}"),
                Exhausted::Share(count) => {
                    format!("this user is limited to {count}, which is three quarters of the {what} not in use by other users")
                }
            };
            ApiError::new(Code::RateLimitExceeded, format!("request rate limit exceeded: {problem}"))
        })
    }
}
