//! `backup save`: a new backup, straight from a node to this machine.
//!
//! It goes into a temporary file first, also on its way to standard output. So only a checked backup leaves this
//! program, another node can begin again after a failure, and a slow reader of the output keeps no node waiting.

use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Seek as _, Write as _};
use std::path::Path;

use vaylix_admin_proto::reason;
use vaylix_admin_proto::v1::{BackupSummary, ConfirmBackupRequest, SaveBackupRequest, SaveBackupResponse};
use vaylix_backup::{Manifest, Purpose};
use vaylix_proto::Code;

use super::download::{Destination, Download};
use super::draft::Draft;
use super::{CHUNK_BYTES, manifest_of, previous_release, summary, to_output};
use crate::commands::maintenance::node;
use crate::commands::{STANDARD_STREAM, Session};
use crate::connection::{Client, Kind};
use crate::error::{Error, FailedEndpoint, file_error};
use crate::options::SaveBackup;
use crate::output::{Progress, print_status};

/// A backup that has arrived and is checked.
struct Saved {
    /// A client for the node that has made it.
    client: Client,
    /// The header of the first response, and the summary of the last.
    answer: SaveBackupResponse,
    manifest: Manifest,
}

pub(super) async fn run(session: Session, options: &SaveBackup) -> Result<(), Error> {
    let SaveBackup { file, replace, .. } = options;
    let is_output = file == Path::new(STANDARD_STREAM);
    let Saved { mut client, answer, .. } = if is_output {
        save_to_output(&session.client, options).await?
    } else {
        let draft = Draft::begin(file, *replace)?;
        let destination = Destination { file: draft.content(), path: file, is_durable: true };
        let saved = fetch(&session.client, options, destination).await?;
        draft.publish()?;
        // Without it, nothing would show that a value has changed on the disk.
        let path = manifest_of(file);
        let manifest = Draft::begin(&path, true)?;
        manifest.content().write_all(saved.manifest.to_json().as_bytes()).map_err(file_error(&path))?;
        manifest.publish()?;
        saved
    };

    // A backup that may lack acknowledged writes must not silence the alert.
    if !client.accepts_stale_data
        && let Some(BackupSummary { created_at_ms, .. }) = answer.backup
    {
        // The node closes a connection whose pings got no answer while this program checked and wrote.
        client.disconnect();
        // The backup is good without it, and the alert shows if this keeps failing.
        if let Err(error) = client.call(Kind::READ, ConfirmBackupRequest { created_at_ms }).await {
            print_status(&format!(
                "warning: the backup was saved, but the node's last-backup metric may not reflect it: \
                 {error}"
            ))?;
        }
    }
    super::remark_on_leased_keys(answer.leased_key_count)?;
    let name = format!("{} from the node {}", file.display(), node(answer.header.as_ref()));
    let text = summary(&name, answer.backup.as_ref());
    if is_output { Ok(print_status(&text)?) } else { session.ui.show(&answer, &text) }
}

async fn save_to_output(client: &Client, options: &SaveBackup) -> Result<Saved, Error> {
    if io::stdout().is_terminal() {
        return Err(Error::usage(
            "refusing to print a backup to the terminal because it includes secrets; specify a file or \
             redirect the output",
        ));
    }
    let directory = std::env::temp_dir();
    // It has no name, so nothing stays if the program is killed.
    let mut spool = tempfile::tempfile().map_err(file_error(&directory))?;
    let destination = Destination { file: &spool, path: &directory, is_durable: false };
    let saved = fetch(client, options, destination).await?;
    spool.rewind().map_err(file_error(&directory))?;
    let mut spool = BufReader::with_capacity(CHUNK_BYTES, spool);
    loop {
        let chunk = spool.fill_buf().map_err(file_error(&directory))?;
        if chunk.is_empty() {
            return Ok(saved);
        }
        to_output(chunk)?;
        let count = chunk.len();
        spool.consume(count);
    }
}

/// Fills `destination` with the backup of the first endpoint that gives a whole one.
async fn fetch(client: &Client, options: &SaveBackup, destination: Destination<'_>) -> Result<Saved, Error> {
    let mut failures = Vec::new();
    let mut refusals = Vec::new();
    let mut lacks_quorum = false;
    for endpoint in client.endpoints() {
        let mut client = client.for_endpoint(endpoint);
        match fetch_from(&mut client, options, destination).await {
            Ok((answer, manifest)) => return Ok(Saved { client, answer, manifest }),
            Err(Error::Unreachable(more)) => failures.extend(more),
            Err(error) if error.is_of_node() || error.is(Code::RequestDeadlineExceeded) => {
                lacks_quorum |= error.is_for(reason::BACKUP_UNCONFIRMED);
                refusals.push(format!("{endpoint}: {error}"));
            }
            Err(error) => return Err(error),
        }
    }
    if refusals.is_empty() {
        return Err(Error::Unreachable(failures));
    }
    refusals.extend(failures.iter().map(FailedEndpoint::to_string));
    let mut reasons = refusals.join("; ");
    if lacks_quorum {
        reasons.push_str("; use --stale to back up a node that has lost quorum");
    }
    Err(Error::Local(format!("could not get a backup from any endpoint: {reasons}")))
}

/// Replaces the content of `destination` by a backup of one node, checks it, and compares it with the node's summary.
async fn fetch_from(
    client: &mut Client,
    options: &SaveBackup,
    destination: Destination<'_>,
) -> Result<(SaveBackupResponse, Manifest), Error> {
    let mut download = Download::begin(destination)?;
    let content = options.content;
    let request = SaveBackupRequest {
        with_users: previous_release::with_users(client, content).await?,
        with_prefixes: !content.keys_only,
        keys_only: content.keys_only,
        stale: client.accepts_stale_data,
    };
    let mut stream = client.open(request).await?;
    let failed = |reason: &str| {
        Error::Unreachable(vec![FailedEndpoint::unreachable(&client.address(), reason.to_owned())])
    };
    let silence_max = client.timeout(Kind::LONG_READ);
    let mut answer = SaveBackupResponse::default();
    let mut progress = Progress::of_transfer(format!("receiving from {}:", client.address()), None);
    loop {
        let next = tokio::time::timeout(silence_max, stream.next()).await;
        let next = next.map_err(|_elapsed| failed("timed out waiting for backup data"))?;
        let Some(SaveBackupResponse { header, chunk, backup, leased_key_count, estimated_byte_len }) = next?
        else {
            break;
        };
        download.append(&chunk).await?;
        if let Some(total) = estimated_byte_len {
            progress.set(0, total);
        }
        progress.add(chunk.len() as u64);
        answer.header = answer.header.or(header);
        answer.backup = backup;
        answer.leased_key_count = answer.leased_key_count.max(leased_key_count);
    }
    let sent = answer.backup.as_ref().ok_or_else(|| failed("the backup was truncated"))?;
    progress.set(sent.size_bytes, sent.size_bytes);
    let found = download.finish().await?.map_err(|error| failed(&error.message(Purpose::Verify)))?.summary;
    if found.sha256 != sent.sha256 {
        return Err(failed("the backup was corrupted in transit: SHA-256 mismatch"));
    }
    Ok((answer, Manifest::of(&found)))
}
