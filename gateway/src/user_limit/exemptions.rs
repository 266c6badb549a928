//! The requests that no limit delays: what a client needs to connect, to keep or release its leases and locks,
//! to learn that it has lost one, and to resume its watches.
//!
//! A request is exempt only as a whole. A transaction that also does other work is charged.

use vaylix_engine::etcd::{Change, Compare, Operand, Range, Sort, Span, Step, Txn};
use vaylix_engine::op::Relation;
use vaylix_engine::state::{Reader, lock_of};
use vaylix_proto::Command;

use super::holdings::Holding;
use super::{BYTES_PER_REQUEST, UserLimit};

/// The conditions and steps of an exempt transaction.
const PARTS_MAX: usize = 4;

/// What a request asks for.
#[derive(Clone, Copy)]
pub enum Work<'a> {
    /// A command of the data plane.
    Command(&'a Command),
    /// A read of one key.
    Read(&'a [u8]),
    /// etcd's Range.
    Range(&'a Range),
    /// An etcd transaction that only reads.
    Txn(&'a Txn),
    /// An etcd call that changes the state.
    Change(&'a Change),
    /// etcd's LeaseTimeToLive.
    TimeToLive {
        /// The id of the lease.
        lease: u64,
        /// Whether the response lists the keys of the lease.
        with_keys: bool,
    },
    /// It shows, renews or ends the caller's own login.
    Login,
    /// Anything else. It is never exempt.
    Other,
}

impl Work<'_> {
    /// The bytes of the keys and values in an etcd transaction; 0 for other work.
    pub(super) fn etcd_bytes(self) -> usize {
        let (Self::Txn(txn) | Self::Change(Change::Txn(txn))) = self else { return 0 };
        let spans = txn.spans().map(|span| span.key.len() + span.end.len());
        let puts = txn.puts().map(|put| put.key.len() + put.value.as_ref().map_or(0, |value| value.len()));
        let operands = txn.all_compares().map(|compare| match &compare.operand {
            Operand::Value(value) => value.len(),
            _ => 0,
        });
        spans.chain(puts).chain(operands).sum()
    }
}

impl UserLimit {
    pub(super) fn exempts(&self, reader: &Reader, work: Work<'_>) -> bool {
        let check = Check { limit: self, reader };
        match work {
            Work::Command(command) => check.command(command),
            Work::Read(key) => check.reads_lock(key),
            Work::Range(range) => check.range(range),
            Work::Txn(txn) | Work::Change(Change::Txn(txn)) => {
                (check.txn(txn) || check.repeats_contention(txn)) && work.etcd_bytes() < BYTES_PER_REQUEST
            }
            Work::TimeToLive { lease, with_keys } => match reader.lease(lease) {
                Some(_) if with_keys => check.knows(Holding::SmallLease(lease)),
                Some(lease) => lease.owner == self.user,
                // The response tells the holder that its lease has ended.
                None => true,
            },
            Work::Change(Change::Revoke { .. }) | Work::Login => true,
            Work::Change(Change::Grant { .. } | Change::Compact(_) | Change::Pass(_)) | Work::Other => false,
        }
    }
}

struct Check<'a> {
    limit: &'a UserLimit,
    reader: &'a Reader,
}

impl Check<'_> {
    fn command(&self, command: &Command) -> bool {
        match command {
            Command::Auth { .. }
            | Command::Ping { .. }
            | Command::Health
            | Command::WhoAmI
            | Command::RenewLease { .. }
            | Command::DropLease { .. }
            | Command::Unlock { .. }
            | Command::Unwatch { .. } => true,
            // A client registers before its first write, which may be a release.
            Command::RegisterWriter { .. } => self.reader.leases_of(&self.limit.user).leases > 0,
            // A waiter repeats its request after it has reconnected. That changes nothing.
            Command::Lock { key, lease, .. } => {
                self.reader.is_waiting(*lease, key) || self.lease_at(key.as_bytes()) == Some(*lease)
            }
            // A new watch begins with all matching keys, as a list does.
            Command::Watch { pattern, after, .. } => {
                after.is_some() || !pattern.contains(['*', '?']) && self.reads_lock(pattern.as_bytes())
            }
            Command::ShowKey { key } => self.checks_lock(key.as_bytes()),
            Command::Txn { compares, then, otherwise } => {
                (1..=PARTS_MAX).contains(&(compares.len() + then.len() + otherwise.len()))
                    && compares.iter().all(|compare| self.reads_lock(compare.key.as_bytes()))
                    && command.steps().all(|step| self.step(step))
            }
            other => self.step(other),
        }
    }

    /// Whether a command, alone or in a transaction, only reads or releases a lock.
    fn step(&self, command: &Command) -> bool {
        match command {
            Command::Get { key }
            | Command::Exists { key }
            | Command::Ttl { key }
            | Command::ShowKey { key } => self.reads_lock(key.as_bytes()),
            Command::DelIf { key, .. } => self.is_lock(key.as_bytes()),
            Command::Del { keys } => matches!(&**keys, [key] if self.is_lock(key.as_bytes())),
            _ => false,
        }
    }

    fn txn(&self, txn: &Txn) -> bool {
        let is_exempt = |step: &Step| match step {
            Step::Range(range) => self.range(range),
            Step::Delete { span, .. } => span.is_one() && self.is_lock(&span.key),
            Step::Put(_) | Step::Txn(_) => false,
        };
        (1..=PARTS_MAX).contains(&(txn.compares.len() + txn.success.len() + txn.failure.len()))
            && txn.compares.iter().all(|compare| compare.span.is_one() && self.reads_lock(&compare.span.key))
            && txn.success.iter().chain(&txn.failure).all(is_exempt)
    }

    /// After a reconnection, a contender repeats the transaction that has created its key. If that were refused,
    /// it would get the lock without learning of it, and block those behind it.
    fn repeats_contention(&self, txn: &Txn) -> bool {
        let [Compare { span, relation: Relation::Equal, operand: Operand::Created(0) }] = &txn.compares[..]
        else {
            return false;
        };
        let Some(record) = self.reader.record(&span.key, 0) else { return false };
        let Some(lease) = record.entry.lease().map(u64::from) else { return false };
        let changes_no_value = |step: &Step| match step {
            Step::Range(range) => self.range(range),
            Step::Put(put) => {
                put.key[..] == span.key[..]
                    && put.lease == Some(lease)
                    && put.value.as_ref().is_some_and(|value| value[..] == record.entry.value()[..])
            }
            Step::Delete { .. } | Step::Txn(_) => false,
        };
        let is_exempt = |steps: &[Step]| steps.len() <= PARTS_MAX && steps.iter().all(changes_no_value);
        span.is_one()
            && lock_of(&span.key, lease).is_some()
            && self.reads_lock(&span.key)
            && is_exempt(&txn.success)
            && is_exempt(&txn.failure)
    }

    /// A contender reads its own key, the holder, or the contender before itself.
    fn range(&self, range: &Range) -> bool {
        let Range { span, revision, limit, sort, .. } = range;
        if *revision != 0 {
            return false;
        }
        if span.is_one() {
            return self.reads_lock(&span.key);
        }
        *limit == 1 && *sort == Sort::Created && is_folder(span) && self.knows(Holding::Queue(&span.key))
    }

    /// The read with which the client libraries check a lock. Its size must not matter.
    fn checks_lock(&self, key: &[u8]) -> bool {
        if self.is_lock(key) {
            return true;
        }
        let created = self.reader.record(key, 0).map(|record| record.created);
        self.limit.holdings.lock().take_unexplained_check(created)
    }

    /// Large values are data, even if they have a lease.
    fn reads_lock(&self, key: &[u8]) -> bool {
        self.is_lock(key)
            && self.reader.record(key, 0).is_none_or(|record| record.entry.value().len() < BYTES_PER_REQUEST)
    }

    /// Whether a lease of the user has the key, waits for it, or has lost it.
    fn is_lock(&self, key: &[u8]) -> bool {
        let lease = self.lease_at(key).and_then(|id| self.reader.lease(id));
        lease.is_some_and(|lease| lease.owner == self.limit.user) || self.knows(Holding::Key(key))
    }

    fn lease_at(&self, key: &[u8]) -> Option<u64> {
        self.reader.record(key, 0)?.entry.lease().map(u64::from)
    }

    fn knows(&self, holding: Holding<'_>) -> bool {
        self.limit.holdings.lock().contains(holding)
    }
}

/// Whether the span is exactly the keys that begin with `NAME/`.
fn is_folder(span: &Span) -> bool {
    span.key.strip_suffix(b"/").is_some_and(|name| span.end.strip_suffix(b"0") == Some(name))
}
