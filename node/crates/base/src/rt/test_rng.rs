//! Seeded random numbers for tests and injected faults. Everything else uses [`super::rng`].

use std::time::Duration;

/// SplitMix64 (Steele, Lea and Flood, "Fast Splittable Pseudorandom Number Generators", 2014).
///
/// Unlike the generators of `rand` it never changes, so that the seed of a report stays reproducible.
#[derive(Clone, Debug)]
pub struct TestRng {
    state: u64,
}

impl TestRng {
    pub fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// From 0 up to, but not including, `end`, which must be positive.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end
    }

    /// An index of a slice of this length, which must be positive.
    pub fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).expect("less than a usize")
    }

    /// Includes both bounds.
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most - least + 1)
    }

    /// Includes both bounds.
    pub fn between_i64(&mut self, least: i64, most: i64) -> i64 {
        least.saturating_add_unsigned(self.below(most.max(least).abs_diff(least) + 1))
    }

    /// Includes both bounds.
    pub fn between_ms(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_millis(self.between(least, most))
    }

    /// From 0 up to, but not including, 1.
    pub fn fraction(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1u64 << 53) as f64
    }

    /// True in `percent` of 100 cases.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// True in one of `cases`.
    pub fn one_in(&mut self, cases: u64) -> bool {
        self.below(cases) == 0
    }

    pub fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.index(from.len())].clone()
    }

    /// An index of `weights`, drawn by weight.
    pub fn weighted(&mut self, weights: &[u64]) -> usize {
        let (drawn, mut end) = (self.below(weights.iter().sum()), 0);
        let found = weights.iter().position(|weight| {
            end += weight;
            drawn < end
        });
        found.expect("the number is less than the sum of the weights")
    }

    /// `count` different elements in random order, or all if there are fewer.
    pub fn sample<T: Clone>(&mut self, from: &[T], count: usize) -> Vec<T> {
        let mut left = from.to_vec();
        (0..count.min(from.len())).map(|_| left.swap_remove(self.index(left.len()))).collect()
    }

    pub fn shuffled<T: Clone>(&mut self, all: &[T]) -> Vec<T> {
        self.sample(all, all.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first outputs of the reference implementation for this seed.
    #[test]
    fn numbers_are_those_of_splitmix64() {
        let mut rng = TestRng::new(1_234_567);
        let numbers = [(); 3].map(|()| rng.next_u64());
        assert_eq!(numbers, [6_457_827_717_110_365_317, 3_203_168_211_198_807_973, 9_817_491_932_198_370_423]);
    }

    #[test]
    fn choices_respect_bounds_and_weights() {
        let mut rng = TestRng::new(1);
        let mut drawn = [0; 3];
        for _ in 0..1000 {
            assert!((-3..=4).contains(&rng.between_i64(-3, 4)) && (5..=6).contains(&rng.between(5, 6)));
            assert!((0.0..1.0).contains(&rng.fraction()));
            drawn[rng.weighted(&[1, 0, 3])] += 1;
        }
        assert!(drawn[1] == 0 && (150..350).contains(&drawn[0]), "{drawn:?}");
        let mut shuffled = rng.shuffled(&[1, 2, 3]);
        shuffled.sort_unstable();
        assert_eq!(shuffled, [1, 2, 3]);
    }
}
