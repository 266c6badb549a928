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
use super::{Caller, Query, Report, Request};
use crate::config::{Config, Seed};
use crate::error::StartError;
use crate::identity::{ClusterId, Identity};
use crate::offline::Restored;
use crate::raft::Member;
use crate::raft::hard_state::HardState;
use crate::raft::offline::{RaftContent, write_restored};
use crate::transport::PeerTransport;
use crate::{BoxFuture, Node, host};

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
    /// The members that [`confirm`](Self::confirm) asks.
    to_ask: Vec<Seed>,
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
        let uncommitted = blocking(dir, move |dir| find_request(dir, kek)).await?;
        let is_commit_recent = uncommitted.is_some();
        if let Some((marker, folder_name)) = uncommitted {
            let request = marker.request.clone();
            if marker.action == Action::Reset {
                let commit =
                    move |dir: &DataDir| Ok(replacement::commit(dir, &folder_name, Administrator::Kept)?);
                blocking(dir, commit).await?;
            } else if let Err(error) =
                become_source(dir, config, transport, origin, marker, folder_name).await
            {
                let cause = blocking(dir, move |dir| give_up(dir, error)).await?;
                return Ok(Some(Outcome { request, failure: Some(cause), to_ask: Vec::new() }));
            }
        }

        let finish = |dir: &DataDir| {
            replacement::finish(dir)?;
            Ok(replacement::finished(dir)?.map(|bytes| Marker::decode(&bytes, dir.root())).transpose()?)
        };
        let Some(Marker { request, action, .. }) = blocking(dir, finish).await? else { return Ok(None) };

        let mut to_ask = request.members.clone();
        if action == Action::Reset {
            to_ask.clear();
        } else if is_commit_recent {
            // The excluded nodes have just been asked, and each costs a timeout.
            to_ask.retain(|seed| request.participants.iter().any(|participant| participant.seed == *seed));
        }
        Ok(Some(Outcome { request, failure: None, to_ask }))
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
    if marker.action == Action::StopLateSource {
        return Err(late_source(dir));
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
    let recorded = dir.administrator().metadata().and_then(|file| file.modified());
    recorded.is_ok_and(|recorded| recorded < UNIX_EPOCH + Duration::from_millis(time_ms))
}

/// Checks that the old cluster has not gone on since the request was made, which may be long ago.
async fn check_members(caller: &Caller, request: &Request) -> Result<(), StartError> {
    for (seed, report) in unreserved_members(caller, request, &request.members).await {
        if request.participants.iter().any(|participant| participant.seed.name == seed.name) {
            return Err(obsolete(format!("{} has stopped or restarted during the recovery", seed.name)));
        }
        if let Some(reason) = report.and_then(|report| sign_of_going_on(&report, request)) {
            return Err(obsolete(reason));
        }
    }
    Ok(())
}

impl Outcome {
    /// Checks that the old cluster has not gone on since the commit, because the new one would then stop a working
    /// cluster. Call it when the node has loaded its state, just before it first answers.
    ///
    /// # Errors
    /// [`StartError::OldCopy`] if it has. Later starts fail too.
    pub fn confirm<'a>(
        &'a self,
        node: &'a Node,
        transport: Arc<dyn PeerTransport>,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        Box::pin(async move {
            let request = &self.request;
            let caller = Caller::unattached(transport, &request.source.name)?;
            let members = unreserved_members(&caller, request, &self.to_ask).await;
            let sign = members.iter().find_map(|(_, report)| sign_of_going_on(report.as_ref()?, request));
            let Some(reason) = sign else { return Ok(()) };

            tracing::warn!(reason, "recovery: the old cluster has gone on");

            // A later start could take the members' silence for consent, for example after a reboot of all nodes.
            let marker = Marker {
                request: request.clone(),
                action: Action::StopLateSource,
                node: Some(node.identity().node.get()),
                attempts: 0,
            };
            blocking(node.data_dir(), move |dir| Ok(marker.store(dir)?)).await?;
            Err(late_source(node.data_dir()))
        })
    }
}

fn late_source(dir: &DataDir) -> StartError {
    let message = format!(
        "a recovery was interrupted on this node, and the other nodes have gone on without it. If they have a \
         quorum, move the data directory aside, and start the node with an empty one. To finish the recovery \
         instead, and give up their later writes, stop the other nodes, delete {}, and start this node. Then \
         start the others with empty data directories, and run `vaylix recover`",
        replacement::request_file(dir.root()).display()
    );
    StartError::OldCopy(StorageError::new(Code::InvalidArguments, message))
}

/// The other members that are not known to be reserved for this request, with the reports of those that answer.
async fn unreserved_members<'a>(
    caller: &Caller,
    request: &Request,
    members: &'a [Seed],
) -> Vec<(&'a Seed, Option<Report>)> {
    let others: Vec<_> = members.iter().filter(|seed| seed.name != request.source.name).collect();
    let reports = join_all(others.iter().map(|seed| caller.report(&seed.address, Query::default()))).await;

    let is_reserved =
        |report: &Report| report.pending.as_ref().is_some_and(|pending| pending.new == request.new);
    let members = others.into_iter().zip(reports.into_iter().map(Result::ok));
    members.filter(|(_, report)| !report.as_ref().is_some_and(is_reserved)).collect()
}

fn sign_of_going_on(report: &Report, request: &Request) -> Option<String> {
    let name = &report.name;
    let is_old = report.cluster == Some(request.old);
    let known_end = request.participants.iter().map(|one| one.log_end).fold(request.newest_log_end, Ord::max);
    let other = report.pending.as_ref().or(report.recovered_by.as_ref());

    if is_old && report.knows_leader {
        Some(format!("the old cluster has a leader again, as {name} reports"))
    } else if is_old && report.log_end > known_end {
        Some(format!("{name} has later entries than the plan showed"))
    } else if other.is_some_and(|other| other.new != request.new && other.replaces.contains(&request.old)) {
        Some(format!("{name} is part of another recovery"))
    } else {
        None
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recover::Position;

    #[test]
    fn a_leader_later_entries_or_another_recovery_each_show_that_the_old_cluster_has_gone_on() {
        let [old, new, other] = [1, 2, 3].map(|byte| ClusterId::from_bytes([byte; 16]));
        let end = |index| Some(Position { term: 1, leader: 1, index });
        let request = Request {
            old,
            new,
            replaces: vec![old],
            source: Seed { name: "n1".into(), address: "n1:9173".into() },
            folder: None,
            at_ms: None,
            last_index: 7,
            newest_log_end: end(7),
            participants: Vec::new(),
            members: Vec::new(),
            revision: 0,
            time_ms: 0,
            operator: String::new(),
        };
        let idle = || Report { cluster: Some(old), log_end: end(7), ..Report::default() };
        let sign = |report| sign_of_going_on(&report, &request);

        assert_eq!(sign(idle()), None);
        assert_eq!(sign(Report { pending: Some(request.clone()), ..idle() }), None);
        assert_eq!(
            sign(Report { cluster: Some(other), knows_leader: true, log_end: end(8), ..idle() }),
            None
        );

        assert!(sign(Report { knows_leader: true, ..idle() }).unwrap().contains("has a leader"));
        assert!(sign(Report { log_end: end(8), ..idle() }).unwrap().contains("later entries"));
        let rival = Request { new: other, ..request.clone() };
        assert!(sign(Report { pending: Some(rival), ..idle() }).unwrap().contains("another recovery"));
    }
}
