//! Removes expired keys, and changes that are too old for their history, through the log like any other change.
//!
//! Each entry removes a bounded number of keys, so that a mass expiry never holds up other writes for long.
//!
//! In a cluster, linearizable reads see a key until the log has expired it. So the leader checks often enough
//! that a key expires at most [`DEADLINE_INTERVAL`] and one commit late. A standalone node judges expiry by
//! the current time, and sweeps only to free memory.

use std::sync::Arc;
use std::time::Duration;

use vaylix_proto::Reply;

use crate::clock;
use crate::error::ProposeError;
use crate::limits::SWEEP_KEYS_MAX;
use crate::parts::Parts;
use crate::proposal::Change;
use crate::view::current_state;

/// How often a leader compares the next deadline with the time.
const DEADLINE_INTERVAL: Duration = Duration::from_millis(50);

/// How long a change may stay in the key history after its deadline.
const HISTORY_DELAY_MS: u64 = 1000;

/// Looks for expired keys at every interval. Only a leader proposes. Runs until the node stops.
pub(crate) async fn run(node: Arc<Parts>, interval: Duration, in_cluster: bool) {
    let mut ticks = clock::ticks(if in_cluster { interval.min(DEADLINE_INTERVAL) } else { interval });
    loop {
        ticks.tick().await;
        while node.leadership_state.may_write().is_some() && is_due(&node).await {
            match node.queue.commit(Change::Sweep { limit: SWEEP_KEYS_MAX }).await.map(|swept| swept.reply) {
                Ok(Reply::Count(keys)) => {
                    let mut counts = node.sweeps.lock();
                    counts.sweeps += 1;
                    counts.keys += keys;
                }
                Ok(_) => {}
                Err(ProposeError::Closed) => return,
                Err(error) => {
                    tracing::debug!(%error, "expiry sweep rejected; will retry");
                    break;
                }
            }
        }
    }
}

async fn is_due(node: &Parts) -> bool {
    let now_ms = node.reader.now(node.leadership_state.log_time.now_ms());
    let Some(state) = current_state(&node.reader).await else { return false };
    // With the delay, one entry drops the changes of a whole second, however many revisions they span.
    let history_ms = state.key_history().first_deadline_ms().map(|at| at.saturating_add(HISTORY_DELAY_MS));
    state.first_deadline_ms().into_iter().chain(history_ms).any(|deadline_ms| deadline_ms <= now_ms)
}
