//! The keys and values of a run.
//!
//! A key is `<root>/data/<number>-<hash>`. The numbers have seven digits, so a prefix has 10, 100 or more keys.

use bytes::Bytes;
use holdfast_client::Put;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, RngExt as _, SeedableRng as _};

use crate::bench::cases::VALUE_BYTES;

const DIGITS: usize = 7;
/// Much more than a server compresses at a time.
const NOISE_BYTES: usize = 4 * 1024 * 1024;

pub struct Keys {
    pub count: u32,
    pub seed: u64,
    root: String,
    noise: Bytes,
}

impl Keys {
    pub fn new(count: u32, seed: u64) -> Self {
        let (mut rng, mut noise) = (SmallRng::seed_from_u64(seed), vec![0; NOISE_BYTES]);
        rng.fill_bytes(&mut noise);
        Self { count, seed, root: format!("app-{:x}", rng.random::<u32>()), noise: noise.into() }
    }

    /// Beside the data.
    pub fn other(&self, name: impl std::fmt::Display) -> String {
        format!("{}/{name}", self.root)
    }

    fn key(&self, number: u32) -> String {
        let hash = (self.seed ^ u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (16 + number % 32);
        format!("{}/data/{number:0DIGITS$}-{hash:x}", self.root)
    }

    pub fn any_key(&self, rng: &mut SmallRng) -> String {
        self.key(rng.random_range(0..self.count))
    }

    /// A prefix with this many keys, which is a power of ten.
    pub fn any_prefix(&self, rng: &mut SmallRng, keys: u32) -> String {
        let digits = DIGITS - keys.ilog10() as usize;
        format!("{}/data/{:0digits$}", self.root, rng.random_range(0..self.count / keys))
    }

    /// The size of the largest such prefix.
    pub fn large_prefix_keys(&self) -> u32 {
        10_u32.pow((self.count - 1).ilog10())
    }

    pub fn value(&self, rng: &mut SmallRng, bytes: usize) -> Bytes {
        let from = rng.random_range(0..NOISE_BYTES - bytes);
        self.noise.slice(from..from + bytes)
    }

    /// Every key once, in random order.
    pub fn fill(&self) -> impl Iterator<Item = Put> {
        let (mut rng, mut numbers) = (SmallRng::seed_from_u64(self.seed), Vec::from_iter(0..self.count));
        numbers.shuffle(&mut rng);
        numbers.into_iter().map(move |number| Put::new(self.key(number), self.value(&mut rng, VALUE_BYTES as usize)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_has_the_requested_number_of_keys() {
        let (keys, mut rng) = (Keys::new(2500, 7), SmallRng::seed_from_u64(1));
        for size in [10, 100, keys.large_prefix_keys()] {
            let prefix = keys.any_prefix(&mut rng, size);
            assert_eq!((0..keys.count).filter(|number| keys.key(*number).starts_with(&prefix)).count(), size as usize);
        }
        assert_ne!(keys.key(1), Keys::new(2500, 8).key(1));
    }
}
