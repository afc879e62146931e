//! Swarm testing: the seed selects not only when faults occur, but also which classes can occur at all.
//!
//! A run with all faults at once rarely gets far enough for the subtle cases; one with only a few classes, each at its
//! own rate, does (Groce et al., "Swarm Testing", 2012). So each seed draws the cluster, a few classes with a rate for
//! each, and from these a schedule. Equal seeds give equal plans.

use std::fmt;
use std::time::Duration;

use holdfast_base::rt::TestRng;

use super::fault::FaultClass;
use super::planned_fault::{CLOCK_DRIFT_PPM_MAX, PlannedFault};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSpec {
    /// Indexed by node.
    pub zones: Vec<String>,
    /// Between two snapshots; the log is purged up to the snapshot.
    pub snapshot_entries: u64,
    pub segment_bytes: u64,
}

/// Fault at a log truncation, before the truncated part is overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TruncationCrash {
    Never,
    /// Only in the simulator, as the moment cannot be observed from outside.
    PowerLoss,
}

#[derive(Clone, Debug)]
pub struct Scope {
    pub classes: Vec<FaultClass>,
    /// Duration of fault injection.
    pub faults: Duration,
    /// Drawn from the seed if `None`.
    pub zones: Option<Vec<String>>,
}

impl Default for Scope {
    fn default() -> Self {
        Self { classes: FaultClass::ALL.to_vec(), faults: Duration::from_secs(60), zones: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultPlan {
    pub seed: u64,
    pub cluster: ClusterSpec,
    pub faults: Duration,
    /// Even if the schedule contains none of their faults.
    pub classes: Vec<FaultClass>,
    /// By time.
    pub planned_faults: Vec<PlannedFault>,
    pub truncation_crash: TruncationCrash,
    /// Selects the nodes that stay healthy in the end, and how the others fail.
    pub core_seed: u64,
    /// In each workload.
    pub clients: u64,
    /// Longest pause between two operations of a client.
    pub pause: Duration,
    /// In either direction, in millionths.
    pub clock_drift_ppm: u64,
}

const CLUSTER_ZONES: [&[&str]; 4] =
    [&["a", "b", "c"], &["a", "a", "b", "b", "c"], &["a", "b", "c", "d", "e"], &["a", "a", "b"]];
/// Percentages; most clusters are small, for speed.
const CLUSTER_ZONES_PERCENT: [u64; 4] = [55, 20, 15, 10];
/// A class is enabled in one of so many cases; each seed draws one of these.
const SPARSENESS: [u64; 4] = [2, 4, 8, 12];
/// One in so many seeds has such frequent snapshots and so short a log that a node that was down needs a snapshot.
const TIGHT_SPARSENESS: u64 = 3;
const TIGHT_SNAPSHOT_ENTRIES: u64 = 10;
const TRUNCATION_CRASH_SPARSENESS: u64 = 4;
/// Classes with a generator of their own, and its salt. So the seeds without them keep the plans that found bugs.
const SEPARATE_CLASSES: [(FaultClass, u64); 3] =
    [(FaultClass::Corruption, 0x726f_7400), (FaultClass::HungApply, 0x6170_706c), (FaultClass::DiskLoss, 0x6c6f_7373)];
const SEPARATE_SPARSENESS: u64 = 5;
/// Faults that hit a node while it catches up, or the leader.
const CATCH_UP_CLASSES: [FaultClass; 12] = [
    FaultClass::FullDisk,
    FaultClass::FailWrites,
    FaultClass::FailSync,
    FaultClass::HungDisk,
    FaultClass::HungApply,
    FaultClass::Corruption,
    FaultClass::PowerLoss,
    FaultClass::Restart,
    FaultClass::Pause,
    FaultClass::OneWay,
    FaultClass::MoveLeader,
    FaultClass::LearnerAdd,
];
const CATCH_UP_MS: u64 = 6_000;

impl FaultPlan {
    pub fn draw(seed: u64, scope: &Scope) -> Self {
        // Differs from the simulator's random numbers.
        let mut rng = TestRng::new(seed ^ 0x706c_616e);
        let mut cluster = draw_cluster(&mut rng, scope);
        let sparseness = rng.pick(&SPARSENESS);
        let is_usual = |class: &FaultClass| SEPARATE_CLASSES.iter().all(|(separate, _)| separate != class);
        let usual: Vec<FaultClass> = scope.classes.iter().copied().filter(is_usual).collect();
        let mut classes: Vec<FaultClass> = usual.iter().copied().filter(|_| rng.one_in(sparseness)).collect();
        if classes.is_empty() && !usual.is_empty() {
            classes.push(rng.pick(&usual));
        }
        let mut planned_faults: Vec<PlannedFault> =
            classes.iter().flat_map(|class| schedule(*class, scope.faults, &mut rng)).collect();
        for (class, salt) in SEPARATE_CLASSES {
            let mut rng = TestRng::new(seed ^ salt);
            if scope.classes.contains(&class) && (usual.is_empty() || rng.one_in(SEPARATE_SPARSENESS)) {
                classes.push(class);
                planned_faults.extend(schedule(class, scope.faults, &mut rng));
            }
        }
        if TestRng::new(seed ^ 0x7469_6768).one_in(TIGHT_SPARSENESS) {
            cluster.snapshot_entries = TIGHT_SNAPSHOT_ENTRIES;
        }
        planned_faults.sort_by_key(|planned| (planned.at, planned.class));
        let allows_power_loss = scope.classes.contains(&FaultClass::PowerLoss);
        let crashes = allows_power_loss && TestRng::new(seed ^ 0x6375_7400).one_in(TRUNCATION_CRASH_SPARSENESS);
        let truncation_crash = if crashes { TruncationCrash::PowerLoss } else { TruncationCrash::Never };
        let clock_drift_ppm = if classes.contains(&FaultClass::ClockRate) { CLOCK_DRIFT_PPM_MAX } else { 0 };
        Self {
            seed,
            cluster,
            faults: scope.faults,
            classes,
            planned_faults,
            truncation_crash,
            core_seed: rng.next_u64(),
            clients: rng.between(2, 6),
            pause: rng.between_ms(2, 60),
            clock_drift_ppm,
        }
    }

    /// A plan in which a node repeatedly falls behind, and meets faults while it receives and installs a snapshot.
    /// Independent faults rarely hit these moments.
    pub fn draw_for_catch_up(seed: u64, faults: Duration) -> Self {
        let (mut plan, mut rng) = (Self::without_faults(seed, faults), TestRng::new(seed ^ 0x736e_6170));
        plan.cluster.snapshot_entries = TIGHT_SNAPSHOT_ENTRIES;
        let classes: Vec<_> = (0..rng.between(1, 3)).map(|_| rng.pick(&CATCH_UP_CLASSES)).collect();
        let mut at = Duration::ZERO;
        while at < faults {
            // Faults with one seed select the same node, or all select the leader of their time.
            let seed = rng.next_u64();
            let mut add = |at, class, duration| plan.planned_faults.push(PlannedFault { at, class, duration, seed });
            let (absence, catch_up) = (rng.between_ms(2_000, 4_000), Duration::from_millis(CATCH_UP_MS));
            add(at, rng.pick(&[FaultClass::Isolate, FaultClass::Kill]), absence);
            at += absence;
            // On a fast disk, the steps of a transfer take no time.
            add(at, FaultClass::SlowDisk, catch_up);
            for _ in 0..rng.between(1, 5) {
                add(at + rng.between_ms(0, CATCH_UP_MS), rng.pick(&classes), rng.between_ms(50, 1_500));
            }
            at += catch_up;
        }
        plan.planned_faults.retain(|planned| planned.at < faults);
        plan.planned_faults.sort_by_key(|planned| (planned.at, planned.class));
        let is_planned = |class: &FaultClass| plan.planned_faults.iter().any(|planned| planned.class == *class);
        plan.classes = FaultClass::ALL.into_iter().filter(is_planned).collect();
        plan
    }

    pub fn without_faults(seed: u64, lasts: Duration) -> Self {
        Self::draw(seed, &Scope { classes: Vec::new(), faults: lasts, zones: None })
    }
}

fn draw_cluster(rng: &mut TestRng, scope: &Scope) -> ClusterSpec {
    let drawn = CLUSTER_ZONES[rng.weighted(&CLUSTER_ZONES_PERCENT)];
    let zones = scope.zones.clone().unwrap_or_else(|| drawn.iter().map(|zone| (*zone).to_owned()).collect());
    ClusterSpec {
        zones,
        snapshot_entries: rng.pick(&[50, 100, 400]),
        segment_bytes: rng.pick(&[8 * 1024, 16 * 1024, 64 * 1024]),
    }
}

/// Faults at random intervals of `gap_ms` on average.
fn schedule(class: FaultClass, faults: Duration, rng: &mut TestRng) -> Vec<PlannedFault> {
    let end_ms = u64::try_from(faults.as_millis()).unwrap_or(u64::MAX);
    let gap_ms = rng.between(2_000, 20_000);
    let longest_ms = rng.between(500, 12_000);
    let mut planned_faults = Vec::new();
    let mut at_ms = rng.between(0, gap_ms);
    while at_ms < end_ms {
        let duration = rng.between_ms(100, longest_ms);
        planned_faults.push(PlannedFault { at: Duration::from_millis(at_ms), class, duration, seed: rng.next_u64() });
        at_ms += rng.between(gap_ms / 2, gap_ms * 3 / 2);
    }
    planned_faults
}

impl fmt::Display for FaultPlan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, cluster, faults, classes, planned_faults, .. } = self;
        let names: Vec<&str> = classes.iter().map(|class| class.name()).collect();
        write!(
            out,
            "seed {seed}: {} nodes in zones {}, a snapshot every {} entries, {} faults in {faults:?} of: {}",
            cluster.zones.len(),
            cluster.zones.join(" "),
            cluster.snapshot_entries,
            planned_faults.len(),
            names.join(", "),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plans() -> Vec<FaultPlan> {
        (0..300).map(|seed| FaultPlan::draw(seed, &Scope::default())).collect()
    }

    #[test]
    fn plan_depends_only_on_seed() {
        assert_eq!(plans(), plans());
        let different: BTreeSet<String> = plans().iter().map(|plan| format!("{:?}", plan.planned_faults)).collect();
        assert_eq!(different.len(), 300);
    }

    #[test]
    fn every_fault_class_occurs_but_never_all_at_once() {
        let plans = plans();
        for class in FaultClass::ALL {
            let alone =
                plans.iter().filter(|plan| plan.planned_faults.iter().any(|planned| planned.class == class)).count();
            assert!(alone > 10, "{class} comes up in {alone} of 300 plans");
        }
        let clusters: BTreeSet<&[String]> = plans.iter().map(|plan| &*plan.cluster.zones).collect();
        assert_eq!(clusters.len(), CLUSTER_ZONES.len());
        assert!(plans.iter().all(|plan| (1..FaultClass::ALL.len()).contains(&plan.classes.len())));
    }

    #[test]
    fn planned_faults_are_ordered_and_within_fault_period() {
        for plan in plans() {
            assert!(plan.planned_faults.is_sorted_by_key(|planned| planned.at), "{plan}");
            assert!(
                plan.planned_faults
                    .iter()
                    .all(|planned| planned.at < plan.faults && plan.classes.contains(&planned.class)),
                "{plan}"
            );
        }
    }

    #[test]
    fn plan_respects_scope() {
        let zones = Some(vec!["x".to_owned(); 3]);
        let scope = Scope { classes: vec![FaultClass::Kill], faults: Duration::from_secs(5), zones: zones.clone() };
        let plan = FaultPlan::draw(7, &scope);
        assert_eq!((plan.classes, Some(plan.cluster.zones)), (vec![FaultClass::Kill], zones));
        assert!(FaultPlan::without_faults(7, Duration::from_secs(5)).planned_faults.is_empty());
    }
}
