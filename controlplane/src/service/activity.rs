//! Who causes the load on the members.

use vaylix_admin_proto::v1::*;
use vaylix_proto::Text;
use vaylix_services::convert::millis;
use vaylix_services::{ActivityReport, Executor, MemberStatus, Totals, UserLimitView};

use crate::api::members::ask_all;
use crate::auth::{RequestAuth, header};
use crate::error::Result;

pub(crate) async fn get(auth: RequestAuth, request: GetActivityRequest) -> Result<GetActivityResponse> {
    let mut caller = auth.identify().await?;
    let user = (!request.user.is_empty()).then(|| request.user.clone());
    let report = auth.services()?.reports.activity_report(&mut caller, user, request.samples).await?;
    let own = member_activity(caller.executor(), report);
    let own_id = own.node_id.clone();
    let mut members = vec![own];
    let mut missing = Vec::new();
    if !auth.is_forwarded() {
        let question = |member: &MemberStatus| (member.node.to_string() != own_id).then(|| request.clone());
        let answers = ask_all(&auth, &caller, question).await?;
        members.extend(answers.given.into_iter().flat_map(|(_, answer)| answer.members));
        members.sort_by(|one, other| one.node_name.cmp(&other.node_name));
        missing = answers.missing;
    }
    Ok(GetActivityResponse { header: header(&caller), members, missing })
}

fn member_activity(node: Executor, report: ActivityReport) -> MemberActivity {
    MemberActivity {
        node_id: node.node_id,
        node_name: node.node_name,
        uptime_ms: millis(report.uptime),
        users: report
            .users
            .into_iter()
            .map(|(user, totals)| user_totals(user, totals, &report.limits))
            .collect(),
        truncated: report.is_truncated,
        subjects: report.subjects.into_iter().map(busy_subject).collect(),
        addresses: report.addresses.into_iter().map(busy_address).collect(),
    }
}

fn user_totals(user: Text, totals: Totals, limits: &[UserLimitView]) -> UserTotals {
    let limit = limits.iter().find(|limit| limit.user == user);
    UserTotals {
        user: user.into(),
        since_ms: totals.since_ms,
        reads: totals.reads,
        writes: totals.writes,
        other_requests: totals.other_requests,
        refusals: totals.refusals,
        received_bytes: totals.received_bytes,
        sent_bytes: totals.sent_bytes,
        watch_changes: totals.watch_changes,
        busy_us: totals.busy_us,
        limit: limit.map(|limit| UserLimit {
            requests_per_second: limit.per_second,
            remaining_ms: millis(limit.remaining),
        }),
    }
}

fn busy_subject(row: vaylix_services::BusySubject) -> BusySubject {
    use vaylix_services::SubjectKind as Kind;
    let kind = match row.kind {
        Kind::Key => SubjectKind::Key,
        Kind::Range => SubjectKind::Range,
        Kind::Folder => SubjectKind::Folder,
        Kind::FlagSet => SubjectKind::FlagSet,
        Kind::Hidden => SubjectKind::Hidden,
        Kind::None => SubjectKind::None,
    };
    BusySubject {
        user: row.user.into(),
        operation: row.operation.into(),
        kind: kind.into(),
        name: row.name,
        requests_per_second: row.requests_per_second,
        large_bytes_per_second: row.large_bytes_per_second,
        largest_bytes: row.largest_bytes,
        address: row.address.to_string(),
        address_count: row.address_count.try_into().unwrap_or(u32::MAX),
    }
}

fn busy_address(row: vaylix_services::BusyAddress) -> BusyAddress {
    BusyAddress {
        user: row.user.into(),
        address: row.address.to_string(),
        requests_per_second: row.requests_per_second,
    }
}
