//! The sessions of the whole cluster. A list names the members that it lacks. Ending sessions fails if a member
//! that may be running does not answer: a thief may be connected there.
//!
//! Each node numbers its own sessions. So the id of a session on another node ends with `@` and that node's name.

use vaylix_admin_proto::v1::*;
use vaylix_proto::Code;
use vaylix_services::{Caller, MemberStatus, SessionChoice};

use crate::api::members::ask_all;
use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};
use crate::pagination::page;

pub(crate) async fn list(auth: RequestAuth, request: ListSessionsRequest) -> Result<ListSessionsResponse> {
    let mut caller = auth.identify().await?;
    let suffix =
        if auth.is_forwarded() { format!("@{}", caller.executor().node_name) } else { String::new() };
    let mut sessions = own_sessions(&auth, &mut caller, &suffix).await?;
    let mut has_more = false;
    let mut missing = Vec::new();
    if !auth.is_forwarded() && !request.local {
        let own = caller.executor().node_id;
        let question = |member: &MemberStatus| (member.node.to_string() != own).then(|| request.clone());
        let answers = ask_all(&auth, &caller, question).await?;
        missing = answers.missing;
        for (_, answer) in answers.given {
            has_more |= !answer.next_token.is_empty();
            sessions.extend(answer.sessions);
        }
    }
    sessions.sort_by(|a, b| a.id.cmp(&b.id));
    let (sessions, mut next_token) = page(sessions, |session| &session.id, request.page);
    if has_more && let Some(last) = sessions.last() {
        next_token.clone_from(&last.id);
    }
    Ok(ListSessionsResponse { header: header(&caller), sessions, next_token, missing })
}

async fn own_sessions(auth: &RequestAuth, caller: &mut Caller, suffix: &str) -> Result<Vec<Session>> {
    let sessions = auth.services()?.users.sessions(caller).await?.into_iter().map(|session| Session {
        id: session.id + suffix,
        user: session.user.unwrap_or_default(),
        peer: session.peer.to_string(),
        since_ms: session.since_ms,
        ends_at_ms: session.ends_at_ms.unwrap_or(0),
        watches: session.watches as u64,
        api_token_id: session.token.unwrap_or_default(),
    });
    Ok(sessions.collect())
}

pub(crate) async fn end(auth: RequestAuth, request: EndSessionsRequest) -> Result<EndSessionsResponse> {
    let EndSessionsRequest { id, user, local } = request;
    if id.is_empty() == user.is_empty() {
        return Err(ApiError::field("id", "specify either a session id or a user name"));
    }
    let mut caller = auth.identify().await?;
    let id = id.trim_end_matches(&format!("@{}", caller.executor().node_name)).to_owned();
    if auth.is_forwarded() || local || user.is_empty() && !id.contains('@') {
        let choice = if user.is_empty() { SessionChoice::Id(id) } else { SessionChoice::User(user) };
        let ended_count = auth.services()?.issuers.end_sessions(&mut caller, choice).await? as u64;
        return Ok(EndSessionsResponse { header: header(&caller), ended_count, missing: Vec::new() });
    }
    let (id, node) = id.split_once('@').unzip();
    // This node refuses a user without the permission, even if only another node has the session.
    if node.is_some() {
        auth.services()?.users.sessions(&mut caller).await?;
    }
    let question = EndSessionsRequest { id: id.unwrap_or_default().to_owned(), user, local: true };
    let is_asked = |member: &MemberStatus| node.is_none_or(|node| node == member.name);
    let answers = ask_all(&auth, &caller, |member| is_asked(member).then(|| question.clone())).await?;
    let ended_count = answers.given.iter().map(|(_, answer)| answer.ended_count).sum();
    if answers.missing.len() > answers.stopped_count {
        return Err(incomplete(ended_count, &answers.missing));
    }
    Ok(EndSessionsResponse { header: header(&caller), ended_count, missing: answers.missing })
}

fn incomplete(ended_count: u64, missing: &[MissingMember]) -> ApiError {
    let each: Vec<_> =
        missing.iter().map(|member| format!("{}: {}", member.node_name, member.reason)).collect();
    let message = format!(
        "{ended_count} terminated, but other sessions may still be open: not every member responded ({}). Send the \
         request to each running node with the `local` option",
        each.join("; ")
    );
    ApiError::new(Code::ReplicationAcknowledgementUnavailable, message)
}
