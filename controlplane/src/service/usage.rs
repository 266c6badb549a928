//! Quotas, and what each team uses.

use vaylix_admin_proto::v1::*;
use vaylix_services::{MemberStatus, PrefixUse, UsageReport, UserUse};

use crate::api::members::ask_all;
use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};

pub(crate) async fn set_quota(auth: RequestAuth, request: SetQuotaRequest) -> Result<SetQuotaResponse> {
    let SetQuotaRequest { prefix, quota_bytes, validate_only } = request;
    let bytes = quota_bytes
        .ok_or_else(|| ApiError::field("quota_bytes", "a value is required; 0 removes the quota"))?;
    let mut caller = auth.identify().await?;
    let change = auth
        .services()?
        .configuration
        .set_quota(&mut caller, prefix, (bytes > 0).then_some(bytes), validate_only)
        .await?;
    Ok(SetQuotaResponse {
        header: header(&caller),
        done: !validate_only,
        usage: Some(prefix_usage(change.usage)),
        previous_quota_bytes: change.previous_bytes.unwrap_or(0),
    })
}

pub(crate) async fn get(auth: RequestAuth, request: GetTeamUsageRequest) -> Result<GetTeamUsageResponse> {
    let mut caller = auth.identify().await?;
    let prefix = (!request.prefix.is_empty()).then(|| request.prefix.clone());
    let mut report = auth.services()?.reports.usage_report(&mut caller, prefix).await?;
    let mut missing = Vec::new();
    if !auth.is_forwarded() {
        let own = caller.executor().node_id;
        let question = |member: &MemberStatus| (member.node.to_string() != own).then(|| request.clone());
        let answers = ask_all(&auth, &caller, question).await?;
        answers.given.into_iter().for_each(|(_, answer)| add_member(&mut report, answer));
        missing = answers.missing;
    }
    Ok(GetTeamUsageResponse {
        header: header(&caller),
        prefixes: report.prefixes.into_iter().map(prefix_usage).collect(),
        users: report.users.into_iter().map(user_activity).collect(),
        truncated: report.is_truncated,
        missing,
    })
}

/// Adds the sessions and watches of another member. Keys and leases are the same on all.
fn add_member(report: &mut UsageReport, answer: GetTeamUsageResponse) {
    report.is_truncated |= answer.truncated;
    for UserActivity { user, session_count, watch_count, lease_count } in answer.users {
        let sum = report.users.entry(user).or_insert(UserUse { lease_count, ..UserUse::default() });
        sum.session_count += session_count;
        sum.watch_count += watch_count;
    }
}

pub(super) fn prefix_usage(PrefixUse { prefix, key_count, bytes, quota_bytes }: PrefixUse) -> PrefixUsage {
    PrefixUsage { prefix, key_count, used_bytes: bytes, quota_bytes: quota_bytes.unwrap_or(0) }
}

fn user_activity((user, used): (String, UserUse)) -> UserActivity {
    let UserUse { session_count, watch_count, lease_count } = used;
    UserActivity { user, session_count, watch_count, lease_count }
}
