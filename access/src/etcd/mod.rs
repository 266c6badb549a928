//! The calls of [etcd's data model](vaylix_engine::etcd), on their way through the gateway.
//!
//! Every node takes every call. It reads by itself, and has the leader do [the rest](crate::forwarding::etcd). Without a
//! leader a call waits for one, for [`LEADER_WAIT_MAX`]. A write whose outcome is unknown is never repeated.

mod leader;
pub(crate) mod locks;
mod members;
pub(crate) mod monitoring;
mod range_parts;
pub(crate) mod rights;
mod snapshot;
#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use vaylix_consensus::{BoxFuture, Consistency};
use vaylix_engine::FeatureLevel;
use vaylix_engine::state::budget::KEYS_EXAMINED_MAX;
use vaylix_engine::state::{self, Exceeded, History, ReadBudget, StateView};
use vaylix_proto::{Code, ErrorReply, OperationKind, Permission, Reply};

pub use locks::{Contender, Turn};
pub use members::{Member, Standing};
pub use monitoring::{Figures, KeysHash, NoRead};
pub use range_parts::RangeParts;
pub use snapshot::{Snapshot, SnapshotContents};
pub use vaylix_engine::etcd::{
    Answer, Change, Compare, Content, DEPTH_MAX, KeyValue, Operand, Put, Range, Refusal, Sort, Span, Step,
    Txn,
};
pub use vaylix_engine::op::Relation;
pub use vaylix_engine::state::Listing;

pub use crate::auth::signed_token::{LastToken, TOKEN_TTL_DEFAULT, TokenKey};
pub use crate::watch::spans::{KeyEvent, Notice, SpanWatches, Subject};

use crate::errors;
use crate::execute::read_error;
use crate::gateway::Gateway;
use crate::limits::KEYS_INLINE_MAX;
use crate::request::RequestContext;
use crate::request::admin_operation::Operation;
use crate::request::caller::{CallError, Caller};

/// How long a call waits for a leader, and the pause between its attempts.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(20);

/// How often a read may examine all keys and the whole history, beyond the budget of a write.
const READ_PASSES_MAX: usize = 4;

/// The answers that are being sent take at most this part of the memory limit (1/8), within these bounds.
const MEMORY_PART: u64 = 8;
const ANSWER_BYTES: (u32, u32) = (64 << 20, 1 << 30);

/// The keys of one Range. Go's client takes no message of 2 GiB, and the rest is for the header.
const LISTING_BYTES_MAX: usize = (2 << 30) - 1024;

/// How the answer to a read is made, and how many bytes it may have.
struct Reading<T> {
    read: fn(&StateView, &Txn, &History, &mut ReadBudget) -> Result<T, state::EtcdError>,
    bytes_max: usize,
}

/// A call that the leader executes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeaderCall {
    /// A change. The gateway chooses the id of a lease, raises a TTL that is too short, and decides whose
    /// leases the user may revoke.
    Change(Change),
    /// Gives a lease its full TTL again.
    Renew(u64),
    /// Tells about a lease.
    TimeToLive {
        /// Its id.
        lease: u64,
        /// Whether the answer has its keys.
        with_keys: bool,
    },
}

/// Why a call has no answer.
#[derive(Debug)]
pub enum Error {
    /// The state does not allow it.
    Refused(Refusal),
    /// The gateway has refused it, or it has failed. With `SRV-036` the outcome of a change is unknown.
    Failed(ErrorReply),
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<ErrorReply> for Error {
    fn from(reply: ErrorReply) -> Self {
        Self::Failed(reply)
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        Self::Failed(error.reply)
    }
}

/// An answer, and the revision of the state that it is about.
pub type Outcome<T = Answer> = Result<(T, u64), Error>;

impl Caller {
    /// Executes a transaction that does not write. It is linearizable, unless `is_serializable`. A read of
    /// many keys waits for `turn` first.
    pub fn etcd_read<'a>(
        &'a mut self,
        txn: Txn,
        is_serializable: bool,
        turn: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Outcome> {
        let reading = Reading { read: StateView::read_etcd, bytes_max: self.gateway.room_bytes() as usize };
        self.read_as(reading, txn, is_serializable, turn)
    }

    /// The same for one range. Its answer copies no key and no value, so memory does not limit it.
    pub fn etcd_list<'a>(
        &'a mut self,
        range: Range,
        is_serializable: bool,
        turn: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Outcome<Listing>> {
        let read = |root: &StateView, txn: &Txn, history: &History, budget: &mut ReadBudget| {
            let [Step::Range(range)] = &*txn.success else { unreachable!("it is made of this range") };
            root.list_etcd(range, history, budget)
        };
        let reading = Reading { read, bytes_max: LISTING_BYTES_MAX };
        self.read_as(reading, Txn::of(Step::Range(range)), is_serializable, turn)
    }

    fn read_as<'a, T: Send + 'static>(
        &'a mut self,
        reading: Reading<T>,
        txn: Txn,
        is_serializable: bool,
        turn: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Outcome<T>> {
        Box::pin(async move {
            let operation = Operation::new(OperationKind::EtcdRead);
            let mut context = self.begin_etcd(&operation).await?;
            let revision_of = |step: &Step| if let Step::Range(range) = step { range.revision } else { 0 };
            let newest = txn.steps().map(revision_of).max().unwrap_or(0);
            // The client may have its revision from a node that is ahead of this one.
            let is_local = is_serializable && newest <= self.gateway.revision();
            let outcome = async {
                let root = self.authorized_view(&operation, &txn, is_local, &mut context).await?;
                let audited = self.gateway.audited_prefixes();
                if !audited.is_empty() {
                    context.name_reads(&audited, rights::read_keys(&txn));
                }
                self.check_revisions(&txn, root.revision())?;
                let answer = self.gateway.read_txn(reading, root, txn, turn).await?;
                // After the read: the reads that wait for their turn could hold all slots.
                context.reserve_for_reads().await?;
                Ok(answer)
            };
            let outcome = outcome.await;
            conclude(context, outcome)
        })
    }

    /// The state for a read that begins now, if the user has the rights for it.
    async fn authorized_view(
        &mut self,
        operation: &Operation,
        txn: &Txn,
        is_local: bool,
        context: &mut RequestContext,
    ) -> Result<StateView, ErrorReply> {
        // Also before a denial: `etcdctl endpoint health` takes one as proof that a majority answers.
        let root = self.gateway.etcd_view(is_local).await?;
        // The state that the read has waited for may have other rules.
        self.gateway.check_operation(&mut self.client, operation)?;
        self.authorize_txn(txn, context)?;
        Ok(root)
    }

    /// Has the leader execute a call.
    pub fn etcd_call<'a>(&'a mut self, call: &'a LeaderCall) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let deadline = Instant::now() + LEADER_WAIT_MAX;
            self.gateway.await_etcd_level().await?;
            if matches!(call, LeaderCall::Change(change) if change.puts_binary_key()) {
                self.gateway.check_binary_keys().await?;
            }
            // A leader of an earlier release would put it into a log that it cannot read.
            if matches!(call, LeaderCall::Change(change) if change.feature_level() > self.gateway.0.reader.feature_level())
            {
                return Err(errors::without_etcd().into());
            }
            loop {
                let outcome = if self.gateway.0.node.is_leader() || self.client.identity().is_none() {
                    self.lead(call).await
                } else {
                    self.forward_call(call).await
                };
                let may_repeat = |refusal: &ErrorReply| match refusal.known_code() {
                    Some(Code::FollowerWriteRejected) => true,
                    Some(Code::ReplicationAcknowledgementUnavailable) => {
                        !matches!(call, LeaderCall::Change(_))
                    }
                    _ => false,
                };
                match outcome {
                    Err(Error::Failed(refusal)) if may_repeat(&refusal) && Instant::now() < deadline => {
                        sleep(PAUSE).await
                    }
                    outcome => return outcome,
                }
            }
        })
    }

    /// Deletes the key that a failed call of this caller has written at the revision `modified`, unless it was
    /// written since. That call may have failed because its login or its right to read has ended, so this needs
    /// neither: only that the user exists, and may write the key.
    pub fn etcd_withdraw(&self, key: Bytes, modified: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let mut withdrawer = self.without_proof()?;

            let span = Span { key, end: Bytes::new() };
            let mut txn = Txn::of(Step::Delete { span: span.clone(), returns_previous: false });
            if rights::allows(withdrawer.logged_in()?, Permission::Read, &span) {
                let operand = Operand::Modified(modified.cast_signed());
                txn.compares.push(Compare { span, relation: Relation::Equal, operand });
            } else {
                // A condition needs `read`. So does a call that contends, so none writes the key after this look.
                let root = self.gateway.etcd_view(false).await?;
                if root.get(&span.key, 0).is_none_or(|entry| root.revisions_of(entry).1 != modified) {
                    return Ok(());
                }
            }
            withdrawer.etcd_call(&LeaderCall::Change(Change::Txn(txn))).await.map(drop)
        })
    }

    /// A caller of the same user and connection, with its present rights, whatever has become of its password or
    /// token.
    fn without_proof(&self) -> Result<Self, ErrorReply> {
        let mut client = self.gateway.same_client(&self.client);
        if self.gateway.requires_login() {
            let own = self.logged_in()?;
            let present = self.gateway.policy()?.identify(own.user());
            client.set_identity(present.filter(|present| present.is_same_user(own)));
        }
        Ok(Self::new(self.gateway.clone(), client, self.request_id))
    }

    /// The ids of the user's leases, the oldest first; for an administrator those of all users.
    pub fn etcd_leases(&mut self) -> BoxFuture<'_, Outcome<Vec<u64>>> {
        Box::pin(async move {
            let context = self.begin_etcd(&Operation::new(OperationKind::EtcdLeases)).await?;
            let outcome = async {
                let (root, identity) = (self.gateway.etcd_view(false).await?, self.logged_in()?.clone());
                let list = move || {
                    let mut ids: Vec<_> = match identity.rights().allow_everywhere(Permission::Admin.into()) {
                        true => root.leases_from(0).map(|(id, _)| id).collect(),
                        false => root.leases_of(identity.user()).collect(),
                    };
                    ids.retain(|id| !root.is_inherited(*id));
                    ids.sort_by_cached_key(|id| root.lease(*id).map(|lease| lease.granted));
                    (ids, root.revision())
                };
                Ok(self.gateway.0.work.long_reads.run(list).await?)
            };
            conclude(context, outcome.await)
        })
    }

    /// Authorizes a call of this node, once that can serve etcd's data model.
    pub(crate) async fn begin_etcd(&mut self, operation: &Operation) -> Result<RequestContext, Error> {
        self.gateway.await_etcd_level().await?;
        Ok(self.authorize_operation(operation).await?)
    }
}

impl Gateway {
    /// The memory of one user's large messages, on a listener and in one direction. It also bounds the answer to
    /// a Txn of etcd's API.
    #[must_use]
    pub fn room_bytes(&self) -> u32 {
        let share = self.0.memory.limit_bytes().unwrap_or(u64::MAX) / MEMORY_PART;
        u32::try_from(share).unwrap_or(u32::MAX).clamp(ANSWER_BYTES.0, ANSWER_BYTES.1)
    }

    /// Waits until the state has the feature level of etcd's data model.
    ///
    /// # Errors
    /// `SRV-104` if the cluster has a lower one, `SRV-037` while this node cannot tell.
    async fn await_etcd_level(&self) -> Result<(), ErrorReply> {
        let has_level = || self.0.reader.feature_level() >= FeatureLevel::ETCD;
        let mut deadline = None;
        while !has_level() {
            if self.view(true).await.is_ok() && !self.0.reader.is_new() && !has_level() {
                return Err(errors::without_etcd());
            }
            if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + LEADER_WAIT_MAX) {
                return Err(errors::not_leader(None));
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Gives a node that is starting some time to catch up, and so to learn its users.
    pub fn etcd_start(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let deadline = Instant::now() + LEADER_WAIT_MAX;
            while !self.0.node.is_caught_up() && Instant::now() < deadline {
                sleep(PAUSE).await;
            }
        })
    }

    /// Waits for a leader, as long as a usual election takes after the loss of the last one.
    ///
    /// # Errors
    /// `SRV-037`.
    pub fn etcd_require_leader(&self) -> BoxFuture<'_, Result<(), ErrorReply>> {
        Box::pin(async move {
            let node = &self.0.node;
            let has_leader = || async {
                match node.doubts_leadership() {
                    // A write would enter its log, and end with an unknown outcome.
                    true => node.read(Consistency::Linearizable).await.is_ok(),
                    false => node.is_leader() || node.leader().is_some(),
                }
            };
            while !has_leader().await {
                if self.0.watches.obstacle().is_some() {
                    return Err(errors::not_leader(None));
                }
                sleep(PAUSE).await;
            }
            Ok(())
        })
    }

    /// Waits until a majority has answered, as a linearizable read does.
    ///
    /// # Errors
    /// `SRV-037` if none does.
    pub fn etcd_require_majority(&self) -> BoxFuture<'_, Result<(), ErrorReply>> {
        Box::pin(async move { self.etcd_view(false).await.map(drop) })
    }

    /// Refuses a key that is not UTF-8 below its feature level. The leader may be unable to decode it.
    async fn check_binary_keys(&self) -> Result<(), Error> {
        let has_level = |level| level >= FeatureLevel::BINARY_KEYS;
        // This node may not have applied the upgrade yet.
        if has_level(self.0.reader.feature_level()) || has_level(self.etcd_view(false).await?.feature_level())
        {
            Ok(())
        } else {
            Err(Refusal::BinaryKeyTooEarly.into())
        }
    }

    /// The state for a read that begins now.
    pub(crate) async fn etcd_view(&self, is_local: bool) -> Result<StateView, ErrorReply> {
        let consistency = if is_local { Consistency::Stale } else { Consistency::Linearizable };
        if self.0.node.try_read(consistency).is_none() {
            let deadline = Instant::now() + LEADER_WAIT_MAX;
            while let Err(error) = self.0.node.read(consistency).await {
                let refusal = read_error(error);
                if refusal.known_code() == Some(Code::EngineWorkerClosed) {
                    return Err(refusal);
                }
                if Instant::now() >= deadline {
                    return Err(errors::not_leader(None));
                }
                sleep(PAUSE).await;
            }
        }
        self.root().await
    }

    /// Reads on this thread if that examines few keys, and otherwise on another one.
    async fn read_txn<T: Send + 'static>(
        &self,
        Reading { read, bytes_max }: Reading<T>,
        root: StateView,
        txn: Txn,
        turn: BoxFuture<'_, ()>,
    ) -> Outcome<T> {
        let (revision, reader) = (root.revision(), self.0.reader.clone());
        let is_old =
            |step: &Step| matches!(step, Step::Range(range) if (1..revision).contains(&range.revision));
        let has_old = txn.steps().any(is_old);
        let keys_max = KEYS_EXAMINED_MAX
            + READ_PASSES_MAX
                * (root.len() + if has_old { reader.history().extent().event_count } else { 0 });
        let read = move |keys_max| {
            read(
                &root,
                &txn,
                reader.history(),
                &mut ReadBudget::bytes(bytes_max).with_keys_examined(keys_max),
            )
        };
        let answer = match (!has_old).then(|| read(KEYS_INLINE_MAX)) {
            None | Some(Err(state::EtcdError::Exceeded(Exceeded::KeysExamined))) => {
                turn.await;
                self.0.work.long_reads.run(move || read(keys_max)).await?
            }
            Some(answer) => answer,
        };
        let refusal = match answer {
            Ok(answer) => return Ok((answer, revision)),
            Err(state::EtcdError::Refused(refusal)) => refusal,
            Err(state::EtcdError::Exceeded(Exceeded::Bytes)) => {
                Refusal::OverBudget(format!("an answer has at most {bytes_max} bytes; read in pages"))
            }
            Err(state::EtcdError::Exceeded(Exceeded::KeysExamined)) => Refusal::OverBudget(format!(
                "a read examines all keys at most {READ_PASSES_MAX} times; long keys and compared values count more"
            )),
        };
        Err(refusal.into())
    }
}

/// Audits the outcome of a call, and counts it.
pub(crate) fn conclude<T>(context: RequestContext, outcome: Result<T, Error>) -> Result<T, Error> {
    drop(context.answer(match &outcome {
        Ok(_) => Ok(Reply::Ok),
        Err(Error::Refused(refusal)) => Err(ErrorReply::new(refusal.code(), refusal.to_string())),
        Err(Error::Failed(reply)) => Err(reply.clone()),
    }));
    outcome
}
