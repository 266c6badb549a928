//! The audit log of a node.

use std::collections::VecDeque;

use vaylix_admin_proto::v1::*;

use super::Session;
use crate::connection::{Kind, PAGE_SIZE};
use crate::error::Error;
use crate::options::{AuditVerb, EventFilter};
use crate::output::print_status;
use crate::render::table::{fields, line};
use crate::render::{or_none, time};

/// Headings and fixed widths: events are printed as they arrive, so the widest cell is unknown.
const HEADS: [&str; 9] = ["TIME", "SEQUENCE", "TYPE", "USER", "STATUS", "CODE", "COMMAND", "PEER", "KEY"];
const WIDTHS: [usize; 9] = [24, 8, 24, 10, 9, 7, 19, 21, 0];

/// How many events to search backwards at first, and the factor by which this distance grows.
const SEARCH_STEP: u64 = 1000;
const SEARCH_GROWTH: u64 = 4;

/// The types of events that servers of this release write, for the message about another one.
const TYPES: &[&str] = &[
    "administrator_configured",
    "apply",
    "archive_drill",
    "archive_flush",
    "audit_read",
    "audit_repaired",
    "auth",
    "backup",
    "backup_delete",
    "backup_download",
    "backup_save",
    "backup_upload",
    "clear",
    "cluster_join",
    "cluster_remove",
    "command",
    "delete_range",
    "drain",
    "key_forget",
    "leadership_transfer",
    "lease_end",
    "lock_break",
    "maintenance_mode",
    "prefix_delete",
    "prefix_set",
    "rbac_alter_user_password",
    "rbac_create_application",
    "rbac_create_role",
    "rbac_create_user",
    "rbac_drop_role",
    "rbac_drop_user",
    "rbac_grant_permission",
    "rbac_grant_role",
    "rbac_revoke_permission",
    "rbac_revoke_role",
    "replication_pause",
    "replication_promote",
    "restore",
    "secret_reveal",
    "session_end",
    "slow_command",
    "state_diverged",
    "state_relearned",
    "storage_damage",
    "storage_key_rotation",
    "storage_verification",
    "storage_verified",
    "suppressed",
    "tls_reload",
    "token_create",
    "token_revoke",
    "upgrade_finalized",
    "watch_ended",
];

pub(super) async fn run(session: Session, verb: &AuditVerb) -> Result<(), Error> {
    match verb {
        AuditVerb::Tail { lines, follow: true, filter } => follow(session, *lines, to_proto(filter)).await,
        AuditVerb::Tail { lines, follow: false, filter } => tail(session, *lines, to_proto(filter)).await,
        AuditVerb::List { after, limit, since, until, filter } => {
            let (since_ms, until_ms) = (since.unwrap_or(0), until.unwrap_or(0));
            list(session, *after, *limit, AuditFilter { since_ms, until_ms, ..to_proto(filter) }).await
        }
        AuditVerb::Verify => verify(session).await,
    }
}

fn to_proto(filter: &EventFilter) -> AuditFilter {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    AuditFilter {
        user: text(&filter.of_user),
        event_type: text(&filter.event_type),
        status: text(&filter.status),
        key: text(&filter.key),
        ..AuditFilter::default()
    }
}

fn show(session: &Session, event: &AuditEvent) -> Result<(), Error> {
    let status = match &*event.status {
        "ok" if event.details.contains_key("validate_only") => "plan",
        "ok" if event.details.get("changed").is_some_and(|changed| changed == "false") => "unchanged",
        other => other,
    };
    let cells = [
        time::timestamp_millis(event.timestamp_ms),
        event.sequence.to_string(),
        event.event_type.clone(),
        or_none(&event.user),
        status.to_owned(),
        or_none(&event.error_code),
        or_none(&event.opcode),
        or_none(&event.peer),
        or_none(&keys(event)),
    ];
    session.ui.show_next(event, &line(&WIDTHS, &cells))
}

/// The first key, pattern or range that an event changes, and how many more it names.
fn keys(event: &AuditEvent) -> String {
    let is_key = |name: &str| matches!(name.split('.').next(), Some("key" | "pattern" | "range"));
    let is_change = matches!(
        &*event.event_type,
        "command" | "delete_range" | "lock_break" | "lease_end" | "key_forget" | "secret_reveal"
    );
    let keys = event.details.iter().filter(|(name, _)| is_change && is_key(name));
    let first = keys.clone().min_by_key(|(name, _)| (name.len(), *name)).map_or("", |(_, key)| key);
    match keys.count() {
        0 | 1 => first.to_owned(),
        count => format!("{first} and {} more", count - 1),
    }
}

/// The last events, and then each new one.
async fn follow(mut session: Session, last: u32, filter: AuditFilter) -> Result<(), Error> {
    if let Err(unknown) = check_type(&filter, true) {
        print_status(&unknown.to_string())?;
    }
    let message = TailEventsRequest { last, filter: Some(filter), after_sequence: 0 };
    let mut stream = session.client.open(message).await?;
    session.ui.show_heads(&WIDTHS, &HEADS)?;
    while let Some(response) = stream.next().await? {
        if let Some(event) = &response.event {
            show(&session, event)?;
        }
    }
    Ok(())
}

/// Prints the last events. The server has only an endless stream for them, so this function gets the newest event from
/// it, and then searches backwards in growing steps.
async fn tail(mut session: Session, lines: u32, filter: AuditFilter) -> Result<(), Error> {
    let message = TailEventsRequest { last: 1, filter: Some(AuditFilter::default()), after_sequence: 0 };
    let mut stream = session.client.open(message).await?;
    let newest = stream.next().await?.and_then(|response| response.event);
    drop(stream);
    let newest = newest.map_or(0, |event| event.sequence);
    let count = usize::try_from(lines).unwrap_or(usize::MAX);
    let mut distance = SEARCH_STEP;
    let found = loop {
        let start = newest.saturating_sub(distance);
        let mut found = VecDeque::new();
        let mut after = start;
        loop {
            let message = ReadEventsRequest {
                after_sequence: after,
                size: PAGE_SIZE,
                filter: Some(filter.clone()),
                newest_first: false,
            };
            let page = session.client.call(Kind::READ, message).await?;
            found.extend(page.events.into_iter().filter(|event| event.sequence <= newest));
            found.drain(..found.len().saturating_sub(count));
            after = page.next_sequence;
            if !page.more || after >= newest {
                break;
            }
        }
        if found.len() >= count || start == 0 {
            break found;
        }
        distance = distance.saturating_mul(SEARCH_GROWTH);
    };
    check_type(&filter, found.is_empty())?;
    session.ui.show_heads(&WIDTHS, &HEADS)?;
    found.iter().try_for_each(|event| show(&session, event))
}

/// An unknown type without events is probably misspelt. A newer server may have more types, so events count more.
fn check_type(filter: &AuditFilter, is_empty: bool) -> Result<(), Error> {
    let name = filter.event_type.as_str();
    if !is_empty || name.is_empty() || TYPES.contains(&name) {
        return Ok(());
    }
    let message = format!(
        "there are no events of the type {name:?}, which is unknown; the types are {}",
        TYPES.join(", ")
    );
    Err(Error::Usage(message))
}

async fn list(mut session: Session, after: u64, limit: u64, filter: AuditFilter) -> Result<(), Error> {
    let (mut after, mut left) = (after, limit);
    let mut has_printed_heads = false;
    let mut is_empty = true;
    while left > 0 {
        let size = u32::try_from(left).unwrap_or(PAGE_SIZE).min(PAGE_SIZE);
        let message = ReadEventsRequest {
            after_sequence: after,
            size,
            filter: Some(filter.clone()),
            newest_first: false,
        };
        let page = session.client.call(Kind::READ, message).await?;
        is_empty &= page.events.is_empty();
        if !page.more {
            check_type(&filter, is_empty)?;
        }
        // An error response has no events, and so needs no headings.
        if !std::mem::replace(&mut has_printed_heads, true) {
            session.ui.show_heads(&WIDTHS, &HEADS)?;
        }
        for event in &page.events {
            show(&session, event)?;
        }
        left = left.saturating_sub(page.events.len() as u64);
        after = page.next_sequence;
        if !page.more {
            return Ok(());
        }
    }
    print_status(&format!("there are more events: continue with --after {after}, or raise --limit"))?;
    Ok(())
}

async fn verify(mut session: Session) -> Result<(), Error> {
    let answer = session.client.call(Kind::LONG_READ, VerifyAuditRequest {}).await?;
    let text = fields(&[
        ("Files", answer.file_count.to_string()),
        ("Events", answer.event_count.to_string()),
        ("First", answer.first_sequence.to_string()),
        ("Last", answer.last_sequence.to_string()),
        ("Last hash", answer.last_hash.clone()),
    ]);
    session.ui.show(&answer, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_type_is_refused_with_those_there_are() {
        let filter = |name: &str| AuditFilter { event_type: name.to_owned(), ..AuditFilter::default() };
        for name in ["nosuch", "AUTH", "rbac_create", "login"] {
            let error = check_type(&filter(name), true).unwrap_err();
            assert_eq!(error.exit_status(), 2);
            assert!(error.to_string().contains("auth, backup"), "{error}");
            assert!(check_type(&filter(name), false).is_ok(), "a newer server has more types");
        }
        for name in ["", "auth", "slow_command"] {
            assert!(check_type(&filter(name), true).is_ok(), "{name}");
        }
    }

    #[test]
    fn the_types_are_those_of_the_documentation() {
        let page = include_str!("../../../docs/access.md");
        let rows = page.lines().skip_while(|line| !line.starts_with("| `event_type` |")).skip(2);
        let mut documented: Vec<_> = rows
            .take_while(|line| line.starts_with('|'))
            .flat_map(|row| row.split('|').nth(1).unwrap_or_default().split('`').skip(1).step_by(2))
            .collect();
        documented.sort_unstable();
        assert_eq!(documented, TYPES);
    }
}
