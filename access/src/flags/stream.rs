//! Gives one client each version of a flag set. A slow client skips versions.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::watch;
use vaylix_consensus::BoxFuture;
use vaylix_proto::{ErrorReply, Permission};

use super::{SetName, Snapshot};
use crate::errors;
use crate::request::caller::{CallFuture, Caller};
use crate::status::counters::Metric;

/// The versions of a flag set. It needs [`follow_flags`](crate::Gateway::follow_flags) to run.
pub struct FlagStream {
    caller: Caller,
    set: SetName,
    news: watch::Receiver<Option<Arc<Snapshot>>>,
    /// The serial number of the last snapshot that it has returned.
    sent: Option<u64>,
    /// The outages of the node before the stream began.
    outages: u64,
}

impl Caller {
    /// Follows a set with its rules; an empty `set` means the only one that the user may read.
    #[must_use]
    pub fn stream_flags(mut self, set: &str) -> CallFuture<'_, FlagStream> {
        Box::pin(async move {
            let set = self.read_flags(set).await?.set.clone();
            self.begin_stream();
            let mut news = self.gateway.flag_slot(&set).news.subscribe();
            news.mark_changed();
            let outages = self.gateway.0.flags.outages.load(Ordering::Acquire);
            self.gateway.counters().increment(Metric::FlagStreams);
            Ok(FlagStream { caller: self, set, news, sent: None, outages })
        })
    }
}

impl FlagStream {
    /// The set as it is at first, and then after each change.
    ///
    /// # Errors
    /// Why the stream ends: the login, the permission or the set has ended, or the node has no leader.
    pub fn next_version(&mut self) -> BoxFuture<'_, Result<Arc<Snapshot>, ErrorReply>> {
        Box::pin(async move {
            loop {
                self.news.changed().await.map_err(|_| errors::invalid("the flag set has ended"))?;
                let gateway = &self.caller.gateway;
                if gateway.0.flags.outages.load(Ordering::Acquire) != self.outages {
                    return Err(errors::leaderless());
                }
                gateway.check_flags_current()?;
                let latest = self.news.borrow_and_update().clone();
                let snapshot = match latest {
                    Some(snapshot) => snapshot,
                    None => Box::pin(gateway.flag_snapshot(&self.set)).await?,
                };
                // After the snapshot, so that no change is sent that came after the right had ended.
                self.caller.check_flags(&self.set, Permission::Read)?;
                if self.sent.replace(snapshot.serial) != Some(snapshot.serial) {
                    return Ok(snapshot);
                }
            }
        })
    }
}

impl Drop for FlagStream {
    fn drop(&mut self) {
        self.caller.gateway.counters().decrement(Metric::FlagStreams);
    }
}
