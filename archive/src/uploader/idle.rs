//! Idle marks. Without one, a reader cannot tell a cluster that had no change from one that did not archive.

use vaylix_consensus::Consistency;

use super::Uploader;
use crate::error::Result;

impl Uploader {
    /// Records in the store that the cluster has had no further entry until now.
    pub(super) fn mark_idle(&mut self) -> Result<()> {
        let node = &self.shared.node;
        // A change may still get the present millisecond.
        let time_ms = self.shared.now_ms().saturating_sub(1);
        // Otherwise another leader may have written meanwhile.
        if let Err(error) = self.shared.runtime.block_on(node.read(Consistency::Linearizable)) {
            tracing::debug!(%error, "cannot write the idle marker");
            return Ok(());
        }
        let Some((last, _)) = node.applied_state() else { return Ok(()) };
        // An entry that is still on its way may have an earlier time.
        if self.end.is_none_or(|end| end.index != last.index) || node.status().last_index > last.index {
            return Ok(());
        }
        // After a start, the node takes a mark that it does not remember for that of a copy.
        self.shared.memory().change(|facts| facts.marked_ms = Some(time_ms));
        if let Err(error) = self.shared.memory().sync() {
            tracing::debug!(%error, "cannot write the idle marker");
            return Ok(());
        }
        let meta = self.dated_meta();
        let mark = self.folder.write_mark(last, time_ms, meta)?;
        let name = mark.meta.name.clone();
        if let Some(previous) = self.mark.replace(mark)
            && previous.meta.name != name
            && let Err(error) = self.folder.archive.store.delete(&[previous.meta.name])
        {
            tracing::debug!(%error, "leaving an old idle marker for the retention cleanup");
        }
        Ok(())
    }
}
