//! Commands that a follower has the leader execute, in one round trip.
//!
//! Request and answer are [`MARKER`] and then MessagePack with structs as maps, so their fields keep their
//! names and types. Commands and replies inside them are encoded as in VTP2. A leader refuses a request with
//! a field that it does not know: the field could be a condition.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use vaylix_consensus::BoxFuture;
use vaylix_proto::hello::Capabilities;
use vaylix_proto::{Code, Command, ErrorReply, Metadata, Reply, Request, RequestId, WriteId};

use crate::errors;
use crate::gateway::Gateway;
use crate::request::ClientContext;
use crate::request::caller::{CallError, Caller, ErrorDetail};
use crate::request::forwarding::{CATCH_UP_TIME_MAX, ForwardedLogin, no_answer};
use crate::status::node_health::NodeHealth;

/// No MessagePack value begins with this byte, so a leader of release 0.11 refuses the request.
const MARKER: u8 = 0xC1;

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
    /// Its cluster, as 32 hexadecimal digits.
    pub cluster_id: String,
    /// Its id.
    pub node_id: String,
    /// Its configured name, or else its id.
    pub node_name: String,
    /// The term of its last vote.
    pub term: u64,
    /// The index of its last applied entry.
    pub applied_index: u64,
}

impl From<NodeHealth> for Executor {
    fn from(NodeHealth { cluster_id, node_id, node_name, term, applied_index, .. }: NodeHealth) -> Self {
        Self { cluster_id, node_id, node_name, term, applied_index }
    }
}

/// The result of a command that was sent to the leader. The leader has written its audit events.
#[derive(Debug)]
pub struct LeaderAnswer {
    /// The reply, and after a write the revision of the state. With `SRV-036` the outcome is unknown.
    pub result: Result<(Reply, Option<u64>), CallError>,
    /// The leader; `None` if it has not answered, or is stopping.
    pub executor: Option<Executor>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WireRequest {
    login: ForwardedLogin,
    /// The body of a request frame: id, write number and command.
    #[serde(with = "serde_bytes")]
    request: Vec<u8>,
    timeout_ms: u64,
    linearizable: bool,
    answer_bytes_max: Option<usize>,
    is_dry_run: bool,
    if_version: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct WireAnswer {
    result: WireResult,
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
        code: String,
        name: String,
        message: String,
        detail: Option<ErrorDetail>,
    },
}

impl Gateway {
    /// Has the leader authorize, execute and audit a command as one of this client, and waits until this node
    /// has applied the result. The command is sent once at most.
    ///
    /// `None` if no leader has executed it: this node leads, no leader that takes commands is reachable, or
    /// the client has no login. The listener then passes the command to [`admit`](Self::admit) as usual.
    pub fn forward_command<'a>(
        &'a self,
        client: &'a mut ClientContext,
        request_id: RequestId,
        command: &'a Command,
        execution: Execution,
        time_max: Duration,
    ) -> BoxFuture<'a, Option<LeaderAnswer>> {
        Box::pin(async move {
            // No password travels between nodes for a login.
            if matches!(command, Command::Auth { .. }) {
                return None;
            }
            let leader = self.forward_target().await.filter(|leader| leader.takes_commands())?;
            client.apply_revocation();
            // `admit` refuses the command for the same reasons for which these two steps fail.
            let login = self.forwarded_login(client).ok()??;
            let request = frame_body(request_id, execution.write, command)?;
            let request = WireRequest {
                login,
                request,
                timeout_ms: time_max.as_millis().try_into().unwrap_or(u64::MAX),
                linearizable: client.has_linearizable_reads(),
                answer_bytes_max: execution.answer_bytes_max,
                is_dry_run: execution.is_dry_run,
                if_version: execution.if_version,
            };
            let failed = |error: ErrorReply| LeaderAnswer { result: Err(error.into()), executor: None };
            let response = match self.send_to_leader(&leader, encode(&request), time_max).await {
                // Without the marker, it is the refusal of a leader that has gone back to release 0.11.
                Ok(response) => response.filter(|response| is_command(response))?,
                Err(error) => return Some(failed(error)),
            };
            let answer = read_answer(&response).unwrap_or_else(|error| failed(no_answer(&leader, error)));
            if let Some(executor) = answer.executor.as_ref().filter(|_| is_logged(command)) {
                // The client reads here next. A node that cannot catch up answers from the past, as followers
                // do.
                if timeout(CATCH_UP_TIME_MAX, self.0.node.catch_up_to(executor.applied_index)).await
                    != Ok(true)
                {
                    tracing::debug!("answering a forwarded command before it is applied here");
                }
            }
            Some(answer)
        })
    }
}

/// Whether a message between nodes belongs to a forwarded command.
pub(super) fn is_command(message: &[u8]) -> bool {
    message.first() == Some(&MARKER)
}

/// Whether the command may put an entry into the log.
fn is_logged(command: &Command) -> bool {
    command.rules().leader_only && !matches!(command, Command::RenewLease { .. })
}

/// `None` for a command with an argument that is too long for its field.
fn frame_body(id: RequestId, write: Option<WriteId>, command: &Command) -> Option<Vec<u8>> {
    let (metadata, mut body) = (Metadata::default(), BytesMut::new());
    let encoded = match write {
        Some(write) => Request::encode_write(id, &metadata, write, command, &mut body),
        None => Request::encode(id, &metadata, command, &mut body),
    };
    encoded.is_ok().then(|| body.into())
}

fn read_answer(response: &[u8]) -> Result<LeaderAnswer, ErrorReply> {
    let WireAnswer { result, executor } = decode(response)?;
    let result = match result {
        WireResult::Done { reply, revision } => Ok((Reply::from_tagged(&reply.into())?, revision)),
        WireResult::Failed { code, name, message, detail } => {
            let reply = ErrorReply { code: code.into(), name: name.into(), message: message.into() };
            Err(CallError { reply, detail })
        }
    };
    Ok(LeaderAnswer { result, executor })
}

/// Executes a command that a follower has forwarded. There is no `gateway` when the server has ended.
pub(super) async fn answer(gateway: Option<Gateway>, request: Bytes) -> Bytes {
    let result = match &gateway {
        Some(gateway) => execute(gateway, &request).await,
        None => Err(errors::closed().into()),
    };
    let result = result.unwrap_or_else(|CallError { reply, detail }| {
        let ErrorReply { code, name, message } = reply;
        WireResult::Failed { code: code.into(), name: name.into(), message: message.into(), detail }
    });
    encode(&WireAnswer { result, executor: gateway.map(|gateway| gateway.node_health().into()) })
}

async fn execute(gateway: &Gateway, request: &[u8]) -> Result<WireResult, CallError> {
    let WireRequest { login, request, timeout_ms, linearizable, answer_bytes_max, is_dry_run, if_version } =
        decode(request)?;
    let request = Request::decode_with(request.into(), Capabilities::ALL.union(Capabilities::REVISIONS));
    let request = request.map_err(|failed| ErrorReply::from(failed.error))?;
    let command = request.command().map_err(ErrorReply::from)?;
    let mut client = gateway.client_from_forwarded(&login)?;
    if linearizable {
        client.set_linearizable_reads();
    }
    let execution = Execution { write: request.write, answer_bytes_max, is_dry_run, if_version };
    let mut caller = Caller::new(gateway.clone(), client, request.id);
    let follower_waits = is_logged(&command);
    let result = timeout(Duration::from_millis(timeout_ms), caller.execute_here(command, execution)).await;
    let (reply, revision) = result.map_err(|_elapsed| errors::outcome_unknown())??;
    if follower_waits {
        gateway.0.node.announce_commit();
    }
    let mut encoded = BytesMut::new();
    reply.encode_tagged(&mut encoded).map_err(ErrorReply::from)?;
    Ok(WireResult::Done { reply: encoded.into(), revision })
}

fn encode(message: &impl Serialize) -> Bytes {
    let mut bytes = vec![MARKER];
    rmp_serde::encode::write_named(&mut bytes, message).expect("encoding into memory succeeds");
    bytes.into()
}

fn decode<T: DeserializeOwned>(message: &[u8]) -> Result<T, ErrorReply> {
    rmp_serde::from_slice(message.get(1..).unwrap_or_default()).map_err(|error| {
        ErrorReply::new(Code::CorruptedPayload, format!("corrupted payload: between nodes: {error}"))
    })
}
