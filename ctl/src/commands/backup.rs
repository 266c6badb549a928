//! Backups, with download and upload.

use std::io::{Read as _, Write as _};
use std::path::Path;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use vaylix_admin_proto::v1::backup_service_client::BackupServiceClient;
use vaylix_admin_proto::v1::*;

use super::access::unless_denied;
use super::maintenance::node;
use super::{STANDARD_STREAM, Session, open};
use crate::connection::{Client, Kind};
use crate::error::{Effect, Error, file_error};
use crate::flags::BackupVerb;
use crate::output::{Progress, can_ask, print_status, write};
use crate::render::table::{fields, table};
use crate::render::{bytes, time, yes_or_no};

/// Bytes of one message of an upload, and how many messages are buffered.
const CHUNK_BYTES: usize = 64 * 1024;
const CHUNKS_BUFFERED_MAX: usize = 4;

pub(super) async fn run(mut session: Session, verb: &BackupVerb) -> Result<(), Error> {
    match verb {
        BackupVerb::List => list(session).await,
        BackupVerb::Create { name } => {
            confirm_replacement(&mut session, name).await?;
            let answer =
                session.client.call(Kind::LONG_CHANGE, CreateBackupRequest { name: name.clone() }).await?;
            session.ui.show(&answer, &summary(&on_node(name, answer.header.as_ref()), answer.backup.as_ref()))
        }
        BackupVerb::Verify { file: Some(file), .. } => verify_file(session, file).await,
        BackupVerb::Verify { name, file: None } => {
            let name = &name.clone().unwrap_or_default();
            let answer =
                session.client.call(Kind::LONG_READ, VerifyBackupRequest { name: name.clone() }).await?;
            session.ui.show(&answer, &summary(&on_node(name, answer.header.as_ref()), answer.backup.as_ref()))
        }
        BackupVerb::Restore { name: Some(name), file: None } => restore(session, name).await,
        BackupVerb::Restore { file: Some(file), .. } => restore_file(session, file).await,
        BackupVerb::Restore { name: None, file: None } => Err(Error::usage("name the backup to restore")),
        BackupVerb::Delete { name } => {
            let effect = format!("backup {name} of this node is deleted");
            session.confirm(&effect, &format!("Delete {name}")).await?;
            let message = DeleteBackupRequest { name: name.clone() };
            session.change(message, &format!("backup {name} deleted")).await
        }
        BackupVerb::Download { name, file, replace } => download(session, name, file, *replace).await,
        BackupVerb::Upload { file, name } => {
            confirm_replacement(&mut session, name).await?;
            let answer = upload(&mut session.client, file, name).await?;
            session.ui.show(&answer, &summary(&on_node(name, answer.header.as_ref()), answer.backup.as_ref()))
        }
    }
}

/// Refuses the name of a backup on the node if it means a file of this machine, or a standard stream.
pub(super) fn check_name(name: &str, instead: &str) -> Result<(), Error> {
    let is_local = (name.starts_with("./") || name.starts_with("../")) && Path::new(name).is_file();
    if !is_local && name != STANDARD_STREAM {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "this takes the name of a backup on the node, as in `backup list`, and {name} is on this machine: {instead}"
    )))
}

/// Asks before a backup replaces another one. Scripts replace their backups without `--yes`.
async fn confirm_replacement(session: &mut Session, name: &str) -> Result<(), Error> {
    if !can_ask() {
        return Ok(());
    }
    let all = session.client.list(|page| ListBackupsRequest { page }, |all| &mut all.next_token).await;
    let all = unless_denied(all)?.unwrap_or_default();
    let Some(old) = all.backups.iter().find(|backup| backup.name == name.trim_start_matches("./")) else {
        return Ok(());
    };
    let effect = format!("backup {name} of {} is replaced", time::timestamp(old.modified_at_ms));
    session.confirm(&effect, &format!("Replace {name}")).await
}

fn on_node(name: &str, header: Option<&ResponseHeader>) -> String {
    format!("{name} on the node {}", node(header))
}

/// A name for a local file while the node has it.
fn temporary_name() -> String {
    format!("vaylixctl-{}-{}.vdbk", time::now_ms(), std::process::id())
}

/// The node checks each upload. The file has no manifest, so the user compares its SHA-256 with that of the
/// backup.
async fn verify_file(mut session: Session, file: &Path) -> Result<(), Error> {
    let name = temporary_name();
    let answer = upload(&mut session.client, file, &name).await?;
    session.ui.show(&answer, &summary(&file.display().to_string(), answer.backup.as_ref()))?;
    let deleted = session.client.call(Kind::CHANGE, DeleteBackupRequest { name: name.clone() }).await;
    deleted
        .map(drop)
        .map_err(|error| Error::Local(format!("the uploaded backup {name} could not be deleted: {error}")))
}

fn summary(name: &str, backup: Option<&BackupSummary>) -> String {
    let backup = backup.cloned().unwrap_or_default();
    fields(&[
        ("Backup", name.to_owned()),
        ("Version", backup.version.to_string()),
        ("Created", time::timestamp(backup.created_at_ms)),
        ("Entries", format!("{} ({} live)", backup.entry_count, backup.live_count)),
        ("Size", bytes(backup.size_bytes)),
        ("SHA-256", backup.sha256),
    ])
}

async fn list(mut session: Session) -> Result<(), Error> {
    let all = session.client.list(|page| ListBackupsRequest { page }, |all| &mut all.next_token).await?;
    let row = |backup: &Backup| {
        vec![
            backup.name.clone(),
            bytes(backup.size_bytes),
            time::timestamp(backup.modified_at_ms),
            yes_or_no(backup.has_manifest),
        ]
    };
    session.ui.show(&all, &table(&["NAME", "SIZE", "WRITTEN", "MANIFEST"], all.backups.iter().map(row)))
}

/// Restores a backup of the leader: on another node, the same name may mean a different backup.
async fn restore(mut session: Session, name: &str) -> Result<(), Error> {
    session.client.switch_to_leader().await?;
    let answer = restore_with_confirmation(&mut session, name, name).await?;
    session.ui.show(&answer, &format!("{} restored from {name}", entries(answer.entry_count)))
}

async fn restore_file(mut session: Session, file: &Path) -> Result<(), Error> {
    session.client.switch_to_leader().await?;
    let name = temporary_name();
    upload(&mut session.client, file, &name).await?;
    let restored = restore_with_confirmation(&mut session, &name, &file.display().to_string()).await;
    // The uploaded file is deleted, unless the outcome is unknown. An error of the restore is reported first.
    let deleted = match &restored {
        Err(Error::OutcomeUnknown(_)) => Ok(()),
        _ => session.client.call(Kind::CHANGE, DeleteBackupRequest { name: name.clone() }).await.map(drop),
    };
    let answer = restored?;
    session.ui.show(&answer, &format!("{} restored from {}", entries(answer.entry_count), file.display()))?;
    deleted.map_err(|error| {
        Error::Local(format!("restored, but the uploaded backup {name} could not be deleted: {error}"))
    })
}

fn entries(count: u64) -> String {
    if count == 1 { "1 entry".to_owned() } else { format!("{count} entries") }
}

/// Shows what would be restored, asks for a confirmation, and restores. `label` names the backup in the question.
async fn restore_with_confirmation(
    session: &mut Session,
    name: &str,
    label: &str,
) -> Result<RestoreBackupResponse, Error> {
    let mut message = RestoreBackupRequest { name: name.to_owned(), validate_only: true };
    let plan = session.client.call(Kind::LONG_READ, message.clone()).await?;
    let effect =
        format!("all keys of the cluster are replaced by the {} of {label}", entries(plan.entry_count));
    session.confirm(&effect, "Continue").await?;
    message.validate_only = false;
    // If another node leads by now, a backup of this name there is not the one that was checked.
    session.client.call(Kind::LONG_CHANGE_HERE, message).await
}

/// Downloads into a temporary file, which is renamed when it is complete. Only its owner can read it.
async fn download(mut session: Session, name: &str, file: &Path, replaces: bool) -> Result<(), Error> {
    if file == Path::new(STANDARD_STREAM) {
        // A reader that has gone has no backup, so this is a failure.
        let to_output = |chunk: &[u8]| write(chunk).map_err(|error| Error::file(file, error));
        let answer = receive(&mut session, name, file, to_output).await?;
        return Ok(print_status(&format!("{} to standard output", bytes(answer.size_bytes)))?);
    }
    // The rename would replace a link, a pipe or a device, and not write to it.
    if file.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Err(Error::file(
            file,
            "already exists, and is no regular file: name one, or - for standard output",
        ));
    }
    if file.exists() && !replaces {
        return Err(Error::file(file, "already exists; --replace replaces it"));
    }
    let file_name = file.file_name().ok_or_else(|| Error::file(file, "is not a file name"))?;
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut draft = tempfile::Builder::new()
        .prefix(file_name)
        .suffix(".draft")
        .tempfile_in(directory)
        .map_err(file_error(directory))?;
    let answer =
        receive(&mut session, name, file, |chunk| draft.write_all(chunk).map_err(file_error(file))).await?;
    draft.as_file().sync_all().map_err(file_error(file))?;
    // Without `--replace`, a file that has been created meanwhile stays too.
    let renamed = if replaces { draft.persist(file) } else { draft.persist_noclobber(file) };
    renamed.map_err(|failed| file_error(file)(failed.error))?;
    session.ui.show(&answer, &format!("{} in {}", bytes(answer.size_bytes), file.display()))
}

/// Passes all bytes of a backup to `write`. Returns the first response, which describes the backup.
async fn receive(
    session: &mut Session,
    name: &str,
    file: &Path,
    mut write: impl FnMut(&[u8]) -> Result<(), Error>,
) -> Result<DownloadBackupResponse, Error> {
    let mut stream = session.client.open(DownloadBackupRequest { name: name.to_owned() }).await?;
    let mut first = stream.next().await?.unwrap_or_default();
    let mut progress = Progress::new(name.to_owned(), first.size_bytes);
    let mut count = 0;
    while let Some(response) = stream.next().await? {
        write(&response.chunk)?;
        count += response.chunk.len() as u64;
        progress.add(response.chunk.len() as u64)?;
    }
    if count != first.size_bytes {
        let problem = format!("{count} of {} bytes arrived", first.size_bytes);
        return Err(Error::file(file, problem));
    }
    first.chunk.clear();
    Ok(first)
}

async fn upload(client: &mut Client, file: &Path, name: &str) -> Result<UploadBackupResponse, Error> {
    let mut input = open(file)?;
    // The length of standard input is unknown.
    let total = file.metadata().map_or(0, |metadata| metadata.len());
    let node = client.connected_node().await?;
    let (sender, receiver) = mpsc::channel(CHUNKS_BUFFERED_MAX);
    let request = client.request(ReceiverStream::new(receiver));
    let mut service = BackupServiceClient::new(node.channel.clone());
    let sending = async {
        let mut progress = Progress::new(file.display().to_string(), total);
        let mut message = UploadBackupRequest { name: name.to_owned(), chunk: Vec::new() };
        let mut count = 0;
        // A server that refuses the upload stops reading; its response contains the reason.
        while sender.send(message).await.is_ok() {
            if count > 0 && total > 0 {
                progress.add(count as u64)?;
            }
            let mut chunk = vec![0; CHUNK_BYTES];
            count = input.read(&mut chunk).map_err(file_error(file))?;
            if count == 0 {
                break;
            }
            chunk.truncate(count);
            message = UploadBackupRequest { name: String::new(), chunk };
        }
        // Closing the channel marks the end of the file.
        drop(sender);
        Ok::<(), Error>(())
    };
    let uploading = async {
        let answer = service.upload_backup(request).await;
        // The backup only exists when it is complete, but the final response may have been lost.
        answer.map_err(|status| node.interpret_error(&status, Effect::Change))
    };
    // If the file cannot be read, the upload is cancelled: ending the stream would mark the file as complete.
    let ((), answer) = tokio::try_join!(sending, uploading)?;
    Ok(answer.into_inner())
}
