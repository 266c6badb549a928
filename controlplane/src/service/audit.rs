//! The audit log of the node.

use std::borrow::Cow;
use std::collections::VecDeque;

use vaylix_admin_proto::v1::*;
use vaylix_proto::OperationKind;
use vaylix_services::Pattern;
use vaylix_services::audit::{AuditEvent as LoggedEvent, Gap, Search, may_have_executed};
use vaylix_settings::unescape;

use super::audit_routine::EventKind;
use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};
use crate::limits::{
    AUDIT_READ_TURNS_MAX, AUDIT_STRETCH_EVENTS_MAX, EVENTS_BUFFERED_MAX, PAGE_BYTES_MAX, PAGE_MAX,
};
use crate::pagination::page_size;
use crate::stream::{self, Messages};
use crate::stream_limits::StreamKind;

/// The factor by which each stretch of a search from the end is longer than the one before.
const STRETCH_GROWTH: u64 = 4;

pub(crate) async fn read(auth: RequestAuth, request: ReadEventsRequest) -> Result<ReadEventsResponse> {
    if request.newest_first && request.with_kept {
        return Err(ApiError::field("with_kept", "retained events can be listed only oldest first"));
    }
    if request.newest_first {
        return read_backwards(auth, request).await;
    }
    let mut caller = auth.identify().await?;
    let services = auth.services()?;
    let (cursor, newest) = services.maintenance.open_audit(&mut caller, request.after_sequence).await?;
    let cursor = cursor.with_search(search(request.filter.as_ref()));
    let mut cursor = if request.with_kept { cursor.with_kept() } else { cursor };
    let size = page_size(request.size);
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut more = false;
    for _ in 0..AUDIT_READ_TURNS_MAX {
        let wanted = wanted(request.filter.clone());
        let (moved, page) = services.maintenance.read_audit(cursor, size - events.len(), wanted).await?;
        cursor = moved;
        events.extend(page.events);
        bytes += page.bytes;
        more = page.more;
        if !more || events.len() >= size || bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    let node = caller.executor().node_name;
    Ok(ReadEventsResponse {
        header: header(&caller),
        events: events.into_iter().map(|event| to_proto(event, &node)).collect(),
        next_sequence: cursor.sequence(),
        more,
        read_until_ms: cursor.time_ms(),
        newest_sequence: if request.with_kept { newest } else { 0 },
        complete_since_ms: if request.with_kept { cursor.complete_since_ms() } else { 0 },
    })
}

/// The log can only be read forwards. So this reads a stretch before the position, and keeps its last events.
async fn read_backwards(auth: RequestAuth, request: ReadEventsRequest) -> Result<ReadEventsResponse> {
    let mut caller = auth.identify().await?;
    let services = auth.services()?;
    let (cursor, newest) = services.maintenance.open_audit(&mut caller, 0).await?;
    let last = request.after_sequence.checked_sub(1).map_or(newest, |last| last.min(newest));
    let before_first = last.saturating_sub(AUDIT_STRETCH_EVENTS_MAX);
    let (filter, size) = (request.filter.unwrap_or_default(), page_size(request.size));
    let (mut cursor, mut events) = (cursor.moved_to(before_first), VecDeque::new());
    // The number and the time of the event after which the next page would begin; none if no earlier event can match.
    let mut next = None;
    while cursor.sequence() < last {
        let (moved, page) = services.maintenance.read_audit(cursor, PAGE_MAX, Box::new(|_| true)).await?;
        cursor = moved;
        for event in page.events {
            // An event that reports a gap stands for the missing events too.
            let first = Gap::of(&event).map_or(event.sequence, |gap| gap.first);
            if before_first > 0 && first <= before_first + 1 && event.timestamp_ms >= filter.since_ms {
                next = Some((first, event.timestamp_ms));
            }
            if event.sequence <= last && matches_filter(&filter, &event) {
                events.push_front(event);
            }
            if events.len() > size {
                events.pop_back();
                next = events.back().map(|oldest| (oldest.sequence, oldest.timestamp_ms));
            }
        }
        if !page.more {
            break;
        }
    }
    let node = caller.executor().node_name;
    Ok(ReadEventsResponse {
        header: header(&caller),
        events: events.into_iter().map(|event| to_proto(event, &node)).collect(),
        next_sequence: next.map_or(1, |(sequence, _)| sequence),
        read_until_ms: next.map_or(0, |(_, time_ms)| time_ms),
        more: next.is_some(),
        ..ReadEventsResponse::default()
    })
}

pub(crate) async fn verify(auth: RequestAuth, _: VerifyAuditRequest) -> Result<VerifyAuditResponse> {
    let mut caller = auth.identify().await?;
    let chain = auth.services()?.maintenance.verify_audit(&mut caller).await?;
    Ok(VerifyAuditResponse {
        header: header(&caller),
        file_count: chain.files as u64,
        event_count: chain.events,
        first_sequence: chain.first_sequence.unwrap_or(0),
        last_sequence: chain.last_sequence,
        last_hash: chain.last_hash,
        gaps: chain
            .gaps
            .iter()
            .map(|gap| AuditGap { first_sequence: gap.first, last_sequence: gap.last })
            .collect(),
    })
}

/// The last events, and then each new one. An error ends the stream.
pub(crate) async fn tail(
    auth: RequestAuth,
    request: TailEventsRequest,
) -> Result<Messages<TailEventsResponse>> {
    let mut changes = auth.lifecycle.changes();
    let mut caller = auth.identify().await?;
    let services = auth.services()?;
    let (cursor, sequence) = services.maintenance.open_audit(&mut caller, request.after_sequence).await?;
    if request.after_sequence > sequence {
        // The stream would leave out new events until the log has reached that number.
        return Err(ApiError::field("after_sequence", "the audit log of this node has no such event"));
    }
    auth.begin_stream(&caller, StreamKind::Monitor)?;
    let origin = cursor.with_search(search(request.filter.as_ref()));
    let is_resumed = request.after_sequence > 0;
    // Events after this one are new, even if finding the earlier ones takes long.
    let last_existing = if is_resumed { request.after_sequence } else { sequence };
    let count = if is_resumed { 0 } else { usize::try_from(request.last).unwrap_or(PAGE_MAX).min(PAGE_MAX) };
    let node = caller.executor().node_name;
    Ok(stream::spawn(EVENTS_BUFFERED_MAX, |sender| async move {
        // Oldest first.
        let mut unsent = VecDeque::new();
        let mut end = last_existing;
        let mut stretch = count as u64;
        while unsent.len() < count && end > 0 {
            let start = end.saturating_sub(stretch);
            let mut cursor = origin.moved_to(start);
            let mut found = VecDeque::new();
            while cursor.sequence() < end {
                let wanted = wanted(request.filter.clone());
                let (next, page) = services.maintenance.read_audit(cursor, PAGE_MAX, wanted).await?;
                cursor = next;
                found.extend(page.events.into_iter().filter(|event| event.sequence <= end));
                found.drain(..found.len().saturating_sub(count - unsent.len()));
                if !page.more {
                    break;
                }
            }
            found.append(&mut unsent);
            unsent = found;
            end = start;
            stretch = stretch.saturating_mul(STRETCH_GROWTH);
        }

        let mut cursor = origin.moved_to(last_existing);
        loop {
            let wanted = wanted(request.filter.clone());
            let (next, page) = services.maintenance.read_audit(cursor, PAGE_MAX, wanted).await?;
            cursor = next;
            unsent.extend(page.events);
            for event in unsent.drain(..) {
                let response =
                    TailEventsResponse { header: header(&caller), event: Some(to_proto(event, &node)) };
                if sender.send(Ok(response)).await.is_err() {
                    return Ok(());
                }
            }
            if !page.more && !stream::pause(&sender, &mut changes).await {
                return Ok(());
            }
            if changes.is_stopping() {
                return Err(ApiError::stopping());
            }
            // The permission is checked again, without an audit event each time.
            caller.check_permission(OperationKind::ReadAudit)?;
        }
    }))
}

/// The part of a filter that needs no parsed event.
fn search(filter: Option<&AuditFilter>) -> Search {
    let Some(filter) = filter else { return Search::default() };
    let mut search = Search::since(filter.since_ms);
    for value in [&filter.user, &filter.event_type, &filter.status] {
        if !value.is_empty() {
            search.require(value);
        }
    }
    search
}

fn wanted(filter: Option<AuditFilter>) -> Box<dyn Fn(&LoggedEvent) -> bool + Send> {
    let filter = filter.unwrap_or_default();
    Box::new(move |event| matches_filter(&filter, event))
}

fn matches_filter(filter: &AuditFilter, event: &LoggedEvent) -> bool {
    let is = |wanted: &str, found: &str| wanted.is_empty() || wanted == found;
    // A failed login has no user yet, and what an administrator does to a user has that of the administrator.
    let is_about = |user: &str| {
        let names = |detail| event.details.get(detail).is_some_and(|value| value == user);
        event.username.as_deref() == Some(user) || names("username") || names("target_user")
    };
    // The filter also finds a key by the escaped form in which lists show it.
    let is_shown_escaped = |key: &Vec<u8>| {
        str::from_utf8(key).map_or(true, |text| !text.is_ascii() || text.contains(char::is_control))
    };
    let is_prefix = filter.key.ends_with(['/', '*']);
    let wanted = filter.key.strip_suffix('*').unwrap_or(&filter.key);
    let binary_key = unescape(wanted).ok().filter(is_shown_escaped);
    let keys = || std::iter::once(wanted.as_bytes()).chain(binary_key.as_deref());
    let names_keys = matches!(&*event.event_type, "command" | "delete_range" | "key_read" | "apply");
    let has_ranges = event.details.get("ranges").is_some_and(|count| count != "1");
    let covers_key = |(name, value): (&String, &String)| {
        let is_escaped = name.contains(".escaped");
        keys().any(|key| match name.split('.').next() {
            Some("key") if is_prefix => bytes_of(value, is_escaped).starts_with(key),
            Some("key") => bytes_of(value, is_escaped) == key,
            Some("pattern") if is_prefix => names_keys && may_match_under(Pattern::new(value), key),
            Some("pattern") => names_keys && Pattern::new(value).matches_bytes(key),
            Some("range") if has_ranges => {
                value.split(' ').any(|range| range_contains(range, is_escaped, key, is_prefix))
            }
            Some("range") => range_contains(value, is_escaped, key, is_prefix),
            _ => false,
        })
    };
    let is_unknown = event.error_code.as_deref().is_some_and(may_have_executed);
    let has_all_keys =
        matches!(&*event.event_type, "clear" | "restore" | "backup" | "backup_save" | "backup_download")
            && !event.details.contains_key("validate_only")
            && (event.status != "error" || is_unknown);
    let kind = EventKind {
        event_type: &event.event_type,
        opcode: &event.opcode,
        status: &event.status,
        error_code: event.error_code.as_deref().unwrap_or_default(),
        has_user: event.username.is_some(),
        is_dry_run: event.details.contains_key("validate_only"),
    };
    (filter.user.is_empty() || is_about(&filter.user))
        && (filter.key.is_empty() || has_all_keys || event.details.iter().any(covers_key))
        && is(&filter.event_type, &event.event_type)
        && event.event_type.contains(&filter.type_contains)
        && !kind.is_omitted_by(filter)
        && is(&filter.status, &event.status)
        && event.timestamp_ms >= filter.since_ms
        && (filter.until_ms == 0 || event.timestamp_ms < filter.until_ms)
}

fn may_match_under(pattern: Pattern<'_>, prefix: &[u8]) -> bool {
    let literal = pattern.literal_prefix().as_bytes();
    literal.starts_with(prefix) || !pattern.is_literal() && prefix.starts_with(literal)
}

/// Whether `first..end` has the key, or a key under it if it `is_prefix`. Both bounds may contain dots themselves,
/// so each reading counts.
fn range_contains(range: &str, is_escaped: bool, key: &[u8], is_prefix: bool) -> bool {
    let mut readings =
        range.match_indices('.').filter_map(|(at, _)| Some((&range[..at], range[at..].strip_prefix("..")?)));
    readings.any(|(first, end)| {
        let first = bytes_of(first, is_escaped);
        (*first <= *key || is_prefix && first.starts_with(key))
            && (end.is_empty() || *key < *bytes_of(end, is_escaped))
    })
}

/// The bytes that a detail stands for. One that was cut within an escape stands for its text.
fn bytes_of(text: &str, is_escaped: bool) -> Cow<'_, [u8]> {
    if is_escaped && let Ok(bytes) = unescape(text) { bytes.into() } else { text.as_bytes().into() }
}

fn to_proto(event: LoggedEvent, node: &str) -> AuditEvent {
    AuditEvent {
        sequence: event.sequence,
        timestamp_ms: event.timestamp_ms,
        connection_id: event.connection_id,
        peer: event.peer.unwrap_or_default(),
        user: event.username.unwrap_or_default(),
        request_id: event.request_id,
        opcode: event.opcode,
        status: event.status,
        error_code: event.error_code.unwrap_or_default(),
        latency_ms: event.latency_ms,
        event_type: event.event_type,
        details: event.details.into_iter().collect(),
        event_hash: event.event_hash,
        node: node.to_owned(),
    }
}
