//! The results, and the file that keeps them: one line of JSON for each round, so that several runs can append at once.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use super::CorruptionError;
use super::round::{ClusterShape, Outcome, Round};
use super::scenario::Scenario;

#[derive(Debug, Default)]
pub struct CorruptionRecord {
    path: Option<PathBuf>,
    /// By seed: a repeated round replaces the earlier one.
    rounds: BTreeMap<ClusterShape, BTreeMap<Scenario, BTreeMap<u64, Outcome>>>,
}

impl CorruptionRecord {
    /// Empty if there is no file.
    pub fn open(path: Option<&Path>) -> Result<Self, CorruptionError> {
        let mut record = Self { path: path.map(Path::to_owned), ..Self::default() };
        record.reload()?;
        Ok(record)
    }

    /// Reads what other runs have added.
    pub fn reload(&mut self) -> Result<(), CorruptionError> {
        let Some(path) = self.path.clone().filter(|path| path.exists()) else { return Ok(()) };
        let text = std::fs::read(&path).map_err(|source| CorruptionError::File { path: path.clone(), source })?;
        for round in serde_json::Deserializer::from_slice(&text).into_iter() {
            self.insert(round.map_err(|source| CorruptionError::Record { path: path.clone(), source })?);
        }
        Ok(())
    }

    pub fn push(&mut self, round: Round) -> Result<(), CorruptionError> {
        if let Some(path) = &self.path {
            let line = serde_json::to_string(&round)
                .map_err(|source| CorruptionError::Record { path: path.clone(), source })?;
            let file = std::fs::File::options().create(true).append(true).open(path);
            let appended = file.and_then(|mut file| file.write_all((line + "\n").as_bytes()));
            appended.map_err(|source| CorruptionError::File { path: path.clone(), source })?;
        }
        self.insert(round);
        Ok(())
    }

    fn insert(&mut self, round: Round) {
        self.rounds
            .entry(round.shape)
            .or_default()
            .entry(round.scenario)
            .or_default()
            .insert(round.seed, round.outcome);
    }

    fn outcomes(&self) -> impl Iterator<Item = (Scenario, &Outcome)> {
        let rows = self.rounds.values().flatten();
        rows.flat_map(|(scenario, seeds)| seeds.values().map(move |outcome| (*scenario, outcome)))
    }

    /// Rounds that did not end as their damage demands.
    pub fn failed_rounds(&self) -> usize {
        self.outcomes().filter(|(scenario, outcome)| !outcome.is_right_for(*scenario)).count()
    }

    /// A table for each shape of cluster, with a row for each kind of damage.
    pub fn render(&self) -> String {
        let survivable = || self.outcomes().filter(|(scenario, _)| scenario.is_survivable());
        let mut text = format!(
            "{} rounds. In {} each item survived on a member, and {} of these recovered.\n",
            self.outcomes().count(),
            survivable().count(),
            survivable().filter(|(scenario, outcome)| outcome.is_right_for(*scenario)).count(),
        );
        for (shape, rows) in &self.rounds {
            // Writing to a String cannot fail.
            let _written = write!(
                text,
                "\n| {shape} | rounds | recovered | slowest s | waits | refused | unexplained | wrong | lost |\n\
                 |---|--:|--:|--:|--:|--:|--:|--:|--:|\n"
            );
            text.extend(rows.iter().map(|(scenario, seeds)| render_row(*scenario, seeds)));
        }
        text
    }
}

fn render_row(scenario: Scenario, seeds: &BTreeMap<u64, Outcome>) -> String {
    let count = |wanted: fn(&Outcome) -> bool| seeds.values().filter(|outcome| wanted(outcome)).count();
    let slowest = seeds.values().filter_map(|outcome| match outcome {
        Outcome::Recovered { ms } => Some(*ms),
        _ => None,
    });
    format!(
        "| {} | {} | {} | {} | {} | {} | {} | {} | {} |\n",
        scenario.title(),
        seeds.len(),
        count(|outcome| matches!(outcome, Outcome::Recovered { .. })),
        slowest.max().map_or_else(|| "-".to_owned(), |ms| format!("{:.1}", ms as f64 / 1000.0)),
        count(|outcome| matches!(outcome, Outcome::ClusterWaits { .. })),
        count(|outcome| matches!(outcome, Outcome::MemberOut { .. })),
        count(|outcome| matches!(outcome, Outcome::Unexplained { .. })),
        count(|outcome| matches!(outcome, Outcome::Wrong { .. })),
        count(|outcome| matches!(outcome, Outcome::Lost { .. })),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(scenario: Scenario, seed: u64, outcome: Outcome) -> Round {
        Round { shape: ClusterShape { members: 3, state_mib: 0 }, scenario, seed, damage: Vec::new(), outcome }
    }

    #[test]
    fn rounds_of_concurrent_runs_add_up_and_count_once() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("record.jsonl");
        let [mut one, mut other] = [(); 2].map(|()| CorruptionRecord::open(Some(&path)).unwrap());
        one.push(round(Scenario::Bit, 1, Outcome::Recovered { ms: 2500 })).unwrap();
        other.push(round(Scenario::Bit, 1, Outcome::Recovered { ms: 2500 })).unwrap();
        other.push(round(Scenario::Bit, 2, Outcome::Wrong { detail: "k".to_owned() })).unwrap();
        one.reload().unwrap();
        assert_eq!(one.failed_rounds(), 1);
        assert!(one.render().ends_with("| T4 one bit, one member | 2 | 1 | 2.5 | 0 | 0 | 0 | 1 | 0 |\n"));
    }

    #[test]
    fn waiting_is_right_only_if_an_item_is_lost() {
        let mut record = CorruptionRecord::default();
        let waits = || Outcome::ClusterWaits { reason: String::new() };
        record.push(round(Scenario::LostEntry, 1, waits())).unwrap();
        assert_eq!(record.failed_rounds(), 0);
        record.push(round(Scenario::EntryCopies, 1, waits())).unwrap();
        assert_eq!(record.failed_rounds(), 1);
    }
}
