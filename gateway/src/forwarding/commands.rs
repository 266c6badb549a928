//! Commands of one client that a follower forwards to the leader, in their order and in one round trip.
//!
//! The fields of request and answer keep their names and types. Commands and replies inside them are encoded
//! as in VTP2. A leader refuses a request with a field that it does not know: the field could be a condition.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use vaylix_consensus::BoxFuture;
use vaylix_proto::hello::Capabilities;
use vaylix_proto::{Command, ErrorReply, Metadata, Reply, Request, RequestId, WriteId};

use super::CatchUp;
use super::format::{Format, WireError, corrupted};
use super::login::ForwardedLogin;
use crate::request::caller::ErrorDetail;
use crate::write::pipeline::Pipeline;
use crate::{CallError, Caller, ClientContext, Gateway, Listener, errors};

/// How a command is to be executed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Execution {
    /// The number of the write, if the client numbers its writes.
    pub write: Option<WriteId>,
    /// The longest answer to a transaction or a range; by default one that fits in a frame.
    pub answer_bytes_max: Option<usize>,
    /// Whether the command is only authorized. The audit event says so.
    pub is_dry_run: bool,
    /// For `DEL` of one key: the version that the key must have. The reply is then a boolean.
    pub if_version: Option<u64>,
}

/// The node that has executed a request, and its state afterwards.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Executor {
    /// The cluster id, as 32 hexadecimal digits.
    pub cluster_id: String,
    /// The node's id, even if the node has a configured name.
    pub node_id: String,
    /// The node's configured name, or else its id.
    pub node_name: String,
    /// The term of its last vote.
    pub term: u64,
    /// The index of its last applied entry.
    pub applied_index: u64,
}

impl Executor {
    pub(crate) fn of(gateway: &Gateway) -> Self {
        let status = gateway.node.status();
        Self {
            cluster_id: status.identity.cluster.to_string(),
            node_id: status.identity.node.to_string(),
            node_name: gateway.node_name(&status),
            term: status.term,
            applied_index: status.applied_index,
        }
    }
}

/// A command that a follower has forwarded to the leader.
#[expect(missing_docs, reason = "the type of each field says what it is")]
pub struct Forwarded {
    pub id: RequestId,
    pub command: Command,
    pub execution: Execution,
}

/// The reply, and after a write the revision of the state.
type Outcome = Result<(Reply, Option<u64>), CallError>;

/// The results of commands that were sent to the leader. The leader has written their audit events.
#[derive(Debug)]
pub(crate) struct LeaderAnswer {
    /// One for each command. With `SRV-036` the outcome is unknown.
    pub(crate) results: Vec<Outcome>,
    /// The leader; `None` if it has not answered, or is stopping.
    pub(crate) executor: Option<Executor>,
}

/// Commands as a follower sends them to the leader.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WireRequest {
    login: ForwardedLogin,
    commands: Vec<WireCommand>,
    timeout_ms: u64,
    linearizable: bool,
    explained_denials: bool,
    /// Only release 0.19 requires this: see [`vaylix_consensus::previous_release`].
    #[serde(default)]
    names_control_plane: bool,
    /// Why the client changes keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    message: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WireCommand {
    /// The body of a request frame: id, write number and command.
    #[serde(with = "serde_bytes")]
    request: Vec<u8>,
    answer_bytes_max: Option<usize>,
    is_dry_run: bool,
    if_version: Option<u64>,
}

/// The leader's response to a [`WireRequest`].
#[derive(Serialize, Deserialize)]
pub struct WireAnswer {
    /// One for each command, or one failure that holds for all.
    results: Vec<WireResult>,
    executor: Option<Executor>,
}

#[derive(Serialize, Deserialize)]
enum WireResult {
    Done {
        #[serde(with = "serde_bytes")]
        reply: Vec<u8>,
        revision: Option<u64>,
    },
    Failed {
        #[serde(flatten)]
        error: WireError,
        detail: Option<ErrorDetail>,
    },
}

impl Gateway {
    /// Sends commands to the leader, which authorizes, executes and audits them for this client. Waits until
    /// this node has applied the results. The commands are sent once at most.
    ///
    /// `None` if no leader has executed any: this node leads, no leader that takes commands is reachable, or
    /// the client has no login.
    pub(crate) fn forward_commands<'a>(
        &'a self,
        client: &'a mut ClientContext,
        commands: &'a [Forwarded],
        time_max: Duration,
    ) -> BoxFuture<'a, Option<LeaderAnswer>> {
        Box::pin(async move {
            // No password travels between nodes for a login.
            if commands.iter().any(|forwarded| matches!(forwarded.command, Command::Auth { .. })) {
                return None;
            }
            let leader = self.forward_target().await?;
            client.apply_revocation();
            // A login that has ended must not reach the leader as one of the present user and password.
            self.revalidate(&*self.policy().ok()?, client);
            let request = WireRequest {
                login: self.forwarded_login(client).ok()??,
                commands: commands.iter().map(WireCommand::of).collect::<Option<_>>()?,
                timeout_ms: time_max.as_millis().try_into().unwrap_or(u64::MAX),
                linearizable: client.linearizable_reads,
                explained_denials: client.explained_denials,
                names_control_plane: client.listener() == Listener::ControlPlane,
                message: client.message.as_deref().map(str::to_owned),
            };
            let has_logged = commands.iter().any(|forwarded| is_logged(&forwarded.command));
            let read = |response: Bytes| {
                let answer = read_answer(&response, commands.len())?;
                let catch_up = match &answer.executor {
                    Some(executor) if has_logged => CatchUp::Index(executor.applied_index),
                    _ => CatchUp::Nothing,
                };
                Ok((answer, catch_up))
            };
            self.forward(&leader, Format::Commands.encode(&request), time_max, read).await.unwrap_or_else(
                |error| {
                    let results = commands.iter().map(|_| Err(error.clone().into())).collect();
                    Some(LeaderAnswer { results, executor: None })
                },
            )
        })
    }
}

/// Whether the command may put an entry into the log.
fn is_logged(command: &Command) -> bool {
    command.rules().leader_only && !matches!(command, Command::RenewLease { .. })
}

impl WireCommand {
    /// `None` for a command with an argument that is too long for its field.
    fn of(Forwarded { id, command, execution }: &Forwarded) -> Option<Self> {
        let Execution { write, answer_bytes_max, is_dry_run, if_version } = *execution;
        let (metadata, mut body) = (Metadata::default(), BytesMut::new());
        let encoded = match write {
            Some(write) => Request::encode_write(*id, &metadata, write, command, &mut body),
            None => Request::encode(*id, &metadata, command, &mut body),
        };
        encoded.is_ok().then(|| Self { request: body.into(), answer_bytes_max, is_dry_run, if_version })
    }

    fn read(self) -> Result<Forwarded, ErrorReply> {
        let Self { request, answer_bytes_max, is_dry_run, if_version } = self;
        let request = Request::decode_with(request.into(), Capabilities::ALL.union(Capabilities::REVISIONS));
        let request = request.map_err(|failed| failed.error)?;
        let execution = Execution { write: request.write, answer_bytes_max, is_dry_run, if_version };
        Ok(Forwarded { id: request.id, command: request.command()?, execution })
    }
}

impl WireResult {
    fn of(outcome: Outcome) -> Self {
        let done = outcome.and_then(|(reply, revision)| {
            let mut encoded = BytesMut::new();
            reply.encode_tagged(&mut encoded).map_err(ErrorReply::from)?;
            Ok(Self::Done { reply: encoded.into(), revision })
        });
        done.unwrap_or_else(|CallError { reply, detail }| Self::Failed { error: reply.into(), detail })
    }

    /// The outer error says that the result cannot be read.
    fn read(self) -> Result<Outcome, ErrorReply> {
        Ok(match self {
            Self::Done { reply, revision } => Ok((Reply::from_tagged(&reply.into())?, revision)),
            Self::Failed { error, detail } => Err(CallError { reply: error.into(), detail }),
        })
    }
}

fn read_answer(response: &[u8], count: usize) -> Result<LeaderAnswer, ErrorReply> {
    let WireAnswer { results, executor } = Format::Commands.decode(response)?;
    let mut results: Vec<_> = results.into_iter().map(WireResult::read).collect::<Result<_, _>>()?;
    if let [Err(CallError { reply, .. })] = results.as_slice() {
        let reply = reply.clone();
        results.resize_with(count, || Err(reply.clone().into()));
    }
    if results.len() != count {
        return Err(corrupted(format_args!("{} results for {count} commands", results.len())));
    }
    Ok(LeaderAnswer { results, executor })
}

/// Executes commands that a follower has forwarded. There is no `gateway` when the server has ended.
pub async fn answer(gateway: Option<Gateway>, request: Bytes) -> Bytes {
    let outcomes = match &gateway {
        Some(gateway) => execute(gateway, &request).await,
        None => Err(errors::closed()),
    };
    let outcomes = outcomes.unwrap_or_else(|refusal| vec![Err(refusal.into())]);
    let results = outcomes.into_iter().map(WireResult::of).collect();
    Format::Commands.encode(&WireAnswer { results, executor: gateway.as_ref().map(Executor::of) })
}

async fn execute(gateway: &Gateway, request: &[u8]) -> Result<Vec<Outcome>, ErrorReply> {
    let request: WireRequest = Format::Commands.decode(request)?;
    let commands: Vec<_> = request.commands.into_iter().map(WireCommand::read).collect::<Result<_, _>>()?;
    let mut client = gateway.client_from_forwarded(&request.login)?;
    client.set_arrival(gateway.arrival());
    client.linearizable_reads = request.linearizable;
    client.explained_denials = request.explained_denials;
    let mut caller = Caller::new(gateway.clone(), client, RequestId::default());
    caller.set_message(request.message.as_deref().unwrap_or_default())?;
    let follower_waits = commands.iter().any(|forwarded| is_logged(&forwarded.command));
    let outcomes =
        timeout(Duration::from_millis(request.timeout_ms), execute_in_order(caller, commands)).await;
    let outcomes = outcomes.map_err(|_elapsed| errors::outcome_unknown())?;
    if follower_waits && outcomes.iter().any(Result::is_ok) {
        gateway.node.announce_commit();
    }
    Ok(outcomes)
}

/// As in a session, consecutive writes share a log entry. Any other command waits for earlier writes.
pub async fn execute_in_order(mut caller: Caller, commands: Vec<Forwarded>) -> Vec<Outcome> {
    let gateway = caller.gateway.clone();
    let mut outcomes = Vec::new();
    let mut writes = Pipeline::default();
    let mut access_revision = 0;
    for Forwarded { id, command, execution } in commands {
        caller.request_id = id;
        let last = match caller.authorize_for(command, execution).await {
            Ok(admitted)
                if admitted.may_follow_writes()
                    && !execution.is_dry_run
                    && execution.if_version.is_none() =>
            {
                // Under new access rules, this write could overtake one that must be authorized again.
                if std::mem::replace(&mut access_revision, admitted.authorized.revision) != access_revision {
                    finish(&caller, &mut writes, &mut outcomes).await;
                }
                match gateway.submit(admitted, None).await {
                    ControlFlow::Continue(write) => {
                        writes.push(write);
                        continue;
                    }
                    ControlFlow::Break(answer) => ControlFlow::Break(caller.outcome(answer).await),
                }
            }
            Ok(admitted) => ControlFlow::Continue(admitted),
            Err(error) => ControlFlow::Break(Err(error)),
        };
        finish(&caller, &mut writes, &mut outcomes).await;
        outcomes.push(match last {
            ControlFlow::Continue(admitted) => caller.execute_authorized(admitted, execution).await,
            ControlFlow::Break(outcome) => outcome,
        });
    }
    finish(&caller, &mut writes, &mut outcomes).await;
    outcomes
}

async fn finish(caller: &Caller, writes: &mut Pipeline, outcomes: &mut Vec<Outcome>) {
    while !writes.is_empty() {
        outcomes.push(caller.outcome(caller.gateway.finish(writes).await).await);
    }
}
