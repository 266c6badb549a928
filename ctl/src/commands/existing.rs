//! What `--if-not-exists` does for an object that exists.
//!
//! A command looks for its object first, because the audit log records a refused creation as an error. If that look
//! is denied, is unconfirmed or finds nothing, the leader decides.

use std::collections::BTreeSet;

use serde_json::json;
use vaylix_admin_proto::v1::{
    GetRightsRequest, Grant, ListRolesRequest, ListUsersRequest, PageRequest, Right, User,
};
use vaylix_admin_proto::{Unary, reason};

use super::Session;
use super::access::unless_denied;
use crate::access::model;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::print_status;
use crate::render::escaped;

pub(super) async fn find_user(session: &Session, name: &str) -> Result<Option<User>, Error> {
    let all = current_list(session, |page| ListUsersRequest { page }, |all| &mut all.next_token).await?;
    Ok(all.users.into_iter().find(|user| user.name == name))
}

pub(super) async fn has_role(session: &Session, name: &str) -> Result<bool, Error> {
    let all = current_list(session, |page| ListRolesRequest { page }, |all| &mut all.next_token).await?;
    Ok(all.roles.iter().any(|role| role.name == name))
}

/// A whole list; empty if the login may not read it, or if no leader confirms it.
async fn current_list<M: Unary>(
    session: &Session,
    request: impl Fn(Option<PageRequest>) -> M,
    next_token: impl Fn(&mut M::Response) -> &mut String,
) -> Result<M::Response, Error> {
    let mut client = session.client.clone();
    match client.list(request, next_token).await {
        Err(error) if error.is_for(reason::READ_UNCONFIRMED) => Ok(M::Response::default()),
        answer => Ok(unless_denied(answer)?.unwrap_or_default()),
    }
}

/// Reports that an object was left unchanged.
pub(super) fn show(session: &Session, kind: &str, name: &str) -> Result<(), Error> {
    let text = format!("{kind} {} already exists; nothing was changed", escaped(name));
    session.ui.show(&json!({ "existed": true }), &text)
}

/// Succeeds if an existing user is an application with these permissions. `user` is its entry, if it could be
/// listed. `without_quota` lists the prefixes that lack a requested quota.
pub(super) async fn check_application(
    session: &mut Session,
    name: &str,
    user: Option<&User>,
    grants: &[Grant],
    without_quota: &[&str],
) -> Result<(), Error> {
    let request = GetRightsRequest { name: name.to_owned(), ..Default::default() };
    let rights = session.client.call(Kind::READ, request).await?.rights;
    if let Some(kind) = other_kind(user, &rights) {
        return Err(Error::Local(escaped(&format!(
            "user {name} is {kind}, not an application, so nothing was changed; choose another name for the \
             application"
        ))));
    }

    let lacks = |what: &str, command: &str| {
        Error::Local(escaped(&format!(
            "application {name} already exists, but lacks {what}; nothing was changed (see `vaylixctl {command}`)"
        )))
    };

    let missing = grants.iter().filter(|grant| !rights.iter().any(|right| covers(right, grant)));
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

/// What the user is, unless an application. A script's next `trust add` would give that user's rights to a program.
fn other_kind(user: Option<&User>, rights: &[Right]) -> Option<&'static str> {
    let is_administrator = rights.iter().any(|right| right.permission == "admin" && right.pattern == "*");
    // An application may have been given a password, but it keeps the role of its own name.
    let is_person =
        user.is_some_and(|user| user.single_sign_on || !user.no_password && !user.roles.contains(&user.name));

    if is_administrator {
        Some("an administrator")
    } else if is_person {
        Some("a person")
    } else {
        None
    }
}

fn covers(right: &Right, grant: &Grant) -> bool {
    let held = model::Grant { permission: right.permission.clone(), pattern: right.pattern.clone() };
    held.covers(&model::Grant { permission: grant.permission.clone(), pattern: grant.pattern.clone() })
}
