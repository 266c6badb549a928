//! Waits for the newest access rules, which a follower may not have received yet.

use std::time::Duration;

use tokio::time::timeout;
use vaylix_consensus::Consistency;

use crate::core::Gateway;
use crate::core::limits::REFUSAL_CONFIRMATION_TIMEOUT;

/// How a wait for the newest rules has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Confirmation {
    /// This node has them.
    Current,
    /// They did not arrive in time.
    Late,
    /// This node cannot get them, for example because it has no leader.
    Unavailable,
}

/// Waits before this node refuses a credential that the leader may have created a moment ago. Returns whether this
/// node has the newest rules.
pub(crate) async fn confirm_rules(gateway: &Gateway) -> bool {
    confirm_within(gateway, REFUSAL_CONFIRMATION_TIMEOUT).await == Confirmation::Current
}

pub(super) async fn confirm_within(gateway: &Gateway, time_max: Duration) -> Confirmation {
    match timeout(time_max, gateway.node.read(Consistency::Linearizable)).await {
        Ok(Ok(_view)) => Confirmation::Current,
        Ok(Err(_refusal)) => Confirmation::Unavailable,
        Err(_elapsed) => Confirmation::Late,
    }
}
