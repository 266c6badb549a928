//! Has the leader execute the operations that only a leader can, so that it does not matter which node a client asks.
//!
//! The node that the client asks authenticates it, and the leader does everything else. Operations that
//! are commands go through the gateway as such.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use uuid::Uuid;
use vaylix_services::{BoxFuture, Format, ForwardTarget, ForwardedLogin, Gateway, Relay, Services};

use super::operation::{EncodedRequest, Mark, Operation};
use super::table;
use crate::auth::RequestAuth;
use crate::error::{ApiError, Result};
use crate::lifecycle::Lifecycle;
use crate::member_figures::FiguresRequest;

#[derive(Serialize, Deserialize)]
pub(super) struct ForwardedRequest {
    login: ForwardedLogin,
    request_id: String,
    /// The path of the gRPC method.
    method: String,
    #[serde(with = "serde_bytes")]
    message: Vec<u8>,
}

impl ForwardedRequest {
    pub(super) fn encode(login: ForwardedLogin, request_id: Uuid, method: &str, message: Vec<u8>) -> Bytes {
        let request = Self { login, request_id: request_id.to_string(), method: method.to_owned(), message };
        Format::Operation.encode(&request)
    }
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
    relay: Relay<'static>,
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
        let caller = auth.identify().await?;
        // Without a login, this node refuses.
        let Some(login) = gateway.forwarded_login(caller.client())? else { return Ok(None) };
        let relay = operation.relay(&caller);
        Ok(Some(Forwarding { gateway, leader, login, request_id: auth.request_id, operation, relay }))
    })
}

impl Forwarding {
    /// Has the leader execute the operation with this message, and returns its response. `None` if it has
    /// certainly not reached the leader.
    pub(super) fn execute(self, message: Vec<u8>) -> BoxFuture<'static, Result<Option<Bytes>>> {
        Box::pin(async move {
            let Self { gateway, leader, login, request_id, operation, relay } = self;
            let request = ForwardedRequest::encode(login, request_id, operation.grpc_path, message);
            let response =
                gateway.forward_operation(&leader, request, operation.forwarding_time_max()).await?;
            let Some(response) = response else {
                relay.abandon();
                return Ok(None);
            };
            let message = decode_response(&response);
            relay.finish(message.is_ok());
            message.map(Some)
        })
    }
}

/// Has this node execute what its followers forward, also if it has no listener of the control plane.
pub fn accept_forwarded(lifecycle: &Lifecycle, services: &Arc<Services>) {
    // The node keeps the handler, and must not be kept by it.
    let lifecycle = lifecycle.downgrade();
    services.accept_forwarded(Arc::new(move |request| answer(lifecycle(), request)));
}

/// Executes what another node has forwarded to this one. There is no `lifecycle` when the server has ended.
fn answer(lifecycle: Option<Lifecycle>, request: Bytes) -> BoxFuture<'static, Bytes> {
    Box::pin(async move {
        Format::Operation.encode(&match execute(lifecycle, &request).await {
            Ok(message) => ForwardedResponse::Done(message.into()),
            Err(error) => ForwardedResponse::Failed(error),
        })
    })
}

pub(super) async fn execute(lifecycle: Option<Lifecycle>, request: &[u8]) -> Result<Bytes> {
    let lifecycle = lifecycle.ok_or_else(ApiError::stopping)?;
    if Format::of(request) == Format::Figures {
        let request: FiguresRequest = Format::Figures.decode(request)?;
        return Ok(request.answer(&lifecycle).await?.encode_to_vec().into());
    }
    let ForwardedRequest { login, request_id, method, message } = Format::Operation.decode(request)?;
    let is_wanted = |operation: &&Operation| {
        operation.grpc_path == method && (operation.is(Mark::Leader) || operation.is(Mark::Member))
    };
    let operation = table().iter().find(is_wanted).ok_or_else(ApiError::no_such_path)?;
    let request_id = Uuid::parse_str(&request_id).unwrap_or_default();
    let user = login.user();
    let auth = RequestAuth::forwarded(lifecycle.clone(), login, request_id);
    let run = async move { (operation.run)(operation, auth, EncodedRequest::Protobuf(message.into())).await };
    let response = async { lifecycle.handlers().run(user, Box::pin(run)).await? };
    timeout(operation.time_max(), response).await.map_err(|_elapsed| ApiError::deadline_exceeded(true))?
}

/// The message in the response of another node.
pub(crate) fn decode_response(response: &[u8]) -> Result<Bytes> {
    match Format::Operation.decode(response)? {
        ForwardedResponse::Done(message) => Ok(message.into()),
        ForwardedResponse::Failed(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    /// A recorded message has this format, and is written as it was read.
    fn check<T: Serialize + DeserializeOwned>(name: &str, format: Format) {
        let recorded = include_str!("../../../services/src/tests/forwarded.txt");
        let digits = recorded.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap();
        let bytes = base16ct::lower::decode_vec(digits).unwrap();
        assert_eq!(Format::of(&bytes), format, "{name}");
        assert_eq!(format.encode(&format.decode::<T>(&bytes).unwrap()), bytes, "{name}");
    }

    #[test]
    fn operations_and_figures_keep_their_bytes() {
        check::<ForwardedRequest>("operation request", Format::Operation);
        check::<ForwardedResponse>("operation answer, done", Format::Operation);
        check::<ForwardedResponse>("operation answer, failed", Format::Operation);
        check::<FiguresRequest>("figures request", Format::Figures);
    }
}
