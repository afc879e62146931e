//! Each rare path that the server marks with a probe must be reached by the simulator.
//!
//! A path that fewer than one campaign in 20 takes needs a scenario that forces it.

use holdfast_base::env::probe::Probe;
use holdfast_jepsen::testbed::sim::{self, ActiveMutant, reached_probes};

use crate::campaign::{kind_of, plan_of};
use crate::seeds;

const MORE_SEEDS_MAX: u64 = 300;

fn missing_paths() -> Vec<&'static str> {
    reached_probes::missing().into_iter().map(Probe::path).collect()
}

/// The seeds of a commit may miss a path by chance, so further campaigns look for the missing ones.
#[test]
#[ignore = "follows the other tests: make test-slow"]
fn every_probe_is_reached() {
    for seed in (seeds().end..seeds().end + MORE_SEEDS_MAX).take_while(|_| !missing_paths().is_empty()) {
        let violations = sim::campaign(&plan_of(seed), kind_of(seed), ActiveMutant::default()).violations;
        assert!(violations.is_empty(), "{violations:?}\nreplay: make sim TEST=campaigns SEED={seed}");
    }
    assert_eq!(missing_paths(), [""; 0], "no run has reached these paths");
}
