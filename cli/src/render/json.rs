//! Replies as JSON: the array of `--output json` and the documents of `--json-replies`.
//!
//! One document per reply, on one line, distinguished by `status`:
//!
//! | `status` | Other members |
//! | --- | --- |
//! | `ok` | none, or `type` and `value` |
//! | `not_found` | |
//! | `queued` | |
//! | `error` | `code`, `name`, `message` |
//!
//! | `type` | `value` |
//! | --- | --- |
//! | `value` | a value |
//! | `boolean`, `count`, `integer` | `true`/`false`, a number |
//! | `list` | array of values or `null` |
//! | `entries` | array of `{"key", "value"}`, ordered by key |
//! | `scan` | `{"cursor": number, "keys": array of strings}` |
//! | `exec` | array of documents |
//! | `help` | array of `{"command", "usage"}` |
//!
//! A value is a string when its bytes are UTF-8, otherwise `{"base64": "…"}` (standard alphabet, padded).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{Serialize, Serializer};
use vaylix_proto::text::Usage;
use vaylix_proto::{Command, ErrorReply, NamedValue, Reply};

use super::escape::{self, Escape};
use super::text;

/// One reply as a document.
#[derive(serde::Serialize)]
#[serde(tag = "status", rename_all = "snake_case")]
pub(super) enum Document<'a> {
    Ok(Content<'a>),
    #[serde(rename = "ok")]
    Done {},
    NotFound {},
    Queued {},
    Error {
        code: &'a str,
        name: &'a str,
        message: &'a str,
    },
}

#[derive(serde::Serialize)]
#[serde(tag = "type", content = "value", rename_all = "snake_case")]
pub(super) enum Content<'a> {
    Value(Value<'a>),
    Boolean(bool),
    Count(u64),
    Integer(i64),
    List(Vec<Option<Value<'a>>>),
    Entries(Vec<Entry<'a, Value<'a>>>),
    Scan { cursor: u64, keys: Vec<&'a str> },
    Exec(Vec<Document<'a>>),
    Help(Vec<HelpRow>),
}

#[derive(serde::Serialize)]
pub(super) struct Entry<'a, V> {
    key: &'a str,
    value: V,
}

#[derive(serde::Serialize)]
pub(super) struct HelpRow {
    command: &'static str,
    usage: &'static str,
}

pub(super) struct Value<'a>(pub(super) &'a [u8]);

impl Serialize for Value<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.collect_map([("base64", STANDARD.encode(self.0))]),
        }
    }
}

impl<'a> Document<'a> {
    pub(super) fn reply(reply: &'a Reply) -> Self {
        Self::Ok(match reply {
            Reply::Ok => return Self::Done {},
            Reply::NotFound => return Self::NotFound {},
            Reply::Value(bytes) => Content::Value(Value(bytes)),
            Reply::Bool(happened) => Content::Boolean(*happened),
            Reply::Count(count) => Content::Count(*count),
            Reply::Integer(integer) => Content::Integer(*integer),
            Reply::Strings(slots) => {
                Content::List(slots.iter().map(|slot| slot.as_deref().map(Value)).collect())
            }
            Reply::Entries(entries) => {
                let entry = |entry: &'a NamedValue| Entry { key: &entry.name, value: Value(&entry.value) };
                Content::Entries(super::sorted(entries).into_iter().map(entry).collect())
            }
            Reply::Scan(page) => {
                Content::Scan { cursor: page.next_cursor, keys: page.keys.iter().map(|key| &**key).collect() }
            }
            Reply::Exec(results) => Content::Exec(results.iter().map(Self::reply).collect()),
        })
    }

    pub(super) fn error(error: &'a ErrorReply) -> Self {
        Self::Error { code: &error.code, name: &error.name, message: &error.message }
    }

    pub(super) fn help(rows: &[Usage]) -> Self {
        let rows = rows.iter().map(|row| HelpRow { command: row.phrase, usage: row.usage }).collect();
        Self::Ok(Content::Help(rows))
    }

    /// The document on one line.
    pub(super) fn line(&self, escape: Escape) -> String {
        finished(serde_json::to_string(self), escape)
    }
}

/// Entries as the array of `--output json`, where every value is a string.
pub(super) fn entries(entries: &[&NamedValue], escape: Escape) -> String {
    let rows: Vec<_> = entries
        .iter()
        .map(|entry| Entry { key: &entry.name, value: text::value(&entry.value, Escape::Off) })
        .collect();
    finished(serde_json::to_string_pretty(&rows), escape)
}

/// Entries as `--output jsonl` prints them: an object on each line.
pub(super) fn entry_lines(entries: &[&NamedValue], escape: Escape) -> String {
    let line = |entry: &&NamedValue| {
        finished(serde_json::to_string(&Entry { key: &entry.name, value: Value(&entry.value) }), escape)
    };
    entries.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// The answer to `RANGE` in the same form. A last line `{"after":KEY}` says where more keys follow.
pub(super) fn range<B: AsRef<[u8]>>(command: &Command, slots: &[Option<B>], escape: Escape) -> String {
    let object = |names: &[&str], slots: &[Option<B>]| {
        let members = names.iter().zip(slots).map(|(&name, slot)| {
            let json = match slot.as_ref().map(AsRef::as_ref) {
                Some(bytes) if matches!(name, "key" | "value" | "after") => {
                    serde_json::to_string(&Value(bytes))
                }
                digits => serde_json::to_string(
                    &digits.and_then(|digits| str::from_utf8(digits).ok()?.parse::<u64>().ok()),
                ),
            };
            format!("\"{name}\":{}", finished(json, escape))
        });
        format!("{{{}}}", members.collect::<Vec<_>>().join(","))
    };
    let fields = text::range_fields(command);
    // The first two are about the page.
    let (page, keys) = slots.split_at(slots.len().min(2));
    let more = page.get(1..).filter(|last| matches!(last, [Some(_)])).map(|last| object(&["after"], last));
    keys.chunks(fields.len()).map(|key| object(fields, key)).chain(more).collect::<Vec<_>>().join("\n")
}

pub(super) fn finished(json: serde_json::Result<String>, escape: Escape) -> String {
    let json = json.expect("strings, numbers and arrays always serialise");
    if escape == Escape::Off { json } else { escape::json(json) }
}
