//! What a watch tells: a line for each change, as text or as a JSON document.
//!
//! | `cause` | Other members of the document |
//! | --- | --- |
//! | `existing`, `created`, `updated`, `expiry-changed`, `deleted`, `expired`, `lease-ended` | `key`, `value`, `previous`, `revision`, `token`; `ttl_ms` and `lease` if the key has them |
//! | `synced` | `token` |
//! | `gap` | `reason` |

use vaylix_client::{Entry, ResyncReason};

use super::escape::Escape;
use super::json::{Value, finished};
use super::text;
use crate::tasks::changes::{Change, Notice};

/// The width of the longest cause.
const CAUSE_WIDTH: usize = 14;

/// The characters of a value that a terminal shows.
const SHOWN_MAX: usize = 200;

#[derive(serde::Serialize)]
#[serde(untagged)]
enum Document<'a> {
    Change {
        cause: &'static str,
        key: &'a str,
        value: Option<Value<'a>>,
        previous: Option<Value<'a>>,
        revision: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl_ms: Option<u128>,
        #[serde(skip_serializing_if = "Option::is_none")]
        lease: Option<u64>,
        token: Option<&'a str>,
    },
    Synced {
        cause: &'static str,
        token: Option<&'a str>,
    },
    Gap {
        cause: &'static str,
        reason: &'static str,
    },
}

/// The notice as a document on one line.
pub(super) fn json(notice: &Notice, token: Option<&str>, has_values: bool, escape: Escape) -> String {
    let document = match notice {
        Notice::Change(change) => {
            let entry = change.entry.as_ref();
            Document::Change {
                cause: change.cause,
                key: &change.key,
                value: entry.filter(|_| has_values).map(|entry| Value(entry.value())),
                previous: change.previous.as_deref().map(Value),
                revision: change.revision,
                ttl_ms: entry.and_then(Entry::ttl).map(|ttl| ttl.as_millis()),
                lease: entry.and_then(Entry::lease),
                token,
            }
        }
        Notice::Synced { .. } => Document::Synced { cause: "synced", token },
        Notice::Gap(reason) => Document::Gap { cause: "gap", reason: reason.name() },
    };
    finished(serde_json::to_string(&document), escape)
}

/// The notice as a line for people.
pub(super) fn line(notice: &Notice, has_values: bool, escape: Escape) -> String {
    match notice {
        Notice::Change(change) => about(change, has_values, escape),
        Notice::Synced { keys } => {
            let keys = if *keys == 1 { "1 key".to_owned() } else { format!("{keys} keys") };
            format!("{:CAUSE_WIDTH$} {keys}, and every change from now on", "watching")
        }
        Notice::Gap(reason) => {
            let reason = match reason {
                ResyncReason::HistoryLost => "the servers do not have all changes any more",
                ResyncReason::Cleared => "all keys were deleted",
                ResyncReason::Restored => "the keys were restored from a backup",
            };
            format!("{:CAUSE_WIDTH$} {reason}; what is different now follows", "gap")
        }
    }
}

fn about(change: &Change, has_values: bool, escape: Escape) -> String {
    let mut line = format!("{:CAUSE_WIDTH$} {}", change.cause, escape.apply(&change.key));
    let entry = change.entry.as_ref();
    if let Some(entry) = entry.filter(|_| has_values) {
        line += &format!(" = {}", shown(entry.value(), escape));
    }
    // The same value twice says nothing.
    let previous = change.previous.as_ref();
    if let Some(previous) = previous.filter(|previous| entry.is_none_or(|entry| entry.value() != *previous)) {
        line += &format!(" (was {})", shown(previous, escape));
    }
    if let Some(ttl) = entry.and_then(Entry::ttl) {
        line += &format!(", expires in {} s", ttl.as_millis().div_ceil(1000));
    }
    if let Some(lease) = entry.and_then(Entry::lease) {
        line += &format!(", lease {lease}");
    }
    line
}

/// A value; on a terminal only the beginning of a long one.
fn shown(value: &[u8], escape: Escape) -> String {
    let mut text = text::value(value, escape);
    if escape != Escape::Off
        && let Some((end, _)) = text.char_indices().nth(SHOWN_MAX)
    {
        text.truncate(end);
        text.push_str(&format!("… ({} bytes)", value.len()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deleted(previous: &str) -> Notice {
        Notice::Change(Change {
            cause: "deleted",
            key: "app/city".to_owned(),
            entry: None,
            previous: Some(previous.into()),
            revision: Some(12),
        })
    }

    #[test]
    fn people_read_a_line() {
        assert_eq!(line(&deleted("Rome"), true, Escape::All), "deleted        app/city (was Rome)");
        assert_eq!(
            line(&deleted("a\n\u{1b}"), true, Escape::All),
            r"deleted        app/city (was a\n\u{1b})"
        );
        assert_eq!(
            line(&Notice::Synced { keys: 1 }, true, Escape::All),
            "watching       1 key, and every change from now on"
        );
    }

    #[test]
    fn only_a_terminal_gets_the_beginning_of_a_long_value() {
        let long = deleted(&"é".repeat(300));
        let expected = format!("(was {}… (600 bytes))", "é".repeat(SHOWN_MAX));
        assert!(line(&long, true, Escape::All).ends_with(&expected));
        assert!(line(&long, true, Escape::Off).ends_with(&format!("{})", "é".repeat(300))));
    }

    #[test]
    fn programs_read_a_document() {
        assert_eq!(
            json(&deleted("Rome"), Some("ab-12"), true, Escape::Off),
            r#"{"cause":"deleted","key":"app/city","value":null,"previous":"Rome","revision":12,"token":"ab-12"}"#
        );
        assert_eq!(
            json(&Notice::Gap(ResyncReason::Cleared), None, true, Escape::Off),
            r#"{"cause":"gap","reason":"cleared"}"#
        );
    }
}
