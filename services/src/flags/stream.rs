//! Gives one client each version of a flag set. A slow client skips versions.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::watch;
use vaylix_consensus::BoxFuture;
use vaylix_gateway::for_services::{StreamAudit, Subject};
use vaylix_gateway::{CallFuture, Caller, Metric, errors};
use vaylix_policy::Keys;
use vaylix_proto::{ErrorReply, OperationKind, Permission};

use super::{Flags, SetName, Snapshot, check_permission};

/// The versions of a flag set. [`Flags::run`] must be running to deliver them.
pub struct FlagStream {
    flags: Flags,
    pub(super) caller: Caller,
    set: SetName,
    /// What the caller needs on the prefix.
    needed: Permission,
    news: watch::Receiver<Option<Arc<Snapshot>>>,
    /// The serial number of the last returned snapshot.
    sent: Option<u64>,
    /// The outages of the node before the stream began.
    outages: u64,
    audit: StreamAudit,
}

impl Flags {
    /// Follows a set with its rules; an empty `set` means the only one that the user may read.
    pub fn stream<'a>(&'a self, caller: Caller, set: &'a str) -> CallFuture<'a, FlagStream> {
        self.follow(caller, OperationKind::ReadFlags, set, Permission::Read)
    }

    pub(super) fn follow<'a>(
        &'a self,
        mut caller: Caller,
        kind: OperationKind,
        set: &'a str,
        needed: Permission,
    ) -> CallFuture<'a, FlagStream> {
        Box::pin(async move {
            let (snapshot, audit) = self.authorized_snapshot(&mut caller, kind, set, needed).await?;
            let set = snapshot.set.clone();
            caller.begin_stream();
            let mut news = self.slot(&set).news.subscribe();
            news.mark_changed();
            let outages = self.sets.outages.load(Ordering::Acquire);
            self.gateway.counters().increment(Metric::FlagStreams);
            Ok(FlagStream { flags: self.clone(), caller, set, needed, news, sent: None, outages, audit })
        })
    }
}

impl FlagStream {
    /// The set as it is at first, and then after each change. Cancel-safe.
    ///
    /// # Errors
    /// Why the stream ends: the login, the permission or the set has ended, or the node has no leader.
    pub fn next_version(&mut self) -> BoxFuture<'_, Result<Arc<Snapshot>, ErrorReply>> {
        Box::pin(async move {
            loop {
                self.news.changed().await.map_err(|_| errors::invalid("the flag set no longer exists"))?;
                if self.flags.sets.outages.load(Ordering::Acquire) != self.outages {
                    return Err(errors::leaderless());
                }
                self.flags.check_current()?;
                let latest = self.news.borrow_and_update().clone();
                let snapshot = match latest {
                    Some(snapshot) => snapshot,
                    None => {
                        // If this is cancelled, the next call must not wait for a change.
                        self.news.mark_changed();
                        Box::pin(self.flags.snapshot(&self.set)).await?
                    }
                };
                // After the snapshot, so that no change is sent that came after the right had ended.
                check_permission(&mut self.caller, &self.set, self.needed)?;
                if self.needed == Permission::Read {
                    let audited = self.caller.gateway.audited_prefixes();
                    self.audit.update(self.caller.client.info(), &audited, Keys::Under(&self.set.prefix));
                }
                match self.sent.replace(snapshot.serial) {
                    None => return Ok(snapshot),
                    Some(sent) if sent == snapshot.serial => {}
                    Some(_) => {
                        let subject = || Subject::of_flag_set(&self.set.name, &self.set.prefix);
                        self.caller.client.count_changes(1, subject);
                        return Ok(snapshot);
                    }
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
