//! Keys with their metadata, for the control plane.

pub(crate) mod folders;
pub(crate) mod forget;

use std::ops::Bound;
use std::sync::Arc;

use vaylix_engine::glob::Pattern;
use vaylix_engine::key::{Key, is_binary, text_len_max};
use vaylix_engine::state::key_history::{At, Origin};
use vaylix_engine::state::{Entry, KeyRecord, StateView};
use vaylix_gateway::for_services::{Operation, size_limits};
use vaylix_gateway::{
    AuthorizedRequest, CallFuture, Caller, ClientContext, Gateway, Metric, claim_of, errors,
};
use vaylix_policy::{EVERYWHERE, Identity, Keys};
use vaylix_proto::permission::Permission;
use vaylix_proto::{Command, ErrorReply, OperationKind, Reply, Text};

use self::folders::Grouping;
use crate::configuration::history::check_reached;
use crate::configuration::{check_key, name_some, unavailable};

pub use self::forget::forget;

/// Bytes of keys and values at which a page is full, even if more were requested.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A response of the control plane has each value twice: as text, and as bytes, which JSON encodes in base64.
pub const RESPONSE_BYTES_PER_VALUE_BYTE: usize = 3;

/// Bytes of keys and values that one page of a search in values examines, beside its first key.
const SEARCHED_BYTES_MAX: usize = 8 << 20;

/// The position after a longer key is shortened, because the request for the next page must contain it.
const POSITION_BYTES_MAX: usize = 1024;

/// Selects keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyChoice {
    /// The literal prefix of the keys.
    pub prefix: Text,
    /// The pattern that the keys match; none for every key.
    pub glob: Option<Text>,
    /// The key after which the page starts; none for the first page.
    pub after: Option<Key>,
    /// Whether keys that are not UTF-8 count.
    pub with_binary_keys: bool,
    /// Whether to return a page or a count.
    pub output: KeyOutput,
    /// Only the keys with history, as they were at this point; none for the present keys.
    pub at: Option<At>,
    /// Whether to leave out the keys whose values at that point are gone.
    pub skips_gaps: bool,
    /// Lower-case text that a key must contain, ignoring case; empty for every key.
    pub part: String,
    /// Lower-case text that a value must contain, ignoring case. Secrets never match. A count ignores this.
    pub value_part: String,
    /// Lists folders instead of their keys. Only `prefix`, `after`, `with_binary_keys` and `output` apply.
    pub grouping: Option<Grouping>,
}

/// What a list of keys contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOutput {
    /// A page of keys.
    Page {
        /// Most keys of a page; at least one.
        count_max: usize,
        /// Values up to this length are returned; none: no values.
        value_bytes_max: Option<usize>,
    },
    /// The number of all keys.
    Count,
}

impl Default for KeyOutput {
    fn default() -> Self {
        Self::Page { count_max: 1, value_bytes_max: None }
    }
}

impl KeyChoice {
    /// A pattern that covers the chosen keys: `PREFIX*`, or the glob without a prefix. None for every key.
    pub(crate) fn pattern(&self) -> Option<Text> {
        if self.prefix.is_empty() { self.glob.clone() } else { Some(format!("{}*", self.prefix).into()) }
    }
}

/// A page of keys, or their number.
#[derive(Default)]
pub struct KeyPage {
    /// Sorted by key.
    pub keys: Vec<KeyRecord>,
    /// For each key: the origin of its last change, if the history has that change.
    pub origins: Vec<Option<Arc<Origin>>>,
    /// The prefixes of the folders in their order, each with its number of keys.
    pub folders: Vec<(Text, u64)>,
    /// The position after which the next page starts; none on the last page.
    pub next_after: Option<Key>,
    /// The number of keys, for [`KeyOutput::Count`] and beside folders.
    pub count: Option<u64>,
    /// The revision of the state that this shows; 0 at feature level 0.
    pub revision: u64,
}

/// Executes GET; none when there is no such key.
pub fn get(caller: &mut Caller, key: Text) -> CallFuture<'_, Option<KeyRecord>> {
    Box::pin(async move {
        let command = Command::Get { key: key.clone() };
        let AuthorizedRequest { mut authorized, context, .. } = caller.authorize(command).await?;
        let found = find(&caller.gateway, &caller.client, &key).await;
        let found = caller.gateway.reauthorize(&mut authorized).and(found);
        let reply = if matches!(found, Ok(None)) { Reply::NotFound } else { Reply::Ok };
        caller.or_leader(context.conclude_as(reply, found.map_err(Into::into))).await
    })
}

/// Like [`get`], for a key that is not UTF-8, which no command can name.
pub fn get_binary(caller: &mut Caller, key: Key) -> CallFuture<'_, Option<KeyRecord>> {
    Box::pin(async move {
        let operation = Operation::new(OperationKind::EtcdRead);
        let mut context = caller.authorize_read(&operation, Keys::One(&key)).await?;
        let wanted = key.clone();
        let read = move |root: &StateView, identity: &Identity, now_ms| {
            check_key(identity, Permission::Read, &wanted)?;
            Ok(root.get(&wanted, now_ms).map(|entry| root.record(entry)))
        };
        let found = caller.read_state(&operation, false, read).await;
        context.name_denial(found.as_ref().err(), || Some(Keys::One(&key)));
        let reply = if matches!(found, Ok(None)) { Reply::NotFound } else { Reply::Ok };
        caller.or_leader(context.conclude_as(reply, found.map_err(Into::into))).await
    })
}

/// A page of keys. It starts after a key, not at a cursor, so its position is found at once even if keys were added or
/// removed since.
pub fn list(caller: &mut Caller, choice: KeyChoice) -> CallFuture<'_, KeyPage> {
    Box::pin(async move {
        let operation = Operation { pattern: choice.pattern(), ..Operation::new(OperationKind::ListKeys) };
        let pattern = operation.pattern.as_deref().unwrap_or(EVERYWHERE);
        let context = caller.authorize_read(&operation, Keys::Matching(pattern)).await?;
        let found = read_page(&caller.gateway, &caller.client, choice).await;
        // The state that the read waited for may have revoked its permission.
        let found = caller.gateway.check_operation(&mut caller.client, &operation).and(found);
        caller.or_leader(context.conclude(found)).await
    })
}

/// Audits that the client gets the secret values of these keys, or of the keys that match this pattern.
/// The request that has read them has checked the permission.
pub fn reveal<'a>(caller: &'a mut Caller, kind: &'static str, names: &[&str]) -> CallFuture<'a, ()> {
    let details = [(kind, &*name_some(names.iter())), ("count", &names.len().to_string())];
    let operation = Operation::audited(OperationKind::RevealSecrets, "secret_reveal", &details);
    caller.operate(operation, |_| async { Ok(()) })
}

async fn find(
    gateway: &Gateway,
    client: &ClientContext,
    key: &Text,
) -> Result<Option<KeyRecord>, ErrorReply> {
    let (view, metric) = match gateway.view_now_for(client, false) {
        Some(view) => (view, Metric::FastReads),
        None => (gateway.view_for(client, false).await?, Metric::SlowReads),
    };
    gateway.counters().increment(metric);
    Ok(view.reader.record(key, view.now_ms))
}

async fn read_page(
    gateway: &Gateway,
    client: &ClientContext,
    choice: KeyChoice,
) -> Result<KeyPage, ErrorReply> {
    let identity = client.identity().cloned().ok_or_else(errors::login_required)?;
    if let Some(glob) = &choice.glob {
        size_limits::check_pattern(glob, gateway.limits())?;
    }
    size_limits::check_pattern(&choice.part, gateway.limits())?;
    size_limits::check_pattern(&choice.value_part, gateway.limits())?;
    let is_ahead = matches!(choice.at, Some(At::Revision(revision)) if revision > gateway.revision());
    let view = gateway.view_for(client, is_ahead).await?;
    let room = gateway.response_room.clone();
    let user = claim_of(&identity).user;
    let read = move || {
        let bytes_max = PAGE_BYTES_MAX.min(room.page_bytes_max(user) / RESPONSE_BYTES_PER_VALUE_BYTE);
        page(&view.reader.root(), &identity, &choice, bytes_max, view.now_ms)
    };
    // A long read, because the number of examined keys is not known beforehand.
    gateway.long_reads.run(read).await?
}

fn page(
    root: &StateView,
    identity: &Identity,
    choice: &KeyChoice,
    bytes_max: usize,
    now_ms: u64,
) -> Result<KeyPage, ErrorReply> {
    if let (Some(grouping), KeyOutput::Page { count_max, value_bytes_max }) =
        (&choice.grouping, choice.output)
    {
        return Ok(folders::page(root, choice, grouping, (count_max, value_bytes_max), bytes_max, now_ms));
    }
    let glob = Pattern::new(choice.glob.as_deref().unwrap_or(EVERYWHERE));
    // A wanted key begins with both prefixes, so the longer one is enough.
    let prefix = [&*choice.prefix, glob.literal_prefix()].into_iter().max_by_key(|text| text.len());
    let prefix = prefix.unwrap_or_default();
    let from = match choice.after.as_deref() {
        Some(after) if after >= prefix.as_bytes() => Bound::Excluded(after),
        _ => Bound::Included(prefix.as_bytes()),
    };
    let history = root.key_history();
    let present = root.under(prefix, choice.after.as_deref());
    let matches = |key: &[u8]| (choice.with_binary_keys || !is_binary(key)) && glob.matches_bytes(key);
    let (entries, now_ms): (Box<dyn Iterator<Item = &Entry>>, _) = match choice.at {
        None => (Box::new(present), root.now(now_ms)),
        Some(at) => {
            check_reached(root, at, now_ms)?;
            let past = history.past(prefix, at).map_err(|why| unavailable(prefix, why))?;
            let is_wanted =
                |key: &[u8]| matches(key) && identity.rights().allow_key(Permission::Read.into(), key);
            if !choice.skips_gaps {
                past.check_known(is_wanted).map_err(|why| unavailable(prefix, why))?;
            }
            // At a revision, a key exists until the log has removed it.
            let then_ms = if let At::Time(time_ms) = at { time_ms.min(root.now(now_ms)) } else { 0 };
            (Box::new(past.entries(from, present.filter(|entry| history.follows(entry)))), then_ms)
        }
    };
    let wanted = entries.filter(|entry| {
        let key = entry.key_bytes();
        let is_chosen = entry.is_live(now_ms) && key.starts_with(choice.prefix.as_bytes()) && matches(key);
        let is_chosen = is_chosen
            && (choice.part.is_empty() || String::from_utf8_lossy(key).to_lowercase().contains(&choice.part));
        // A grant covers the pattern already, so this drops nothing unless that check were wrong.
        is_chosen && identity.rights().allow_key(Permission::Read.into(), key)
    });
    let mut page = KeyPage { revision: root.revision(), ..KeyPage::default() };
    let (count_max, value_bytes_max) = match choice.output {
        KeyOutput::Page { count_max, value_bytes_max } => (count_max.max(1), value_bytes_max),
        KeyOutput::Count => {
            page.count = Some(wanted.count() as u64);
            return Ok(page);
        }
    };
    let mut bytes: usize = 0;
    let mut searched_bytes = 0;
    let mut passed: Option<&Entry> = None;
    for entry in wanted {
        let len = entry.value().len();
        let listed_bytes = text_len_max(entry.key_bytes())
            + if value_bytes_max.is_some_and(|max| len <= max) { len } else { 0 };
        // The first key always fits, or paging would make no progress.
        let is_full = page.keys.len() >= count_max
            || searched_bytes > SEARCHED_BYTES_MAX
            || (bytes + listed_bytes > bytes_max && !page.keys.is_empty());
        if is_full {
            page.next_after = passed.map(|last| position_between(last.key_bytes(), entry.key_bytes()));
            break;
        }
        passed = Some(entry);
        if !choice.value_part.is_empty() {
            searched_bytes += entry.key_bytes().len() + len;
            let has_part = String::from_utf8_lossy(entry.value()).to_lowercase().contains(&choice.value_part);
            // A match would tell a part of a secret, without the audit event that revealing it gets.
            if !has_part || history.prefixes().masks(entry.key_bytes(), entry.value()) {
                continue;
            }
        }
        bytes += listed_bytes;
        let origin = history.origin_of(entry);
        page.origins.push(origin.cloned());
        page.keys.push(if choice.at.is_some() { KeyRecord::as_written(entry) } else { root.record(entry) });
    }
    Ok(page)
}

/// A position at or after `last`, and before `next`: `last` itself, unless it is long and can be shortened.
fn position_between(last: &[u8], next: &[u8]) -> Key {
    let common_len = last.iter().zip(next).take_while(|(one, other)| one == other).count();
    // Whatever follows the first difference, the position stays before `next`.
    let kept_len = POSITION_BYTES_MAX.max(common_len + 1);
    match (kept_len..last.len()).find(|at| last[*at] < u8::MAX) {
        Some(at) => [&last[..at], &[u8::MAX]].concat().into(),
        None => last.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_position_after_a_long_key_skips_and_repeats_no_key() {
        let long = |byte: u8, end: &[u8]| [&[byte; 2 * POSITION_BYTES_MAX][..], end].concat();
        for (last, next, len) in [
            (b"a/1".to_vec(), b"b".to_vec(), 3),
            (long(b'a', b""), b"b".to_vec(), POSITION_BYTES_MAX + 1),
            (long(b'a', b""), long(b'a', b"\0"), 2 * POSITION_BYTES_MAX),
            (long(b'a', b"a\xffzzz"), long(b'a', b"b"), 2 * POSITION_BYTES_MAX + 3),
        ] {
            let position = position_between(&last, &next);
            assert!(last[..] <= *position && *position < next[..]);
            assert_eq!(position.len(), len);
        }
    }

    #[test]
    fn the_required_permission_covers_every_listed_key() {
        let pattern = |prefix: &str, glob: Option<&str>| {
            let choice =
                KeyChoice { prefix: prefix.into(), glob: glob.map(Text::from), ..KeyChoice::default() };
            choice.pattern().map(|pattern| pattern.to_string())
        };
        assert_eq!(pattern("", None), None);
        assert_eq!(pattern("app:", None).as_deref(), Some("app:*"));
        assert_eq!(pattern("app:", Some("*:1")).as_deref(), Some("app:*"));
        assert_eq!(pattern("", Some("*:1")).as_deref(), Some("*:1"));
        assert_eq!(pattern("a*", None).as_deref(), Some("a**"), "more than is shown, never less");
    }
}
