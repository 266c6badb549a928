//! The files of one audit log: their names, their order, and the records of the chain's two ends.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vaylix_files::{DirectorySync, Draft, Existing, directory_of};

use super::chain::ChainHead;

/// Digits of the sequence number in the name of a closed file.
const DIGITS: usize = 20;
/// Longest record of an event that is read, in bytes.
const RECORD_BYTES_MAX: u64 = 1024;
/// A record that is written in place is padded to this length, so that it covers the previous one.
const IN_PLACE_BYTES: usize = 160;

/// Where the chain begins.
#[derive(Serialize, Deserialize)]
pub(super) struct Anchor {
    /// The last event that is gone.
    #[serde(flatten)]
    pub(super) last: ChainHead,
    /// The event before the gap, if the first event that is left reports one. Only 0.15 to 0.19 wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) before_gap: Option<ChainHead>,
}

/// Where the chain ends.
#[derive(Serialize, Deserialize)]
struct HeadRecord {
    #[serde(flatten)]
    head: ChainHead,
    /// The inode of the record's own file, which tells it from a copy.
    inode: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClosedFile {
    /// The sequence number of the first event, taken from the file name.
    pub(super) first: u64,
    pub(super) path: PathBuf,
}

/// The name of the file that begins with event `first`, once it is closed.
pub(super) fn closed_path(path: &Path, first: u64) -> PathBuf {
    with_suffix(path, &format!("{first:0DIGITS$}"))
}

/// The closed files of the log at `path`, oldest first. A missing directory counts as empty.
pub(super) fn closed(path: &Path) -> io::Result<Vec<ClosedFile>> {
    let Some(name) = path.file_name().and_then(|name| name.to_str()) else { return Ok(Vec::new()) };
    let entries = match fs::read_dir(directory_of(path)) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let first = entry.file_name().to_str().and_then(|entry| {
            let digits = entry.strip_prefix(name)?.strip_prefix('.')?;
            (digits.len() == DIGITS && digits.bytes().all(|b| b.is_ascii_digit()))
                .then(|| digits.parse().ok())?
        });
        if let Some(first) = first {
            files.push(ClosedFile { first, path: entry.path() });
        }
    }
    files.sort();
    Ok(files)
}

/// The last event of the deleted files; none if no file was deleted.
///
/// # Errors
/// The system's reason, or `InvalidData` or `UnexpectedEof` for a malformed anchor.
pub(super) fn read_anchor(path: &Path) -> io::Result<Option<Anchor>> {
    read_record(&anchor_path(path))
}

/// An event that the log has had; none if there is no readable record of one. It may not be the newest.
///
/// A copied record does not count: while a server runs, it can be newer than the log that was copied before it.
pub(super) fn read_head(path: &Path) -> Option<ChainHead> {
    let path = head_path(path);
    let read = || -> io::Result<Option<ChainHead>> {
        let Some(record) = read_record::<HeadRecord>(&path)? else { return Ok(None) };
        let own_inode = fs::metadata(&path)?.ino();
        Ok(record.inode.is_none_or(|inode| inode == own_inode).then_some(record.head))
    };
    read().unwrap_or_else(|error| {
        tracing::warn!(
            target: "server.audit", %error, path = %path.display(),
            "cannot check whether events are missing at the end of the audit log"
        );
        None
    })
}

fn read_record<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut text = Vec::new();
    file.take(RECORD_BYTES_MAX).read_to_end(&mut text)?;
    Ok(Some(serde_json::from_slice(&text)?))
}

/// Durably records the last event of the deleted files.
///
/// # Errors
/// The previous anchor stays, unless only the sync of the directory has failed.
pub(super) fn write_anchor(path: &Path, anchor: &Anchor) -> io::Result<()> {
    replace(&anchor_path(path), |file| file.write_all(&serde_json::to_vec(anchor)?))
}

/// Records an event that is on disk. This follows each sync of the log, so it writes in place and does not sync: after
/// a loss of power, the record may be that of an earlier event.
pub(super) fn write_head(path: &Path, head: &ChainHead) -> io::Result<()> {
    let file = open_in_place(&head_path(path))?;
    write_in_place(&file, &HeadRecord { head: head.clone(), inode: Some(file.metadata()?.ino()) })
}

/// The last event that was copied to standard output; none if there is no readable record of one.
pub(super) fn read_mirrored(path: &Path) -> Option<u64> {
    let path = mirrored_path(path);
    read_record(&path).unwrap_or_else(|error| {
        tracing::warn!(
            target: "server.audit", %error, path = %path.display(),
            "cannot read the position of --audit-stdout: copying only new events"
        );
        None
    })
}

/// Records that event, without a sync as for the head.
pub(super) fn write_mirrored(path: &Path, sequence: u64) -> io::Result<()> {
    write_in_place(&open_in_place(&mirrored_path(path))?, &sequence)
}

fn open_in_place(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(path)
}

fn write_in_place(mut file: &File, record: &impl Serialize) -> io::Result<()> {
    let mut record = serde_json::to_vec(record)?;
    record.resize(IN_PLACE_BYTES, b' ');
    file.write_all(&record)
}

/// Durably replaces a file by what `write` writes.
pub fn replace(path: &Path, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let mut draft = Draft::create(&with_suffix(path, "tmp"), 0o600)?;
    write(draft.file())?;
    draft.publish(path, Existing::Replace, DirectorySync::Required)
}

pub(super) fn kept_path(path: &Path) -> PathBuf {
    with_suffix(path, "kept")
}

/// The file beside the log at `path` that records when each API token was last used.
pub fn token_uses_path(path: &Path) -> PathBuf {
    with_suffix(path, "tokens")
}

pub(super) fn anchor_path(path: &Path) -> PathBuf {
    with_suffix(path, "anchor")
}

pub(super) fn index_path(path: &Path) -> PathBuf {
    with_suffix(path, "index")
}

fn head_path(path: &Path) -> PathBuf {
    with_suffix(path, "head")
}

fn mirrored_path(path: &Path) -> PathBuf {
    with_suffix(path, "stdout")
}

/// The name for what another program has left at `path`, when the last event was `sequence`.
pub(super) fn changed_path(path: &Path, sequence: u64) -> PathBuf {
    with_suffix(path, &format!("changed-{sequence}"))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    name.into()
}
