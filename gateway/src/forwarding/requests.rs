//! The requests of a session that a follower passes on together, so that a pipeline costs one round trip to
//! the leader and keeps its order.

use vaylix_consensus::BoxFuture;
use vaylix_proto::table::InTransaction;
use vaylix_proto::{Command, WriteId};

use super::LEADER_TIME_MAX;
use super::commands::{Execution, Forwarded};
use crate::activity::subject::{Subject, first_keys};
use crate::request::AuditedResponse;
use crate::request::admission::DeferredCommand;
use crate::{ClientContext, Gateway, RequestContext, errors};

/// The maximum number of requests in one message.
const REQUESTS_MAX: usize = 256;

/// A message gets no more requests once they and their expected answers have this size.
const BYTES_MAX: usize = 1024 * 1024;

/// Requests of one client that wait to be sent to the leader.
#[derive(Default)]
pub struct ForwardedRequests {
    commands: Vec<Forwarded>,
    contexts: Vec<RequestContext>,
    request_bytes: usize,
    answer_bytes: usize,
}

impl ForwardedRequests {
    /// Whether no request waits to be sent.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Whether the batch must be sent before another request is added.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.commands.len() >= REQUESTS_MAX || self.request_bytes + self.answer_bytes >= BYTES_MAX
    }

    /// About how many bytes the answers will take.
    #[must_use]
    pub fn answer_bytes(&self) -> usize {
        self.answer_bytes
    }

    /// Adds a request whose payload has `payload_len` bytes.
    pub fn push(
        &mut self,
        gateway: &Gateway,
        DeferredCommand { command, mut context }: DeferredCommand,
        write: Option<WriteId>,
        payload_len: usize,
        answer_bytes_max: usize,
    ) {
        context.name_subject(|| Subject::of(first_keys(&command)));
        let returned_len = command.returned_key().map_or(0, |_| gateway.limits().value_bytes_max);
        self.request_bytes += payload_len;
        self.answer_bytes += returned_len + gateway.steps_answer_len(&command, answer_bytes_max);
        let execution = Execution { write, answer_bytes_max: Some(answer_bytes_max), ..Execution::default() };
        self.commands.push(Forwarded { id: context.request_id(), command, execution });
        self.contexts.push(context);
    }
}

impl Gateway {
    /// Whether this node forwards the command. Call it only for a client that has asked for forwarding and
    /// has no open transaction.
    #[must_use]
    pub fn is_for_leader(&self, client: &ClientContext, command: &Command) -> bool {
        let rules = command.rules();
        rules.leader_only
            && !self.node.is_leader()
            && !rules.is_node_local
            && !rules.is_long
            && rules.in_transaction != InTransaction::Immediate
            && client.identity().is_some()
    }

    /// Forwards the requests. The leader authorizes, executes and audits them in order. The answers are
    /// `SRV-037` if no leader has executed the requests, and `SRV-036` if the outcome is unknown.
    pub fn forward_requests<'a>(
        &'a self,
        client: &'a mut ClientContext,
        ForwardedRequests { commands, contexts, .. }: ForwardedRequests,
    ) -> BoxFuture<'a, Vec<AuditedResponse>> {
        Box::pin(async move {
            let Some(answer) = self.forward_commands(client, &commands, LEADER_TIME_MAX).await else {
                let refusal = match self.forwarded_login(client) {
                    Ok(Some(_)) => errors::not_leader(self.node.leader().as_ref()),
                    Ok(None) => errors::login_required(),
                    Err(refusal) => refusal,
                };
                return contexts.into_iter().map(|context| context.refuse(refusal.clone())).collect();
            };
            let answers = contexts.into_iter().zip(answer.results).map(|(context, result)| match result {
                Ok((reply, revision)) => context.answer_forwarded(Ok(reply)).at_revision(revision),
                Err(error) => context.answer_forwarded(Err(error.reply)),
            });
            answers.collect()
        })
    }
}
