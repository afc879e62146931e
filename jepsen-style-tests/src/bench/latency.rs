//! Latencies of one run. All are kept: percentiles are exact, and a push is cheap for a generator that shares the
//! cores.

use std::time::Duration;

use serde::Serialize;

/// In microseconds; 32 bits hold more than an hour.
#[derive(Clone, Debug, Default)]
pub struct Latencies {
    micros: Vec<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Percentiles {
    pub p50_us: u32,
    pub p99_us: u32,
    pub p999_us: u32,
    pub max_us: u32,
}

impl Latencies {
    pub fn push(&mut self, took: Duration) {
        self.micros.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
    }

    pub fn append(&mut self, mut other: Self) {
        self.micros.append(&mut other.micros);
    }

    pub fn len(&self) -> usize {
        self.micros.len()
    }

    /// All zero if there are no latencies.
    pub fn percentiles(mut self) -> Percentiles {
        self.micros.sort_unstable();
        Percentiles { p50_us: self.at(500), p99_us: self.at(990), p999_us: self.at(999), max_us: self.at(1000) }
    }

    /// Nearest-rank percentile.
    fn at(&self, per_mille: usize) -> u32 {
        let rank = (self.micros.len() * per_mille).div_ceil(1000);
        self.micros.get(rank.saturating_sub(1)).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_exact() {
        let mut one = Latencies::default();
        (1..=100).rev().for_each(|micros| one.push(Duration::from_micros(micros)));
        let mut all = Latencies::default();
        all.append(one);
        assert_eq!(all.percentiles(), Percentiles { p50_us: 50, p99_us: 99, p999_us: 100, max_us: 100 });
    }

    #[test]
    fn percentiles_of_one_and_no_value() {
        let mut one = Latencies::default();
        one.push(Duration::from_secs(7200));
        assert_eq!(
            one.percentiles(),
            Percentiles { p50_us: u32::MAX, p99_us: u32::MAX, p999_us: u32::MAX, max_us: u32::MAX }
        );
        assert_eq!(Latencies::default().percentiles(), Percentiles::default());
    }
}
