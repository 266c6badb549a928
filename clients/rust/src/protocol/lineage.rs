//! Recognizes a recovered cluster by its id.

/// The most recoveries between a cluster and a successor. Unrelated ids are that close once in 2^54 times.
const RECOVERIES_MAX: u128 = 1024;

/// Whether recoveries on running nodes have led from the cluster with the earlier id to that with the later one.
///
/// Each adds one to the second half of the id. A rehearsal begins on a stopped copy, whose new id is all random.
#[must_use]
pub fn is_successor(later: u128, earlier: u128) -> bool {
    let recoveries = later.wrapping_sub(earlier) & u128::from(u64::MAX);
    (1..=RECOVERIES_MAX).contains(&recoveries)
}
