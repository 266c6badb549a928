//! The keys that a store has written to a file: Consul, etcd or Vaylix.

use std::fs::File;
use std::io::{Cursor, Read, Seek};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::tree::Node;
use super::{Entry, Format, Found, is_standard_stream, read_bytes};
use crate::render::time::now_ms;

/// The earliest deadline that a plan takes. It has passed by every clock.
const EXPIRED_AT_MS: u64 = 1_000_000_000_000;

/// The store that has written a document, if any.
pub(super) fn shape(root: &Node) -> Option<Format> {
    let has_number = |node: &Node, name| matches!(node.get(name), Some(Node::Literal(_)));
    match root {
        Node::List(items) => {
            let first = items.first()?;
            (first.get("key").is_some() && first.get("value").is_some()).then_some(Format::Consul)
        }
        _ if root.get("header").is_some_and(|header| has_number(header, "cluster_id")) => Some(Format::Etcd),
        _ if matches!(root.get("kvs"), Some(Node::List(_))) && has_number(root, "count") => {
            Some(Format::Etcd)
        }
        _ => (has_number(root, "source_engine_version") && root.get("entries").is_some())
            .then_some(Format::Backup),
    }
}

/// Reads the output of `consul kv export`.
pub(super) fn consul(root: &Node, found: &mut Found<'_>) -> Result<(), String> {
    const EXPECTED: &str = "expected the output of `consul kv export`: a list of objects with key and value";
    let Node::List(items) = root else { return Err(EXPECTED.to_owned()) };
    for item in items.iter() {
        let key = item.member("key").filter(|_| item.get("value").is_some()).ok_or(EXPECTED)?;
        let (name, value) = (key.value.text().ok_or(EXPECTED)?, base64(item, "value")?);
        let is_folder = name.ends_with('/') && value.is_empty();
        if is_folder {
            continue;
        }
        if is_set(item, "flags") {
            found.warn(name, "has Consul flags, which are not imported");
        }
        found.add(name, key.line, value)?;
    }
    Ok(())
}

/// Reads the output of `etcdctl get -w json`.
pub(super) fn etcd(root: &Node, found: &mut Found<'_>) -> Result<(), String> {
    const EXPECTED: &str = "expected the output of `etcdctl get --prefix PREFIX -w json`";
    let items: &[Node] = match (root.get("header"), root.get("kvs")) {
        (_, Some(Node::List(items))) => items,
        (Some(_), None) => &[],
        _ => return Err(EXPECTED.to_owned()),
    };
    if root.get("more").and_then(Node::text) == Some("true") {
        return Err("the output is incomplete, as \"more\" is true: run etcdctl without --limit".to_owned());
    }
    if root.get("count").and_then(Node::text).is_some_and(|count| count != items.len().to_string()) {
        return Err(
            "the etcdctl output is incomplete: \"count\" does not match the number of keys".to_owned()
        );
    }
    if !items.is_empty() && items.iter().all(|item| item.get("value").is_none()) {
        return Err("no key has a value: run etcdctl without --keys-only".to_owned());
    }
    for item in items {
        let line = item.member("key").ok_or(EXPECTED)?.line;
        let name = match String::from_utf8(base64(item, "key")?) {
            Ok(name) => name,
            Err(error) if !error.as_bytes().starts_with(found.reading.strip.as_bytes()) => continue,
            Err(error) => {
                return Err(format!("line {line}: the key {} is not UTF-8", error.as_bytes().escape_ascii()));
            }
        };
        if is_set(item, "lease") {
            found.warn(&name, "is skipped: it has a lease");
        } else {
            found.add(&name, line, base64(item, "value")?)?;
        }
    }
    Ok(())
}

/// Whether an object has this number, and it is not 0.
fn is_set(item: &Node, name: &str) -> bool {
    item.get(name).and_then(Node::text).is_some_and(|number| number != "0")
}

/// The bytes in a member of an object; none if it is missing or null.
fn base64(item: &Node, name: &str) -> Result<Vec<u8>, String> {
    let Some(member) = item.member(name) else { return Ok(Vec::new()) };
    let decoded = match &member.value {
        Node::Null(_) => Some(Vec::new()),
        Node::Text(text) => STANDARD.decode(&**text).ok(),
        _ => None,
    };
    decoded.ok_or_else(|| format!("line {}: \"{name}\" is not base64", member.line))
}

/// Reads a backup. Only the entries that `--strip` selects take memory, so a file may have any size.
pub(super) fn backup(path: &Path, found: &mut Found<'_>) -> Result<(), String> {
    if is_standard_stream(path) || !path.is_file() {
        return read_backup(Cursor::new(read_bytes(path)?), found);
    }
    read_backup(File::open(path).map_err(|error| error.to_string())?, found)
}

fn read_backup(mut source: impl Read + Seek, found: &mut Found<'_>) -> Result<(), String> {
    let now_ms = now_ms();
    let summary = vaylix_backup::check(&mut source, now_ms).map_err(|error| error.to_string())?.summary;
    source.rewind().map_err(|error| error.to_string())?;
    let mut outcome = Ok(());
    let mut source = vaylix_backup::Measured::new(source);
    let read = vaylix_backup::entries(&mut source, summary.header.version, |entry| {
        let vaylix_backup::Entry { key, value, expires_at_ms, .. } = entry;
        let Some(name) = key.strip_prefix(found.reading.strip.as_bytes()) else { return true };
        let entry = Entry { value: value.into_owned(), expires_at_ms };
        let whole = [found.prefix.as_bytes(), name].concat();
        // Of entries with the same key the last one counts, as in a restore.
        outcome = match str::from_utf8(&key) {
            _ if !vaylix_backup::is_live(expires_at_ms, now_ms) => {
                // The plan leaves such a key as it is: it may have been renewed.
                let expired = Entry { value: Vec::new(), expires_at_ms: Some(EXPIRED_AT_MS) };
                found.other_entries.entry(whole).or_insert(expired);
                found.count(key.len())
            }
            Ok(key) => found
                .count(key.len() + entry.value.len())
                .and_then(|()| found.insert(key, 0, entry).map(drop)),
            Err(_) => found
                .count(key.len() + entry.value.len())
                .map(|()| drop(found.other_entries.insert(whole, entry))),
        };
        outcome.is_ok()
    });
    outcome?;
    read.map_err(|error| error.to_string())?;
    let (_, sha256) = source.finish();
    if sha256 == summary.sha256 { Ok(()) } else { Err("the file changed while it was being read".to_owned()) }
}
