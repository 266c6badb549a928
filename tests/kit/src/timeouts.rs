//! Flags that set the timeouts of a cluster.

/// Election timeouts between these two numbers of milliseconds.
#[must_use]
pub const fn elections(min_ms: &'static str, max_ms: &'static str) -> [&'static str; 4] {
    ["--replication-election-timeout-min-ms", min_ms, "--replication-election-timeout-max-ms", max_ms]
}

/// For tests that lose one leader after the other. A busy machine may elect another node at any time.
pub const FAST_ELECTIONS: [&str; 4] = elections("500", "1000");

/// A leader that runs stays the leader, also on a busy machine.
pub const STABLE_ELECTIONS: [&str; 4] = elections("2000", "3000");

/// A leader stays the leader while clients or a browser use all processors.
pub const ELECTIONS_UNDER_LOAD: [&str; 4] = elections("3000", "5000");

/// For tests with large entries, which take unoptimised nodes a while.
pub const SLOW_ELECTIONS: [&str; 4] = elections("4000", "6000");

/// A write waits for the other nodes for as long as a busy machine takes.
pub const LONG_ACK_TIMEOUT: [&str; 2] = ["--replication-ack-timeout-ms", "30000"];
