//! Counts the rare code paths that a property test reaches.

use std::collections::BTreeMap;

/// Paths that the property tests must reach.
const PATHS: [&str; 10] = [
    "events",
    "fragments",
    "canceled by compaction",
    "resumed",
    "slow watchers",
    "progress notices",
    "progress answers",
    "previous",
    "previous compacted",
    "readings",
];

#[derive(Debug, Default)]
pub struct ReachedPaths(BTreeMap<&'static str, usize>);

impl ReachedPaths {
    pub fn add(&mut self, path: &'static str, times: usize) {
        assert!(PATHS.contains(&path), "{path}");
        *self.0.entry(path).or_default() += times;
    }

    pub fn merge(&mut self, other: ReachedPaths) {
        other.0.into_iter().for_each(|(path, times)| self.add(path, times));
    }

    pub fn assert_all_taken(&self) {
        let is_common = |path: &&str| self.0.get(path).is_some_and(|times| *times > 100);
        assert!(PATHS.iter().all(is_common), "some path is hardly taken: {self:?}");
    }
}
