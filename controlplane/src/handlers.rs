//! The threads on which requests run. They serve no probes and no other nodes, so a long request delays neither.

use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;
use vaylix_fairness::{Turns, User};
use vaylix_services::BoxFuture;

use crate::error::{ApiError, Result};

pub(crate) struct Handlers(Turns);

impl Handlers {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self(Turns::new(runtime))
    }

    /// Runs a request in the turns of its user. Dropping the future drops the request.
    ///
    /// # Errors
    /// `SRV-005` when the server stops.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        user: User,
        request: BoxFuture<'static, T>,
    ) -> Result<T> {
        let task = AbortOnDropHandle::new(self.0.spawn(user, request.in_current_span()));
        match task.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(output) => Ok(output),
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_cancelled)) => Err(ApiError::stopping()),
        }
    }
}
