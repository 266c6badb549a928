//! The ids and kinds of records, for callers that would otherwise read the bodies only to drop them.

use super::record::{Record, RecordId};

/// Covers the records that were read when the log was opened, and all later ones.
#[derive(Default)]
pub(super) struct Outline(Vec<Run>);

/// Consecutive records of one term and kind. A term has only a few.
struct Run {
    start: u64,
    last: RecordId,
    /// The first byte of each body.
    kind: Option<u8>,
}

impl Outline {
    /// Adds a record after all others.
    pub(super) fn push(&mut self, Record { id, body, .. }: &Record) {
        let kind = body.first().copied();
        match self.0.last_mut() {
            Some(run) if run.kind == kind && *id == RecordId { index: run.last.index + 1, ..run.last } => {
                run.last = *id
            }
            _ => self.0.push(Run { start: id.index, last: *id, kind }),
        }
    }

    /// Forgets the records before `from`, and those from `to_exclusive` on.
    pub(super) fn keep(&mut self, from: u64, to_exclusive: u64) {
        self.0.retain_mut(|run| {
            run.start = run.start.max(from);
            run.last.index = run.last.index.min(to_exclusive.saturating_sub(1));
            run.start <= run.last.index && run.start < to_exclusive
        });
    }

    pub(super) fn id_of(&self, index: u64, kind: u8) -> Option<RecordId> {
        let run = self.0.get(self.0.partition_point(|run| run.last.index < index))?;
        (run.start <= index && run.kind == Some(kind)).then_some(RecordId { index, ..run.last })
    }
}
