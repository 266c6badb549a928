//! The locks of etcd's API: which key a contender waits for, and the limit on waiters per user.
//!
//! The state has an index of contenders. Any other key below the name of a lock blocks the lock too, and only
//! a scan finds such keys. The waiters of a node share the result, so that they need not each scan.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use vaylix_consensus::BoxFuture;
use vaylix_engine::Key;
use vaylix_engine::etcd::{KeyValue, Range, Sort, Span, Step, Txn};
use vaylix_engine::state::{ReadBudget, StateView, Strangers, lock_of};
use vaylix_gateway::for_services::{KEYS_INLINE_MAX, Operation, Subject, leases};
use vaylix_gateway::{Caller, Gateway, errors};
use vaylix_policy::{Identity, Keys};
use vaylix_proto::{ErrorReply, OperationKind};

use super::{Etcd, Outcome, conclude};

/// The locks for which a [`Contender`] exists on this node.
#[derive(Default)]
pub(crate) struct LockScans(Mutex<HashMap<Key, Awaited>>);

#[derive(Default)]
struct Awaited {
    contenders: usize,
    newest_scan: Scan,
}

/// What a scan of the keys of a lock has found.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Scan {
    revision: u64,
    /// See [`Strangers::none_before`].
    no_stranger_before: u64,
}

/// A call on this node that waits for a lock.
pub struct Contender {
    gateway: Gateway,
    lock_scans: Arc<LockScans>,
    key: Key,
    created: u64,
    /// The prefix of the lock's keys: `NAME/`.
    lock: Key,
}

/// The position of a contender in the queue of its lock.
#[derive(Debug, PartialEq, Eq)]
pub enum Turn {
    /// The contender holds the lock, with this key.
    Holds(KeyValue),
    /// The contender waits at least until this key is gone.
    Behind(Key),
    /// The contender's own key is gone.
    Gone,
}

impl Etcd {
    /// The contender with a key `NAME/LEASE` that was created at this revision.
    #[must_use]
    pub fn contender(&self, key: Key, created: u64) -> Contender {
        let lock = Key::from(&key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)]);
        self.lock_scans.0.lock().entry(lock.clone()).or_default().contenders += 1;
        Contender {
            gateway: self.gateway.clone(),
            lock_scans: Arc::clone(&self.lock_scans),
            key,
            created,
            lock,
        }
    }

    /// A linearizable read of the place of a contender. It needs the right to read all keys of the lock.
    pub fn turn<'a>(
        &'a self,
        caller: &'a mut Caller,
        contender: &'a Contender,
    ) -> BoxFuture<'a, Outcome<Turn>> {
        Box::pin(async move {
            let operation = Operation::new(OperationKind::EtcdRead);
            let mut context = self.begin(caller, &operation).await?;
            context.name_subject(|| Subject::of(Some(Keys::Span(&contender.span()))));
            let outcome = async {
                let read = Txn::of(Step::Range(Range { span: contender.span(), ..Range::default() }));
                // Read before the view is taken, so that the view is no older than the scanned state.
                let known = contender.newest_scan();
                let root = self.authorized_view(caller, &operation, &read, false, &mut context).await?;
                let revision = root.revision();
                Ok((contender.turn(*root, known).await?, revision))
            };
            let outcome = outcome.await;
            conclude(context, outcome)
        })
    }
}

/// Refuses a transaction that would take a new place in the queue of a lock above the user's limit.
///
/// The service Lock and the mutexes of etcd's clients also ask for the oldest key. A program that
/// registers itself under the id of its lease does not, and waits for nothing.
pub(super) fn check_contenders(gateway: &Gateway, txn: &Txn, identity: &Identity) -> Result<(), ErrorReply> {
    let reader = &gateway.reader;
    if !txn.steps().any(|step| matches!(step, Step::Range(Range { sort: Sort::Created, .. }))) {
        return Ok(());
    }
    let waits = txn.puts().any(|put| {
        let lock = put.lease.and_then(|lease| lock_of(&put.key, lease));
        lock.is_some_and(|lock| reader.is_contended(lock)) && reader.record(&put.key, 0).is_none()
    });
    if waits { leases::check_waiter_count(gateway, identity) } else { Ok(()) }
}

impl Contender {
    /// All keys of the lock.
    fn span(&self) -> Span {
        let name = self.lock.strip_suffix(b"/").unwrap_or_default();
        Span { key: self.lock.clone().into_bytes(), end: [name, b"0"].concat().into() }
    }

    fn newest_scan(&self) -> Scan {
        let scans = self.lock_scans.0.lock();
        scans.get(&self.lock).map(|awaited| awaited.newest_scan).unwrap_or_default()
    }

    async fn turn(&self, root: StateView, known: Scan) -> Result<Turn, ErrorReply> {
        let own = root.get(&self.key, 0).map(|entry| KeyValue::of(entry, root.base_revision()));
        let Some(own) = own.filter(|own| own.created == self.created) else { return Ok(Turn::Gone) };
        if let Some(key) = root.contender_before(&self.lock, self.created) {
            return Ok(Turn::Behind(key.clone()));
        }
        if known.no_stranger_before >= self.created && known.revision >= root.last_demotion() {
            return Ok(Turn::Holds(own));
        }
        #[cfg(test)]
        super::tests::count_steps(root.len());
        let revision = root.revision();
        let Strangers { before, none_before } = self.scan(root).await?;
        if let Some(awaited) = self.lock_scans.0.lock().get_mut(&self.lock) {
            awaited.newest_scan = awaited.newest_scan.max(Scan { revision, no_stranger_before: none_before });
        }
        Ok(before.map_or(Turn::Holds(own), Turn::Behind))
    }

    /// Scans on this thread if the lock has few keys, and otherwise on another one.
    async fn scan(&self, root: StateView) -> Result<Strangers, ErrorReply> {
        let lock = self.lock.clone();
        let created = self.created;
        let scan = move |keys_max| {
            root.strangers(&lock, created, &mut ReadBudget::bytes(0).with_keys_examined(keys_max)).ok()
        };
        match scan(KEYS_INLINE_MAX) {
            Some(found) => Ok(found),
            None => self.gateway.long_reads.run(move || scan(usize::MAX)).await?.ok_or_else(errors::closed),
        }
    }
}

impl Drop for Contender {
    fn drop(&mut self) {
        let mut scans = self.lock_scans.0.lock();
        match scans.get_mut(&self.lock) {
            Some(awaited) if awaited.contenders > 1 => awaited.contenders -= 1,
            _ => drop(scans.remove(&self.lock)),
        }
    }
}
