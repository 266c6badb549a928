//! The open files of the process: each connection takes one.

use rustix::process::{Resource, getrlimit, setrlimit};
use tracing::{info, warn};
use vaylix_dataplane::server::{sessions_possible, sessions_within};

/// The default of `--max-connections`, where the open files allow it.
pub(crate) const SESSIONS_DEFAULT: usize = 10_000;

/// The default is never lower than that of earlier releases.
const SESSIONS_DEFAULT_MIN: usize = 256;

/// Raises the limit as far as the system permits.
pub(crate) fn raise_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        limit.current = limit.maximum;
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            warn!(%error, "failed to raise the open-file limit, which also limits connections");
        }
    }
}

/// How many files the process may have open.
pub(crate) fn limit() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|files| files.try_into().ok()).unwrap_or(usize::MAX)
}

/// The open files of a listener for HTTP with so many connections.
pub(crate) fn with_guests(connections_max: usize) -> usize {
    connections_max + vaylix_http::Limits::guests_max(connections_max)
}

/// The sessions that the data plane serves at once. Only the default adapts to the open files, unless they would
/// all be taken.
pub(crate) fn sessions_max(configured: usize, other_connections: usize) -> usize {
    let files_max = limit();
    let possible = sessions_within(files_max, other_connections);
    let sessions = adapted(configured, possible);
    let served = sessions.min(sessions_possible(files_max, other_connections));
    if possible < sessions {
        warn!(
            "the open file limit of {files_max} is too low for {sessions} sessions plus other connections, \
             so the server accepts only {served} sessions. Raise ulimit -n or LimitNOFILE"
        );
    } else if sessions < configured {
        info!(
            "--max-connections is {sessions} because the open file limit is {files_max} (ulimit -n, \
             LimitNOFILE)"
        );
    }
    served
}

fn adapted(configured: usize, possible: usize) -> usize {
    if configured == SESSIONS_DEFAULT {
        possible.clamp(SESSIONS_DEFAULT_MIN, SESSIONS_DEFAULT)
    } else {
        configured
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_adapts_to_the_open_files() {
        let sessions = |configured, files_max| adapted(configured, sessions_within(files_max, 256));
        assert_eq!([512, 1024, 4096, 65_536].map(|files| sessions(10_000, files)), [256, 256, 3328, 10_000]);
        assert_eq!([3, 20_000].map(|given| sessions(given, 4096)), [3, 20_000]);
    }
}
