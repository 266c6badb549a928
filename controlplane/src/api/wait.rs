//! Requests that wait for the next change of a key: `GET /v1/keys/{key}?after=TOKEN&wait=60s`.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use http::{HeaderName, HeaderValue, StatusCode};
use tokio::time::{Instant, timeout_at};
use vaylix_admin_proto::v1::{WatchRequest, WatchResponse};

use super::json::to_response;
use crate::auth::RequestAuth;
use crate::error::{ApiError, Result};
use crate::limits::{CHANGE_WAIT_DEFAULT, CHANGE_WAIT_MAX, REQUEST_TIME_MAX};
use crate::query;
use crate::service::watch::KeyWatch;

/// The token after which a request can wait, in the answer to each GET of a key.
pub(crate) const TOKEN_HEADER: HeaderName = HeaderName::from_static("vaylix-token");

/// The token of the present state, for the answer to a GET of a key.
pub(super) fn current_token(auth: &RequestAuth) -> Option<HeaderValue> {
    let gateway = auth.lifecycle.gateway()?;
    let token = gateway.watch_token(gateway.revision());
    HeaderValue::from_str(&token).ok().filter(|value| !value.is_empty())
}

/// Answers with the changes of the key after the token; with 204 and a newer token if there is none in time.
pub(super) async fn execute(
    key: String,
    parameters: BTreeMap<String, String>,
    auth: &RequestAuth,
) -> Result<Response> {
    let (after, wait) = choice(parameters)?;
    let deadline = Instant::now() + wait;
    // A key with * or ? is also a pattern for others.
    let request = WatchRequest { pattern: key.clone(), after: after.clone(), ..WatchRequest::default() };
    let mut watch = KeyWatch::begin(auth, request).await?.of_named_key();
    let mut server_state = auth.lifecycle.changes();
    let mut found = Found { key, token: after, ..Found::default() };
    loop {
        // What has begun to arrive is complete within moments.
        let until = if found.is_within() { deadline + REQUEST_TIME_MAX } else { deadline };
        let next = tokio::select! {
            () = server_state.stopping() => return Err(ApiError::stopping()),
            next = timeout_at(until, watch.next()) => next,
        };
        let Ok(message) = next else {
            return Ok(with_token(StatusCode::NO_CONTENT.into_response(), &found.token));
        };
        if let Some(answer) = found.add(message?) {
            let token = answer.token.clone();
            return Ok(with_token(to_response(&answer), &token));
        }
    }
}

fn with_token(mut response: Response, token: &str) -> Response {
    if let Ok(value) = HeaderValue::from_str(token) {
        response.headers_mut().insert(TOKEN_HEADER, value);
    }
    response
}

/// What has arrived for a key so far.
#[derive(Default)]
struct Found {
    key: String,
    /// Everything before it is known.
    token: String,
    /// Changes of a revision that is not complete, or the key as it is after changes were missing.
    answer: Option<WatchResponse>,
}

impl Found {
    /// Whether more belongs to what has arrived.
    fn is_within(&self) -> bool {
        self.answer.is_some()
    }

    /// Takes a message. Returns the answer when it is complete.
    fn add(&mut self, mut message: WatchResponse) -> Option<WatchResponse> {
        if !message.token.is_empty() {
            self.token.clone_from(&message.token);
        }
        message.keys.retain(|entry| entry.key == self.key);
        message.changes.retain(|change| change.key == self.key);
        let is_complete = match message.kind.as_str() {
            "changes" => !message.continued,
            "synced" => true,
            _ => false,
        };
        let is_news = !message.changes.is_empty() || message.kind == "resync";
        match &mut self.answer {
            Some(answer) => {
                let WatchResponse { header, token, revision, keys, changes, .. } = message;
                answer.keys.extend(keys);
                answer.changes.extend(changes);
                (answer.header, answer.token, answer.revision) = (header, token, revision);
            }
            None if is_news => self.answer = Some(message),
            None => {}
        }
        let mut answer = self.answer.take_if(|_| is_complete)?;
        answer.continued = false;
        Some(answer)
    }
}

/// The token and the time to wait.
fn choice(parameters: BTreeMap<String, String>) -> Result<(String, Duration)> {
    let (mut after, mut wait) = (String::new(), CHANGE_WAIT_DEFAULT);
    for (name, value) in parameters {
        match name.as_str() {
            "after" if value.is_empty() => {
                return Err(ApiError::field(
                    "after",
                    format!(
                        "must not be empty; use the token from the {TOKEN_HEADER} header of a GET response"
                    ),
                ));
            }
            "after" => after = value,
            "wait" => {
                wait = duration(&value).filter(|wait| *wait <= CHANGE_WAIT_MAX).ok_or_else(|| {
                    let max = CHANGE_WAIT_MAX.as_secs();
                    ApiError::field(
                        "wait",
                        format!("expected a duration such as 30s or 500ms, at most {max}s"),
                    )
                })?;
            }
            _ => return Err(query::unknown(&name)),
        }
    }
    Ok((after, wait))
}

/// A number with the unit `ms`, `s` or `m`.
fn duration(text: &str) -> Option<Duration> {
    let end = text.find(|c: char| !c.is_ascii_digit())?;
    let (digits, unit) = text.split_at(end);
    let number: u64 = digits.parse().ok()?;
    match unit {
        "ms" => Some(Duration::from_millis(number)),
        "s" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_secs(number.checked_mul(60)?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use vaylix_admin_proto::v1::{KeyChange, KeyEntry};

    use super::*;

    #[test]
    fn a_time_has_a_unit() {
        for (text, expected) in [
            ("60s", Some(60_000)),
            ("500ms", Some(500)),
            ("1m", Some(60_000)),
            ("0s", Some(0)),
            ("60", None),
            ("s", None),
            ("", None),
            ("-5s", None),
            ("1.5s", None),
            ("5 s", None),
            ("99999999999999999999s", None),
            ("18446744073709551615m", None),
        ] {
            assert_eq!(duration(text), expected.map(Duration::from_millis), "{text:?}");
        }
    }

    #[test]
    fn the_default_wait_is_shorter_than_the_timeouts_of_proxies() {
        let (_, wait) = choice(query::parameters(Some("after=x")).unwrap()).unwrap();
        assert_eq!(wait, Duration::from_secs(30));
    }

    fn changes(keys: &[&str], token: &str, continued: bool) -> WatchResponse {
        let change = |key: &&str| KeyChange { key: (*key).to_owned(), ..KeyChange::default() };
        let changes = keys.iter().map(change).collect();
        WatchResponse {
            kind: "changes".into(),
            token: token.into(),
            continued,
            changes,
            ..Default::default()
        }
    }

    #[test]
    fn an_answer_has_the_changes_of_one_key_in_whole_revisions() {
        let mut found = Found { key: "a?".into(), ..Found::default() };
        assert!(found.add(changes(&["ab"], "1", false)).is_none(), "another key that the pattern matches");
        assert!(!found.is_within() && found.token == "1");
        assert!(found.add(changes(&["ab", "a?"], "1", true)).is_none());
        assert!(found.is_within());
        let answer = found.add(changes(&["ac", "a?"], "2", false)).unwrap();
        assert_eq!((answer.changes.len(), answer.token.as_str(), answer.continued), (2, "2", false));
    }

    #[test]
    fn after_missing_changes_the_answer_is_the_key_as_it_is() {
        let mut found = Found { key: "a".into(), ..Found::default() };
        let of = |kind: &str| WatchResponse { kind: kind.into(), ..Default::default() };
        assert!(found.add(WatchResponse { reason: "restored".into(), ..of("resync") }).is_none());
        let entry = |key: &str| KeyEntry { key: key.into(), ..KeyEntry::default() };
        assert!(found.add(WatchResponse { keys: vec![entry("a"), entry("b")], ..of("state") }).is_none());
        let answer = found.add(WatchResponse { token: "7".into(), ..of("synced") }).unwrap();
        assert_eq!((answer.kind.as_str(), answer.reason.as_str()), ("resync", "restored"));
        assert_eq!((answer.keys.len(), answer.token.as_str()), (1, "7"));
    }
}
