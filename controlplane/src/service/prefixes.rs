//! Managed prefixes.

use vaylix_admin_proto::v1::*;
use vaylix_services::{Bucketing, PrefixUpdate, PrefixView};

use super::usage::prefix_usage;
use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};

const BUCKETINGS: [(&str, Bucketing); 2] = [("v2", Bucketing::V2), ("v3", Bucketing::V3)];

pub(crate) async fn list(auth: RequestAuth, _: ListPrefixesRequest) -> Result<ListPrefixesResponse> {
    let mut caller = auth.identify().await?;
    let (managed, quotas) = auth.services()?.configuration.prefixes(&mut caller).await?;
    Ok(ListPrefixesResponse {
        header: header(&caller),
        prefixes: managed.into_iter().map(managed_prefix).collect(),
        quotas: quotas.into_iter().map(prefix_usage).collect(),
    })
}

pub(crate) async fn set(auth: RequestAuth, request: SetPrefixRequest) -> Result<SetPrefixResponse> {
    let bucketing = request.bucketing.map(|wanted| {
        let found = BUCKETINGS.into_iter().find(|(name, _)| *name == wanted);
        found.map(|(_, bucketing)| bucketing).ok_or_else(|| ApiError::field("bucketing", "expected v2 or v3"))
    });
    // `access apply` of 0.19 names every setting, and fails if the prefix gets patterns beyond its file.
    let names_every_setting = request.history.is_some() && request.flags.is_some() && request.audit.is_some();
    let update = PrefixUpdate {
        history: request.history,
        history_ms: request.history_ms,
        history_bytes: request.history_bytes,
        added_secrets: request.add_secrets,
        removed_secrets: request.remove_secrets,
        skips_usual_secrets: request.no_usual_secrets || names_every_setting,
        flags: request.flags,
        bucketing: bucketing.transpose()?,
        audit: request.audit,
    };
    let mut caller = auth.identify().await?;
    let change = auth
        .services()?
        .configuration
        .change_prefix(&mut caller, request.prefix, Some(update), request.validate_only)
        .await?;
    Ok(SetPrefixResponse {
        header: header(&caller),
        done: !request.validate_only,
        prefix: change.view.map(managed_prefix),
        masked_counts: change.masked_counts,
        dropped_count: change.dropped_count,
    })
}

pub(crate) async fn delete(auth: RequestAuth, request: DeletePrefixRequest) -> Result<DeletePrefixResponse> {
    let DeletePrefixRequest { prefix, validate_only } = request;
    let mut caller = auth.identify().await?;
    let change =
        auth.services()?.configuration.change_prefix(&mut caller, prefix, None, validate_only).await?;
    let view = change.view.ok_or_else(|| ApiError::missing("prefix", "this prefix is not managed"))?;
    Ok(DeletePrefixResponse {
        header: header(&caller),
        done: !validate_only,
        prefix: Some(managed_prefix(view)),
        dropped_count: change.dropped_count,
    })
}

fn managed_prefix(PrefixView { prefix, rules, extent }: PrefixView) -> ManagedPrefix {
    let extent = extent.unwrap_or_default();
    let is_used = |bucketing| rules.flags.as_ref().is_some_and(|set| set.bucketing == bucketing);
    let bucketing = BUCKETINGS.into_iter().find(|(_, bucketing)| is_used(*bucketing));
    ManagedPrefix {
        prefix,
        audit: Some(rules.audit),
        history: Some(rules.history.is_some()),
        history_ms: rules.history.map_or(0, |limits| limits.age_ms),
        history_bytes: rules.history.map_or(0, |limits| limits.bytes),
        secrets: rules.secrets,
        caseless_secrets: rules.caseless_secrets,
        flags: rules.flags.map(|set| set.name).unwrap_or_default(),
        bucketing: bucketing.map_or("", |(name, _)| name).to_owned(),
        used_bytes: extent.bytes,
        change_count: extent.record_count as u64,
        earliest_revision: extent.floor.revision,
        earliest_time_ms: extent.floor.time_ms,
    }
}
