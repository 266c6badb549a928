//! Deletes what no time within the retention needs. It runs after a drill has passed, in the folder of its own
//! cluster only.

use std::ops::ControlFlow;

use vaylix_engine::progress::Progress;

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
        if let Some(kept) = self.last_whole(&bases[..last_proven], oldest_ms)? {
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

    /// The position of the last base at or before `time_ms` that can stand in for all before it. Drills do not
    /// read every base, so this reads it whole.
    fn last_whole(&self, bases: &[Object], time_ms: u64) -> Result<Option<usize>> {
        for (at, base) in bases.iter().enumerate().rev().filter(|(_, base)| base.time_ms <= time_ms) {
            match self.check_base(base, &mut Progress::bytes("checking the oldest base", base.size_bytes)) {
                Ok(_) => return Ok(Some(at)),
                Err(error) if error.is_of_object() => {
                    tracing::warn!(%error, "keeping what is before that base")
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}
