//! Logs the trust rules that admit nobody because they name no owner.

use std::collections::BTreeSet;
use std::time::Duration;

use vaylix_gateway::Gateway;
use vaylix_proto::Text;

/// How often a node looks for a change of the access rules.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Logs each such rule once: after the start, or when a restore or an older leader adds it. Never returns.
pub(super) async fn log_disabled_rules(gateway: Gateway) {
    let mut checked_revision = None;
    let mut logged = BTreeSet::<Text>::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        // Every request reports unreadable access rules.
        let Ok(policy) = gateway.policy() else { continue };
        if checked_revision.replace(policy.revision()) == Some(policy.revision()) {
            continue;
        }

        let earlier = std::mem::take(&mut logged);
        for (id, reason) in policy.disabled_trust_rules() {
            if !earlier.contains(id) {
                tracing::error!(
                    "trust rule {id} admits nobody: {reason}; add such a rule, and remove this one"
                );
            }
            logged.insert(id.clone());
        }
    }
}
