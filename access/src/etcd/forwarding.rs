//! Calls of etcd's data model that a follower has the leader execute, in one round trip.
//!
//! Request and answer are [`MARKER`] and then MessagePack. Only clusters at feature level 4 send them.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use vaylix_engine::etcd::{Answer, Refusal};
use vaylix_proto::request::RequestId;
use vaylix_proto::{Code, ErrorReply};

use super::{Error, LeaderCall, Outcome};
use crate::errors;
use crate::gateway::Gateway;
use crate::request::caller::Caller;
use crate::request::forwarding::{CATCH_UP_TIME_MAX, ForwardedLogin, no_answer};

/// No MessagePack value begins with this byte. A forwarded command has it once.
const MARKER: [u8; 2] = [0xC1; 2];

/// How long the leader may take. The wait ends earlier when the leader is replaced or silent.
const TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(super) enum Request<'c> {
    Call {
        login: ForwardedLogin,
        id: RequestId,
        call: Cow<'c, LeaderCall>,
    },
    /// Where the node of this name serves etcd's API, if it does.
    Announce {
        name: String,
        url: Option<String>,
    },
}

#[derive(Serialize, Deserialize)]
struct Response {
    result: Result<(Answer, u64), Failure>,
    /// The index of the leader's last applied entry, if the request has changed something.
    applied_index: Option<u64>,
}

#[derive(Serialize, Deserialize)]
enum Failure {
    Refused(Refusal),
    Failed { code: String, name: String, message: String },
}

impl Caller {
    /// Has the leader execute a call of this client.
    pub(super) async fn forward_call(&mut self, call: &LeaderCall) -> Outcome {
        self.client.renew(&*self.gateway.policy()?);
        let login = self.gateway.forwarded_login(&self.client)?.ok_or_else(errors::login_required)?;
        self.gateway
            .ask_leader(&Request::Call { login, id: self.request_id, call: Cow::Borrowed(call) })
            .await
    }
}

impl Gateway {
    /// Sends a request once, and waits until this node has applied its result: as on etcd, a serializable
    /// read here sees the client's own write. `SRV-037` if no leader has executed it.
    pub(super) async fn ask_leader(&self, request: &Request<'_>) -> Outcome {
        let no_leader = || errors::not_leader(None);
        let leader =
            self.forward_target().await.filter(|leader| leader.takes_commands()).ok_or_else(no_leader)?;
        let response =
            self.send_to_leader(&leader, encode(request), TIME_MAX).await?.ok_or_else(no_leader)?;
        let Response { result, applied_index } =
            decode(&response).map_err(|error| no_answer(&leader, error))?;
        if let Some(index) = applied_index
            && timeout(CATCH_UP_TIME_MAX, self.0.node.catch_up_to(index)).await != Ok(true)
        {
            tracing::debug!("answering a forwarded call before it is applied here");
        }
        result.map_err(|failure| match failure {
            Failure::Refused(refusal) => Error::Refused(refusal),
            Failure::Failed { code, name, message } => {
                Error::Failed(ErrorReply { code: code.into(), name: name.into(), message: message.into() })
            }
        })
    }

    /// Executes a request on this node; `SRV-037` if that does not lead.
    pub(super) async fn lead_request(&self, request: Request<'_>) -> Outcome {
        match request {
            Request::Call { login, id, call } => {
                let mut caller = Caller::new(self.clone(), self.client_from_forwarded(&login)?, id);
                caller.names_control_plane = false;
                caller.lead(&call).await
            }
            Request::Announce { name, url } => {
                self.store_url(&name, url).await?;
                Ok((Answer::Done, self.revision()))
            }
        }
    }
}

/// Whether a message between nodes belongs to such a call.
pub(crate) fn is_call(message: &[u8]) -> bool {
    message.starts_with(&MARKER)
}

/// Executes what a follower has forwarded. There is no `gateway` when the server has ended.
pub(crate) async fn answer(gateway: Option<Gateway>, request: Bytes) -> Bytes {
    let mut applied_index = None;
    let outcome = async {
        let (gateway, request) = (gateway.ok_or_else(errors::closed)?, decode::<Request<'_>>(&request)?);
        let is_change =
            !matches!(&request, Request::Call { call, .. } if !matches!(**call, LeaderCall::Change(_)));
        let answer = gateway.lead_request(request).await?;
        if is_change {
            applied_index = Some(gateway.0.node.applied_index());
            gateway.0.node.announce_commit();
        }
        Ok(answer)
    };
    let result = outcome.await.map_err(|error| match error {
        Error::Refused(refusal) => Failure::Refused(refusal),
        Error::Failed(ErrorReply { code, name, message }) => {
            Failure::Failed { code: code.into(), name: name.into(), message: message.into() }
        }
    });
    encode(&Response { result, applied_index })
}

fn encode(message: &impl Serialize) -> Bytes {
    let mut bytes = MARKER.to_vec();
    rmp_serde::encode::write(&mut bytes, message).expect("encoding into memory succeeds");
    bytes.into()
}

fn decode<T: DeserializeOwned>(message: &[u8]) -> Result<T, ErrorReply> {
    rmp_serde::from_slice(message.strip_prefix(&MARKER).unwrap_or_default()).map_err(|error| {
        ErrorReply::new(Code::CorruptedPayload, format!("corrupted payload: between nodes: {error}"))
    })
}
