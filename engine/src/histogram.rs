//! Histograms in constant memory.

use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The buckets of a histogram.
pub trait Buckets {
    /// What is counted.
    type Value;

    /// The largest value of each bucket, ascending. One more bucket counts all larger ones.
    const BOUNDS: &'static [u64];

    /// A value as a number.
    fn number(value: Self::Value) -> u64;
}

/// Most buckets of a histogram.
const BUCKETS_MAX: usize = 17;

/// Buckets that suit a disk, in microseconds: from 0.1 ms to 10 s.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Micros;

impl Buckets for Micros {
    type Value = Duration;

    const BOUNDS: &'static [u64] = &[
        100, 250, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000, 1_000_000,
        2_000_000, 5_000_000, 10_000_000,
    ];

    fn number(duration: Duration) -> u64 {
        u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
    }
}

/// Buckets that are powers of two: from 1 to 4096.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes;

impl Buckets for Sizes {
    type Value = u64;

    const BOUNDS: &'static [u64] = &[1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096];

    fn number(size: u64) -> u64 {
        size
    }
}

/// Durations; all figures are in microseconds.
pub type DurationHistogram = Histogram<Micros>;
/// Durations that several threads count at once.
pub type SharedDurationHistogram = SharedHistogram<Micros>;
/// Sizes.
pub type SizeHistogram = Histogram<Sizes>;
/// Sizes that several threads count at once.
pub type SharedSizeHistogram = SharedHistogram<Sizes>;

/// Counts of values in buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram<B> {
    counts: [u64; BUCKETS_MAX],
    sum: u64,
    max: u64,
    buckets: PhantomData<B>,
}

impl<B: Buckets> Histogram<B> {
    /// Counts one value.
    pub fn count(&mut self, value: B::Value) {
        let value = B::number(value);
        self.counts[bucket::<B>(value)] += 1;
        self.sum = self.sum.saturating_add(value);
        self.max = self.max.max(value);
    }

    /// How many were counted.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Whether none was.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Their sum.
    #[must_use]
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// The largest of them.
    #[must_use]
    pub fn max(&self) -> u64 {
        self.max
    }

    /// The upper bound of each bucket, and how many values were no larger. The last bound is `None`, with the count of all.
    pub fn cumulative(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        let bounds = B::BOUNDS.iter().copied().map(Some).chain([None]);
        bounds.zip(self.counts).scan(0, |total, (bound, count)| {
            *total += count;
            Some((bound, *total))
        })
    }

    /// What was counted since `earlier`, a previous copy of these counts. The maximum is that of all, since its time is
    /// unknown.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            counts: std::array::from_fn(|at| self.counts[at].saturating_sub(earlier.counts[at])),
            sum: self.sum.saturating_sub(earlier.sum),
            max: self.max,
            buckets: PhantomData,
        }
    }

    /// The value that `permille` of a thousand did not exceed: the upper bound of its bucket, or the maximum if that is
    /// less. 0 when nothing was counted.
    #[must_use]
    pub fn permille(&self, permille: u64) -> u64 {
        let wanted = (self.len() * permille.min(1000)).div_ceil(1000);
        let reached = self.cumulative().find(|(_, total)| *total >= wanted);
        reached.and_then(|(bound, _)| bound).map_or(self.max, |bound| bound.min(self.max))
    }
}

/// [`Histogram`] that several threads count at once. Every operation is relaxed: counts order nothing.
#[derive(Debug, Default)]
pub struct SharedHistogram<B> {
    counts: [AtomicU64; BUCKETS_MAX],
    sum: AtomicU64,
    max: AtomicU64,
    buckets: PhantomData<B>,
}

impl<B: Buckets> SharedHistogram<B> {
    /// Counts one value.
    pub fn count(&self, value: B::Value) {
        let value = B::number(value);
        self.counts[bucket::<B>(value)].fetch_add(1, Ordering::Relaxed);
        // Reads that are answered at once count as 0.
        if value > 0 {
            self.sum.fetch_add(value, Ordering::Relaxed);
        }
        // A new maximum is rare, and a load is cheaper than a write.
        if value > self.max.load(Ordering::Relaxed) {
            self.max.fetch_max(value, Ordering::Relaxed);
        }
    }

    /// The counts so far. Values that are being counted at the same time may be included in part.
    #[must_use]
    pub fn get(&self) -> Histogram<B> {
        Histogram {
            counts: std::array::from_fn(|at| self.counts[at].load(Ordering::Relaxed)),
            sum: self.sum.load(Ordering::Relaxed),
            max: self.max.load(Ordering::Relaxed),
            buckets: PhantomData,
        }
    }
}

fn bucket<B: Buckets>(value: u64) -> usize {
    const { assert!(B::BOUNDS.len() < BUCKETS_MAX) };
    B::BOUNDS.partition_point(|bound| *bound < value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_count_together_what_one_would_count() {
        let shared = SharedDurationHistogram::default();
        let mut alone = DurationHistogram::default();
        let took = |at: u64| Duration::from_micros(at * at);
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let shared = &shared;
                scope.spawn(move || (0..100).for_each(|at| shared.count(took(100 * thread + at))));
            }
        });
        (0..400).for_each(|at| alone.count(took(at)));
        assert_eq!(shared.get(), alone);
    }

    #[test]
    fn a_value_is_found_in_its_bucket() {
        let mut durations = DurationHistogram::default();
        assert_eq!((durations.len(), durations.permille(990)), (0, 0));
        for _ in 0..98 {
            durations.count(Duration::from_micros(100));
        }
        durations.count(Duration::from_micros(101));
        durations.count(Duration::from_secs(60));
        assert_eq!(durations.len(), 100);
        assert_eq!(durations.permille(500), 100);
        assert_eq!(durations.permille(990), 250);
        assert_eq!(durations.permille(1000), 60_000_000);
        assert_eq!(durations.sum(), 98 * 100 + 101 + 60_000_000);
        let cumulative: Vec<_> = durations.cumulative().collect();
        assert_eq!(cumulative[..2], [(Some(100), 98), (Some(250), 99)]);
        assert_eq!(cumulative[15..], [(Some(10_000_000), 99), (None, 100)]);
    }

    #[test]
    fn sizes_have_fewer_buckets() {
        let mut sizes = SizeHistogram::default();
        assert!(sizes.is_empty());
        [0, 1, 2, 3, 4096, 4097].into_iter().for_each(|size| sizes.count(size));
        assert_eq!((sizes.len(), sizes.sum(), sizes.max()), (6, 6 + 4096 + 4097, 4097));
        let cumulative: Vec<_> = sizes.cumulative().collect();
        assert_eq!(cumulative[..3], [(Some(1), 2), (Some(2), 3), (Some(4), 4)]);
        assert_eq!(cumulative[12..], [(Some(4096), 5), (None, 6)]);
    }

    #[test]
    fn what_was_counted_before_is_left_out() {
        let mut durations = DurationHistogram::default();
        (0..99).for_each(|_| durations.count(Duration::from_micros(50)));
        let earlier = durations;
        assert!(durations.since(&earlier).is_empty());
        durations.count(Duration::from_millis(3));
        let since = durations.since(&earlier);
        assert_eq!((since.len(), since.sum()), (1, 3_000));
        assert_eq!((since.permille(500), durations.permille(500)), (3_000, 100));
    }

    #[test]
    fn a_quantile_is_at_most_the_maximum() {
        let mut durations = DurationHistogram::default();
        durations.count(Duration::from_micros(600));
        assert_eq!(durations.permille(990), 600);
    }
}
