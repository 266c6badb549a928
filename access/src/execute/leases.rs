//! Leases and locks: whose they are, how many a user has, their renewal, and their end.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::Guard;
use vaylix_consensus::{Payload, ProposeError};
use vaylix_engine::state::StateView;
use vaylix_proto::{Command, ErrorReply, OperationKind, Permission, Reply, Text};

use crate::auth::identity::{ANONYMOUS, Identity};
use crate::errors;
use crate::execute::lease_lists::{LeaseView, LockView};
use crate::execute::{proposal_error, read_error};
use crate::gateway::Gateway;
use crate::rbac::policy::Policy;
use crate::rbac::record::USER_PREFIX;
use crate::request::admin_operation::Operation;
use crate::request::caller::{CallFuture, Caller};
use crate::write::{Authority, Draft};

/// The greatest TTL of a lease: 30 days.
const TTL_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Interval at which the leader looks for leases and writers of dropped users. A leader that fails during
/// `DROP USER` can leave some, and so do earlier releases.
const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The result of breaking a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrokenLock {
    /// The key as it was. Its lease goes on, unless it is one of etcd's API.
    Lock(LockView),
    /// There is no such key, or it has no lease.
    NoLock,
    /// Another lease has the key by now.
    OtherHolder,
}

impl Caller {
    /// Deletes a key with a lease of any client, so that the next lease in its queue gets it. With a `token`,
    /// it must have that one.
    pub fn break_lock(
        &mut self,
        key: Text,
        token: Option<u64>,
        is_dry_run: bool,
    ) -> CallFuture<'_, BrokenLock> {
        Box::pin(async move {
            let operation = Operation::new(OperationKind::BreakLock).event("lock_break", &[("key", &key)]);
            if is_dry_run {
                self.validate(operation).await?;
                return Ok(match self.gateway.find_lock(key).await? {
                    None => BrokenLock::NoLock,
                    Some((lock, _)) if token.is_some_and(|token| token != lock.token) => {
                        BrokenLock::OtherHolder
                    }
                    Some((lock, _)) => BrokenLock::Lock(lock),
                });
            }
            let context = self.authorize_operation(&operation).await?;
            let broken = self.delete_lock(&operation, &key, token).await;
            let reply = if matches!(broken, Ok(BrokenLock::Lock(_))) { Reply::Ok } else { Reply::NotFound };
            self.or_leader(context.conclude_as(reply, broken.map_err(Into::into))).await
        })
    }

    /// Ends a lease of any user with its keys, and returns it as it was. Without such a lease the error is
    /// `SRV-105`, and a dry run returns none.
    pub fn end_lease(&mut self, lease: u64, is_dry_run: bool) -> CallFuture<'_, Option<LeaseView>> {
        Box::pin(async move {
            let id = lease.to_string();
            let operation = Operation::new(OperationKind::EndLease).event("lease_end", &[("lease", &id)]);
            if is_dry_run {
                self.validate(operation).await?;
                let found =
                    self.gateway.read_leases(move |gateway, root| gateway.lease_view(root, lease)).await?;
                return Ok(self.gateway.0.reader.lease(lease).map(|_| found));
            }
            let context = self.authorize_operation(&operation).await?;
            let ended = self.drop_lease(&operation, lease).await;
            self.or_leader(context.conclude(ended)).await.map(Some)
        })
    }

    async fn delete_lock(
        &mut self,
        operation: &Operation,
        key: &Text,
        token: Option<u64>,
    ) -> Result<BrokenLock, ErrorReply> {
        let gateway = &self.gateway;
        // The holder who was there at first is the one who is meant.
        let meant = OnceLock::new();
        let draft = |_| async {
            let Some((lock, modified)) = gateway.find_lock(key.clone()).await? else {
                return Ok((BrokenLock::NoLock, None));
            };
            if *meant.get_or_init(|| token.unwrap_or(lock.token)) != lock.token {
                return Ok((BrokenLock::OtherHolder, None));
            }
            // A client of etcd learns of its loss only from the end of its lease.
            if lock.lease.is_of_etcd {
                let end = Command::DropLease { lease: lock.lease.id };
                return Ok((BrokenLock::Lock(lock), Some(Draft::Propose(Payload::Command(end)))));
            }
            // Only this holder's key: another one has another revision. A new value of the same holder has
            // one too.
            let delete = Command::DelIf { key: key.clone(), revision: modified };
            Ok((BrokenLock::Lock(lock), Some(Draft::Guarded(Payload::Command(delete)))))
        };
        Ok(gateway.write(Authority::Operation(&mut self.client, operation), None, draft).await?.0)
    }

    async fn drop_lease(&mut self, operation: &Operation, lease: u64) -> Result<LeaseView, ErrorReply> {
        let view = self.gateway.read_leases(move |gateway, root| gateway.lease_view(root, lease)).await?;
        let authority = Authority::Operation(&mut self.client, operation);
        let payload = |_: &_| Ok(Payload::Command(Command::DropLease { lease }));
        match self.gateway.write_payload(authority, None, payload).await?.reply {
            Reply::Count(0) => Err(errors::lease_not_found(lease)),
            _ => Ok(view),
        }
    }
}

impl Gateway {
    /// Refuses a command about a lease of another user, and one that exceeds a limit of the user. Requests
    /// that are in flight do not count towards the limits.
    pub(crate) fn check_lease(&self, command: &mut Command, identity: &Identity) -> Result<(), ErrorReply> {
        match command {
            Command::GrantLease { ttl_ms } => {
                return self.check_grant(Duration::from_millis(*ttl_ms), identity);
            }
            // These answer that there was nothing to do. No lease has the id 0.
            Command::DropLease { lease } | Command::Unlock { lease, .. } if self.is_future(*lease) => {
                *lease = 0
            }
            _ => {}
        }
        for lease in std::iter::once(&*command).chain(command.steps()).filter_map(Command::lease) {
            // Only the confirmed leader can tell a client that its lease has ended.
            if self.is_future(lease) && !matches!(command, Command::RenewLease { .. }) {
                return Err(errors::lease_not_found(lease));
            }
            self.check_owner(lease, identity)?;
        }
        match command {
            Command::Lock { key, lease, .. } => self.check_queue(key, *lease, identity),
            _ => Ok(()),
        }
    }

    /// Whether the log can still grant this id, perhaps to another user and before the command that names it.
    /// An id is the revision of its grant, so a lower one that is unknown is gone for good.
    fn is_future(&self, lease: u64) -> bool {
        lease > self.0.reader.revision()
    }

    fn check_owner(&self, lease: u64, identity: &Identity) -> Result<(), ErrorReply> {
        let is_foreign = self.0.reader.lease(lease).is_some_and(|lease| lease.owner != *identity.user());
        if is_foreign { Err(errors::denied()) } else { Ok(()) }
    }

    fn check_grant(&self, ttl: Duration, identity: &Identity) -> Result<(), ErrorReply> {
        let ttl_min = self.0.node.lease_ttl_min();
        if !(ttl_min..=TTL_MAX).contains(&ttl) {
            let (least, most) = (ttl_min.as_secs_f64(), TTL_MAX.as_secs());
            return Err(errors::lease_ttl(format_args!("at least {least} and at most {most} seconds")));
        }
        self.check_lease_count(identity)
    }

    /// Refuses a further lease of a user who has as many as a user may.
    pub(crate) fn check_lease_count(&self, identity: &Identity) -> Result<(), ErrorReply> {
        let leases_max = self.limits().leases_per_user_max;
        if self.0.reader.leases_of(identity.user()).leases >= leases_max {
            return Err(errors::user_limit(leases_max, "leases", "max-leases-per-user"));
        }
        Ok(())
    }

    /// Refuses a `LOCK` that would take a new place in a queue above the limit.
    fn check_queue(&self, key: &Text, lease: u64, identity: &Identity) -> Result<(), ErrorReply> {
        let (reader, waiters_max) = (&self.0.reader, self.limits().waiters_per_user_max);
        let holder = || reader.record(key, 0)?.entry.lease();
        // The queue first: a lease that leaves it has become the holder before that.
        let is_refused = reader.leases_of(identity.user()).waiters >= waiters_max
            && !reader.is_waiting(lease, key)
            && holder().is_some_and(|holder| holder.get() != lease);
        if is_refused {
            return Err(errors::user_limit(
                waiters_max,
                "places in queues of locks",
                "max-lock-waiters-per-user",
            ));
        }
        Ok(())
    }

    /// Answers `RENEW`.
    pub(crate) async fn renew_lease(&self, lease: u64, identity: &Identity) -> Result<Reply, ErrorReply> {
        match self.0.node.renew_lease(lease).await.map_err(read_error)? {
            // The lease may have been granted after the request was authorized.
            true => self.check_owner(lease, identity).map(|()| Reply::Ok),
            false => Err(errors::lease_not_found(lease)),
        }
    }

    /// Ends the leases and writers of users who were dropped. The caller holds the lock for changes of the
    /// access rules, so that no user of the same name is created meanwhile.
    pub(crate) async fn end_orphans(&self) -> Result<(), ProposeError> {
        // Leases from a time without logins end by their TTL, as their holders expect.
        let is_gone = |state: &StateView, owner: &str| {
            owner != ANONYMOUS && state.system_get(&format!("{USER_PREFIX}{owner}")).is_none()
        };
        self.0.node.end_holdings(is_gone).await
    }

    /// Ends the leases that have or wait for a key which their user may no longer write: such a lease could
    /// delete the key, or take it as a lock. The caller holds the lock for changes of the access rules.
    pub(crate) async fn end_leases_without_grant(&self) -> Result<(), ErrorReply> {
        let policy = Guard::into_inner(self.policy()?);
        let checked = self.0.rules.leases_checked.lock().clone();
        let is_checked = checked.as_ref().is_some_and(|checked| checked.revision() == policy.revision());
        if !self.0.auth.requires_login || is_checked {
            return Ok(());
        }
        let root = self.root().await?;
        if root.access_revision() != policy.revision() {
            return Err(errors::contended());
        }
        // Across several changes, a user may have had a right that neither version shows.
        let before = checked.filter(|checked| checked.revision() + 1 == policy.revision());
        let rules = Arc::clone(&policy);
        let found =
            self.0.work.long_reads.run(move || leases_without_grant(&root, &rules, before.as_deref()));
        for (user, grants) in found.await? {
            self.0.node.end_grants(&grants).await.map_err(proposal_error)?;
            let count = grants.len().to_string();
            tracing::info!(%user, count, "ended leases with keys that their user may no longer write");
            self.0.recorder.audit.record("lease_end", &[("count", &count), ("target_user", &user)]);
        }
        *self.0.rules.leases_checked.lock() = Some(policy);
        Ok(())
    }

    /// Ends the leases of dropped users and those without a grant, while this node leads. Never returns.
    pub(crate) async fn watch_orphans(self) {
        loop {
            tokio::time::sleep(ORPHAN_CHECK_INTERVAL).await;
            self.0.node.wait_until_leader().await;
            let _lock = self.0.rules.change_lock.lock().await;
            if let Err(error) = self.end_orphans().await {
                tracing::debug!(%error, "cannot end the leases of dropped users; will retry");
            }
            if let Err(error) = self.end_leases_without_grant().await {
                tracing::debug!(%error, "cannot end the leases without a grant; will retry");
            }
        }
    }
}

/// By user, the revisions that granted such leases. With `before`, rules under which there were none, only users
/// who have lost a right since are examined.
fn leases_without_grant(root: &StateView, policy: &Policy, before: Option<&Policy>) -> Vec<(Text, Vec<u64>)> {
    let mut found = Vec::new();
    for owner in root.usage_by_owner().into_keys() {
        if owner == ANONYMOUS
            || before.is_some_and(|before| !before.exceeds(policy, &owner, Permission::Write))
        {
            continue;
        }
        let identity = policy.identify(&owner);
        let may_write = |key| {
            identity
                .as_ref()
                .is_some_and(|identity| identity.rights().allow_key(Permission::Write.into(), key))
        };
        let ending = root.leases_of(&owner).filter(|id| !root.claims_of_lease(*id).all(may_write));
        let grants: Vec<_> = ending.filter_map(|id| Some(root.lease(id)?.granted)).collect();
        if !grants.is_empty() {
            found.push((owner, grants));
        }
    }
    found
}
