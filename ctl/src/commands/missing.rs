//! Members whose part of an answer is missing.

use vaylix_admin_proto::v1::MissingMember;

use crate::error::Error;

/// Fails if a member has not answered. Call it after printing what the others know: the exit status tells a
/// script that this was not all.
pub(super) fn check_complete(missing: &[MissingMember]) -> Result<(), Error> {
    if missing.is_empty() { Ok(()) } else { Err(Error::Incomplete(describe_missing(missing))) }
}

pub(super) fn describe_missing(missing: &[MissingMember]) -> String {
    let describe =
        |member: &MissingMember| format!("node {} is missing: {}", member.node_name, member.reason);
    missing.iter().map(describe).collect::<Vec<_>>().join("; ")
}

/// Adds the missing members of a further page. Each keeps its first reason.
pub(super) fn add_missing(all: &mut Vec<MissingMember>, more: Vec<MissingMember>) {
    for member in more {
        if all.iter().all(|known| known.node_id != member.node_id) {
            all.push(member);
        }
    }
}
