//! The revisions that a cluster has reached after a restore point. Fencing tokens are revisions, so a rebuilt cluster must
//! begin above them. Its jump by the clock does that, unless the cluster has restored a backup with higher revisions.

use std::ops::ControlFlow;

use vaylix_consensus::{ClusterId, RaftContent};
use vaylix_engine::content::Content as _;
use vaylix_engine::progress::{Progress, ProgressTracker};
use vaylix_engine::state::ReachedRevision;

use crate::error::Result;
use crate::folder::{Archive, Folder, LOG, fetched_at_once};
use crate::limits::{LOG_ENTRIES_MAX, OBJECT_BYTES_MAX};

impl Archive {
    /// The revisions of the clusters that were rebuilt from `ancestor`, directly or not. Each has begun above all
    /// revisions of its parent.
    ///
    /// # Errors
    /// As [`Folder::revisions_after`].
    pub(crate) fn revisions_of_descendants(
        &self,
        ancestor: ClusterId,
        tracker: &ProgressTracker,
    ) -> Result<Vec<ReachedRevision>> {
        let mut reached = Vec::new();
        for folder in self.descendants(ancestor)? {
            reached.extend(folder.revisions_after(0, tracker)?);
        }
        Ok(reached)
    }

    /// The clusters that were restored from `ancestor`, directly or not.
    pub(crate) fn descendants(&self, ancestor: ClusterId) -> Result<Vec<Folder>> {
        let mut others = Vec::new();
        for folder in self.folders()?.into_iter().filter(|folder| folder.cluster != ancestor) {
            if let Some(origin) = unless_damaged(folder.life())?.and_then(|life| life.origin) {
                others.push((origin.cluster, folder));
            }
        }
        let mut family = vec![ancestor.to_string()];
        let mut descendants = Vec::new();
        while let Some(position) = others.iter().position(|(parent, _)| family.contains(parent)) {
            let (_, folder) = others.swap_remove(position);
            family.push(folder.cluster.to_string());
            descendants.push(folder);
        }
        Ok(descendants)
    }
}

impl Folder {
    /// The revision of the newest readable base after the entry `index`, and those to which later entries raise it.
    /// Revisions never fall, so the log before that base is not read.
    ///
    /// # Errors
    /// That of the store. A rebuild must work although these objects are damaged, so they are skipped with a warning.
    pub(crate) fn revisions_after(
        &self,
        index: u64,
        tracker: &ProgressTracker,
    ) -> Result<Vec<ReachedRevision>> {
        let mut reached = Vec::new();
        let mut known_index = index;
        for base in self.bases()?.iter().rev().take_while(|base| base.number > index) {
            let mut progress = Progress::bytes("reading the latest revision", base.size_bytes).on(tracker);
            if let Some((state, _)) = unless_damaged(self.load_base(base, None, &mut progress))? {
                reached.push(ReachedRevision { revision: state.revision(), time_ms: base.time_ms });
                known_index = base.number;
                break;
            }
        }
        self.list(LOG, known_index.saturating_sub(LOG_ENTRIES_MAX), |page| {
            let start = page.iter().rposition(|object| object.number <= known_index + 1).unwrap_or(0);
            let mut rest = &page[start..];
            let mut progress = Progress::entries("reading the later log", rest.len() as u64).on(tracker);
            while !rest.is_empty() {
                let (batch, later) = rest.split_at(fetched_at_once(rest));
                rest = later;
                for (object, content) in batch.iter().zip(self.fetch(batch, OBJECT_BYTES_MAX)?) {
                    progress.advance(1);
                    let Some((_, records)) = unless_damaged(self.decode_log(object, content))? else {
                        continue;
                    };
                    for record in records.iter().filter(|record| record.id.index > known_index) {
                        let batch =
                            RaftContent.batch(record).map_err(|error| object.damaged(error.message()));
                        let batch = unless_damaged(batch)?.flatten();
                        reached.extend(batch.as_ref().and_then(ReachedRevision::raised_by));
                    }
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(reached)
    }
}

fn unless_damaged<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error) if error.is_of_object() => {
            tracing::warn!(
                %error,
                "cannot read all of the archive after the restore point: if a backup of another cluster was \
                 restored there, new fencing tokens may be lower than earlier ones"
            );
            Ok(None)
        }
        read => read.map(Some),
    }
}
