//! Deletes what no time within the retention needs. It runs after a drill has passed, in the folder of its own
//! cluster only.

use std::ops::ControlFlow;

use crate::error::Result;
use crate::folder::{DRILL, Folder, LOG, Object};

impl Folder {
    /// Keeps every time from `oldest_ms` on, and everything from the base with the index `proven` on. Returns
    /// the number of deleted objects.
    pub(crate) fn expire(&self, oldest_ms: u64, proven: u64) -> Result<usize> {
        let mut deleted = 0;
        let mut delete = |objects: &[Object]| {
            deleted += objects.len();
            self.archive.store.delete(&objects.iter().map(|object| object.name.clone()).collect::<Vec<_>>())
        };
        let bases = self.bases()?;
        // Of bases with the index `proven`, an earlier one may be the proven one.
        let last_proven = bases.iter().position(|base| base.number >= proven).map_or(0, |at| at + 1);
        let is_intact = |base: &Object| base.time_ms <= oldest_ms && self.head(base).is_ok();
        if let Some(kept) = bases[..last_proven].iter().rposition(is_intact) {
            // Bases first: after an interruption, each base that is left still has its log.
            delete(&bases[..kept])?;
            let index = bases[kept].number;
            // The last object that begins within the base may reach beyond it, and so stays.
            let mut last = None;
            self.list(LOG, 0, |page| {
                let is_end = page.last().is_some_and(|object| object.number > index);
                let covered = page.into_iter().take_while(|object| object.number <= index);
                let mut covered: Vec<_> = last.take().into_iter().chain(covered).collect();
                last = covered.pop();
                delete(&covered)?;
                Ok(if is_end { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
        }
        let mut drills = self.all(DRILL)?;
        drills.pop();
        drills.retain(|drill| drill.number < oldest_ms);
        delete(&drills)?;
        Ok(deleted)
    }
}
