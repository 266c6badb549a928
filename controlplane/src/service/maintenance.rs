//! Maintenance of a node.

use vaylix_admin_proto::v1::*;
use vaylix_proto::{Command, OperationKind};
use vaylix_services::{Finding, ScrubSummary, Verification};

use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};
use crate::request_timeout::while_progressing;
use crate::settings::{Setting as ServerSetting, SettingSource as ServerSettingSource};
use crate::stream::{self, Messages};

pub(crate) async fn get_mode(
    auth: RequestAuth,
    _: GetMaintenanceModeRequest,
) -> Result<GetMaintenanceModeResponse> {
    let mut caller = auth.identify().await?;
    let enabled = auth.services()?.reports.in_maintenance(&mut caller).await?;
    Ok(GetMaintenanceModeResponse { header: header(&caller), enabled })
}

pub(crate) async fn set_mode(
    auth: RequestAuth,
    request: SetMaintenanceModeRequest,
) -> Result<SetMaintenanceModeResponse> {
    let mut caller = auth.identify().await?;
    let enabled = request.enabled.ok_or_else(|| ApiError::field("enabled", "a value is required"))?;
    caller.run(if enabled { Command::MaintenanceOn } else { Command::MaintenanceOff }).await?;
    Ok(SetMaintenanceModeResponse { header: header(&caller), enabled })
}

pub(crate) async fn take_snapshot(auth: RequestAuth, _: TakeSnapshotRequest) -> Result<TakeSnapshotResponse> {
    let mut caller = auth.identify().await?;
    let services = auth.services()?;
    while_progressing(|| services.backups.snapshot_progress(), caller.run(Command::Snapshot)).await??;
    Ok(TakeSnapshotResponse { header: header(&caller) })
}

pub(crate) async fn rotate_storage_key(
    auth: RequestAuth,
    _: RotateStorageKeyRequest,
) -> Result<RotateStorageKeyResponse> {
    let mut caller = auth.identify().await?;
    let services = auth.services()?;
    let rotation = services.maintenance.rotate_storage_key(&mut caller);
    let key_id = while_progressing(|| services.backups.snapshot_progress(), rotation).await??;
    Ok(RotateStorageKeyResponse { header: header(&caller), key_id })
}

pub(crate) async fn drain(auth: RequestAuth, request: DrainRequest) -> Result<DrainResponse> {
    let mut caller = auth.identify().await?;
    let draining = request.draining.ok_or_else(|| ApiError::field("draining", "a value is required"))?;
    auth.services()?.maintenance.drain(&mut caller, draining).await?;
    Ok(DrainResponse { header: header(&caller), draining })
}

pub(crate) async fn list_settings(auth: RequestAuth, _: ListSettingsRequest) -> Result<ListSettingsResponse> {
    let mut caller = auth.identify().await?;
    auth.services()?.maintenance.authorize_settings(&mut caller).await?;
    let setting_to_proto = |setting: &ServerSetting| Setting {
        name: setting.name.clone(),
        value: setting.value.clone(),
        source: match setting.source {
            ServerSettingSource::Default => SettingSource::Default,
            ServerSettingSource::Flag => SettingSource::Flag,
            ServerSettingSource::Environment => SettingSource::Environment,
            ServerSettingSource::File => SettingSource::File,
        }
        .into(),
        description: setting.description.clone(),
        group: setting.group.clone(),
        origin: setting.origin.clone(),
    };
    let settings = auth.lifecycle.settings().iter().map(setting_to_proto).collect();
    Ok(ListSettingsResponse { header: header(&caller), settings })
}

/// Messages of a verification that are buffered for the client.
const PROGRESS_BUFFER_MAX: usize = 16;

/// The messages of a verification, while the client reads and has the permission. Their end cancels the verification.
pub(crate) async fn verify_storage(
    auth: RequestAuth,
    _: VerifyStorageRequest,
) -> Result<Messages<VerifyStorageResponse>> {
    let mut changes = auth.lifecycle.changes();
    let mut caller = auth.identify().await?;
    let mut events = auth.services()?.maintenance.verify_storage(&mut caller).await?;
    caller.begin_stream();
    Ok(stream::spawn(PROGRESS_BUFFER_MAX, |sender| async move {
        loop {
            let next = tokio::select! {
                biased;
                () = sender.closed() => return Ok(()),
                () = changes.stopping() => return Err(ApiError::stopping()),
                next = events.recv() => next,
            };
            let next = next.ok_or_else(ApiError::broken_stream)?;
            let is_done = matches!(next, Ok(Verification::Done(_)));
            caller.check_permission(OperationKind::VerifyStorage)?;
            let response = VerifyStorageResponse { header: header(&caller), event: Some(to_proto(next?)) };
            if sender.send(Ok(response)).await.is_err() || is_done {
                return Ok(());
            }
        }
    }))
}

fn to_proto(event: Verification) -> verify_storage_response::Event {
    use verify_storage_response::Event;
    match event {
        Verification::Waiting => Event::Waiting(StorageWaiting {}),
        Verification::Progress { done_bytes, total_bytes } => {
            Event::Progress(StorageProgress { done_bytes, total_bytes })
        }
        Verification::Finding(Finding { code, message, file, offset, advice }) => {
            Event::Finding(StorageFinding { code: code.to_owned(), message, file, offset, advice })
        }
        Verification::Done(verified) => Event::Done(verification(verified)),
    }
}

/// The result of a verification.
pub(crate) fn verification(verified: ScrubSummary) -> StorageVerification {
    StorageVerification {
        begun_at_ms: verified.begun_at_ms,
        ended_at_ms: verified.ended_at_ms,
        byte_count: verified.bytes,
        snapshot_count: verified.snapshots,
        segment_count: verified.segments,
        entry_count: verified.entries,
        audit_event_count: verified.audit_events,
        finding_count: verified.findings,
    }
}
