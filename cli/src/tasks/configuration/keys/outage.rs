//! Reports that no server answers, and that one is back.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Voice;
use crate::tasks::configuration::{tell, tell_problem};

/// A shorter time without a server, as for an election, is no outage.
const TOLERATED: Duration = Duration::from_secs(3);

pub(super) struct Outage {
    voice: Voice,
    began: Option<Instant>,
    is_told: bool,
}

impl Outage {
    pub(super) fn new(voice: &Voice) -> Self {
        Self { voice: voice.clone(), began: None, is_told: false }
    }

    /// Notes that the log has a warning already. Returns whether it had one before.
    pub(super) fn set_told(&mut self) -> bool {
        std::mem::replace(&mut self.is_told, true)
    }

    /// A server serves all watches, or has refused one.
    pub(super) fn end(&mut self) {
        self.began = None;
        if std::mem::take(&mut self.is_told) {
            tell(self.voice.log, "a server is reachable again");
        }
    }

    /// Runs while a watch has no server, and warns once. Never returns.
    pub(super) async fn last<T>(&mut self) -> T {
        let began = *self.began.get_or_insert_with(Instant::now);
        sleep_until(began + TOLERATED).await;
        if !self.set_told() {
            tell_problem(
                self.voice.log,
                &format!("{}: all servers are unreachable or at their watch limit", self.voice.consequence),
            );
        }
        std::future::pending().await
    }
}
