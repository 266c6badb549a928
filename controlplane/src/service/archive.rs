//! The continuous archive.

use vaylix_admin_proto::v1::*;
use vaylix_services::archive::{self, ArchiveReport, Phase};
use vaylix_services::{PlanRequest, PlanSource};
use vaylix_settings::timestamp::millis;

use super::configuration;
use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};
use crate::request_timeout::while_progressing;

pub(crate) async fn get(auth: RequestAuth, _: GetArchiveRequest) -> Result<GetArchiveResponse> {
    let mut caller = auth.identify().await?;
    let report = auth.services()?.archive.show(&mut caller).await?;
    let header = header(&caller);
    let Some(ArchiveReport { location, schedule, status }) = report else {
        return Ok(GetArchiveResponse { header, state: ArchiveState::Off.into(), ..Default::default() });
    };
    let state = match status.phase {
        Phase::Standby => ArchiveState::Standby,
        Phase::Starting => ArchiveState::Starting,
        Phase::Archiving => ArchiveState::Archiving,
        Phase::Failing => ArchiveState::Failing,
        Phase::Conflict => ArchiveState::Conflict,
    };
    let error = status.error.map(|error| error.to_string()).unwrap_or_default();
    let range = |range: &archive::Range| RestorableRange { from_ms: range.from_ms, to_ms: range.to_ms };
    Ok(GetArchiveResponse {
        header,
        state: state.into(),
        location,
        error,
        lag_ms: status.lag_ms,
        archived_index: status.archived_index,
        restorable: status.restorable.iter().map(range).collect(),
        last_drill: status.last_drill.map(drill),
        drill_passed_at_ms: status.drill_passed_ms.unwrap_or(0),
        drill_interval_ms: schedule.drill_interval.map_or(0, millis),
        drill_progress: status.drill_progress.unwrap_or_default(),
        base_uploaded_bytes: status.base_uploaded_bytes,
        lost_from_ms: status.lost.map(|lost| lost.from_ms),
        damage: status.damage,
        missed_writes: status.missed_writes.unwrap_or_default(),
        retention_error: status.retention_error.unwrap_or_default(),
    })
}

fn drill(drill: archive::Drill) -> Drill {
    let outcome = match drill.outcome {
        archive::DrillOutcome::Passed => DrillOutcome::Passed,
        archive::DrillOutcome::Failed => DrillOutcome::Failed,
        archive::DrillOutcome::Skipped => DrillOutcome::Skipped,
    };
    let archive::Drill { ended_ms: ended_at_ms, duration_ms, keys: key_count, reason, .. } = drill;
    Drill { outcome: outcome.into(), ended_at_ms, duration_ms, key_count, reason }
}

pub(crate) async fn flush(auth: RequestAuth, _: FlushArchiveRequest) -> Result<FlushArchiveResponse> {
    let mut caller = auth.identify().await?;
    let services = auth.services()?;
    let flush = services.archive.flush(&mut caller);
    let archived_index = while_progressing(|| services.archive.progress(), flush).await??;
    Ok(FlushArchiveResponse { header: header(&caller), archived_index })
}

pub(crate) async fn start_drill(auth: RequestAuth, _: StartDrillRequest) -> Result<StartDrillResponse> {
    let mut caller = auth.identify().await?;
    let after_ms = auth.services()?.archive.start_drill(&mut caller).await?;
    Ok(StartDrillResponse { header: header(&caller), after_ms })
}

pub(crate) async fn restore_prefix(
    auth: RequestAuth,
    request: RestorePrefixRequest,
) -> Result<RestorePrefixResponse> {
    let RestorePrefixRequest {
        prefix,
        time_ms,
        prune,
        validate_only,
        expected_plan,
        message,
        keys_only,
        ignore_secrets,
        change_secrets,
    } = request;
    if prefix.is_empty() {
        return Err(ApiError::field("prefix", "a value is required"));
    }
    if time_ms == 0 {
        return Err(ApiError::field("time_ms", "a value is required"));
    }
    let mut caller = auth.identify().await?;
    caller.set_message(&message)?;
    let entries = auth.services()?.archive.read(&mut caller, prefix.clone(), time_ms).await?;
    let request = PlanRequest {
        prefix,
        source: PlanSource::Archived { entries, prunes: prune },
        is_forced: false,
        ignores_secrets: ignore_secrets,
        changes_secrets: change_secrets,
        with_binary_keys: true,
        expected: (!expected_plan.is_empty()).then_some(expected_plan),
    };
    let mut plan = if validate_only {
        auth.services()?.configuration.plan(&mut caller, request).await?
    } else {
        auth.services()?.configuration.apply(&mut caller, request).await?
    };
    let kept = std::mem::take(&mut plan.kept_secrets);
    let mut plan = configuration::describe(&mut caller, plan, false, keys_only).await?;
    configuration::name_kept_secrets(&mut plan, kept, ignore_secrets);
    Ok(RestorePrefixResponse {
        header: header(&caller),
        plan: Some(ApplyResponse { done: !validate_only, secrets_ignored: ignore_secrets, ..plan }),
    })
}
