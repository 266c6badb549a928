//! A small, fast, seeded random generator (splitmix64): the same seed gives the same load.

/// The state of one generator.
#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    /// A generator for one of several parallel streams of the same seed.
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        // All streams walk one cycle of states. Mixing puts their starts far apart on it.
        let mixed_seed = Self(seed).next();
        Self(Self(mixed_seed ^ stream).next())
    }

    /// A number below `bound`, which must not be 0.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        // The high half of the product is uniform enough for choosing keys and costs no division.
        let wide = u128::from(self.next()) * u128::from(bound);
        u64::try_from(wide >> 64).expect("the high half of a product of two u64 is a u64")
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_below_the_bound_and_reaches_everything() {
        let mut random = Random::new(1, 2);
        let mut seen = [0_u32; 10];
        for _ in 0..10_000 {
            seen[usize::try_from(random.below(10)).unwrap()] += 1;
        }
        assert!(seen.iter().all(|&count| (800..1200).contains(&count)), "{seen:?}");
    }

    #[test]
    fn streams_differ_and_repeat() {
        let draw = |seed, stream| Random::new(seed, stream).below(u64::MAX);
        assert_eq!(draw(1, 1), draw(1, 1));
        assert_ne!(draw(1, 1), draw(1, 2));
        assert_ne!(draw(1, 1), draw(2, 1));
    }

    #[test]
    fn no_stream_is_a_shifted_copy_of_another() {
        for seed in [0, 1, 42] {
            let mut drawn = std::collections::HashSet::new();
            for stream in 0..64 {
                let mut random = Random::new(seed, stream);
                drawn.extend((0..300).map(|_| random.next()));
            }
            assert_eq!(drawn.len(), 64 * 300, "seed {seed}");
        }
    }
}
