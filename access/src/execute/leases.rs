//! Leases and locks: whose they are, their renewal, and what operators see of them.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use vaylix_consensus::{Payload, ProposeError};
use vaylix_engine::state::{Entry, StateView};
use vaylix_proto::{Command, ErrorReply, NamedValue, OperationKind, Reply, Text};

use crate::auth::identity::Identity;
use crate::convert::millis;
use crate::errors;
use crate::execute::{plain_proposal, proposal_error, read_error};
use crate::gateway::Gateway;
use crate::limits::ADMISSIONS_MAX;
use crate::request::admin_operation::Operation;
use crate::request::caller::{Call, CallError, Caller};

/// The greatest TTL of a lease: 30 days.
const TTL_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseView {
    /// Its id.
    pub id: u64,
    /// The user who granted it.
    pub owner: String,
    /// How long it lives without a renewal, in milliseconds.
    pub ttl_ms: u64,
    /// How long it lives if it is not renewed, in milliseconds; only the leader knows.
    pub left_ms: Option<u64>,
    /// The number of its keys.
    pub keys: usize,
}

/// A key with a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockView {
    /// The key.
    pub key: Text,
    /// Its value.
    pub value: Bytes,
    /// The revision at which it was created.
    pub token: u64,
    /// Its lease.
    pub lease: LeaseView,
    /// The leases that wait for it, the next one first.
    pub waiting: Vec<u64>,
}

/// The result of breaking a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrokenLock {
    /// The key as it was. Its lease goes on.
    Lock(LockView),
    /// There is no such key, or it has no lease.
    NoLock,
    /// Another lease has the key by now.
    OtherHolder,
}

impl Caller {
    /// The keys with a lease, by key.
    pub fn locks(&mut self) -> Call<'_, Vec<LockView>> {
        self.operate(Operation::new(OperationKind::ListLocks), |gateway| gateway.read_leases(Gateway::locks))
    }

    /// The leases, by id.
    pub fn leases(&mut self) -> Call<'_, Vec<LeaseView>> {
        self.operate(Operation::new(OperationKind::ListLeases), |gateway| {
            gateway.read_leases(Gateway::leases)
        })
    }

    /// Deletes a key with a lease of any client, so that the next lease in its queue gets it. With a `token`, it must have
    /// that one.
    pub fn break_lock(&mut self, key: Text, token: Option<u64>, is_dry_run: bool) -> Call<'_, BrokenLock> {
        Box::pin(async move {
            let operation = Operation::new(OperationKind::BreakLock).event("lock_break", &[("key", &key)]);
            if is_dry_run {
                self.validate(operation).await?;
                return Ok(match self.locks().await?.into_iter().find(|lock| lock.key == key) {
                    None => BrokenLock::NoLock,
                    Some(lock) if token.is_some_and(|token| token != lock.token) => BrokenLock::OtherHolder,
                    Some(lock) => BrokenLock::Lock(lock),
                });
            }
            let context = self.authorize_operation(&operation).await?;
            let broken = self.delete_lock(&operation, &key, token).await;
            let reply = if matches!(broken, Ok(BrokenLock::Lock(_))) { Reply::Ok } else { Reply::NotFound };
            self.or_leader(context.conclude_as(reply, broken)).await
        })
    }

    /// Ends a lease of any user with its keys, and returns it as it was. Without such a lease the error is `SRV-105`, and
    /// a dry run returns none.
    pub fn end_lease(&mut self, lease: u64, is_dry_run: bool) -> Call<'_, Option<LeaseView>> {
        Box::pin(async move {
            let id = lease.to_string();
            let operation = Operation::new(OperationKind::EndLease).event("lease_end", &[("lease", &id)]);
            if is_dry_run {
                self.validate(operation).await?;
                return Ok(self.leases().await?.into_iter().find(|found| found.id == lease));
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
        mut token: Option<u64>,
    ) -> Result<BrokenLock, CallError> {
        for _ in 0..ADMISSIONS_MAX {
            let name = key.clone();
            let found = self.gateway.read_leases(move |gateway, root| {
                let now_ms = gateway.0.node.local().now_ms;
                let entry = root.get(&name, now_ms).filter(|entry| entry.lease().is_some())?;
                Some((gateway.lock_view(root, entry), root.revisions_of(entry).1))
            });
            let Some((lock, modified)) = found.await? else { return Ok(BrokenLock::NoLock) };
            // The holder who was there at first is the one who is meant.
            if *token.get_or_insert(lock.token) != lock.token {
                return Ok(BrokenLock::OtherHolder);
            }
            // Only this holder's key: another one has another revision. A new value of the same holder has one too.
            let delete = Command::DelIf { key: key.clone(), revision: modified };
            if self.change_as(operation, delete).await? == Reply::Bool(true) {
                return Ok(BrokenLock::Lock(lock));
            }
        }
        Err(errors::contended().into())
    }

    async fn drop_lease(&mut self, operation: &Operation, lease: u64) -> Result<LeaseView, CallError> {
        let view = self.gateway.read_leases(move |gateway, root| gateway.lease_view(root, lease)).await?;
        match self.change_as(operation, Command::DropLease { lease }).await? {
            Reply::Count(0) => Err(errors::lease_not_found(lease).into()),
            _ => Ok(view),
        }
    }

    /// Executes a command for an operation whose permission covers it.
    async fn change_as(&mut self, operation: &Operation, command: Command) -> Result<Reply, ErrorReply> {
        let Self { gateway, client, .. } = self;
        for _ in 0..ADMISSIONS_MAX {
            // This also updates the identity to the rules that it checks.
            gateway.check_operation(client, operation)?;
            let revision = client.identity().map_or(0, Identity::revision);
            let payload = Payload::Command(command.clone());
            match gateway.0.node.propose(plain_proposal(client.connection_id(), revision, payload)).await {
                Err(ProposeError::Stale) => {}
                answer => return answer.map_err(proposal_error),
            }
        }
        Err(errors::contended())
    }
}

impl Gateway {
    /// Refuses a command about a lease that another user has granted. Leases without an owner are those that do not exist: the state
    /// says so.
    pub(crate) fn check_lease(&self, command: &Command, identity: &Identity) -> Result<(), ErrorReply> {
        if let Command::GrantLease { ttl_ms } = command {
            let ttl = Duration::from_millis(*ttl_ms);
            let ttl_min = self.0.node.lease_ttl_min();
            return if (ttl_min..=TTL_MAX).contains(&ttl) {
                Ok(())
            } else {
                Err(errors::quota_exceeded(format_args!(
                    "a lease lives at least {} and at most {} seconds",
                    ttl_min.as_secs_f64(),
                    TTL_MAX.as_secs()
                )))
            };
        }
        let is_foreign = |command: &Command| {
            let lease = command.lease().and_then(|lease| self.0.reader.lease(lease));
            lease.is_some_and(|lease| lease.owner != *identity.user())
        };
        if is_foreign(command) || command.steps().any(is_foreign) { Err(errors::denied()) } else { Ok(()) }
    }

    /// Answers `RENEW`.
    pub(crate) async fn renew_lease(&self, lease: u64) -> Result<Reply, ErrorReply> {
        match self.0.node.renew_lease(lease).await.map_err(read_error)? {
            true => Ok(Reply::Ok),
            false => Err(errors::lease_not_found(lease)),
        }
    }

    /// All leases.
    pub(crate) fn leases(&self, view: &StateView) -> Vec<LeaseView> {
        view.leases_from(0).map(|(id, _)| self.lease_view(view, id)).collect()
    }

    /// All keys with a lease.
    pub(crate) fn locks(&self, view: &StateView) -> Vec<LockView> {
        let locks = view.leases_from(0).flat_map(|(id, _)| view.keys_of_lease(id));
        let mut locks: Vec<LockView> = locks.map(|entry| self.lock_view(view, entry)).collect();
        locks.sort_by(|one, other| one.key.cmp(&other.key));
        locks
    }

    /// Reads leases from one state, off the threads that serve connections: there may be many.
    async fn read_leases<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Self, &StateView) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let view = self.view(false).await?;
        let gateway = self.clone();
        Ok(self.0.work.long_reads.run(move || read(&gateway, &view.reader.root())).await?)
    }

    fn lock_view(&self, view: &StateView, entry: &Entry) -> LockView {
        LockView {
            key: entry.key().into(),
            value: entry.value_shared(),
            token: view.revisions_of(entry).0,
            lease: self.lease_view(view, entry.lease().map_or(0, NonZeroU64::get)),
            waiting: view.waiting_for(entry.key()).collect(),
        }
    }

    fn lease_view(&self, view: &StateView, id: u64) -> LeaseView {
        let lease = view.leases_from(id).next().filter(|(found, _)| *found == id).map(|(_, lease)| lease);
        // A leader that has not looked at a new lease yet has not begun to count.
        let whole = || {
            let ttl_ms = lease.filter(|_| self.0.node.is_leader())?.ttl_ms;
            Some(Duration::from_millis(ttl_ms))
        };
        let left = self.0.node.lease_time_left(id).or_else(whole);
        LeaseView {
            id,
            owner: lease.map(|lease| lease.owner.to_string()).unwrap_or_default(),
            ttl_ms: lease.map_or(0, |lease| lease.ttl_ms),
            left_ms: left.map(millis),
            keys: view.keys_of_lease(id).count(),
        }
    }
}

/// The answer to `SHOW LEASES`.
pub(crate) fn show_leases(leases: &[LeaseView]) -> Reply {
    let entry = |lease: &LeaseView| NamedValue {
        name: lease.id.to_string().into(),
        value: format!("{} keys={}", describe(lease), lease.keys).into(),
    };
    Reply::Entries(leases.iter().map(entry).collect())
}

/// The answer to `SHOW LOCKS`.
pub(crate) fn show_locks(locks: &[LockView]) -> Reply {
    let entry = |lock: &LockView| {
        let LockView { token, lease, waiting, .. } = lock;
        let about = format!("token={token} lease={} {} waiting={}", lease.id, describe(lease), waiting.len());
        NamedValue { name: lock.key.clone(), value: about.into() }
    };
    Reply::Entries(locks.iter().map(entry).collect())
}

fn describe(lease: &LeaseView) -> String {
    let left = lease.left_ms.map(|left_ms| format!(" left_ms={left_ms}")).unwrap_or_default();
    format!("owner={} ttl_ms={}{left}", lease.owner, lease.ttl_ms)
}
