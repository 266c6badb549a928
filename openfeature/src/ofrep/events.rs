//! OFREP's stream of events, as Server-Sent Events. After each, a page evaluates its flags again.
//!
//! A stream begins with an event: the flags may have changed since the page's evaluation, or while it was not connected.
//!
//! A provider evaluates once for each event, and neither retries nor polls while its stream is open. That evaluation
//! may fail, or reach a node that lags. So the stream repeats its last event. A page that is current gets 304.

use std::convert::Infallible;

use axum::body::Body;
use futures_util::StreamExt as _;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Response};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};
use uuid::Uuid;
use vaylix_http::query;
use vaylix_proto::ErrorReply;

use crate::limits::{EVENT_REPEATS, SILENCES_PER_LATE_REPEAT};
use crate::listener::{Answer, Connection, Listener};
use crate::streams::forbid_buffering;

pub(super) const PATH: &str = "/ofrep/v1/events";

/// Tells a provider where the stream is. A proxy that serves the listener under a path names it in `X-Forwarded-Prefix`.
pub(super) fn description(headers: &HeaderMap, ticket: Option<String>, set: &str) -> Value {
    // Anything but a path could send the ticket to another host.
    let is_path = |text: &&str| {
        text.starts_with('/')
            && !text.contains("//")
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.~".contains(&byte))
    };
    let prefix = headers.get("x-forwarded-prefix").and_then(|prefix| prefix.to_str().ok()).filter(is_path);
    let prefix = prefix.unwrap_or_default().trim_end_matches('/');
    let ticket = ticket.map(|ticket| format!("&ticket={ticket}")).unwrap_or_default();
    let address = format!("{prefix}{PATH}?set={}{ticket}", utf8_percent_encode(set, NON_ALPHANUMERIC));
    json!({ "type": "sse", "endpoint": { "requestUri": address } })
}

/// The revision of the event after which a provider evaluates.
pub(super) fn announced_revision(query: Option<&str>) -> Option<u64> {
    query::values(query, "flagConfigEtag").next()?.parse().ok()
}

pub(super) async fn answer(
    listener: &Listener,
    connection: &Connection,
    query: Option<&str>,
) -> Result<Answer, ErrorReply> {
    let [ticket, set] = ["ticket", "set"].map(|name| {
        percent_decode_str(query::values(query, name).next().unwrap_or_default()).decode_utf8_lossy()
    });
    let request_id = Uuid::now_v7().into_bytes();
    let Listener { flags, token_key, .. } = listener;
    let events =
        flags.events_by_ticket(connection.shared.client, request_id, token_key, &ticket, &set).await?;
    connection.claim(events.client())?;
    let permit = listener.stream_permit(events.client())?;
    let mut announcer = Announcer::default();
    let lines = listener.events(events).map(move |event| {
        Ok::<_, Infallible>(match event {
            Ok(Some(event)) => announcer.on_change(event.revision()),
            Ok(None) => announcer.on_silence(),
            // The browser opens the stream again by itself.
            Err(reason) => format!(": {}\n\n", reason.code),
        })
    });
    let mut response = Response::new(Body::from_stream(lines));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    forbid_buffering(response.headers_mut());
    Ok((response, Some(permit)))
}

/// Decides what a stream sends.
#[derive(Default)]
struct Announcer {
    /// The revision of the last event.
    revision: Option<u64>,
    /// The periods of silence since that event.
    silences: u64,
}

impl Announcer {
    fn on_change(&mut self, revision: u64) -> String {
        *self = Self { revision: Some(revision), silences: 0 };
        message(revision)
    }

    fn on_silence(&mut self) -> String {
        self.silences += 1;
        let is_due = self.silences <= EVENT_REPEATS || self.silences.is_multiple_of(SILENCES_PER_LATE_REPEAT);
        match self.revision {
            Some(revision) if is_due => message(revision),
            _ => ":\n\n".to_owned(),
        }
    }
}

fn message(revision: u64) -> String {
    let data = json!({ "type": "refetchEvaluation", "etag": revision.to_string() });
    format!("event: message\ndata: {data}\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_event_is_repeated_often_after_a_change_and_then_rarely() {
        let mut announcer = Announcer::default();
        for revision in [7, 9] {
            let event = announcer.on_change(revision);
            assert!(event.contains(&format!(r#""etag":"{revision}""#)), "{event}");
            let repeated: Vec<_> = (1..=50).filter(|_| announcer.on_silence() == event).collect();
            assert_eq!(repeated, (1..=15).chain([30, 45]).collect::<Vec<_>>());
        }
    }
}
