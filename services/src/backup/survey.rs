//! What a restore must know about the entries of its backup before it begins.
//!
//! The answers depend on the present state, so the check of the file cannot provide them. They share one reading of
//! the file, which is left out if none of them needs it.

use std::collections::BTreeSet;

use vaylix_engine::backups::{BackupDir, BackupError, CheckedBackup, ContinueCheck, Pass};
use vaylix_engine::dump::is_live;
use vaylix_engine::dump::prefixes::Quota;
use vaylix_engine::key::Key;
use vaylix_engine::op::RestoreEntry;
use vaylix_engine::state::{Entry, StateView};
use vaylix_gateway::CallError;
use vaylix_proto::{ErrorReply, Text};

use super::Backups;
use super::files::FileWork;
use super::operations::RestoreMode;
use crate::configuration::quotas::RestoredSizes;
use crate::flags::pauses;

/// What a dry run reports.
pub(super) struct Forecast {
    /// The entries that have not expired, repeated keys included.
    pub(super) live_count: u64,
    /// The present keys that the backup lacks, or has only as expired ones.
    pub(super) deleted_key_count: Option<u64>,
}

impl Backups {
    /// Refuses a backup whose entries exceed a quota. `restored` are the quotas that the restore sets. Returns the
    /// forecast of a dry run, and none for [`RestoreMode::Execute`].
    pub(super) async fn survey(
        &self,
        path: &Text,
        backup: &CheckedBackup,
        restored: &[Quota],
        mode: RestoreMode,
    ) -> Result<Option<Forecast>, CallError> {
        let root = self.gateway.root().await?;
        let now_ms = self.gateway.now_ms();
        let sizes = RestoredSizes::new(&root, restored, now_ms);
        let backup = backup.clone();
        let work = move |_: &BackupDir, _: &str, should_continue: ContinueCheck<'_>| {
            let tally = (mode != RestoreMode::Execute).then(|| Tally::new(&root, root.now(now_ms), mode));
            read_entries(&backup, sizes, tally, should_continue)
        };
        Ok(self.with_file(path, FileWork::RestoreCheck, work).await??)
    }
}

/// The inner error is that of a quota.
fn read_entries(
    backup: &CheckedBackup,
    mut sizes: Option<RestoredSizes>,
    mut tally: Option<Tally<'_>>,
    should_continue: ContinueCheck<'_>,
) -> Result<Result<Option<Forecast>, ErrorReply>, BackupError> {
    if sizes.is_some() || tally.as_ref().is_some_and(|tally| tally.needs_entries(backup)) {
        backup.entries(Pass::Earlier, should_continue, |entry| {
            sizes.iter_mut().for_each(|sizes| sizes.add(&entry));
            tally.iter_mut().for_each(|tally| tally.add(&entry));
            true
        })?;
    } else if let Some(tally) = &mut tally {
        tally.live_count = backup.checked().live_count;
    }
    let fits = sizes.as_ref().map_or(Ok(()), RestoredSizes::check);
    Ok(fits.map(|()| tally.map(Tally::finish)))
}

/// A forecast in progress.
struct Tally<'a> {
    root: &'a StateView,
    now_ms: u64,
    live_count: u64,
    /// The present keys that no entry has replaced so far; none if they are not counted.
    deleted_key_count: Option<u64>,
    /// The paused flags, which a restore keeps.
    paused: BTreeSet<Key>,
}

impl<'a> Tally<'a> {
    fn new(root: &'a StateView, now_ms: u64, mode: RestoreMode) -> Self {
        let paused = pauses::paused_keys(root, now_ms);
        let live = root.iter().filter(|entry| entry.is_live(now_ms));
        let replaced = live.filter(|entry| !is_kept_lock(root, entry) && !paused.contains(entry.key_bytes()));
        let count_present = || replaced.count() as u64;
        let deleted_key_count = (mode == RestoreMode::CheckAndCount).then(count_present);
        Self { root, now_ms, live_count: 0, deleted_key_count, paused }
    }

    fn needs_entries(&self, backup: &CheckedBackup) -> bool {
        !backup.checked().live_count_holds_ms.contains(&self.now_ms)
            || self.deleted_key_count.is_some_and(|count| count > 0)
    }

    fn add(&mut self, entry: &RestoreEntry<'_>) {
        if !is_live(entry.expires_at_ms, self.now_ms) {
            return;
        }
        self.live_count += 1;
        if let Some(count @ 1..) = &mut self.deleted_key_count
            && !self.paused.contains(&entry.key)
        {
            let present = self.root.get(&entry.key, self.now_ms);
            *count -= u64::from(present.is_some_and(|present| !is_kept_lock(self.root, present)));
        }
    }

    fn finish(self) -> Forecast {
        let Self { live_count, deleted_key_count, .. } = self;
        Forecast { live_count, deleted_key_count }
    }
}

fn is_kept_lock(root: &StateView, entry: &Entry) -> bool {
    entry.lease().is_some() && root.restore_keeps_locks()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use vaylix_engine::dump::Purpose;
    use vaylix_engine::layout::DataDir;
    use vaylix_engine::op::{Batch, Op, Pair};
    use vaylix_engine::sequence::Sequence;
    use vaylix_engine::state::State;

    use super::*;

    #[test]
    fn the_file_is_read_only_if_keys_are_present_or_entries_have_expired_since_its_check() {
        let temp = tempfile::tempdir().unwrap();
        let data = DataDir::open_or_create(temp.path().join("data")).unwrap();
        let dir = BackupDir::open_or_create(&temp.path().join("backups"), &data).unwrap();
        let document = br#"{"version":1,"created_at_ms":1,"source_engine_version":3,"source_sequence":0,
            "entries":[{"key":"a","value":""},{"key":"b","value":"","expires_at_ms":20}]}"#;
        dir.receive(("x", crate::IfExists::Refuse), [document.to_vec()], false, 10, &|| true, || true)
            .unwrap();

        let empty = StateView::default();
        let mut state = State::new();
        let pairs = ["a", "b", "c"].map(|key| Pair { key, value: b"" }).into();
        state
            .apply(Sequence::FIRST, &Batch { time_ms: 1, access_revision: 0, ops: vec![Op::MSet { pairs }] });
        let used = state.root();

        for (root, now_ms, expected) in [
            (&empty, 19, (2, Some(0), false)),
            (&empty, 20, (1, Some(0), true)),
            (&used, 19, (2, Some(1), true)),
            (&used, 20, (1, Some(2), true)),
        ] {
            let has_read = Cell::new(false);
            let note_reading = || {
                has_read.set(true);
                true
            };
            let backup = dir.open("x").unwrap().check(Purpose::Restore, now_ms, &note_reading).unwrap();
            let tally = Tally::new(root, now_ms, RestoreMode::CheckAndCount);
            let forecast = read_entries(&backup, None, Some(tally), &note_reading).unwrap().unwrap().unwrap();
            assert_eq!(
                (forecast.live_count, forecast.deleted_key_count, has_read.get()),
                expected,
                "at {now_ms}"
            );
        }
    }
}
