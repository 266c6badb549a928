//! What a read sees.

use vaylix_engine::state::{Reader, StateView};

use crate::host;
use crate::log_time::LogTime;

/// The state to read from and the time at which the read takes place.
///
/// A view does not freeze the state: ask its reader for a root when several reads must agree.
#[derive(Clone)]
pub struct View {
    /// The live state, which later writes still change.
    pub reader: Reader,
    /// Unix milliseconds, never before a write that is visible.
    pub now_ms: u64,
}

impl View {
    /// A view at the time of the log as this node knows it.
    pub(crate) fn now(reader: &Reader, log_time: &LogTime) -> Self {
        Self { now_ms: reader.now(log_time.now_ms()), reader: reader.clone() }
    }

    /// A view in which a key has expired only if the log has passed its deadline. All nodes agree on the log,
    /// so a key that is missing here does not reappear after a change of leader. The sweeper moves the log
    /// past each deadline soon.
    pub(crate) fn decided(reader: &Reader, log_time: &LogTime) -> Self {
        Self { now_ms: reader.decided_now(log_time.now_ms()), reader: reader.clone() }
    }
}

/// The state between two log entries; `None` while the runtime stops.
pub(crate) async fn current_state(reader: &Reader) -> Option<StateView> {
    if let Some(state) = reader.try_root() {
        return Some(state);
    }
    // Waiting for a long batch must not block the threads that serve clients.
    let reader = reader.clone();
    host::blocking(move || reader.root()).await.ok()
}
