//! Clients wait for a delayed bootstrap, so that a script can use a new cluster right after its start.

use std::time::Duration;

use vaylix_consensus::BoxFuture;
use vaylix_proto::opcode::Opcode;

use super::Gateway;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Gateway {
    /// Whether this request has to [wait for the bootstrap](Self::wait_for_bootstrap) first.
    #[must_use]
    pub fn needs_bootstrap(&self, opcode: Opcode) -> bool {
        match opcode {
            Opcode::Ping | Opcode::Health => false,
            Opcode::Auth if !self.requires_login() => false,
            _ => self.is_bootstrapping(),
        }
    }

    /// Returns when the new cluster serves clients, or when this node expects no bootstrap.
    pub fn wait_for_bootstrap(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while self.is_bootstrapping() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
    }

    fn is_bootstrapping(&self) -> bool {
        if !self.node.is_bootstrap_expected() {
            return false;
        }

        let lacks_users = self.requires_login() && self.policy().is_ok_and(|policy| policy.users.is_empty());
        lacks_users || self.reader.is_new() || !self.node.is_caught_up()
    }
}
