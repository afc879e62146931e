//! Detects that clients read far more keys than the caches hold.
//!
//! A lookup would then search the caches in vain, and displace a row for one that is not read again. So most lookups
//! bypass them. The others measure the hits and admit new rows, like the bimodal insertion policy of Qureshi et al.,
//! "Adaptive Insertion Policies for High Performance Caching" (2007).

use std::sync::atomic::{AtomicU32, Ordering};

/// A hit cancels this many misses, so the score rises while less than a quarter of the lookups hit.
const MISSES_PER_HIT: u32 = 3;
/// Lookups bypass the caches from this score on. It is high, so that the misses after a start or a flush first load
/// indexes, filters and small sets of keys.
const BYPASS_SCORE: u32 = 1024;
/// Only a little more, so that a few hits end the bypass.
const SCORE_MAX: u32 = BYPASS_SCORE + 64;
/// One of this many lookups still uses the caches.
const SAMPLE_INTERVAL: u32 = 16;

#[derive(Debug, Default)]
pub(crate) struct CacheBypass {
    miss_score: AtomicU32,
    lookups: AtomicU32,
}

impl CacheBypass {
    /// Whether the next lookup should bypass the caches.
    pub fn is_next_bypassed(&self) -> bool {
        self.miss_score.load(Ordering::Relaxed) >= BYPASS_SCORE
            && !self.lookups.fetch_add(1, Ordering::Relaxed).is_multiple_of(SAMPLE_INTERVAL)
    }

    pub fn record_hit(&self) {
        self.update(|score| score.saturating_sub(MISSES_PER_HIT));
    }

    pub fn record_miss(&self) {
        self.update(|score| (score + 1).min(SCORE_MAX));
    }

    /// Writes only a changed score, so that cached lookups on many cores do not contend. A lost update does no harm.
    fn update(&self, change: impl FnOnce(u32) -> u32) {
        let old = self.miss_score.load(Ordering::Relaxed);
        let new = change(old);
        if new != old {
            self.miss_score.store(new, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::rt::TestRng;

    use super::*;

    const LOOKUPS: usize = 20_000;
    const CACHED_KEYS: usize = 1000;

    /// Reads random keys through a direct-mapped cache. Returns the percentage that bypassed it.
    fn read(bypass: &CacheBypass, cache: &mut [usize], keys: usize) -> usize {
        let (mut rng, mut bypassed) = (TestRng::new(1), 0);
        for key in (0..LOOKUPS).map(|_| 1 + rng.index(keys)) {
            if bypass.is_next_bypassed() {
                bypassed += 1;
            } else if std::mem::replace(&mut cache[key % CACHED_KEYS], key) == key {
                bypass.record_hit();
            } else {
                bypass.record_miss();
            }
        }
        bypassed * 100 / LOOKUPS
    }

    #[test]
    fn cache_is_bypassed_only_while_far_too_small() {
        let (bypass, mut cache) = (CacheBypass::default(), [0; CACHED_KEYS]);
        assert!(read(&bypass, &mut cache, 100 * CACHED_KEYS) > 85);
        assert!(read(&bypass, &mut cache, CACHED_KEYS) < 60, "the samples must fill the cache");
        assert_eq!(read(&bypass, &mut cache, CACHED_KEYS), 0);
        assert_eq!(read(&bypass, &mut cache, 2 * CACHED_KEYS), 0);
    }
}
