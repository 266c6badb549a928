//! The body of a request, its selector and its login.
//!
//! flagd's providers have no common setting for a header, so a selector may carry the token. No error and no log
//! line repeats a selector.

use axum::body::Body;
use bytes::Bytes;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use uuid::Uuid;
use vaylix_access::errors::invalid;
use vaylix_access::{Caller, SharedConnection, errors};
use vaylix_http::{Permit, ShareLimit, bearer_token};
use vaylix_proto::{Code, ErrorReply, Text, api_token};

use crate::limits::{BODY_BYTES_MAX, BODY_TIME_MAX};
use crate::listener::Listener;

fn busy(reason: &str) -> ErrorReply {
    ErrorReply::new(Code::RateLimitExceeded, format!("request rate limit exceeded: {reason}"))
}

/// A permit for the user of the caller; `reason` is for the client if there is none.
pub(crate) fn permit(limit: &ShareLimit<Text>, caller: &Caller, reason: &str) -> Result<Permit, ErrorReply> {
    let user = caller.client().identity().ok_or_else(errors::login_required)?.user();
    limit.acquire(user.clone()).map_err(|_| busy(reason))
}

impl Listener {
    /// Reads a body. Every refusal comes after it: HTTP/1.1 closes a connection whose request was not read, and the
    /// client may miss the response.
    pub(crate) async fn body(&self, connection: &SharedConnection, body: Body) -> Result<Bytes, ErrorReply> {
        let read = tokio::time::timeout(BODY_TIME_MAX, Limited::new(body, BODY_BYTES_MAX).collect());
        let body = match self.bodies.wait(connection.client.peer.ip(), read).await {
            Some(Ok(Ok(body))) => body.to_bytes(),
            Some(Ok(Err(error))) if error.is::<LengthLimitError>() => {
                let bytes_max = vaylix_flags::CONTEXT_BYTES_MAX;
                return Err(errors::quota_exceeded(format_args!("a context has at most {bytes_max} bytes")));
            }
            Some(Ok(Err(error))) => return Err(invalid(format_args!("the body cannot be read: {error}"))),
            Some(Err(_elapsed)) => return Err(errors::too_late()),
            None => return Err(busy("too many requests wait for their bodies")),
        };
        if connection.count_request() { Ok(body) } else { Err(errors::rate_limited()) }
    }

    /// The caller of a request, and the name of its set; empty if it names none. The header `Flagd-Selector` wins
    /// over the `selector` of the message.
    pub(crate) async fn identify<'r>(
        &self,
        connection: &SharedConnection,
        headers: &'r HeaderMap,
        selector: &'r str,
    ) -> Result<(Caller, &'r str), ErrorReply> {
        let header = |name: &str| {
            let text = headers.get(name).map(|value| std::str::from_utf8(value.as_bytes())).transpose();
            text.map_err(|_| invalid(format_args!("the header {name} is not UTF-8")))
        };
        let Selector { set, token } = Selector::parse(header("flagd-selector")?.unwrap_or(selector))?;
        let bearer = header(AUTHORIZATION.as_str())?.and_then(bearer_token);
        let client = match bearer.or(header("x-api-key")?).or(token) {
            _ if !self.gateway.requires_login() => self.gateway.new_client(connection.client),
            // A stream would outlive the token of a login.
            Some(token) if api_token::id_of(token).is_some() => {
                self.gateway.client_from_bearer(connection.client, token).await?
            }
            _ => {
                self.gateway.counters().increment(vaylix_access::Metric::LoginsFailed);
                const MESSAGE: &str = "client authentication is required: send a whole API token (vxt_…) as \
                                       Authorization: Bearer, as X-API-Key, or as token=… in the selector";
                return Err(ErrorReply::new(Code::AuthenticationRequired, MESSAGE));
            }
        };
        Ok((Caller::new(self.gateway.clone(), client, Uuid::now_v7().into_bytes()), set))
    }
}

/// `flagSetId=NAME,token=TOKEN`; each part may be missing.
#[derive(Default)]
struct Selector<'a> {
    set: &'a str,
    token: Option<&'a str>,
}

impl<'a> Selector<'a> {
    fn parse(text: &'a str) -> Result<Self, ErrorReply> {
        let mut selector = Self::default();
        for part in text.split(',').filter(|part| !part.trim().is_empty()) {
            match part.split_once('=').map(|(name, value)| (name.trim(), value.trim())) {
                Some(("flagSetId", set)) if selector.set.is_empty() => selector.set = set,
                Some(("token", token)) if selector.token.is_none() => selector.token = Some(token),
                _ => return Err(invalid("a selector is flagSetId=NAME, or flagSetId=NAME,token=TOKEN")),
            }
        }
        Ok(selector)
    }
}
