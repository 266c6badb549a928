//! Fits the history for point-in-time recovery into its size limit.
//!
//! The history needs only its oldest snapshot and the log. The later snapshots matter when the oldest one is
//! deleted: the history then shrinks to the next one. So large snapshots are kept far apart, and the space goes
//! to the log between them.

use super::{Base, Retention};

/// The size limit, for a state of the present size.
pub(super) struct Budget<F> {
    retention: Retention,
    /// The log that the node keeps for its followers. It takes no further space.
    retained_log_bytes: u64,
    /// The most log between two snapshots that the deletion of a third may leave.
    spacing_bytes: u64,
    log_bytes: F,
}

impl<F: Fn(u64, u64) -> u64> Budget<F> {
    pub(super) fn new(
        retention: Retention,
        retained_log_bytes: u64,
        snapshot_bytes: u64,
        log_bytes: F,
    ) -> Self {
        // A full disk deletes the retained log too.
        let retained_log_bytes = if retention.keeps_any() { retained_log_bytes } else { 0 };
        // With n snapshots, the history is at least (limit - n * snapshot) * (n - 1) / n bytes of log. That is
        // longest at n = sqrt(limit / snapshot), where each snapshot and its log take sqrt(limit * snapshot).
        let share_bytes = retention.bytes.isqrt() * snapshot_bytes.isqrt();
        let within_limit = share_bytes.saturating_sub(snapshot_bytes);
        let snapshots_max = retention.bytes / snapshot_bytes.max(1);
        let across_retained_log = retained_log_bytes / snapshots_max.max(1);
        Self {
            retention,
            retained_log_bytes,
            spacing_bytes: within_limit.max(across_retained_log),
            log_bytes,
        }
    }

    /// Whether the node keeps the log between these records anyway.
    pub(super) fn is_retained(&self, after: u64, up_to: u64) -> bool {
        self.retained_log_bytes > 0 && (self.log_bytes)(after, up_to) <= self.retained_log_bytes
    }

    /// The bases to keep so that the history begins with the first one; `None` if that exceeds the limit. There
    /// are at least two, and the last is the current snapshot.
    pub(super) fn fit<'a>(&self, bases: &[Base<'a>]) -> Option<Vec<Base<'a>>> {
        if !self.retention.keeps_any() {
            return None;
        }
        let first = bases[0];
        let current = bases[bases.len() - 1];
        let log_bytes = (self.log_bytes)(first.index, current.index);
        let mut snapshot_bytes: u64 = bases.iter().map(|base| base.size_bytes).sum();

        let mut kept = vec![first];
        for (base, next) in bases[1..].iter().zip(&bases[2..]) {
            let previous = kept[kept.len() - 1];
            let is_dispensable = snapshot_bytes + log_bytes > self.retention.bytes
                && previous.is_readable
                && (self.log_bytes)(previous.index, next.index) <= self.spacing_bytes;
            if is_dispensable {
                snapshot_bytes -= base.size_bytes;
            } else {
                kept.push(*base);
            }
        }
        kept.push(current);

        let counted_log_bytes = if self.is_retained(first.index, current.index) { 0 } else { log_bytes };
        (snapshot_bytes + counted_log_bytes <= self.retention.bytes).then_some(kept)
    }
}
