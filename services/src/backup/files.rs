//! Logical backups in files of the server.
//!
//! The work runs on low-priority threads, a few files at a time, and stops soon after its caller has gone: a server
//! that stops does not wait for a large backup. Only a few entries of a file are in memory at a time, however large it
//! is; those of a restore are staged in the node until it has all of them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::mpsc;
use vaylix_consensus::throttle::{self, Throttle};
use vaylix_consensus::{RestoreSession, View};
use vaylix_engine::backups::{BackupDir, BackupError, CheckedBackup, ContinueCheck, IfExists, Pass};
use vaylix_engine::dump::access::{first_member, has_access};
use vaylix_engine::dump::{Purpose, Summary};
use vaylix_engine::op::RestoreEntry;
use vaylix_engine::quotas::KEY_OVERHEAD_BYTES;
use vaylix_gateway::for_services::{
    Attempt, Authority, AuthorizedCommand, CancelOnDrop, Draft, leases, memory, proposal_error,
};
use vaylix_gateway::{CallError, ErrorDetail, errors};
use vaylix_policy::Policy;
use vaylix_proto::{Code, Command, ErrorReply, Reply, Text};

use super::operations::RestoreMode;
use super::{Backups, Scope, document_error, imported_leases};
use crate::flags::pauses;

/// Selects the concurrency limit and the throttling of work on a backup file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileWork {
    /// Writing, verifying, listing or removing.
    Local,
    /// A transfer to or from a client. It may be slow, so transfers have their own concurrency limit.
    Transfer,
    /// The check before a restore.
    RestoreCheck,
    /// Reading the entries of a restore. Other requests wait for it, so it is not throttled.
    Restore,
}

/// Parts of a restore that are read before the log has taken the previous ones.
const PARTS_AHEAD_MAX: usize = 1;

/// Only an administrator replaces or deletes a backup with users. An unreadable file counts as without users.
pub(super) fn check_replacement(
    dir: &BackupDir,
    path: &str,
    is_admin: bool,
    should_continue: ContinueCheck<'_>,
) -> Result<(), BackupError> {
    let has_users =
        || dir.open(path).is_ok_and(|old| has_access(old.content(should_continue)).unwrap_or(false));
    if !is_admin && has_users() { Err(BackupError::HasAccess) } else { Ok(()) }
}

/// What the backup of this name has beside its keys. A missing or unreadable file has nothing.
fn stored_scope(dir: &BackupDir, path: &str, should_continue: ContinueCheck<'_>) -> Scope {
    let Ok(backup) = dir.open(path) else { return Scope::Keys };
    match first_member(backup.content(should_continue)) {
        Ok(Some(name)) if name == "access" => Scope::Users,
        Ok(Some(name)) if name == "prefixes" => Scope::Prefixes,
        Ok(_) | Err(_) => Scope::Keys,
    }
}

impl Backups {
    /// Finds out when the last backup was made, in the background: the directory may be on a slow network file system.
    pub(crate) fn find_last_backup(&self) {
        let backups = self.dir.clone();
        let known_ms = Arc::clone(&self.last_backup_ms);
        let scan = move || match backups.last_ms() {
            Ok(last_ms) => _ = known_ms.fetch_max(last_ms.unwrap_or(0), Ordering::Relaxed),
            Err(error) => tracing::warn!(%error, "cannot read the time of the last backup"),
        };
        if let Err(error) = throttle::spawn_nicest("vaylix-backups", Box::new(scan)) {
            tracing::warn!(%error, "cannot start backup scan thread");
        }
    }

    /// Stores the time of the last backup on disk, unless a later time is known.
    pub(super) async fn record_backup(&self, created_at_ms: u64) -> Result<(), ErrorReply> {
        let last_ms = self.last_backup_ms.fetch_max(created_at_ms, Ordering::Relaxed).max(created_at_ms);
        let backups = self.dir.clone();
        let recorded = self.documents.run(move || backups.record_last(last_ms)).await?;
        recorded.map_err(|error| {
            let message = format!("filesystem I/O failed: cannot record the time of the backup: {error}");
            ErrorReply::new(Code::ServerFilesystemIoFailure, message)
        })
    }

    /// Records a backup's time, but only logs a failure: the backup may rescue a full or lost data directory.
    pub(super) async fn note_backup(&self, created_at_ms: u64) {
        if let Err(error) = self.record_backup(created_at_ms).await {
            tracing::warn!(%error, "the backup was created, but its timestamp will be lost on restart");
        }
    }

    /// BACKUP TO, which always overwrites. A new file has only keys, and a replaced one keeps its scope.
    pub(crate) async fn backup_to(&self, path: &Text, is_admin: bool) -> Result<Reply, ErrorReply> {
        let read = |dir: &BackupDir, path: &str, should_continue: ContinueCheck<'_>| {
            Ok(stored_scope(dir, path, should_continue))
        };
        let scope = self.with_file(path, FileWork::Local, read).await?;
        self.write_backup(path, scope, IfExists::Replace, is_admin).await?;
        Ok(Reply::Ok)
    }

    pub(super) async fn write_backup(
        &self,
        path: &Text,
        scope: Scope,
        if_exists: IfExists,
        is_admin: bool,
    ) -> Result<Summary, ErrorReply> {
        let View { reader, now_ms } = self.current_view().await?;
        // A backup has its values in base64.
        self.check_room_for_snapshot(|state_bytes| state_bytes / 3 * 4).await?;
        let write = self.with_file(path, FileWork::Local, move |dir, path, should_continue| {
            check_replacement(dir, path, is_admin, should_continue)?;
            // Keys and settings come from one state.
            let root = reader.root();
            match scope.settings_of(&root) {
                Ok(settings) => dir.write(path, if_exists, &root, settings, now_ms, should_continue).map(Ok),
                Err(unreadable) => Ok(Err(unreadable)),
            }
        });
        let summary = write.await??;
        self.note_backup(now_ms).await;
        Ok(summary)
    }

    /// Refuses a file that leaves the log's disk no room for the next snapshot. The log cannot shrink without
    /// a snapshot. `file_bytes` estimates the size of the file from the bytes of keys and values.
    pub(super) async fn check_room_for_snapshot(&self, file_bytes: fn(u64) -> u64) -> Result<(), ErrorReply> {
        let Self { gateway, dir, .. } = self.clone();
        let check = move || {
            let device = |path: &Path| std::fs::metadata(path).ok().map(|found| found.dev());
            let data = gateway.node.data_dir();
            // If the free space is unknown, the write itself reports the disk's failure.
            let Ok(space) = data.space() else { return Ok(()) };
            let root = gateway.reader.root();
            let state_bytes = root.key_bytes().saturating_sub(root.len() as u64 * KEY_OVERHEAD_BYTES);
            let snapshot_bytes = (state_bytes + root.key_history().bytes()) / 2 * 3;
            let is_elsewhere = device(dir.path()) != device(data.root());
            if is_elsewhere || space.has_room_for(file_bytes(state_bytes) + snapshot_bytes) {
                return Ok(());
            }
            Err(errors::no_room_for_backup(space.spared_bytes() + snapshot_bytes))
        };
        self.gateway.long_reads.run(check).await?
    }

    /// RESTORE FROM: the document's entries replace all keys in one step. RESTORE CHECK FROM: how many they would be.
    pub(crate) async fn restore_from(
        &self,
        authorized: AuthorizedCommand,
        path: &Text,
    ) -> Result<Reply, CallError> {
        let backup = self.open_checked(path, Purpose::Restore).await?;
        memory::check_restore(&self.gateway, backup.checked().summary.byte_len).await?;
        let is_check = !matches!(authorized.command, Command::Restore(_));
        let mode = if is_check { RestoreMode::Check } else { RestoreMode::Execute };
        let forecast = self.survey(path, &backup, &[], mode).await?;
        self.restore_checked(authorized, path, backup, forecast.map(|forecast| forecast.live_count)).await
    }

    /// Restores a backup that fits in memory and in the quotas. A dry run passes the count that it reports.
    pub(super) async fn restore_checked(
        &self,
        mut authorized: AuthorizedCommand,
        path: &Text,
        backup: CheckedBackup,
        dry_run_count: Option<u64>,
    ) -> Result<Reply, CallError> {
        let checked = backup.checked();
        let importer = authorized.identity.as_ref().ok_or_else(errors::login_required)?.user();
        let resolve = |listed| {
            imported_leases::resolve(
                listed,
                importer,
                leases::whole_ttl_ms_min(&self.gateway),
                self.gateway.limits().leases_per_user_max,
            )
        };
        let leases = checked.summary.etcd_leases.as_deref().map(resolve).transpose()?.map(Arc::new);
        let check_owners = |policy: &Policy| match &leases {
            Some(leases) if self.gateway.requires_login() => imported_leases::check_owners(leases, policy),
            _ => Ok(()),
        };
        check_owners(&*self.gateway.policy()?)?;
        if let Some(count) = dry_run_count {
            return Ok(Reply::Count(count));
        }
        self.raise_revision(&mut authorized, &checked.summary).await?;
        // The paused flags count, so that each gets a creation revision of its own.
        let root = self.gateway.root().await?;
        let now_ms = self.gateway.now_ms();
        let paused = self.gateway.long_reads.run(move || pauses::paused_keys(&root, now_ms)).await?;
        let entry_count = checked.summary.entry_count + paused.len() as u64;
        let mut restore = self.gateway.node.begin_restore(entry_count).await;
        restore.set_leases(leases.clone());
        let restored = match self.stage_entries(&mut restore, path, backup).await {
            Ok(rules) => self.commit_restore(&mut restore, rules, &mut authorized, check_owners).await,
            Err(refusal) => Err(refusal),
        };
        if restored.is_err()
            && let Err(error) = restore.abandon().await
        {
            tracing::debug!(%error, "restore failed; the prepared data will be freed later");
        }
        Ok(restored?)
    }

    /// Stages the entries of the document in the node, and verifies that they are those that were checked.
    /// Returns the entries with the shared rules of flag sets.
    async fn stage_entries(
        &self,
        restore: &mut RestoreSession,
        path: &Text,
        backup: CheckedBackup,
    ) -> Result<Vec<RestoreEntry<'static>>, ErrorReply> {
        let prefixes = self.gateway.managed_prefixes()?;
        let mut rules = BTreeMap::new();
        let (parts, mut received) = mpsc::channel(PARTS_AHEAD_MAX);
        let part_bytes_max = Arc::new(AtomicUsize::new(restore.part_bytes_max()));
        let mut chunker =
            EntryChunker { parts, part: Vec::new(), bytes: 0, bytes_max: Arc::clone(&part_bytes_max) };
        let read = self.with_file(path, FileWork::Restore, move |_, _, should_continue| {
            let is_complete = backup.entries(Pass::Last, should_continue, |entry| chunker.add(entry))?;
            if is_complete && chunker.finish() { Ok(()) } else { Err(BackupError::Stopped) }
        });
        let feed = async {
            while let Some(part) = received.recv().await {
                for entry in part.iter().filter(|entry| pauses::is_shared_rules(&prefixes, &entry.key)) {
                    rules.insert(entry.key.clone(), entry.clone());
                }
                if let Err(error) = restore.add(part).await {
                    // The log accepts no more entries, so reading the file ends too.
                    received.close();
                    return Err(error);
                }
                part_bytes_max.store(restore.part_bytes_max(), Ordering::Relaxed);
            }
            restore.flush().await
        };
        let (read, fed) = tokio::join!(read, feed);
        fed.map_err(proposal_error)?;
        read?;
        Ok(rules.into_values().collect())
    }

    /// Adds the flags that are paused by now, and replaces all keys.
    async fn commit_restore(
        &self,
        restore: &mut RestoreSession,
        restored_rules: Vec<RestoreEntry<'static>>,
        authorized: &mut AuthorizedCommand,
        check: impl Fn(&Policy) -> Result<(), ErrorReply> + Sync,
    ) -> Result<Reply, ErrorReply> {
        let kept = self.flags.kept_by_restore(restored_rules).await?;
        // One flag can be as large as a part.
        for entry in &kept.entries {
            restore.add(vec![entry.clone()]).await.map_err(proposal_error)?;
        }
        restore.flush().await.map_err(proposal_error)?;

        let restore = &*restore;
        let draft = |attempt: Attempt| {
            std::future::ready(check(&attempt.policy).map(|()| ((), Some(Draft::Restore(restore)))))
        };
        let ((), committed) = self.gateway.write(Authority::Command(authorized), None, draft).await?;
        Ok(kept.left_out_of(committed.reply))
    }

    /// Opens a backup and checks all of it.
    pub(crate) async fn open_checked(
        &self,
        path: &Text,
        purpose: Purpose,
    ) -> Result<CheckedBackup, CallError> {
        let now_ms = self.gateway.now_ms();
        let kind = if purpose == Purpose::Verify { FileWork::Local } else { FileWork::RestoreCheck };
        self.with_file(path, kind, move |dir, path, should_continue| {
            let backup = dir.open(path)?;
            let has_manifest = backup.has_manifest();
            let backup = backup.check(purpose, now_ms, should_continue)?;
            if purpose == Purpose::Verify && !has_manifest {
                return Err(BackupError::missing());
            }
            Ok(backup)
        })
        .await
    }

    /// Runs `work` on a backup, within the concurrency limit. Errors contain the path as the client gave it.
    pub(crate) async fn with_file<T: Send + 'static>(
        &self,
        path: &Text,
        kind: FileWork,
        work: impl FnOnce(&BackupDir, &str, ContinueCheck<'_>) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, CallError> {
        let (limit, purpose) = match kind {
            FileWork::Local => (&self.files, Purpose::Verify),
            FileWork::Transfer => (&self.gateway.transfers, Purpose::Verify),
            FileWork::RestoreCheck | FileWork::Restore => (&self.files, Purpose::Restore),
        };
        let throttling = if kind == FileWork::Restore { 0.0 } else { 1.0 };
        let cancel_on_drop = CancelOnDrop::default();
        let dir = self.dir.clone();
        let name = path.clone();
        let stop = cancel_on_drop.flag();
        let progress = Arc::clone(&self.progress);
        let job = move |throttle: &Throttle| {
            let should_continue = || {
                progress.fetch_add(1, Ordering::Relaxed);
                throttle.pause_if_busy(throttling);
                !stop.load(Ordering::Relaxed)
            };
            work(&dir, &name, &should_continue)
        };
        let done = limit.spawn("backup", job).await?;
        done.map_err(|error| {
            let message = match error {
                BackupError::Io(_) | BackupError::Document(_) => {
                    format!("{}: {path}", error.message(purpose))
                }
                _ => error.message(purpose),
            };
            let is_missing = matches!(&error, BackupError::Io(error) if error.kind() == ErrorKind::NotFound);
            let detail = is_missing.then_some(ErrorDetail::MissingFile);
            CallError { reply: document_error(error.code(purpose), message), detail }
        })
    }
}

/// Splits the entries of a document into parts, and sends them.
struct EntryChunker {
    parts: mpsc::Sender<Vec<RestoreEntry<'static>>>,
    part: Vec<RestoreEntry<'static>>,
    bytes: usize,
    /// Follows the speed of the log.
    bytes_max: Arc<AtomicUsize>,
}

impl EntryChunker {
    /// False if the receiver is gone.
    fn add(&mut self, entry: RestoreEntry<'static>) -> bool {
        let bytes = entry.size_estimate_bytes();
        if self.bytes + bytes > self.bytes_max.load(Ordering::Relaxed) && !self.part.is_empty() {
            self.bytes = 0;
            if self.parts.blocking_send(std::mem::take(&mut self.part)).is_err() {
                return false;
            }
        }
        self.bytes += bytes;
        self.part.push(entry);
        true
    }

    /// Sends the last part, which may be empty: a restore has at least one part.
    fn finish(self) -> bool {
        self.parts.blocking_send(self.part).is_ok()
    }
}
