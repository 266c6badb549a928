//! What `--if-not-exists` does after the leader has refused to create an object that exists.

use std::collections::BTreeSet;

use serde_json::json;
use vaylix_admin_proto::v1::{GetRightsRequest, Grant, Right};

use super::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::print_status;
use crate::render::escaped;

/// Reports that an object was left unchanged.
pub(super) fn show(session: &Session, kind: &str, name: &str) -> Result<(), Error> {
    let text = format!("{kind} {} already exists; nothing was changed", escaped(name));
    session.ui.show(&json!({ "existed": true }), &text)
}

/// Succeeds if an application has these permissions. `without_quota` lists the prefixes that lack a requested quota.
pub(super) async fn check_application(
    session: &mut Session,
    name: &str,
    grants: &[Grant],
    without_quota: &[&str],
) -> Result<(), Error> {
    let request = GetRightsRequest { name: name.to_owned(), ..Default::default() };
    let rights = session.client.call(Kind::READ, request).await?.rights;
    let lacks = |what: &str, command: &str| {
        Error::Local(escaped(&format!(
            "application {name} already exists, but lacks {what}; nothing was changed (see `vaylixctl {command}`)"
        )))
    };

    let missing = grants.iter().filter(|grant| !rights.iter().any(|right| includes(right, grant)));
    let missing: BTreeSet<_> =
        missing.map(|grant| format!("{} on {}", grant.permission, grant.pattern)).collect();
    if !missing.is_empty() {
        return Err(lacks(&Vec::from_iter(missing).join(", "), "grant add"));
    }
    if !without_quota.is_empty() {
        return Err(lacks(&format!("a quota on {}", without_quota.join(", ")), "prefix set --quota"));
    }

    if !session.ui.is_table() {
        return show(session, "application", name);
    }
    // Scripts take standard output for the URL or the token, so it stays empty.
    let name = escaped(name);
    Ok(print_status(&format!(
        "application {name} already exists; nothing was changed, and no token was created"
    ))?)
}

/// Whether a right includes a grant whose pattern is a literal prefix followed by `*`.
fn includes(right: &Right, grant: &Grant) -> bool {
    let has_permission = match &*right.permission {
        "admin" => right.pattern == "*",
        "read" => matches!(&*grant.permission, "read" | "evaluate"),
        held => held == grant.permission,
    };
    has_permission && right.pattern.strip_suffix('*').is_some_and(|prefix| grant.pattern.starts_with(prefix))
}
