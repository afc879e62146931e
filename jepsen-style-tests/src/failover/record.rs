//! Results of the measurement, and the file that keeps them.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::FailoverError;
use super::failure::MemberFailure;
use super::writer::Writer;
use crate::bench::median;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FailoverRound {
    pub outage_us: u64,
    pub elections: u64,
    pub calls: CallCounts,
    /// At the end of the round.
    pub load: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CallCounts {
    pub sent: u64,
    /// Includes timeouts and unknown outcomes.
    pub failed: u64,
    pub slowest_ms: u64,
}

impl CallCounts {
    pub fn merge(self, other: Self) -> Self {
        Self {
            sent: self.sent + other.sent,
            failed: self.failed + other.failed,
            slowest_ms: self.slowest_ms.max(other.slowest_ms),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverTarget {
    pub label: String,
    pub writer: Writer,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FailoverRecord {
    pub contenders: Vec<FailoverTarget>,
    pub every_ms: u64,
    pub fault_ms: u64,
    /// By failure, then by contender.
    pub rounds: BTreeMap<MemberFailure, Vec<Vec<FailoverRound>>>,
    /// Machine and build.
    pub circumstances: Vec<String>,
}

/// Over the rounds of one failure on one server.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Summary {
    pub rounds: usize,
    pub median_ms: f64,
    pub max_ms: f64,
    pub elections: u64,
    pub calls: CallCounts,
}

impl Summary {
    /// `None` if there are no rounds.
    pub fn of(rounds: &[FailoverRound]) -> Option<Self> {
        let outages = sorted_ms(rounds);
        Some(Self {
            rounds: rounds.len(),
            max_ms: *outages.last()?,
            median_ms: median(outages),
            elections: rounds.iter().map(|round| round.elections).sum(),
            calls: rounds.iter().map(|round| round.calls).reduce(CallCounts::merge)?,
        })
    }
}

pub fn sorted_ms(rounds: &[FailoverRound]) -> Vec<f64> {
    let mut outages: Vec<f64> = rounds.iter().map(|round| round.outage_us as f64 / 1000.0).collect();
    outages.sort_by(f64::total_cmp);
    outages
}

impl FailoverRecord {
    /// `fresh` if there is no file.
    pub fn open(path: Option<&Path>, fresh: Self) -> Result<Self, FailoverError> {
        let Some(path) = path.filter(|path| path.exists()) else { return Ok(fresh) };
        let text = std::fs::read(path).map_err(|source| FailoverError::File { path: path.to_owned(), source })?;
        let old: Self =
            serde_json::from_slice(&text).map_err(|source| FailoverError::Record { path: path.to_owned(), source })?;
        let what = |record: &Self| {
            let labels: Vec<_> = record.contenders.iter().map(|contender| contender.label.as_str()).collect();
            format!(
                "{} with a write every {} ms and faults of {} ms",
                labels.join(", "),
                record.every_ms,
                record.fault_ms
            )
        };
        let (there, here) = (what(&old), what(&fresh));
        if there != here {
            return Err(FailoverError::OtherServers { path: path.to_owned(), there, here });
        }
        Ok(old)
    }

    pub fn note(&mut self, circumstances: &[String]) {
        let missing: Vec<String> =
            circumstances.iter().filter(|line| !self.circumstances.contains(line)).cloned().collect();
        self.circumstances.extend(missing);
    }

    pub fn save(&self, path: Option<&Path>) -> Result<(), FailoverError> {
        let Some(path) = path else { return Ok(()) };
        let text =
            serde_json::to_vec(self).map_err(|source| FailoverError::Record { path: path.to_owned(), source })?;
        std::fs::write(path, text).map_err(|source| FailoverError::File { path: path.to_owned(), source })
    }

    pub fn of(&self, event: MemberFailure, contender: usize) -> &[FailoverRound] {
        self.rounds.get(&event).and_then(|rounds| rounds.get(contender)).map_or(&[], Vec::as_slice)
    }

    pub fn push(&mut self, event: MemberFailure, contender: usize, round: FailoverRound) {
        let all = self.rounds.entry(event).or_default();
        all.resize(self.contenders.len(), Vec::new());
        all[contender].push(round);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(outage_ms: u64) -> FailoverRound {
        let outage_us = outage_ms * 1000;
        let calls = CallCounts { sent: 100, failed: 1, slowest_ms: outage_ms };
        FailoverRound { outage_us, elections: 1, calls, load: 0.5 }
    }

    #[test]
    fn summary_has_sums_and_the_median() {
        let rounds: Vec<FailoverRound> = (1..=100).rev().map(round).collect();
        let summary = Summary::of(&rounds).expect("there are rounds");
        assert_eq!((summary.median_ms, summary.max_ms, summary.elections), (50.5, 100.0, 100));
        assert_eq!(summary.calls, CallCounts { sent: 10_000, failed: 100, slowest_ms: 100 });
        assert_eq!(Summary::of(&[]), None);
    }

    #[test]
    fn record_is_resumed_only_for_the_same_servers() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("record.json");
        let fresh = |label: &str| FailoverRecord {
            contenders: vec![FailoverTarget { label: label.to_owned(), writer: Writer::Plain }],
            every_ms: 5,
            fault_ms: 3000,
            rounds: BTreeMap::new(),
            circumstances: Vec::new(),
        };
        let mut record = FailoverRecord::open(Some(&path), fresh("one")).expect("nothing is there yet");
        record.push(MemberFailure::CutIn, 0, round(7));
        record.save(Some(&path)).expect("saved");
        let again = FailoverRecord::open(Some(&path), fresh("one")).expect("the same");
        assert_eq!(again.of(MemberFailure::CutIn, 0), [round(7)]);
        record.note(&["here".to_owned()]);
        record.note(&["here".to_owned(), "later".to_owned()]);
        assert_eq!(record.circumstances, ["here", "later"]);
        let other = FailoverRecord::open(Some(&path), fresh("two"));
        assert!(matches!(other, Err(FailoverError::OtherServers { .. })));
    }
}
