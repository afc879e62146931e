//! Each rare path that the server marks with a probe must be reached by a test.

use holdfast_jepsen::testbed::sim::{self, ActiveMutant, reached_probes};

use crate::campaign::{kind_of, plan_of};
use crate::seeds;

/// A path that fewer than one campaign in 20 takes needs a scenario.
const MORE_SEEDS_MAX: u64 = 300;

/// The seeds of a commit may miss a path by chance, so further campaigns look for the missing ones.
#[test]
#[ignore = "follows the other tests: make test-long"]
fn every_probe_is_reached() {
    for seed in seeds().end..seeds().end + MORE_SEEDS_MAX {
        if reached_probes::missing().is_empty() {
            return;
        }
        let outcome = sim::campaign(&plan_of(seed), kind_of(seed), ActiveMutant::default());
        assert!(outcome.violations.is_empty(), "{:?}\nreplay: make sim TEST=campaigns SEED={seed}", outcome.violations);
    }
    let missing: Vec<_> = reached_probes::missing().into_iter().map(|probe| probe.path()).collect();
    assert!(missing.is_empty(), "no test reaches these paths: {missing:#?}");
}
