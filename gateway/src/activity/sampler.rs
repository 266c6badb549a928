//! Counts events, and chooses a bounded number of them as samples.
//!
//! Event number `n` is chosen if the fractional part of `n` times the golden ratio is below a threshold. These
//! fractions are spread evenly, also over every second or every tenth event. So a client that repeats a sequence of
//! requests has all of them sampled, and the choice needs no random numbers and no state besides the count.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The time between two calls of [`adapt`].
pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// The samples in one period under a steady load: of one sampler, and of all samplers of a node.
const SAMPLES_PER_SAMPLER: u64 = 20;
const SAMPLES_PER_NODE: u64 = 500;

/// The fractional part of the golden ratio, in units of 2^-64.
const GOLDEN_RATIO: u64 = 0x9E37_79B9_7F4A_7C15;

#[derive(Debug)]
pub(super) struct Sampler {
    count: AtomicU64,
    /// The share of the events that are chosen, in units of 2^-64.
    threshold: AtomicU64,
    /// The count when the period began.
    count_before: AtomicU64,
    /// The samples in this period.
    chosen: AtomicU64,
}

impl Default for Sampler {
    fn default() -> Self {
        Self { count: 0.into(), threshold: u64::MAX.into(), count_before: 0.into(), chosen: 0.into() }
    }
}

impl Sampler {
    /// Counts an event. If it is chosen, returns the number of events that it stands for.
    #[inline]
    pub(super) fn count(&self) -> Option<u64> {
        let number = self.count.fetch_add(1, Relaxed);
        let threshold = self.threshold.load(Relaxed);
        let fraction = number.wrapping_mul(GOLDEN_RATIO);
        if fraction <= threshold { Some(self.choose(threshold)) } else { None }
    }

    #[cold]
    fn choose(&self, threshold: u64) -> u64 {
        let weight = u64::MAX / threshold.max(1);
        // A flood has begun in this period. From now on its samples grow with the logarithm of its events.
        if self.chosen.fetch_add(1, Relaxed) >= 2 * SAMPLES_PER_SAMPLER {
            self.set_weight(weight.saturating_add(1 + weight / 8));
        }
        weight
    }

    pub(super) fn total(&self) -> u64 {
        self.count.load(Relaxed)
    }

    pub(super) fn count_in_period(&self) -> u64 {
        self.total().saturating_sub(self.count_before.load(Relaxed))
    }

    fn set_weight(&self, weight: u64) {
        self.threshold.store(u64::MAX / weight, Relaxed);
    }
}

/// Begins a new period for all samplers of a node, and expects as many events in it as in the last one. If they would
/// take too many samples together, the quiet ones give up theirs first.
pub(super) fn adapt<'a>(samplers: impl Iterator<Item = &'a Sampler>) {
    let counted: Vec<_> = samplers.map(|sampler| (sampler, sampler.count_in_period())).collect();
    let weight_of = |count: u64, weight_min: u64| count.div_ceil(SAMPLES_PER_SAMPLER).max(weight_min);
    // In thousandths, because a quiet sampler takes less than one sample in a period.
    let expected_permille = |weight_min| -> u64 {
        counted.iter().map(|(_, count)| count * 1000 / weight_of(*count, weight_min)).sum()
    };

    let mut weight_min = 1;
    while expected_permille(weight_min) > SAMPLES_PER_NODE * 1000 {
        weight_min *= 2;
    }

    for (sampler, count) in counted {
        sampler.count_before.fetch_add(count, Relaxed);
        sampler.chosen.store(0, Relaxed);
        sampler.set_weight(weight_of(count, weight_min));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The weights of the samples among `count` further events.
    fn weights(sampler: &Sampler, count: u64) -> Vec<u64> {
        (0..count).filter_map(|_| sampler.count()).collect()
    }

    #[test]
    fn a_flood_takes_few_samples_from_its_start_and_a_quiet_user_afterwards_loses_none() {
        const FLOOD: u64 = 200_000;
        let sampler = Sampler::default();
        for (samples_max, error_max) in [(150, FLOOD / 4), (SAMPLES_PER_SAMPLER + 3, FLOOD / 6)] {
            let weights = weights(&sampler, FLOOD);
            assert!(weights.len() as u64 <= samples_max, "{weights:?}");
            assert!(weights.iter().sum::<u64>().abs_diff(FLOOD) <= error_max, "{weights:?}");
            adapt([&sampler].into_iter());
        }
        adapt([&sampler].into_iter());
        assert_eq!(weights(&sampler, 3), [1, 1, 1]);
        assert_eq!(sampler.total(), 2 * FLOOD + 3);
    }

    #[test]
    fn each_request_of_a_repeated_sequence_is_sampled() {
        for len in 2..=10 {
            let sampler = Sampler::default();
            let mut samples = vec![0; len];
            for period in 0..=10 {
                for position in (0..len).cycle().take(1000 * len) {
                    let is_chosen = sampler.count().is_some();
                    if is_chosen && period > 0 {
                        samples[position] += 1;
                    }
                }
                adapt([&sampler].into_iter());
            }
            assert!(samples.iter().all(|count| *count >= 100 / len), "{samples:?}");
        }
    }

    #[test]
    fn many_quiet_users_share_the_samples_of_the_node_and_leave_a_flood_its_own() {
        let samplers: Vec<_> = (0..2000).map(|_| Sampler::default()).collect();
        let (flood, quiet) = samplers.split_first().unwrap();
        let mut of_flood = 0;
        let mut of_quiet = 0;
        for period in 0..=10 {
            if period == 1 {
                of_flood = 0;
                of_quiet = 0;
            }
            of_flood += weights(flood, 10_000).len() as u64;
            of_quiet += quiet.iter().map(|sampler| weights(sampler, 10).len() as u64).sum::<u64>();
            adapt(samplers.iter());
        }
        assert!(of_flood >= 9 * SAMPLES_PER_SAMPLER, "{of_flood}");
        assert!(of_flood + of_quiet <= 10 * SAMPLES_PER_NODE, "{of_quiet}");
    }
}
