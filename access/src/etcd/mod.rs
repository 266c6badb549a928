//! The calls of [etcd's data model](vaylix_engine::etcd), on their way through the gateway.
//!
//! Every node takes every call. It reads by itself, and has the leader do [the rest](crate::forwarding::etcd). Without a
//! leader a call waits for one, for [`LEADER_WAIT_MAX`]. A write whose outcome is unknown is never repeated.

mod leader;
mod members;
pub(crate) mod rights;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use vaylix_consensus::{BoxFuture, Consistency};
use vaylix_engine::FeatureLevel;
use vaylix_engine::state::budget::KEYS_EXAMINED_MAX;
use vaylix_engine::state::{self, Exceeded, ReadBudget, StateView};
use vaylix_proto::{Code, ErrorReply, OperationKind, Permission, Reply};

pub use members::{Member, Standing};
pub use vaylix_engine::etcd::{
    Answer, Change, Compare, Content, DEPTH_MAX, KeyValue, Operand, Put, Range, Refusal, Sort, Span, Step,
    Txn,
};
pub use vaylix_engine::op::Relation;

pub use crate::auth::signed_token::TokenKey;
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

/// A call that the leader executes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeaderCall {
    /// A change. The gateway raises a TTL that is too short, and decides whose leases the user may revoke.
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
        Box::pin(async move {
            let operation = Operation::new(OperationKind::EtcdRead);
            let context = self.begin_etcd(&operation).await?;
            let revision_of = |step: &Step| if let Step::Range(range) = step { range.revision } else { 0 };
            let newest = txn.steps().map(revision_of).max().unwrap_or(0);
            // The client may have its revision from a node that is ahead of this one.
            let is_local = is_serializable && newest <= self.gateway.revision();
            let outcome = async {
                rights::check_txn(self.logged_in()?, &txn)?;
                let root = self.gateway.etcd_view(is_local).await?;
                // The state that the read has waited for may have other rules.
                self.gateway.check_operation(&mut self.client, &operation)?;
                rights::check_txn(self.logged_in()?, &txn)?;
                self.check_revisions(&txn, root.revision())?;
                self.gateway.read_txn(root, txn, turn).await
            };
            conclude(context, outcome.await)
        })
    }

    /// Has the leader execute a call.
    pub fn etcd_call<'a>(&'a mut self, call: &'a LeaderCall) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let deadline = Instant::now() + LEADER_WAIT_MAX;
            self.gateway.await_etcd_level().await?;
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
            let name = String::from_utf8_lossy(&key).into_owned();
            let span = Span { key, end: Bytes::new() };
            let mut txn = Txn::of(Step::Delete { span: span.clone(), returns_previous: false });
            if rights::allows(withdrawer.logged_in()?, Permission::Read, &span) {
                let operand = Operand::Modified(modified.cast_signed());
                txn.compares.push(Compare { span, relation: Relation::Equal, operand });
            } else {
                // A condition needs `read`. So does a call that contends, so none writes the key after this look.
                let root = self.gateway.etcd_view(false).await?;
                if root.get(&name, 0).is_none_or(|entry| root.revisions_of(entry).1 != modified) {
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

    /// The ids of the user's leases; for an administrator those of all users.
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
    /// The largest answer to a read. A listener takes it for the memory of one user's large messages.
    #[must_use]
    pub fn etcd_answer_bytes_max(&self) -> u32 {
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

    /// The state for a read that begins now.
    async fn etcd_view(&self, is_local: bool) -> Result<StateView, ErrorReply> {
        let consistency = if is_local { Consistency::Local } else { Consistency::Linearizable };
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
    async fn read_txn(&self, root: StateView, txn: Txn, turn: BoxFuture<'_, ()>) -> Outcome {
        let (revision, reader) = (root.revision(), self.0.reader.clone());
        let bytes_max = self.etcd_answer_bytes_max() as usize;
        let is_old =
            |step: &Step| matches!(step, Step::Range(range) if (1..revision).contains(&range.revision));
        let has_old = txn.steps().any(is_old);
        let keys_max = KEYS_EXAMINED_MAX
            + READ_PASSES_MAX
                * (root.len() + if has_old { reader.history().extent().event_count } else { 0 });
        let read = move |keys_max| {
            root.read_etcd(
                &txn,
                reader.history(),
                &mut ReadBudget::bytes(bytes_max).with_keys_examined(keys_max),
            )
        };
        let too_many = Err(state::EtcdError::Exceeded(Exceeded::KeysExamined));
        let answer = match (!has_old).then(|| read(KEYS_INLINE_MAX)).filter(|answer| *answer != too_many) {
            Some(answer) => answer,
            None => {
                turn.await;
                self.0.work.long_reads.run(move || read(keys_max)).await?
            }
        };
        let refusal = match answer {
            Ok(answer) => return Ok((answer, revision)),
            Err(state::EtcdError::Refused(refusal)) => refusal,
            Err(state::EtcdError::Exceeded(Exceeded::Bytes)) => {
                Refusal::OverBudget(format!("an answer has at most {bytes_max} bytes; read in pages"))
            }
            Err(state::EtcdError::Exceeded(Exceeded::KeysExamined)) => {
                Refusal::OverBudget(format!("a read examines all keys at most {READ_PASSES_MAX} times"))
            }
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
