//! Flags on a node that starts during an outage.
//!
//! Such a node cannot catch up. It notes how far it has applied its log, so it starts with the flags that it had, and
//! serves them as a node does that has kept running. Without that note it would have the flags of its last snapshot,
//! which may be from before a kill switch.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use vaylix_consensus::BoxFuture;
use vaylix_proto::{Code, ErrorReply};

use super::Flags;

/// How often the applied index is stored. A crash sets the flags back by at most this time.
const NOTE_EVERY: Duration = Duration::from_millis(250);

/// How long a node waits for a leader before it serves its stored flags.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

impl Flags {
    /// Whether this node has flags for applications. A stalled node would hide a kill switch that the others have.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        let node = &self.gateway.node;
        if node.is_stalled() {
            return false;
        }
        node.is_caught_up() || self.sets.is_alone.load(Ordering::Relaxed) && node.has_remembered_state()
    }

    /// Refuses while this node's flags may be much older than those that clients have seen.
    pub(super) fn check_current(&self) -> Result<(), ErrorReply> {
        const MESSAGE: &str = "engine worker is unavailable: this node is catching up, is stalled, is being repaired, or was removed; use another node";
        if self.is_serving() { Ok(()) } else { Err(ErrorReply::new(Code::EngineWorkerClosed, MESSAGE)) }
    }

    /// Notes the present flags for the next start. A failure is logged.
    pub fn remember(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(problem) = self.remember_commit().await {
                warn(&problem);
            }
        })
    }

    /// Never returns.
    pub(super) async fn prepare_for_outages(&self) {
        let node = &self.gateway.node;
        let mut leader_seen_at = Instant::now();
        let mut noted_index = None;
        let mut has_failed = false;
        loop {
            if node.is_caught_up() {
                self.sets.is_alone.store(false, Ordering::Relaxed);
                leader_seen_at = Instant::now();
                let index = Some(node.applied_index());
                if has_failed || noted_index != index {
                    noted_index = index;
                    let outcome = self.remember_commit().await;
                    if let Err(problem) = &outcome
                        && !has_failed
                    {
                        warn(problem);
                    }
                    has_failed = outcome.is_err();
                }
            } else if node.leader().is_some() {
                leader_seen_at = Instant::now();
            } else if leader_seen_at.elapsed() >= LEADERLESS_MAX
                && node.has_remembered_state()
                && !self.sets.is_alone.swap(true, Ordering::Relaxed)
            {
                tracing::warn!("no leader found; serving the flags that this node had when it stopped");
            }
            tokio::time::sleep(NOTE_EVERY).await;
        }
    }

    async fn remember_commit(&self) -> Result<(), String> {
        let node = self.gateway.node.clone();
        let stored = tokio::task::spawn_blocking(move || node.remember_commit()).await;
        stored.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

fn warn(problem: &str) {
    tracing::warn!(
        problem,
        "cannot record the applied log index; after a restart without a leader, this node may serve older flags"
    );
}
