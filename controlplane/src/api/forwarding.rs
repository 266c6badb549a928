//! Has the leader execute the operations that only a leader can, so that it does not matter which node a client asks.
//!
//! The node that the client asks authenticates it, and the leader does everything else. Operations that
//! are commands go through the gateway as such, unless the leader is of release 0.11. A leader of release
//! 0.10 executes nothing for others; then the client gets the leader's address.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use uuid::Uuid;
use vaylix_access::{BoxFuture, ForwardTarget, ForwardedLogin, Gateway};
use vaylix_proto::Code;

use super::operation::{EncodedRequest, Mark, Operation};
use super::table;
use crate::auth::RequestAuth;
use crate::error::{ApiError, Result};
use crate::lifecycle::Lifecycle;
use crate::member_figures::FiguresRequest;

/// MessagePack, struct as map.
#[derive(Serialize, Deserialize)]
struct ForwardedRequest {
    login: ForwardedLogin,
    request_id: String,
    /// The path of the gRPC method.
    method: String,
    #[serde(with = "serde_bytes")]
    message: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
enum ForwardedResponse {
    Done(#[serde(with = "serde_bytes")] Vec<u8>),
    Failed(ApiError),
}

/// An operation of an authenticated client, on its way to the leader.
pub(super) struct Forwarding {
    gateway: Gateway,
    leader: ForwardTarget,
    login: ForwardedLogin,
    request_id: Uuid,
    operation: &'static Operation,
}

/// Where an operation has to be forwarded to; `None` if its handler runs on this node.
pub(super) fn prepare<'a>(
    operation: &'static Operation,
    auth: &'a RequestAuth,
) -> BoxFuture<'a, Result<Option<Forwarding>>> {
    Box::pin(async move {
        let Some(gateway) = auth.lifecycle.gateway().filter(|_| !auth.is_forwarded()) else {
            return Ok(None);
        };
        let Some(leader) = gateway.forward_target().await else { return Ok(None) };
        if operation.is(Mark::Command) && leader.takes_commands() {
            return Ok(None);
        }
        let login = gateway.forwarded_login(auth.identify().await?.client())?;
        // Without a login, this node refuses.
        Ok(login.map(|login| Forwarding { gateway, leader, login, request_id: auth.request_id, operation }))
    })
}

impl Forwarding {
    /// Has the leader execute the operation with this message, and returns its response. `None` if it has
    /// certainly not reached the leader.
    pub(super) fn execute(self, message: Vec<u8>) -> BoxFuture<'static, Result<Option<Bytes>>> {
        Box::pin(async move {
            let Self { gateway, leader, login, request_id, operation } = self;
            let (request_id, method) = (request_id.to_string(), operation.grpc_path.to_owned());
            let request = ForwardedRequest { login, request_id, method, message };
            let response =
                gateway.forward_operation(&leader, encode(&request), operation.forwarding_time_max()).await?;
            response.map(|response| decode_response(&response)).transpose()
        })
    }
}

/// Has this node execute what its followers forward, also if it has no listener of the control plane.
pub fn accept_forwarded(lifecycle: &Lifecycle, gateway: &Gateway) {
    // The node keeps the handler, and must not be kept by it.
    let lifecycle = lifecycle.downgrade();
    gateway.accept_forwarded(Arc::new(move |request| answer(lifecycle(), request)));
}

/// Executes what another node has forwarded to this one. There is no `lifecycle` when the server has ended.
fn answer(lifecycle: Option<Lifecycle>, request: Bytes) -> BoxFuture<'static, Bytes> {
    Box::pin(async move {
        encode(&match execute(lifecycle, &request).await {
            Ok(message) => ForwardedResponse::Done(message.into()),
            Err(error) => ForwardedResponse::Failed(error),
        })
    })
}

async fn execute(lifecycle: Option<Lifecycle>, request: &[u8]) -> Result<Bytes> {
    let lifecycle = lifecycle.ok_or_else(ApiError::stopping)?;
    if let Ok(request) = rmp_serde::from_slice::<FiguresRequest>(request) {
        return Ok(request.answer(&lifecycle)?.encode_to_vec().into());
    }
    let request: ForwardedRequest = rmp_serde::from_slice(request).map_err(|error| malformed(&error))?;
    let ForwardedRequest { login, request_id, method, message } = request;
    let is_wanted = |operation: &&Operation| operation.is(Mark::Leader) && operation.grpc_path == method;
    let operation = table().iter().find(is_wanted).ok_or_else(ApiError::no_such_path)?;
    let request_id = Uuid::parse_str(&request_id).unwrap_or_default();
    let auth = RequestAuth::forwarded(lifecycle, login, request_id);
    let response = (operation.run)(operation, auth, EncodedRequest::Protobuf(message.into()));
    timeout(operation.time_max(), response).await.map_err(|_elapsed| ApiError::deadline_exceeded(true))?
}

/// The message in the response of another node.
pub(crate) fn decode_response(response: &[u8]) -> Result<Bytes> {
    match rmp_serde::from_slice(response).map_err(|error| malformed(&error))? {
        ForwardedResponse::Done(message) => Ok(message.into()),
        ForwardedResponse::Failed(error) => Err(error),
    }
}

pub(crate) fn encode(message: &impl Serialize) -> Bytes {
    rmp_serde::to_vec_named(message).expect("encoding into memory succeeds").into()
}

fn malformed(error: &rmp_serde::decode::Error) -> ApiError {
    ApiError::new(Code::CorruptedPayload, format!("corrupted payload: between nodes: {error}"))
}
