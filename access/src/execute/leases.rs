//! Leases and locks: whose they are, how many a user has, their renewal, and their end.

use std::sync::OnceLock;
use std::time::Duration;

use vaylix_consensus::{Payload, ProposeError};
use vaylix_engine::Key;
use vaylix_engine::state::StateView;
use vaylix_proto::{Command, ErrorReply, OperationKind, Reply, Text};

use crate::audit::audit_details::AuditDetails;
use crate::audit::named_keys::{Keys, detail_of};
use crate::audit::prefixes::AuditedPrefixes;
use crate::auth::identity::{ANONYMOUS, Identity};
use crate::errors;
use crate::execute::lease_lists::{LeaseView, LockView};
use crate::execute::read_error;
use crate::gateway::Gateway;
use crate::limits::KEYS_INLINE_MAX;
use crate::rbac::record::USER_PREFIX;
use crate::request::RequestContext;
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
        key: Key,
        token: Option<u64>,
        is_dry_run: bool,
    ) -> CallFuture<'_, BrokenLock> {
        Box::pin(async move {
            let (detail, name) = detail_of(&key);
            let operation = Operation::new(OperationKind::BreakLock).event("lock_break", &[(detail, &name)]);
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
            let mut context = self.authorize_operation(&operation).await?;
            let broken = self.delete_lock(&operation, &mut context, &key, token).await;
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
            let mut context = self.authorize_operation(&operation).await?;
            let ended = self.drop_lease(&operation, &mut context, lease).await;
            self.or_leader(context.conclude(ended)).await.map(Some)
        })
    }

    async fn delete_lock(
        &mut self,
        operation: &Operation,
        context: &mut RequestContext,
        key: &Key,
        token: Option<u64>,
    ) -> Result<BrokenLock, ErrorReply> {
        let gateway = &self.gateway;
        // The holder who was there at first is the one who is meant.
        let meant = OnceLock::new();
        let draft = |_| async {
            let Some((lock, modified)) = gateway.find_lock(key.clone()).await? else {
                return Ok(((BrokenLock::NoLock, None), None));
            };
            if *meant.get_or_init(|| token.unwrap_or(lock.token)) != lock.token {
                return Ok(((BrokenLock::OtherHolder, None), None));
            }
            // A client of etcd learns of its loss only from the end of its lease.
            if lock.lease.is_of_etcd {
                let lease = lock.lease.id;
                let mut keys = gateway.keys_of_lease(lease).await?;
                // The detail `key` is the lock, as for other leases.
                keys.sort_by_key(|other| other != key);
                let details = AuditDetails::of_lease_end("lock_break", lease, keys);
                let end = Draft::Propose(Payload::Command(Command::DropLease { lease }));
                return Ok(((BrokenLock::Lock(lock), Some(details)), Some(end)));
            }
            let Some(key) = key.text() else {
                return Err(errors::invalid(
                    "no lease can wait for a key that is not UTF-8: delete the key instead",
                ));
            };
            // Only this holder's key: another one has another revision. A new value of the same holder has
            // one too.
            let delete = Command::DelIf { key: key.into(), revision: modified };
            Ok(((BrokenLock::Lock(lock), None), Some(Draft::Guarded(Payload::Command(delete)))))
        };
        let authority = Authority::Operation(&mut self.client, operation);
        let ((broken, details), _) = gateway.write(authority, None, draft).await?;
        context.set_audit_details(details);
        Ok(broken)
    }

    async fn drop_lease(
        &mut self,
        operation: &Operation,
        context: &mut RequestContext,
        lease: u64,
    ) -> Result<LeaseView, ErrorReply> {
        let view = self.gateway.read_leases(move |gateway, root| gateway.lease_view(root, lease)).await?;
        let keys = self.gateway.keys_of_lease(lease).await?;
        let authority = Authority::Operation(&mut self.client, operation);
        let payload = |_: &_| Ok(Payload::Command(Command::DropLease { lease }));
        match self.gateway.write_payload(authority, None, payload).await?.reply {
            Reply::Count(0) => Err(errors::lease_not_found(lease)),
            _ => {
                context.set_audit_details(Some(AuditDetails::of_lease_end("lease_end", lease, keys)));
                Ok(view)
            }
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
            // The client of an inherited lease can only give back what it has.
            let gives_back = matches!(command, Command::DropLease { .. } | Command::Unlock { .. });
            if !gives_back && self.0.reader.is_inherited(lease) {
                return Err(errors::lease_not_found(lease));
            }
        }
        match command {
            Command::Lock { key, lease, .. } => self.check_queue(key, *lease, identity),
            _ => Ok(()),
        }
    }

    /// Whether the command names a lease that only a newer state than that of this node can have.
    pub(crate) fn names_future_lease(&self, command: &Command) -> bool {
        std::iter::once(command)
            .chain(command.steps())
            .filter_map(Command::lease)
            .any(|lease| self.is_future(lease))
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
        let reader = &self.0.reader;
        let Err(refusal) = self.check_waiter_count(identity) else { return Ok(()) };
        let holder = || reader.record(key, 0)?.entry.lease();
        // The queue first: a lease that leaves it has become the holder before that.
        let waits = !reader.is_waiting(lease, key) && holder().is_some_and(|holder| holder.get() != lease);
        if waits { Err(refusal) } else { Ok(()) }
    }

    /// Refuses a further place in a queue for a user who has as many as a user may.
    pub(crate) fn check_waiter_count(&self, identity: &Identity) -> Result<(), ErrorReply> {
        let waiters_max = self.limits().waiters_per_user_max;
        if self.0.reader.leases_of(identity.user()).waiters >= waiters_max {
            return Err(errors::user_limit(
                waiters_max,
                "places in queues of locks",
                "max-lock-waiters-per-user",
            ));
        }
        Ok(())
    }

    /// The keys of a lease, for the audit event of its end.
    pub(crate) async fn keys_of_lease(&self, lease: u64) -> Result<Vec<Key>, ErrorReply> {
        let root = self.root().await?;
        let list =
            move || -> Vec<Key> { root.keys_of_lease(lease).map(|entry| entry.key_bytes().into()).collect() };
        self.0.work.long_reads.run(list).await
    }

    /// Those keys of these leases that are audited.
    pub(crate) async fn audited_keys_of_leases(
        &self,
        audited: &AuditedPrefixes,
        leases: Vec<u64>,
    ) -> Result<Vec<Key>, ErrorReply> {
        if leases.is_empty() {
            return Ok(Vec::new());
        }
        let root = self.root().await?;
        let has_many =
            leases.iter().flat_map(|lease| root.keys_of_lease(*lease)).nth(KEYS_INLINE_MAX).is_some();
        let audited = audited.clone();
        let list = move || -> Vec<Key> {
            let keys =
                leases.iter().flat_map(|lease| root.keys_of_lease(*lease)).map(|entry| entry.key_bytes());
            keys.filter(|key| audited.overlap(Keys::One(key))).map(Key::from).collect()
        };
        if has_many { self.0.work.long_reads.run(list).await } else { Ok(list()) }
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

    /// Ends the leases of dropped users and those without a grant, while this node leads. Never returns.
    pub(crate) async fn watch_orphans(self) {
        loop {
            tokio::time::sleep(ORPHAN_CHECK_INTERVAL).await;
            self.0.node.wait_until_leader().await;
            let _lock = self.0.rules.change_lock.lock().await;
            if let Err(error) = self.end_leases_without_grant(None).await {
                tracing::debug!(%error, "cannot end the leases without a grant; will retry");
            }
            if let Err(error) = self.end_orphans().await {
                tracing::debug!(%error, "cannot end the leases of dropped users; will retry");
            }
        }
    }
}
