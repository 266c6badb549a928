//! Waits for the newest access rules, which a follower may not have received yet.

use std::time::Duration;

use tokio::time::timeout;
use vaylix_consensus::Consistency;

use crate::Gateway;
use crate::limits::REFUSAL_CONFIRMATION_TIMEOUT;

/// Waits before this node refuses a credential that the leader may have created a moment ago. Returns whether this
/// node has the newest rules.
pub async fn confirm_rules(gateway: &Gateway) -> bool {
    confirm_within(gateway, REFUSAL_CONFIRMATION_TIMEOUT).await
}

/// Whether this node has the newest rules. False if they do not arrive in time, or if it has no leader to ask.
pub(super) async fn confirm_within(gateway: &Gateway, time_max: Duration) -> bool {
    matches!(timeout(time_max, gateway.node.read(Consistency::Linearizable)).await, Ok(Ok(_view)))
}
