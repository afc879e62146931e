//! Runs many seeds in parallel, each in its own thread, and combines their results.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use holdfast_base::env::probe::Probe;
use parking_lot::Mutex;

use super::CampaignResult;
use crate::history::OperationCounts;
use crate::nemesis::FaultClass;
use crate::report::FaultCounts;

#[derive(Clone, Debug, Default)]
pub struct SweepSummary {
    pub runs: u64,
    pub failed_seeds: BTreeSet<u64>,
    pub fault_counts: BTreeMap<FaultClass, FaultCounts>,
    pub probes: BTreeMap<Probe, u64>,
    pub operations: OperationCounts,
    pub all: SimSpeed,
    pub of_three_nodes: SimSpeed,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct SimSpeed {
    pub simulated: Duration,
    pub cpu: Duration,
}

impl SimSpeed {
    fn note(&mut self, outcome: &CampaignResult) {
        self.simulated += outcome.run.simulated;
        self.cpu += outcome.run.cpu;
    }
}

impl fmt::Display for SimSpeed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (simulated, cpu) = (self.simulated.as_secs_f64(), self.cpu.as_secs_f64());
        let speed = simulated / cpu.max(f64::MIN_POSITIVE);
        write!(out, "{simulated:.0} simulated seconds in {cpu:.0} s of processors: {speed:.0} a second")
    }
}

impl SweepSummary {
    fn note(&mut self, seed: u64, outcome: &CampaignResult) {
        self.runs += 1;
        if !outcome.violations.is_empty() {
            self.failed_seeds.insert(seed);
        }
        for (class, hits) in outcome.report.iter().flat_map(|report| &report.fault_counts) {
            let sum = self.fault_counts.entry(*class).or_default();
            sum.injected += hits.injected;
            sum.skipped += hits.skipped;
        }
        for (probe, times) in &outcome.run.probes {
            *self.probes.entry(*probe).or_default() += times;
        }
        if let Some(report) = &outcome.report {
            self.operations.ok += report.operation_counts.ok;
            self.operations.failed += report.operation_counts.failed;
            self.operations.unknown += report.operation_counts.unknown;
        }
        self.all.note(outcome);
        if outcome.nodes == 3 {
            self.of_three_nodes.note(outcome);
        }
    }

    pub fn never_reached(&self) -> Vec<Probe> {
        Probe::ALL.iter().copied().filter(|probe| !self.probes.contains_key(probe)).collect()
    }
}

impl fmt::Display for SweepSummary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{} runs, {} wrong; {}", self.runs, self.failed_seeds.len(), self.operations)?;
        writeln!(out, "{}\nof that in clusters of three: {}", self.all, self.of_three_nodes)?;
        writeln!(out, "\n{:>16}  injected  skipped", "faults")?;
        for class in FaultClass::ALL {
            let hits = self.fault_counts.get(&class).copied().unwrap_or_default();
            writeln!(out, "{:>16}  {:>8}  {:>7}", class.name(), hits.injected, hits.skipped)?;
        }
        writeln!(out, "\n{:>9}  rare paths", "times")?;
        for (probe, times) in &self.probes {
            writeln!(out, "{times:>9}  {}", probe.path())?;
        }
        for probe in self.never_reached() {
            writeln!(out, "    never  {}", probe.path())?;
        }
        Ok(())
    }
}

/// `on_result` gets each outcome, and returns whether to continue.
pub fn sweep_seeds(
    seeds: &[u64],
    run: impl Fn(u64) -> CampaignResult + Sync,
    on_result: impl FnMut(u64, &CampaignResult) -> bool + Send,
) -> SweepSummary {
    let (next, noted) = (AtomicUsize::new(0), Mutex::new((SweepSummary::default(), on_result)));
    let workers = std::thread::available_parallelism().map_or(1, NonZero::get).min(seeds.len());
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let outcome = run(*seed);
                    let (summary, on_result) = &mut *noted.lock();
                    summary.note(*seed, &outcome);
                    if !on_result(*seed, &outcome) {
                        next.store(seeds.len(), Ordering::Relaxed);
                    }
                }
            });
        }
    });
    noted.into_inner().0
}
