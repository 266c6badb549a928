//! Quotas, and what each team uses.

use vaylix_admin_proto::v1::*;

use super::Session;
use super::missing::check_complete;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::print_status;
use crate::render::table::table;
use crate::render::{bytes, escaped};

/// Shows the usage of one prefix, or without one of all that are known.
pub(super) async fn show(mut session: Session, prefix: Option<&str>) -> Result<(), Error> {
    let request = GetTeamUsageRequest { prefix: prefix.unwrap_or_default().to_owned() };
    let answer = session.client.call(Kind::READ, request).await?;
    let row = |used: &UserActivity| {
        let counts = [used.session_count, used.watch_count, used.lease_count].map(|count| count.to_string());
        [&[used.user.clone()][..], &counts].concat()
    };
    let users = table(&["USER", "SESSIONS", "WATCHES", "LEASES"], answer.users.iter().map(row));
    session.ui.show(&answer, &format!("{}\n\n{users}", prefix_table(&answer.prefixes).trim_end()))?;
    if let Some(rest) = unlisted(&answer.prefixes).filter(|rest| rest.key_count > 0 && session.ui.is_table())
    {
        print_status(&format!(
            "note: keys outside the listed prefixes use {}; `vaylixctl usage --prefix` measures any prefix",
            bytes(rest.used_bytes)
        ))?;
    }
    if answer.truncated {
        return Err(Error::Local(
            "the list is incomplete: there are too many prefixes or users, so the smallest are left out; \
             `vaylixctl usage --prefix` measures any prefix"
                .to_owned(),
        ));
    }
    check_complete(&answer.missing)
}

/// The usage outside all of these sorted prefixes. None unless they begin with the total.
fn unlisted(prefixes: &[PrefixUsage]) -> Option<PrefixUsage> {
    let (total, listed) = prefixes.split_first().filter(|(total, _)| total.prefix.is_empty())?;
    let mut outermost = Vec::from_iter(listed);
    outermost.dedup_by(|inner, outer| inner.prefix.starts_with(&outer.prefix));

    let mut rest = total.clone();
    for used in outermost {
        rest.key_count = rest.key_count.saturating_sub(used.key_count);
        rest.used_bytes = rest.used_bytes.saturating_sub(used.used_bytes);
    }
    Some(rest)
}

pub(super) fn prefix_table(prefixes: &[PrefixUsage]) -> String {
    let row = |used: &PrefixUsage| {
        let prefix = if used.prefix.is_empty() { "*" } else { &used.prefix };
        let quota = match (u128::from(used.used_bytes) * 100).checked_div(used.quota_bytes.into()) {
            Some(percent) => [bytes(used.quota_bytes), format!("{percent}%")],
            None => ["-", "-"].map(str::to_owned),
        };
        [&[prefix.to_owned(), used.key_count.to_string(), bytes(used.used_bytes)][..], &quota].concat()
    };
    table(&["PREFIX", "KEYS", "BYTES", "QUOTA", "USED"], prefixes.iter().map(row))
}

/// Has the leader check a quota, and warns if the prefix has more already. 0 bytes remove the quota.
pub(super) async fn plan_quota(
    session: &mut Session,
    prefix: &str,
    quota_bytes: u64,
) -> Result<SetQuotaResponse, Error> {
    let (plan, warning) = validate_quota(session, prefix, quota_bytes).await?;
    if let Some(warning) = warning {
        print_status(&format!("warning: {}", escaped(&warning)))?;
    }
    Ok(plan)
}

/// Like [`plan_quota`], but returns the warning instead of printing it.
pub(super) async fn validate_quota(
    session: &mut Session,
    prefix: &str,
    quota_bytes: u64,
) -> Result<(SetQuotaResponse, Option<String>), Error> {
    let request =
        SetQuotaRequest { prefix: prefix.to_owned(), quota_bytes: Some(quota_bytes), validate_only: true };
    let plan = session.client.call(Kind::READ, request).await?;
    let used_bytes = plan.usage.as_ref().map_or(0, |usage| usage.used_bytes);
    Ok((plan, excess_warning(prefix, used_bytes, quota_bytes)))
}

/// The warning for a prefix that is larger than its new quota. A quota of 0 is none.
pub(super) fn excess_warning(prefix: &str, used_bytes: u64, quota_bytes: u64) -> Option<String> {
    (quota_bytes > 0 && used_bytes > quota_bytes).then(|| {
        format!(
            "{prefix} already uses {}, which exceeds the quota; writes that increase its size will be rejected",
            bytes(used_bytes)
        )
    })
}

/// Sets a quota, and tells what it was before.
pub(super) async fn set_quota(
    session: &mut Session,
    prefix: &str,
    quota_bytes: u64,
) -> Result<SetQuotaResponse, Error> {
    let request =
        SetQuotaRequest { prefix: prefix.to_owned(), quota_bytes: Some(quota_bytes), validate_only: false };
    let answer = session.client.call(Kind::CHANGE, request).await?;
    let describe = |quota_bytes| match quota_bytes {
        0 => "no quota".to_owned(),
        _ => format!("a quota of {}", bytes(quota_bytes)),
    };
    let before = describe(answer.previous_quota_bytes);
    print_status(&format!(
        "{} now has {}; previously it had {before}",
        escaped(prefix),
        describe(quota_bytes)
    ))?;
    Ok(answer)
}
