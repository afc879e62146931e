//! The outcomes of the leader's last writes, kept by its followers.
//!
//! A leader whose apply stops at a damaged row cannot compute the outcomes of writes that are already committed. It
//! fetches them from a follower, so that its clients get their answers.

use std::collections::VecDeque;

use bytes::Bytes;
use holdfast_base::types::LogId;
use holdfast_proto::log::{Outcome, Part};
use prost::Message as _;

/// Decoded size of about a second of writes at the highest rate. The leader fetches them after a tenth of that.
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
    /// Each outcome after its length. That of a put has a tenth of its decoded size.
    encoded: Bytes,
    bytes: usize,
}

impl RecentOutcomes {
    pub fn push(&mut self, part: Part, log_id: LogId, outcomes: &[Outcome]) {
        let lengths = outcomes.iter().map(Outcome::encoded_len);
        let encoded_bytes: usize = lengths.map(|length| prost::length_delimiter_len(length) + length).sum();
        let bytes = size_of::<KeptPart>() + size_of_val(outcomes) + encoded_bytes;
        if bytes > BYTES_MAX {
            return;
        }
        let mut encoded = Vec::with_capacity(encoded_bytes);
        for outcome in outcomes {
            outcome.encode_length_delimited(&mut encoded).expect("a buffer that grows");
        }
        self.kept.push_back(KeptPart { part, log_id, encoded: encoded.into(), bytes });
        self.bytes += bytes;
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.kept.pop_front()
        {
            self.bytes -= oldest.bytes;
        }
    }

    pub fn find(&self, part: &Part) -> Option<(LogId, Vec<Outcome>)> {
        let kept = self.kept.iter().rfind(|kept| kept.part == *part)?;
        let (mut encoded, mut outcomes) = (kept.encoded.clone(), Vec::new());
        while !encoded.is_empty() {
            outcomes.push(Outcome::decode_length_delimited(&mut encoded).ok()?);
        }
        Some((kept.log_id, outcomes))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::DeleteRangeResponse;
    use holdfast_proto::log::outcome::Result::DeleteRange;

    use super::*;

    #[test]
    fn outcomes_are_found_unchanged() {
        let deleted = |deleted| DeleteRange(DeleteRangeResponse { deleted, ..Default::default() });
        let outcomes =
            [Some(7), None, Some(0)].map(|count| Outcome { result: count.map(deleted), ..Outcome::default() });
        let (mut recent, log_id) = (RecentOutcomes::default(), LogId { term: 1, index: 2 });
        recent.push(Part::default(), log_id, &outcomes);
        assert_eq!(recent.find(&Part::default()), Some((log_id, outcomes.to_vec())));
    }

    #[test]
    fn oldest_outcomes_are_dropped_at_the_limit() {
        let (mut recent, commands) = (RecentOutcomes::default(), BYTES_MAX / size_of::<Outcome>() / 3);
        let part = |sequence| Part { sequence, ..Part::default() };
        for index in 1..=3 {
            recent.push(part(index), LogId { term: 1, index }, &vec![Outcome::default(); commands]);
        }
        recent.push(part(4), LogId { term: 1, index: 4 }, &vec![Outcome::default(); 4 * commands]);
        let found = [1, 2, 3, 4].map(|sequence| recent.find(&part(sequence)).map(|(log_id, _)| log_id.index));
        assert_eq!(found, [None, Some(2), Some(3), None]);
    }
}
