//! The pause of a follower, for an operator who wants to keep a state from before a mistake.
//!
//! The follower stores and acknowledges the log, but applies nothing. It resumes by itself when that would harm the
//! cluster: when it becomes a candidate, gets a snapshot from the leader, or runs out of disk space.

use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct ApplyPause(watch::Sender<bool>);

impl ApplyPause {
    pub(crate) fn begin(&self) {
        if !self.0.send_replace(true) {
            tracing::info!("replication paused: log entries are stored but not applied");
        }
    }

    /// Ends the pause, if there is one.
    pub(crate) fn end(&self, why: &'static str) {
        if self.0.send_replace(false) {
            tracing::info!("replication resumed: {why}");
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        *self.0.borrow()
    }

    /// Returns when there is no pause, usually at once.
    pub(crate) async fn wait_until_over(&self) {
        if self.is_active() {
            let mut pause = self.0.subscribe();
            pause.wait_for(|is_active| !is_active).await.expect("the sender lives as long as this");
        }
    }
}
