//! Charges the responses of the control plane to the [room](vaylix_fairness::ResponseRoom) of their users.

use axum::response::Response;
use http_body::Body as _;
use vaylix_fairness::{HeldRoom, SMALL_RESPONSE_BYTES, User};
use vaylix_http::charged_body;
use vaylix_services::{Caller, Gateway, claim_of, errors};

use crate::error::Result;

/// The length of the one message in a response of gRPC. Its body does not tell that.
#[derive(Clone, Copy)]
pub(crate) struct MessageLen(pub(crate) usize);

/// The same response, charged to `user` until it has been sent. A stream is charged for each message.
///
/// # Errors
/// `SRV-012` if the user has no room, unless the request `may_change` something.
pub(crate) fn charged(
    response: Response,
    gateway: &Gateway,
    user: User,
    may_change: bool,
) -> Result<Response> {
    let body_len = || usize::try_from(response.body().size_hint().exact()?).ok();
    let len = response.extensions().get::<MessageLen>().map(|len| len.0).or_else(body_len);
    let room = gateway.response_room();
    let held = match len {
        Some(len) if len <= SMALL_RESPONSE_BYTES => return Ok(response),
        Some(len) if may_change => room.charge(user, len),
        Some(len) => room.admit(user, len).map_err(errors::busy)?,
        None => HeldRoom::default(),
    };
    Ok(response.map(|body| charged_body(body, room, user, held)))
}

/// Waits for the room of a response that cannot be refused later, and is expected to have `bytes`.
pub(crate) async fn reserve(caller: &Caller, bytes: usize) -> HeldRoom {
    match caller.client().identity() {
        Some(identity) => caller.gateway().response_room().reserve(claim_of(identity).user, bytes).await,
        None => HeldRoom::default(),
    }
}
