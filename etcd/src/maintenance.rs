//! Hash, HashKV and MoveLeader of the service Maintenance.

use vaylix_etcd_proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse,
};
use vaylix_proto::Code as Native;
use vaylix_services::CallError;
use vaylix_services::Work;
use vaylix_services::etcd::{KeysHash, Standing};

use crate::request::Request;
use crate::status::{Code, Result, Status};

pub(crate) async fn hash(request: &mut Request, _: HashRequest) -> Result<HashResponse> {
    request.caller.await_limit(Work::Other).await?;
    let (hash, revision) = request.origin.shared.etcd.hash(&mut request.caller).await?;
    Ok(HashResponse { header: request.header(revision), hash })
}

pub(crate) async fn hash_kv(request: &mut Request, message: HashKvRequest) -> Result<HashKvResponse> {
    request.caller.await_limit(Work::Other).await?;
    let wanted = u64::try_from(message.revision).unwrap_or(0);
    let (KeysHash { hash, compacted }, revision) =
        request.origin.shared.etcd.hash_keys(&mut request.caller, wanted).await?;
    Ok(HashKvResponse {
        header: request.header(revision),
        hash,
        compact_revision: if compacted == 0 { -1 } else { compacted.cast_signed() },
        hash_revision: if wanted == 0 { revision.cast_signed() } else { message.revision },
    })
}

pub(crate) async fn move_leader(
    request: &mut Request,
    message: MoveLeaderRequest,
) -> Result<MoveLeaderResponse> {
    let Standing { node, members, .. } = request.origin.shared.etcd.standing();
    let target = members.into_iter().find(|member| member.id == message.target_id && member.is_voter);
    // Where there is nothing to move, the call still needs the leader and the permission.
    let is_dry_run = target.as_ref().is_none_or(|target| target.id == node);
    let name =
        target.as_ref().map_or_else(|| format!("{:x}", message.target_id), |target| target.name.clone());
    vaylix_services::cluster::transfer_leadership(&mut request.caller, name, is_dry_run)
        .await
        .map_err(not_moved)?;
    target.ok_or(Status::BAD_TRANSFEREE)?;
    Ok(MoveLeaderResponse { header: request.present_header() })
}

fn not_moved(CallError { reply, .. }: CallError) -> Status {
    match reply.known_code() {
        Some(Native::FollowerWriteRejected) => Status::NOT_LEADER,
        Some(Native::ReplicationPromotionDenied) => Status::own(Code::FailedPrecondition, reply),
        _ => reply.into(),
    }
}
