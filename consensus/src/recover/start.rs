//! The steps of a recovery that change files. They run before the node starts.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use vaylix_engine::pitr::{self, RecoveryTarget};
use vaylix_engine::replacement::{self, Administrator};
use vaylix_engine::state::ReachedRevision;
use vaylix_engine::{DataDir, Kek, Keyring, StorageError, verify};
use vaylix_proto::Code;

use super::files::{open_folder, readable_cluster};
use super::marker::{Action, Marker, reason_to_stop};
use super::{Caller, Query, Request};
use crate::config::Config;
use crate::error::StartError;
use crate::identity::{ClusterId, Identity};
use crate::offline::Restored;
use crate::raft::Member;
use crate::raft::hard_state::HardState;
use crate::raft::offline::{RaftContent, write_restored};
use crate::transport::PeerTransport;
use crate::{BoxFuture, host};

/// A restore that ends its process, as for lack of memory, must not keep the old cluster reserved for ever.
const RESTORE_ATTEMPTS_MAX: u32 = 2;

/// Encodes the origin of a state that was restored from the files of this cluster. The result must be a
/// MessagePack map with the request under the key `recovery`.
pub type EncodeOrigin = fn(ClusterId, &Restored, &Request) -> Vec<u8>;

/// What a start has done about a request.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The request.
    pub request: Request,
    /// Why the node keeps its files; `None` if it has replaced them.
    pub failure: Option<String>,
}

/// Carries out the request in the directory, if there is one. Dropping the future is as safe as a crash.
///
/// # Errors
/// [`StartError::OldCopy`] if the cluster was replaced without this node. After other errors, the next start resumes.
pub fn resume<'a>(
    dir: &'a DataDir,
    config: &'a Config,
    transport: Arc<dyn PeerTransport>,
    origin: EncodeOrigin,
) -> BoxFuture<'a, Result<Option<Outcome>, StartError>> {
    Box::pin(async move {
        let kek = config.kek.clone();
        if let Some((marker, folder_name)) = blocking(dir, move |dir| find_request(dir, kek)).await? {
            let request = marker.request.clone();
            if marker.action == Action::Reset {
                let commit =
                    move |dir: &DataDir| Ok(replacement::commit(dir, &folder_name, Administrator::Kept)?);
                blocking(dir, commit).await?;
            } else if let Err(error) =
                become_source(dir, config, transport, origin, marker, folder_name).await
            {
                let cause = blocking(dir, move |dir| give_up(dir, error)).await?;
                return Ok(Some(Outcome { request, failure: Some(cause) }));
            }
        }

        let finish = |dir: &DataDir| {
            replacement::finish(dir)?;
            let Some(bytes) = replacement::finished(dir)? else { return Ok(None) };
            Ok(Some(Outcome { request: Marker::decode(&bytes, dir.root())?.request, failure: None }))
        };
        blocking(dir, finish).await
    })
}

/// A request that is not committed yet, and the name for the folder of the present files.
fn find_request(dir: &DataDir, kek: Option<Kek>) -> Result<Option<(Marker, String)>, StartError> {
    if replacement::is_committed(dir.root())? {
        return Ok(None);
    }
    let Some(marker) = Marker::load(dir.root())? else {
        // The operator may have cancelled a request that had staged files.
        replacement::abandon(dir)?;
        return Ok(None);
    };

    let identity =
        if dir.keyring().exists() { HardState::identity(dir, &Keyring::open(dir, kek)?)? } else { None };
    if identity.map(|identity| identity.node.get()) != marker.node {
        tracing::warn!("ignoring a recovery request that was made for other files");
        replacement::abandon(dir)?;
        return Ok(None);
    }
    if marker.action == Action::Stop {
        let error = StorageError::new(Code::InvalidArguments, reason_to_stop(&marker.request));
        return Err(StartError::OldCopy(error));
    }

    let cluster = identity.and_then(|identity| identity.cluster.known());
    Ok(Some((marker, cluster.map_or_else(|| "empty".to_owned(), ClusterId::short))))
}

async fn become_source(
    dir: &DataDir,
    config: &Config,
    transport: Arc<dyn PeerTransport>,
    origin: EncodeOrigin,
    marker: Marker,
    folder_name: String,
) -> Result<(), StartError> {
    let request = marker.request.clone();
    tracing::warn!(old = %request.old, new = %request.new, "recovery: restoring the data");
    config.progress.begin("restoring the data for a recovery");

    let kek = config.kek.clone();
    let member = config.cluster.as_ref().map(|own| Member::new(&own.name, &own.address)).unwrap_or_default();
    let restore = move |dir: &DataDir| {
        let staged = stage(dir, kek, origin, marker, member);
        // The start loads the state again, on other threads.
        host::trim_heap();
        staged
    };
    let administrator = blocking(dir, restore).await?;

    check_members(&Caller::unattached(transport, &request.source.name)?, &request).await?;

    blocking(dir, move |dir| Ok(replacement::commit(dir, &folder_name, administrator)?)).await
}

/// Restores into the staging directory.
fn stage(
    dir: &DataDir,
    kek: Option<Kek>,
    origin: EncodeOrigin,
    mut marker: Marker,
    member: Member,
) -> Result<Administrator, StartError> {
    if marker.attempts >= RESTORE_ATTEMPTS_MAX {
        return Err(obsolete(
            "the server has ended twice during the restore, perhaps for lack of memory".into(),
        ));
    }
    marker.attempts += 1;
    marker.store(dir)?;

    let own_keyring = Keyring::open(dir, kek.clone())?;
    if let Action::RestoreStopped { last_index } = marker.action
        && verify::inspect(dir, &own_keyring, &RaftContent)?.window.newest.unwrap_or(0) != last_index
    {
        return Err(obsolete("the data has changed since the request was made".into()));
    }

    let mut request = marker.request;
    let (source, keyring) = match &request.folder {
        Some(folder) => open_folder(dir, kek.clone(), folder)?,
        None => (dir.clone(), own_keyring),
    };
    let staged = replacement::stage(dir, &source)?;
    let target =
        request.at_ms.map_or(RecoveryTarget::Sequence(request.last_index), RecoveryTarget::TimestampMs);
    let mut rebuilt = pitr::rebuild(&source, &keyring, &RaftContent, target)?;

    rebuilt.raised_later.push(ReachedRevision { revision: request.revision, time_ms: request.time_ms });
    request.time_ms = host::wall_ms();
    let parent = readable_cluster(&source, &keyring)?.unwrap_or(request.old);
    let restored = Restored::of(&rebuilt);
    let origin = origin(parent, &restored, &request);
    rebuilt.root.set_origin(origin.into());

    let identity = Identity { cluster: request.new, ..Identity::generate_unattached()? };
    let keyring = Keyring::open_or_create_with(&staged, kek, host::wall_ms())?;
    write_restored(&staged, keyring, &rebuilt, identity, member)?;

    let is_kept = !request.goes_back() || has_recorded_administrator_before(dir, restored.time_ms);
    Ok(if is_kept { Administrator::Kept } else { Administrator::Forgotten })
}

/// If so, the state of that time has this node's configured password, or a newer one that the node must not replace.
fn has_recorded_administrator_before(dir: &DataDir, time_ms: u64) -> bool {
    let recorded = dir.root().join("administrator.bin").metadata().and_then(|file| file.modified());
    recorded.is_ok_and(|recorded| recorded < UNIX_EPOCH + Duration::from_millis(time_ms))
}

/// Checks that the old cluster has not gone on since the request was made, which may be long ago.
async fn check_members(caller: &Caller, request: &Request) -> Result<(), StartError> {
    let others: Vec<_> = request.members.iter().filter(|seed| seed.name != request.source.name).collect();
    let reports = join_all(others.iter().map(|seed| caller.report(&seed.address, Query::default()))).await;

    for (seed, report) in others.into_iter().zip(reports) {
        let name = &seed.name;
        let pending = report.as_ref().ok().and_then(|report| report.pending.as_ref());
        if pending.is_some_and(|pending| pending.new == request.new) {
            continue;
        }
        if request.participants.iter().any(|participant| participant.seed.name == *name) {
            return Err(obsolete(format!("{name} has stopped or restarted during the recovery")));
        }

        let Ok(report) = report else { continue };
        if report.cluster == Some(request.old) && report.knows_leader {
            return Err(obsolete(format!("the old cluster has a leader again, as {name} reports")));
        }
        if report.cluster == Some(request.old) && report.log_end > request.newest_log_end {
            return Err(obsolete(format!("{name} has later entries than the plan showed")));
        }
        if report.pending.or(report.recovered_by).is_some_and(|other| other.replaces.contains(&request.old)) {
            return Err(obsolete(format!("{name} is part of another recovery")));
        }
    }
    Ok(())
}

/// Removes the request, and returns the cause for the operator.
fn give_up(dir: &DataDir, error: StartError) -> Result<String, StartError> {
    // The commit may have failed only at its last sync.
    if replacement::is_committed(dir.root())? {
        return Err(error);
    }
    replacement::abandon(dir)?;

    let cause = match error {
        StartError::Storage(error) => error.summary(),
        error => error.to_string(),
    };
    tracing::error!(cause, "the recovery has failed: starting with the data as it was");
    Ok(cause)
}

fn obsolete(reason: String) -> StartError {
    StorageError::new(Code::InvalidStorageOperation, reason).into()
}

async fn blocking<T: Send + 'static>(
    dir: &DataDir,
    work: impl FnOnce(&DataDir) -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    let dir = dir.clone();
    host::blocking(move || work(&dir)).await.map_err(|error| StartError::Consensus(error.to_string()))?
}
