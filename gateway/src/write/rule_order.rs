//! Orders changes of the access rules and the writes that are repeated because of them.
//!
//! A change makes the writes behind it stale. If the next change were proposed before their repetition, a
//! series of changes could do so again and again. Safety does not depend on this order: the state refuses a
//! stale write in any case.

use std::time::Duration;

use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::timeout;

/// How long a change waits for repeated writes. No client may hold up the revocation of its permissions.
const CHANGE_WAIT_MAX: Duration = Duration::from_secs(1);

/// A lock that is granted in the order of the requests. All repetitions that wait for one change share it.
#[derive(Default)]
pub(crate) struct RuleOrder(RwLock<()>);

impl RuleOrder {
    /// Waits for the change in flight, which would make the write stale again. Take the guard before the
    /// authorization, and keep it until the write is answered.
    pub(super) async fn for_repetition(&self) -> RwLockReadGuard<'_, ()> {
        self.0.read().await
    }

    /// Waits for the repetitions in flight. Keep the guard until the change is answered. `None`: they have
    /// taken too long, and the change is proposed anyway.
    pub(super) async fn for_change(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        timeout(CHANGE_WAIT_MAX, self.0.write()).await.ok()
    }
}
