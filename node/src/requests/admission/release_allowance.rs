//! Bounds the releases of locks and leases that pass limits and switches (`api/write/release.rs`).
//!
//! A release may fail in apply, for example by its comparison or its idempotency key, and then be repeated for ever.
//! So only the first attempts for each hold are free, and all others share a small rate.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_base::rt::{Instant, TokenBucket};
use holdfast_base::types::{LeaseId, Revision};

/// Holds are forgotten this often.
const PERIOD: Duration = Duration::from_secs(10);
const HOLDS_MAX: usize = 16_384;
/// For each hold. Several, because overload or an election may reject the first ones.
const ATTEMPTS_MAX: u8 = 8;
/// For all tenants together.
const OTHERS_PER_S: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    Lease(LeaseId),
    /// With the create revision of its key.
    Lock(Revision),
}

#[derive(Debug)]
pub struct ReleaseAllowance {
    released: BTreeMap<Hold, u8>,
    period_start: Instant,
    others: TokenBucket,
}

impl ReleaseAllowance {
    pub fn new(now: Instant) -> Self {
        Self { released: BTreeMap::new(), period_start: now, others: TokenBucket::new(OTHERS_PER_S, now) }
    }

    /// `hold` is `None` if this member does not have the lock or lease.
    pub fn admit(&mut self, hold: Option<Hold>, now: Instant) -> bool {
        if now >= self.period_start + PERIOD {
            (self.released, self.period_start) = (BTreeMap::new(), now);
        }
        if let Some(hold) = hold.filter(|_| self.released.len() < HOLDS_MAX)
            && let attempts = self.released.entry(hold).or_default()
            && *attempts < ATTEMPTS_MAX
        {
            *attempts += 1;
            return true;
        }
        let has_token = self.others.time_to_token(now).is_none();
        self.others.take(has_token.into());
        has_token
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn repetitions_do_not_use_up_first_releases() {
        let now = holdfast_base::rt::now();
        let (mut allowance, lock) = (ReleaseAllowance::new(now), |revision| Some(Hold::Lock(Revision(revision))));
        assert_eq!((0..100).filter(|_| allowance.admit(lock(0), now)).count(), 28);
        assert!(!allowance.admit(None, now));
        assert_eq!((1..20_000).filter(|revision| allowance.admit(lock(*revision), now)).count(), HOLDS_MAX - 1);
        assert!((0..100).all(|revision| allowance.admit(lock(revision), now + PERIOD)));
    }
}
