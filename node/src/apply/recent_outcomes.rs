//! The outcomes of the leader's last writes, kept by its followers.
//!
//! A leader whose apply stops at a damaged row cannot compute the outcomes of writes that are already committed. It
//! fetches them from a follower, so that its clients get their answers.

use std::collections::VecDeque;

use holdfast_proto::log::{Outcome, Part};
use prost::Message as _;

use crate::types::LogId;

/// About a second of writes at the highest rate. The leader fetches them after a tenth of that.
const BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct RecentOutcomes {
    /// Oldest first.
    kept: VecDeque<KeptPart>,
    bytes: usize,
}

#[derive(Debug)]
struct KeptPart {
    part: Part,
    log_id: LogId,
    outcomes: Vec<Outcome>,
    bytes: usize,
}

impl RecentOutcomes {
    pub fn push(&mut self, part: Part, log_id: LogId, outcomes: Vec<Outcome>) {
        let encoded: usize = outcomes.iter().map(Outcome::encoded_len).sum();
        let bytes = size_of::<KeptPart>() + outcomes.capacity() * size_of::<Outcome>() + encoded;
        if bytes > BYTES_MAX {
            return;
        }
        self.kept.push_back(KeptPart { part, log_id, outcomes, bytes });
        self.bytes += bytes;
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.kept.pop_front()
        {
            self.bytes -= oldest.bytes;
        }
    }

    pub fn find(&self, part: &Part) -> Option<(LogId, Vec<Outcome>)> {
        self.kept.iter().rfind(|kept| kept.part == *part).map(|kept| (kept.log_id, kept.outcomes.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_outcomes_are_dropped_at_the_limit() {
        let (mut recent, commands) = (RecentOutcomes::default(), BYTES_MAX / size_of::<Outcome>() / 3);
        let part = |sequence| Part { sequence, ..Part::default() };
        for index in 1..=3 {
            recent.push(part(index), LogId { term: 1, index }, vec![Outcome::default(); commands]);
        }
        recent.push(part(4), LogId { term: 1, index: 4 }, vec![Outcome::default(); 4 * commands]);
        let found = [1, 2, 3, 4].map(|sequence| recent.find(&part(sequence)).map(|(log_id, _)| log_id.index));
        assert_eq!(found, [None, Some(2), Some(3), None]);
    }
}
