//! Flags that set the timeouts of a cluster.
//!
//! A [`Cluster`](crate::Cluster) has [`NO_ELECTIONS`] unless its test passes other timeouts. A test needs them if it
//! loses its leader, or if it waits for anything that follows from the election timeout: a step-down, a stall,
//! the leader's poll of its followers, or a lease shorter than two timeouts. So does a test that claims that no
//! election takes place, which could not fail otherwise.

use std::time::Duration;

/// Election timeouts between these two numbers of milliseconds.
#[must_use]
pub const fn elections(min_ms: &'static str, max_ms: &'static str) -> [&'static str; 4] {
    ["--replication-election-timeout-min-ms", min_ms, "--replication-election-timeout-max-ms", max_ms]
}

/// Five times as long as any wait of a test. The first election and transfers of leadership need no timeout.
/// The shortest lease lasts 600 seconds.
pub const NO_ELECTIONS: [&str; 4] = elections("300000", "300000");

/// A lost leader is replaced within seconds. A leader that runs stays the leader, also on a busy machine.
pub const SLOW_ELECTIONS: [&str; 4] = elections("3000", "5000");

/// The longest election timeout of [`SLOW_ELECTIONS`].
pub const SLOW_ELECTION_MAX: Duration = Duration::from_secs(5);

/// The server's defaults. A busy machine may elect another node at any time, so the test must not remember its leader.
pub const FAST_ELECTIONS: [&str; 4] = elections("500", "1000");

/// A write waits for the other nodes for as long as a busy machine takes.
pub const LONG_ACK_TIMEOUT: [&str; 2] = ["--replication-ack-timeout-ms", "30000"];
