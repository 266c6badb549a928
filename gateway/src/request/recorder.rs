//! The last step of a request: what is recorded of it.

use std::time::Duration;

use crate::activity::Activity;
use crate::audit;
use crate::audit::token_addresses::TokenAddresses;
use crate::audit::token_uses::TokenUses;
use crate::counters::Counters;
use crate::latency::Latencies;

/// Takes the audit events and the metrics of requests. It needs no node.
pub struct Recorder {
    /// Whether the node has peers that can serve its clients while its audit log fails.
    pub(crate) is_clustered: bool,
    pub audit: audit::Log,
    pub token_uses: TokenUses,
    pub(crate) token_addresses: TokenAddresses,
    pub(crate) counters: Counters,
    pub latencies: Latencies,
    pub activity: Activity,
}

impl Recorder {
    pub(crate) fn new(audit: audit::Log) -> Self {
        Self {
            is_clustered: false,
            audit,
            token_uses: TokenUses::default(),
            token_addresses: TokenAddresses::default(),
            counters: Counters::default(),
            latencies: Latencies::default(),
            activity: Activity::default(),
        }
    }

    /// The threshold for slow requests, if this latency has reached it.
    #[inline]
    pub(crate) fn exceeded_threshold(&self, latency: Duration) -> Option<Duration> {
        self.audit.settings().slow_command_threshold.filter(|threshold| latency >= *threshold)
    }
}
