//! The service Lease.

use vaylix_access::kv::{self, Answer, Change, Refusal};
use vaylix_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};

use crate::call::Call;
use crate::incoming::Incoming;
use crate::kv::{change, unexpected};
use crate::limits::TTL_SECONDS_MAX;
use crate::outgoing::Outgoing;
use crate::status::{Result, Status};

pub(crate) async fn grant(call: &mut Call, request: LeaseGrantRequest) -> Result<LeaseGrantResponse> {
    if request.ttl > TTL_SECONDS_MAX {
        return Err(Status::TTL_TOO_LARGE);
    }
    let grant = Change::Grant {
        id: request.id.cast_unsigned(),
        ttl_ms: u64::try_from(request.ttl).unwrap_or(0) * 1000,
    };
    let (Answer::Lease { id, ttl_ms, .. }, revision) = change(call, grant).await? else {
        return Err(unexpected());
    };
    Ok(LeaseGrantResponse {
        header: call.header(revision),
        id: id.cast_signed(),
        ttl: seconds(ttl_ms),
        error: String::new(),
    })
}

pub(crate) async fn revoke(call: &mut Call, request: LeaseRevokeRequest) -> Result<LeaseRevokeResponse> {
    let (_, revision) =
        change(call, Change::Revoke { id: request.id.cast_unsigned(), of_any_user: false }).await?;
    Ok(LeaseRevokeResponse { header: call.header(revision) })
}

pub(crate) async fn keep_alive(mut call: Call, mut incoming: Incoming, outgoing: &Outgoing) -> Result<()> {
    loop {
        let request = tokio::select! {
            request = incoming.next() => request?,
            () = call.origin.shared.stopping() => return Err(Status::STOPPED),
        };
        let Some(LeaseKeepAliveRequest { id }) = request else { return Ok(()) };
        call.origin.check_rate()?;
        call.caller.check_login()?;
        let (header, ttl) = match call.caller.kv_call(&kv::Call::Renew(id.cast_unsigned())).await {
            Ok((Answer::Lease { ttl_ms, .. }, revision)) => (call.header(revision), seconds(ttl_ms)),
            Ok(_) => return Err(unexpected()),
            Err(kv::Error::Refused(Refusal::LeaseNotFound)) => (call.present_header(), 0),
            Err(error) => return Err(error.into()),
        };
        outgoing.send(&LeaseKeepAliveResponse { header, id, ttl }).await?;
    }
}

pub(crate) async fn time_to_live(
    call: &mut Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse> {
    let LeaseTimeToLiveRequest { id, keys: with_keys } = request;
    match call.caller.kv_call(&kv::Call::TimeToLive { lease: id.cast_unsigned(), with_keys }).await {
        Ok((Answer::Lease { ttl_ms, left_ms, keys, .. }, revision)) => Ok(LeaseTimeToLiveResponse {
            header: call.header(revision),
            id,
            ttl: seconds(left_ms),
            granted_ttl: seconds(ttl_ms),
            keys,
        }),
        Ok(_) => Err(unexpected()),
        Err(kv::Error::Refused(Refusal::LeaseNotFound)) => {
            Ok(LeaseTimeToLiveResponse { header: call.present_header(), id, ttl: -1, ..Default::default() })
        }
        Err(error) => Err(error.into()),
    }
}

pub(crate) async fn leases(call: &mut Call, _: LeaseLeasesRequest) -> Result<LeaseLeasesResponse> {
    let (ids, revision) = call.caller.kv_leases().await?;
    let leases = ids.into_iter().map(|id| LeaseStatus { id: id.cast_signed() }).collect();
    Ok(LeaseLeasesResponse { header: call.header(revision), leases })
}

fn seconds(millis: u64) -> i64 {
    (millis / 1000).cast_signed()
}
