//! Samples of the resources that members use, and whether they grow.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use super::SURVIVOR;
use crate::bench::allocated_bytes;
use crate::testbed::process::ProcessCluster;

const DISK: &str = "Disk, MiB";
const MIB: f64 = 1024.0 * 1024.0;
/// From the middle third of a run to the last one.
const GROWTH_MAX: f64 = 0.1;

pub struct Series {
    /// With its unit.
    pub resource: &'static str,
    /// A member, or the archive.
    pub owner: String,
    /// One for each of [`Usage::minutes`].
    pub values: Vec<f64>,
}

#[derive(Default)]
pub struct Usage {
    pub minutes: Vec<f64>,
    pub series: Vec<Series>,
}

impl Usage {
    /// All members must run.
    pub fn sample(&mut self, elapsed: Duration, cluster: &ProcessCluster, archive: &Path) {
        self.minutes.push(elapsed.as_secs_f64() / 60.0);
        for node in 0..cluster.len() {
            let name = cluster.name(node);
            self.push("Resident memory, MiB", name, cluster.resident_bytes(node) as f64 / MIB);
            self.push("Open descriptors", name, cluster.open_descriptors(node) as f64);
            self.push("Threads", name, cluster.nice_values(node).len() as f64);
            self.push(DISK, name, allocated_bytes(cluster.data_dir(node)) as f64 / MIB);
        }
        self.push(DISK, "archive", allocated_bytes(archive) as f64 / MIB);
    }

    fn push(&mut self, resource: &'static str, owner: &str, value: f64) {
        match self.series.iter_mut().find(|series| series.resource == resource && series.owner == owner) {
            Some(series) => series.values.push(value),
            None => self.series.push(Series { resource, owner: owner.to_owned(), values: vec![value] }),
        }
    }

    pub fn to_tsv(&self) -> String {
        let names = self.series.iter().map(|series| format!("\t{}: {}", series.owner, series.resource));
        let mut text = format!("minute{}\n", names.collect::<String>());
        for (row, minute) in self.minutes.iter().enumerate() {
            let values = self.series.iter().map(|series| format!("\t{:.0}", series.values[row]));
            text.push_str(&format!("{minute:.1}{}\n", values.collect::<String>()));
        }
        text
    }

    /// Needs three samples or more. Of members that restart, only the disk counts: the rest depends on their uptime.
    pub fn trends(&self, cluster: &ProcessCluster) -> Vec<Trend> {
        let counts = |series: &&Series| series.resource == DISK || series.owner == cluster.name(SURVIVOR);
        self.series.iter().filter(counts).map(Trend::of).collect()
    }
}

/// The 10th percentiles of the middle and the last third of a series: what stays in use between drills, snapshots and
/// merges. A leak raises them. Medians would depend on chance: the archive's pool has 15 idle threads for 10 to 80 % of
/// the time.
pub struct Trend {
    name: String,
    middle: f64,
    last: f64,
}

impl Trend {
    fn of(series: &Series) -> Self {
        let third = series.values.len() / 3;
        let (earlier, last) = series.values.split_at(series.values.len() - third);
        let name = format!("{:<22} {:<8}", series.resource, series.owner);
        Self { name, middle: percentile_10(&earlier[earlier.len() - third..]), last: percentile_10(last) }
    }

    pub fn is_flat(&self) -> bool {
        self.last <= self.middle * (1.0 + GROWTH_MAX)
    }
}

impl fmt::Display for Trend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = if self.is_flat() { "flat" } else { "GROWS" };
        write!(f, "{} {:>6.1} -> {:>6.1}  {outcome}", self.name, self.middle, self.last)
    }
}

fn percentile_10(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 10]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_flat(value_at: impl Fn(u32) -> u32) -> bool {
        let values = (0..120).map(|minute| f64::from(value_at(minute))).collect();
        Trend::of(&Series { resource: "", owner: String::new(), values }).is_flat()
    }

    #[test]
    fn leak_is_growth_but_warm_up_cycles_and_peaks_are_not() {
        assert!(!is_flat(|minute| 200 + minute), "a leak");
        assert!(!is_flat(|minute| 200 + minute + minute % 10 * 10), "a leak below cycles");
        assert!(is_flat(|minute| minute.min(30) * 10), "a cache that fills");
        assert!(is_flat(|minute| 200 + minute % 10 * 10), "cycles");
        assert!(is_flat(|minute| if minute == 110 { 900 } else { 200 }), "a peak");
        let pool = |minute: u32| if minute % 10 < minute / 40 * 4 { 15 } else { 0 };
        assert!(is_flat(|minute| 45 + pool(minute)), "a pool that is full for 4, then 8 of 10 minutes");
        assert!(!is_flat(|minute| 45 + pool(minute) + minute / 4), "a leak below a pool");
    }
}
