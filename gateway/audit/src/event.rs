//! The content of an audit event, before the chain numbers it.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use uuid::Uuid;
use vaylix_proto::api_token::redact;
use vaylix_proto::request::RequestId;
use vaylix_settings::timestamp::millis;

use super::chain::{ALGORITHM, Line};

/// Longest detail, in bytes. Details contain client input, which may be as long as a key or a value.
pub const DETAIL_BYTES_MAX: usize = 1024;
/// Marks the end of a truncated detail.
const ELLIPSIS: &str = "…";
/// The opcode of events of the server itself.
const RUNTIME: &str = "RUNTIME";

/// What the events of one request have in common.
#[derive(Default)]
pub struct EventHeader<'a> {
    /// 0 for events of the server itself.
    pub connection_id: u64,
    /// The address of the client.
    pub peer: Option<SocketAddr>,
    /// The user of the session; `None` before a login.
    pub username: Option<&'a str>,
    /// The id of the API token of the session.
    pub token: Option<&'a str>,
    /// All zeros for events of the server itself.
    pub request_id: RequestId,
    /// The name of the command or operation.
    pub opcode: &'a str,
    /// `ok`, `not_found` or `error`.
    pub status: &'static str,
    /// The time from the arrival of the request to its response.
    pub latency: Duration,
}

/// An event without its position in the chain.
pub struct Event {
    /// The object without the fields that the chain adds.
    pub(super) body: String,
    pub(super) timestamp_ms: u64,
}

impl Event {
    /// An event of a request at `now_ms`. Long `details` are truncated, and tokens in them lose their secret.
    pub fn new(
        now_ms: u64,
        header: &EventHeader<'_>,
        error_code: Option<&str>,
        event_type: &str,
        details: &[(&str, &str)],
    ) -> Self {
        let token = header.token.map(|id| ("token", id));
        let details = token.iter().chain(details);
        let line = Line {
            hash_algorithm: ALGORITHM.into(),
            timestamp_ms: now_ms,
            connection_id: header.connection_id,
            peer: header.peer.map(|peer| peer.to_string().into()),
            username: header.username.map(truncate),
            request_id: Uuid::from_bytes(header.request_id).to_string().into(),
            opcode: header.opcode.into(),
            status: header.status.into(),
            error_code: error_code.map(Cow::Borrowed),
            latency_ms: millis(header.latency),
            event_type: event_type.into(),
            details: details.map(|(name, value)| (Cow::Borrowed(*name), truncate(value))).collect(),
            ..Line::default()
        };
        Self { body: line.body(), timestamp_ms: now_ms }
    }

    /// An event of the server itself.
    pub fn runtime(now_ms: u64, event_type: &str, details: &[(&str, &str)]) -> Self {
        let header = EventHeader { opcode: RUNTIME, status: "ok", ..EventHeader::default() };
        Self::new(now_ms, &header, None, event_type, details)
    }
}

fn truncate(text: &str) -> Cow<'_, str> {
    let text = redact(text);
    if text.len() <= DETAIL_BYTES_MAX {
        return text;
    }
    format!("{}{ELLIPSIS}", &text[..text.floor_char_boundary(DETAIL_BYTES_MAX)]).into()
}
