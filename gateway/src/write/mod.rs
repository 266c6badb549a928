//! The one way to the log.
//!
//! [`Gateway::write`] authorizes a write, gets a draft from its caller, checks the [rules], reserves its
//! audit events, sets its author and proposes it. The state refuses a write that was authorized under earlier
//! access rules, and then all these steps are repeated.
//!
//! Commands in a [pipeline] take a short cut: [`Gateway::admit`] checks the same rules, and
//! [`Gateway::try_submit`] proposes them without waiting.

pub(crate) mod effects;
pub(crate) mod pipeline;
pub(crate) mod rule_order;
pub(crate) mod rules;

use std::sync::Arc;

use arc_swap::Guard;
use tracing::Span;
use vaylix_consensus::{Author, Committed, NODE_ITSELF, Payload, Proposal, ProposeError, RestoreSession};
use vaylix_engine::op::Op;
use vaylix_engine::state::ApplyError;
use vaylix_proto::{ErrorReply, Reply, Text, WriteId};

use self::effects::Effects;
use crate::execute::proposal_error;
use crate::hooks::Requester;
use crate::limits::ADMISSIONS_MAX;
use crate::request::admission::AuthorizedCommand;
use crate::{ClientContext, Gateway, Identity, Listener, Operation, Policy, RequestContext, errors, leases};

/// What allows a write. It is checked again before each attempt.
pub enum Authority<'a> {
    /// The node writes for itself.
    Node,
    /// A command that the gateway has admitted.
    Command(&'a mut AuthorizedCommand),
    /// The commands between `MULTI` and `EXEC`, and the number of the write.
    Transaction(&'a mut [AuthorizedCommand], Option<WriteId>),
    /// An operation of this client, which is no command.
    Operation(&'a mut ClientContext, &'a Operation),
}

/// Who writes, under which access rules.
#[derive(Clone)]
pub struct Attempt {
    /// The access rules that the attempt is authorized with.
    pub policy: Arc<Policy>,
    /// None for the node itself.
    identity: Option<Identity>,
    requester: Requester,
    /// See [`Proposal::caller`].
    caller: u64,
    message: Option<Arc<str>>,
    write: Option<WriteId>,
    /// Whether the memory reserve needs no charge: [`Gateway::admit`] has charged it, or the node writes.
    is_admitted: bool,
}

impl Attempt {
    /// The login that writes, or `SRV-007` for the node itself.
    pub fn identity(&self) -> Result<&Identity, ErrorReply> {
        self.identity.as_ref().ok_or_else(errors::login_required)
    }
}

/// What an attempt proposes.
pub enum Draft<'a> {
    /// A payload that does not depend on the state.
    Propose(Payload),
    /// A payload derived from the state. If the state has changed, the reply is `false` and it is redrafted.
    Guarded(Payload),
    /// A restore whose entries are in the log.
    Restore(&'a RestoreSession),
}

impl Draft<'_> {
    fn op(&self) -> Option<Op<'_>> {
        match self {
            Self::Propose(payload) | Self::Guarded(payload) => payload.op(),
            // The restored entries already occupy their memory. The commit only removes the present keys.
            Self::Restore(_) => Some(Op::Clear),
        }
    }

    fn changes_rules(&self) -> bool {
        matches!(self, Self::Propose(Payload::System { .. }) | Self::Guarded(Payload::System { .. }))
    }
}

/// Why a write has no result.
#[derive(Debug)]
pub enum WriteError {
    /// The write was not proposed.
    Refused(ErrorReply),
    /// [`ProposeError::Stale`] says that the rules or the state have changed under every attempt.
    Failed(ProposeError),
}

impl From<ErrorReply> for WriteError {
    fn from(refusal: ErrorReply) -> Self {
        Self::Refused(refusal)
    }
}

impl From<WriteError> for ErrorReply {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Refused(refusal) => refusal,
            WriteError::Failed(error) => proposal_error(error),
        }
    }
}

impl Gateway {
    /// Executes a write. `draft` makes it for one attempt, together with a value for the caller. It may read
    /// the state: its result counts only if the access rules are the same afterwards. Without a draft nothing
    /// is proposed, and the reply is `false`.
    ///
    /// The audit events of `request` name the keys that the write changes.
    pub async fn write<'d, T, F>(
        &self,
        mut authority: Authority<'_>,
        mut request: Option<&mut RequestContext>,
        mut draft: impl FnMut(Attempt) -> F,
    ) -> Result<(T, Committed), WriteError>
    where
        F: Future<Output = Result<(T, Option<Draft<'d>>), ErrorReply>>,
    {
        let mut last_revision = None;
        for _ in 0..ADMISSIONS_MAX {
            let mut repetition_guard = None;
            if last_revision.is_some_and(|last| last != self.reader.access_revision()) {
                repetition_guard = Some(Box::pin(self.rules.order.for_repetition()).await);
            }
            let attempt = authority.authorize(self)?;
            let revision = attempt.policy.revision();
            last_revision = Some(revision);

            let drafted = draft(attempt.clone()).await;
            // No log entry will confirm this answer, so the rules that it rests on must be the newest.
            if !matches!(drafted, Ok((_, Some(_)))) {
                self.view(true).await?;
            }
            if self.reader.access_revision() != revision {
                continue;
            }
            let (value, drafted) = drafted?;
            let Some(drafted) = drafted else {
                if let Some(request) = request {
                    request.name_executed(&Effects::default());
                }
                return Ok((value, Committed::unchanged(Reply::Bool(false), self.revision())));
            };
            let is_guarded = matches!(drafted, Draft::Guarded(_));
            let described = match (&drafted, &request) {
                (Draft::Propose(payload) | Draft::Guarded(payload), Some(request))
                    if request.names_changes() || request.describes_changes() =>
                {
                    Some(payload.clone())
                }
                _ => None,
            };
            let _change_guard = if drafted.changes_rules() {
                // A repeated change would wait for itself.
                drop(repetition_guard);
                Box::pin(self.rules.order.for_change()).await
            } else {
                None
            };
            let committed = match self.propose(attempt, drafted, request.as_deref_mut()).await {
                Err(WriteError::Failed(ProposeError::Stale)) => continue,
                Ok(Committed { reply: Reply::Bool(false), .. }) if is_guarded => continue,
                result => result?,
            };
            if let Some((request, op)) = request.zip(described.as_ref().and_then(Payload::op)) {
                request.name_executed(&Effects::executed(&op, &committed));
            }
            return Ok((value, committed));
        }
        Err(WriteError::Failed(ProposeError::Stale))
    }

    /// [`write`](Self::write) for a payload that is built without waiting.
    pub async fn write_payload(
        &self,
        authority: Authority<'_>,
        request: Option<&mut RequestContext>,
        mut payload: impl FnMut(&Attempt) -> Result<Payload, ErrorReply>,
    ) -> Result<Committed, WriteError> {
        let draft =
            |attempt| std::future::ready(payload(&attempt).map(|made| ((), Some(Draft::Propose(made)))));
        self.write(authority, request, draft).await.map(|((), committed)| committed)
    }

    async fn propose(
        &self,
        attempt: Attempt,
        draft: Draft<'_>,
        mut request: Option<&mut RequestContext>,
    ) -> Result<Committed, WriteError> {
        let op = draft.op().ok_or(WriteError::Failed(ProposeError::Failed(ApplyError::NotAStep)))?;
        let effects = Effects::of(&op);
        let needs = self.check_write(
            &effects,
            attempt.requester.listener,
            attempt.identity.as_ref(),
            &attempt.policy,
        )?;
        if !attempt.is_admitted {
            self.charge_reserve(attempt.identity()?, &effects, &attempt.policy)?;
        }
        if let Some(request) = &mut request {
            let audited = &attempt.policy.audited;
            if !audited.is_empty() {
                let leases = effects.ended_leases().collect();
                request
                    .name_audited_ended_keys(Box::pin(leases::audited_keys_of(self, audited, leases)).await?);
            }
            request.name_changes(audited, &effects);
            request.reserve_audit_slots().await?;
        }
        drop(effects);
        drop(op);

        let access_revision = attempt.policy.revision();
        let author = match &attempt.identity {
            Some(identity) if needs.author => Some(author(identity, attempt.message.as_ref())),
            _ => None,
        };
        // A change of the rules must not wait behind the writes of its connection.
        let caller = if draft.changes_rules() { NODE_ITSELF } else { attempt.caller };
        let payload = match draft {
            Draft::Propose(payload) | Draft::Guarded(payload) => payload,
            Draft::Restore(restore) => {
                return restore.commit(access_revision, author).await.map_err(WriteError::Failed);
            }
        };
        let locks = match needs.state_check {
            true => {
                self.hooks()?.write_rule().lock_and_check(&payload, attempt.write, attempt.requester).await?
            }
            false => Vec::new(),
        };
        let span = request.map_or_else(Span::none, |request| request.span());
        let proposal = Proposal { span, caller, access_revision, payload, write: attempt.write, author };
        let answer = self.node.submit(proposal).await;
        if locks.is_empty() {
            return answer.await.map_err(WriteError::Failed);
        }
        // The next check under these locks must see this write, also if its client goes away.
        let answer = tokio::spawn(async move {
            let _locks = locks;
            answer.await
        });
        answer.await.unwrap_or(Err(ProposeError::OutcomeUnknown)).map_err(WriteError::Failed)
    }
}

impl Authority<'_> {
    fn authorize(&mut self, gateway: &Gateway) -> Result<Attempt, ErrorReply> {
        // Load the rules first: if they change before the checks below, the attempt is stale and is repeated.
        let policy = Guard::into_inner(gateway.policy()?);
        let (client, write) = match self {
            Self::Node => (None, None),
            Self::Command(authorized) => {
                gateway.reauthorize(authorized)?;
                (Some(&**authorized), authorized.write)
            }
            Self::Transaction(queue, write) => {
                for (queued, position) in queue.iter_mut().zip(1..) {
                    let checked = gateway.reauthorize(queued).and_then(|()| {
                        gateway.check_command(
                            &queued.command,
                            queued.listener,
                            queued.identity.as_ref(),
                            &policy,
                        )
                    });
                    checked.map_err(|refusal| errors::in_transaction(position, refusal))?;
                }
                (queue.first(), *write)
            }
            Self::Operation(client, operation) => {
                gateway.check_operation(client, operation)?;
                return Ok(Attempt {
                    policy,
                    identity: client.identity().cloned(),
                    requester: client.requester(),
                    caller: client.connection_id(),
                    message: client.message.clone(),
                    write: None,
                    is_admitted: false,
                });
            }
        };
        let node = Requester { listener: Listener::DataPlane, may_end_pauses: false };
        Ok(Attempt {
            policy,
            identity: client.and_then(|client| client.identity.clone()),
            requester: client.map_or(node, AuthorizedCommand::requester),
            caller: client.map_or(NODE_ITSELF, |client| client.caller),
            message: client.and_then(|client| client.message.clone()),
            write,
            is_admitted: true,
        })
    }
}

pub(crate) fn author(identity: &Identity, message: Option<&Arc<str>>) -> Arc<Author> {
    Arc::new(Author {
        user: identity.user().clone(),
        token: identity.credential_id().map(Text::from).unwrap_or_default(),
        message: message.map(|message| Text::from(&**message)).unwrap_or_default(),
    })
}
