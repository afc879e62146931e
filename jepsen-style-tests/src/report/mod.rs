//! The report of a run: violations, injected faults and a timeline, as text and as an HTML page.

mod linearizability;
mod page;
mod timeline;

use std::collections::BTreeMap;
use std::fmt;

pub use linearizability::linearizability_violation;
pub use timeline::{Line, Timeline};

use crate::history::OperationCounts;
use crate::nemesis::FaultClass;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Its file in `checker/`, or its rule.
    pub property: String,
    pub what: String,
    /// SVG.
    pub picture: Option<String>,
}

impl Violation {
    pub fn of(property: &str, what: impl fmt::Display) -> Self {
        Self { property: property.to_owned(), what: what.to_string(), picture: None }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.property, self.what)
    }
}

/// Counts for one class of faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    pub injected: u64,
    /// Not supported by the testbed, or not possible at that moment.
    pub skipped: u64,
}

/// A number for the report, such as how many writes were fenced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Count {
    pub name: String,
    pub count: usize,
}

impl Count {
    pub fn of(name: impl Into<String>, count: usize) -> Self {
        Self { name: name.into(), count }
    }
}

#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    pub workload: String,
    /// In one line.
    pub plan: String,
    pub operation_counts: OperationCounts,
    pub fault_counts: BTreeMap<FaultClass, FaultCounts>,
    /// Of the workload.
    pub counts: Vec<Count>,
    /// Remarks that are not violations.
    pub notes: Vec<String>,
    pub violations: Vec<Violation>,
    pub timeline: Timeline,
}

impl Report {
    pub fn has_passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// Panics if the workload has no count of this name.
    pub fn count(&self, name: &str) -> usize {
        let found = self.counts.iter().find(|one| one.name == name);
        found.unwrap_or_else(|| panic!("{} counts no {name:?}", self.workload)).count
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, workload, operation_counts: tally, fault_counts: hits, violations, .. } = self;
        let injected: Vec<String> = hits
            .iter()
            .filter(|(_, hits)| hits.injected > 0)
            .map(|(class, hits)| format!("{class} {}", hits.injected))
            .collect();
        let result = if violations.is_empty() { "right" } else { "VIOLATED" };
        write!(out, "seed {seed}, {workload}: {result}; {tally}; injected: ")?;
        out.write_str(&if injected.is_empty() { "nothing".to_owned() } else { injected.join(", ") })?;
        for Count { name, count } in &self.counts {
            write!(out, "; {count} {name}")?;
        }
        for note in &self.notes {
            write!(out, "; {note}")?;
        }
        for violation in violations {
            write!(out, "\n  {violation}")?;
        }
        Ok(())
    }
}
