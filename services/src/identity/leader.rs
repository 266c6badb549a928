//! What any node asks of the leader for a client that may not have logged in. The leader trusts its followers.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use vaylix_gateway::for_services::{Attempt, Authority, CatchUp, WireError};
use vaylix_gateway::{Format, Listener, errors};
use vaylix_proto::request::RequestId;
use vaylix_proto::{ErrorReply, Text};

use super::Issuers;
use super::sign_on::{Redemption, SignedOn};
use crate::users::change::PolicyUpdate;

/// Longer than the leader waits for a fetch of keys.
const KEYS_TIME_MAX: Duration = Duration::from_secs(3);
/// Covers the request to the provider, a fetch of keys, and a write.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Looks for an unknown key at the issuers with this URL.
    Keys {
        url: String,
        kid: String,
    },
    SignOn {
        redemption: Redemption,
        request_id: RequestId,
        connection_id: u64,
        peer: SocketAddr,
    },
    /// Revokes these tokens, if they are from single sign-ons.
    Revoke(Vec<String>),
    /// The time of the issuer whose keys have these fingerprints. The leader asks this of the other members.
    IssuerTime {
        keys: Vec<String>,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum Response {
    Done,
    Pending,
    SignedOn(SignedOn),
    Revoked(usize),
    IssuerTimeMs(u64),
}

impl Response {
    pub(super) fn is_done(&self) -> bool {
        matches!(self, Self::Done)
    }
}

impl Issuers {
    /// Executes a request on the leader, and returns when this node has applied its effect.
    pub(super) async fn ask_leader(&self, request: Request) -> Result<Response, ErrorReply> {
        let Some(leader) = self.gateway.forward_target().await else { return self.lead(request).await };
        let time_max = if matches!(request, Request::Keys { .. }) { KEYS_TIME_MAX } else { CHANGE_TIME_MAX };
        let read = |bytes: Bytes| {
            let response: Result<Response, WireError> = Format::Identity.decode(&bytes)?;
            Ok((response, CatchUp::All))
        };
        match self.gateway.forward(&leader, Format::Identity.encode(&request), time_max, read).await? {
            Some(response) => Ok(response?),
            None => Err(errors::not_leader(None)),
        }
    }

    async fn lead(&self, request: Request) -> Result<Response, ErrorReply> {
        if !matches!(request, Request::IssuerTime { .. }) && !self.gateway.node.is_leader() {
            return Err(errors::not_leader(None));
        }
        Ok(match request {
            Request::Keys { url, kid } if self.look_for_key(&url, &kid).await => Response::Done,
            Request::Keys { .. } => Response::Pending,
            Request::SignOn { redemption, request_id, connection_id, peer } => {
                let connection = Listener::ControlPlane.connection(connection_id, peer);
                Response::SignedOn(Box::pin(self.sign_on(connection, request_id, redemption)).await?)
            }
            Request::IssuerTime { keys } => {
                Response::IssuerTimeMs(self.gateway.auth.jwts.issuer_clocks.now_ms(&keys))
            }
            Request::Revoke(ids) => {
                let revoked = self.change_as_node(|update| {
                    let before = update.next.tokens.len();
                    let is_named = |id: &Text| ids.iter().any(|named| id == named);
                    update.next.tokens.retain(|id, token| !token.is_login || !is_named(id));
                    Ok(before - update.next.tokens.len())
                });
                Response::Revoked(revoked.await?)
            }
        })
    }

    /// Changes the access rules on the node's own authority, so also in maintenance mode.
    pub(super) async fn change_as_node<T>(
        &self,
        change: impl Fn(&mut PolicyUpdate<'_>) -> Result<T, ErrorReply>,
    ) -> Result<T, ErrorReply> {
        let plan = |attempt: &Attempt| {
            let mut update = PolicyUpdate::new(&attempt.policy);
            let result = change(&mut update)?;
            Ok((result, update.edits()?))
        };
        Box::pin(self.gateway.edit_rules(Authority::Node, plan)).await
    }
}

/// Responds to another node. There are no `issuers` when the server is stopping.
pub(crate) async fn answer(issuers: Option<&Issuers>, request: Bytes) -> Bytes {
    let response =
        async { issuers.ok_or_else(errors::closed)?.lead(Format::Identity.decode(&request)?).await };
    Format::Identity.encode(&response.await.map_err(WireError::from))
}
