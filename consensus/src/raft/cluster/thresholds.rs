//! When a peer counts as silent or behind. The more a wrong verdict costs, the longer it takes.

use std::time::Duration;

use crate::config::Timing;
use crate::limits::WINDOW_ENTRIES_MAX;

/// Writes pause when a transfer target lacks no more than this many entries.
pub(crate) const TRANSFER_LAG: u64 = 16 + WINDOW_ENTRIES_MAX as u64;
/// A voter can replace a stalled leader if it has applied all but this many of the committed entries.
pub(crate) const SUCCESSOR_LAG: u64 = 2 * WINDOW_ENTRIES_MAX as u64;
/// A learner gets its vote when it lacks no more than this many entries.
pub(crate) const PROMOTION_LAG: u64 = 64 + WINDOW_ENTRIES_MAX as u64;
/// A follower that is more than this many entries behind is reported as catching up.
pub(crate) const CATCHING_UP_LAG: u64 = 1_000;

/// Times without a message from a peer: by default 200, 300, 500, 1,500, 2,000 and 3,000 ms.
pub(crate) struct Silence {
    /// A follower queries its leader before it forwards a request, and a leader doubts its quorum.
    pub(super) late: Duration,
    /// The peer is the last choice for a transfer.
    pub(super) suspect: Duration,
    /// A transfer to the peer is refused.
    pub(super) unresponsive: Duration,
    /// A query fails, a follower forgets its leader, and a leader without a quorum steps down.
    pub(super) lost: Duration,
    /// Another node may replace the peer.
    pub(super) down: Duration,
    /// An election would have ended, so the node has no quorum.
    pub(crate) leaderless: Duration,
}

impl Silence {
    pub(super) fn new(Timing { heartbeat, election_min, election_max }: Timing) -> Self {
        Self {
            late: heartbeat * 2,
            suspect: heartbeat * 3,
            unresponsive: election_min,
            lost: election_max * 3 / 2,
            down: Duration::from_secs(2),
            leaderless: election_max * 3,
        }
    }
}
