//! Leases: none expires early or comes back, and all expire in the end.
//!
//! Only the leader has the exact start of a lease; clients have bounds. A lease must live for a full TTL from the
//! moment when the grant or renewal was requested, and what a response reports was true before it arrived. Times are
//! the clients'; where members' clocks may run fast, the TTL is shortened accordingly.

use std::fmt;
use std::time::Duration;

/// One lease with one key, as seen by its only client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseHistory {
    pub id: i64,
    pub requested_ttl: Duration,
    pub grants: Vec<TtlGrant>,
    /// First attempt, whatever its result.
    pub revoked: Option<Duration>,
    pub observations: Vec<LeaseObservation>,
}

/// The server promised to keep the lease for `ttl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TtlGrant {
    pub requested_at: Duration,
    pub answered_at: Duration,
    pub ttl: Duration,
}

/// A linearizable read of the lease's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseObservation {
    pub requested_at: Duration,
    pub answered_at: Duration,
    pub is_alive: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Expired before the end of its TTL.
    ExpiredEarly { id: i64, gone_at: Duration, promised_until: Duration },
    /// Alive after it was seen expired.
    Revived { id: i64, dead_at: Duration, alive_at: Duration },
    /// Granted for less than requested.
    TtlTooShort { id: i64, wanted: Duration, granted: Duration },
    /// Still there long after its last renewal.
    NeverExpired { id: i64, seen_at: Duration },
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ExpiredEarly { id, gone_at, promised_until } => {
                write!(out, "lease {id:x} ended early: at {gone_at:?}, granted until {promised_until:?}")
            }
            Self::Revived { id, dead_at, alive_at } => {
                write!(out, "lease {id:x} came back: ended at {dead_at:?}, alive at {alive_at:?}")
            }
            Self::TtlTooShort { id, wanted, granted } => {
                write!(out, "lease {id:x} has the wrong TTL: {granted:?}, requested {wanted:?}")
            }
            Self::NeverExpired { id, seen_at } => {
                write!(out, "lease {id:x} did not expire: still there at {seen_at:?}")
            }
        }
    }
}

const MILLION: u32 = 1_000_000;

/// `fast_ppm`: clock drift of the members, in millionths. `all_expired_at`: time by which every lease must have
/// expired.
#[must_use]
pub fn check(leases: &[LeaseHistory], fast_ppm: u32, over_by: Duration) -> Vec<Violation> {
    leases.iter().flat_map(|lease| check_lease(lease, fast_ppm, over_by)).collect()
}

fn check_lease(lease: &LeaseHistory, fast_ppm: u32, over_by: Duration) -> Vec<Violation> {
    let mut violations = Vec::new();
    let id = lease.id;
    if let Some(short) = lease.grants.iter().find(|grant| grant.ttl < lease.requested_ttl) {
        violations.push(Violation::TtlTooShort { id, wanted: lease.requested_ttl, granted: short.ttl });
    }
    let true_ttl = |grant: &TtlGrant| grant.ttl * MILLION / (MILLION + fast_ppm);
    let dead = lease.observations.iter().filter(|observation| !observation.is_alive);
    for observation in dead.clone() {
        let gone_at = observation.answered_at;
        if lease.revoked.is_some_and(|revoked| revoked <= gone_at) {
            continue;
        }
        let until = lease.grants.iter().map(|grant| grant.requested_at + true_ttl(grant)).max();
        if let Some(promised_until) = until.filter(|until| gone_at < *until) {
            violations.push(Violation::ExpiredEarly { id, gone_at, promised_until });
            break;
        }
    }
    if let Some(dead_at) = dead.map(|observation| observation.answered_at).min() {
        let seen = lease
            .observations
            .iter()
            .filter(|observation| observation.is_alive)
            .map(|observation| observation.requested_at);
        let renewed = lease.grants.iter().map(|grant| grant.requested_at);
        if let Some(alive_at) = seen.chain(renewed).find(|requested| *requested > dead_at) {
            violations.push(Violation::Revived { id, dead_at, alive_at });
        }
    }
    if let Some(observation) =
        lease.observations.iter().find(|observation| observation.is_alive && observation.requested_at > over_by)
    {
        violations.push(Violation::NeverExpired { id, seen_at: observation.requested_at });
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    const OVER_BY: Duration = Duration::from_secs(60);

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn grant(requested: u64, answered: u64, ttl: u64) -> TtlGrant {
        TtlGrant { requested_at: seconds(requested), answered_at: seconds(answered), ttl: seconds(ttl) }
    }

    fn observation(requested: u64, answered: u64, is_alive: bool) -> LeaseObservation {
        LeaseObservation { requested_at: seconds(requested), answered_at: seconds(answered), is_alive }
    }

    fn lease_history(grants: Vec<TtlGrant>, observations: Vec<LeaseObservation>) -> LeaseHistory {
        LeaseHistory { id: 1, requested_ttl: seconds(10), grants, revoked: None, observations }
    }

    fn check_one(lease: LeaseHistory, fast_ppm: u32) -> Vec<Violation> {
        check(&[lease], fast_ppm, OVER_BY)
    }

    #[test]
    fn lease_expiry_within_bounds_passes() {
        let grants = vec![grant(0, 1, 10), grant(5, 8, 10)];
        assert_eq!(
            check_one(
                lease_history(
                    grants,
                    vec![observation(6, 7, true), observation(16, 17, true), observation(17, 18, false)]
                ),
                0
            ),
            []
        );
        // A fast clock allows this.
        assert_eq!(check_one(lease_history(vec![grant(0, 1, 10)], vec![observation(9, 10, false)]), 100_000), []);
        let revoked = LeaseHistory {
            revoked: Some(seconds(2)),
            ..lease_history(vec![grant(0, 1, 10)], vec![observation(2, 3, false)])
        };
        assert_eq!(check_one(revoked, 0), []);
    }

    #[test]
    fn lease_violations_are_reported() {
        let early = lease_history(vec![grant(0, 1, 10), grant(5, 6, 10)], vec![observation(12, 14, false)]);
        let found = Violation::ExpiredEarly { id: 1, gone_at: seconds(14), promised_until: seconds(15) };
        assert_eq!(check_one(early, 0), [found]);
        let too_fast = lease_history(vec![grant(0, 1, 10)], vec![observation(8, 9, false)]);
        assert!(matches!(check_one(too_fast, 100_000)[..], [Violation::ExpiredEarly { .. }]));
        let seen = lease_history(vec![grant(0, 1, 10)], vec![observation(10, 11, false), observation(12, 13, true)]);
        assert!(matches!(check_one(seen, 0)[..], [Violation::Revived { .. }]));
        let renewed = lease_history(vec![grant(0, 1, 10), grant(12, 13, 10)], vec![observation(10, 11, false)]);
        assert!(check_one(renewed, 0).iter().any(|violation| matches!(violation, Violation::Revived { .. })));
        let short = lease_history(vec![grant(0, 1, 9)], Vec::new());
        let found = Violation::TtlTooShort { id: 1, wanted: seconds(10), granted: seconds(9) };
        assert_eq!(check_one(short, 0), [found]);
        let never = lease_history(vec![grant(0, 1, 10)], vec![observation(61, 62, true)]);
        assert_eq!(check_one(never, 0), [Violation::NeverExpired { id: 1, seen_at: seconds(61) }]);
    }
}
