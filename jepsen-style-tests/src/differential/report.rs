//! Statistics of a run.

use std::collections::BTreeMap;
use std::fmt;

use super::known::{ETCD_ENDED, ETCD_STALE_ROLES, KNOWN, KnownDifference};

#[derive(Clone, Debug, Default)]
pub struct DiffReport {
    /// By name of the step.
    pub steps: BTreeMap<&'static str, Count>,
    /// By name of the difference.
    pub known: BTreeMap<&'static str, u64>,
    pub rounds: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Count {
    pub requests: u64,
    pub rejected: u64,
}

impl DiffReport {
    pub fn requests(&self) -> u64 {
        self.steps.values().map(|count| count.requests).sum()
    }

    pub fn note(&mut self, step: &'static str, is_rejected: bool) {
        let count = self.steps.entry(step).or_default();
        count.requests += 1;
        count.rejected += u64::from(is_rejected);
    }

    pub fn note_known(&mut self, known: &KnownDifference) {
        *self.known.entry(known.name).or_default() += 1;
    }
}

impl fmt::Display for DiffReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<18}{:>9}{:>9}", "request", "sent", "rejected")?;
        for (name, count) in &self.steps {
            writeln!(f, "{name:<18}{:>9}{:>9}", count.requests, count.rejected)?;
        }
        let rejection: u64 = self.steps.values().map(|count| count.rejected).sum();
        writeln!(f, "{:<18}{:>9}{rejection:>9}   in {} rounds", "all", self.requests(), self.rounds)?;
        for known in
            KNOWN.iter().chain([&ETCD_ENDED, &ETCD_STALE_ROLES]).filter(|known| self.known.contains_key(known.name))
        {
            writeln!(f, "known difference, {} times: {}: {}", self.known[known.name], known.name, known.reason)?;
        }
        Ok(())
    }
}
