//! Decides from the members' hashes of one range who is right, and from all ranges who is damaged. Pure functions.
//!
//! ```text
//!   equal hashes of a majority of the voters      equal
//!   another hash beside such a majority           different: the member's state is damaged
//!   several hashes, none with a majority          disputed: an operator must decide
//!   one hash, but too few voters answered         not compared
//! ```
//!
//! A member whose state is an unconfirmed copy does not count against another hash: it repeats what its source has.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_base::types::{MemberId, Revision};
use holdfast_proto::v1::scrubbed_member::Result as MemberResult;
use holdfast_proto::v1::{ScrubResult, ScrubbedMember, ScrubbedRange};
use holdfast_store::mvcc::ChunkHash;

use crate::raft::is_quorum;

/// Ranges with differences that a result lists.
const DIFFERENCES_MAX: usize = 100;

/// A member's answer to a request for a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChunkAnswer {
    Hash(ChunkHash),
    /// History is compacted at a higher revision than the requested one.
    Compacted(Revision),
    /// The member passed the marker without a hash: it was busy, restarted, or installed a snapshot.
    MarkerMissed,
    /// The member found its own data damaged.
    Damaged(String),
    /// The member cannot be compared now.
    Unavailable(String),
}

/// One result for each member. `voter_sets` are Raft's: a quorum is a majority of each.
pub fn compare(
    answers: &BTreeMap<MemberId, ChunkAnswer>,
    voter_sets: &[BTreeSet<MemberId>],
    unconfirmed: &BTreeSet<MemberId>,
) -> BTreeMap<MemberId, (MemberResult, String)> {
    let mut groups: BTreeMap<[u8; 32], Vec<MemberId>> = BTreeMap::new();
    for (member, answer) in answers {
        if let ChunkAnswer::Hash(hash) = answer {
            groups.entry(hash.sha256).or_default().push(*member);
        }
    }
    if groups.len() > 1 {
        groups.values_mut().for_each(|members| members.retain(|member| !unconfirmed.contains(member)));
    }
    let majority = groups.iter().find(|(_, members)| is_quorum(members, voter_sets)).map(|(hash, _)| *hash);
    let member_result = |answer: &ChunkAnswer| match answer {
        ChunkAnswer::Hash(hash) => match majority {
            Some(majority) if majority == hash.sha256 => (MemberResult::Equal, String::new()),
            Some(_) => (MemberResult::Different, String::new()),
            None if groups.len() > 1 => (MemberResult::Disputed, String::new()),
            None => (MemberResult::NotCompared, "no majority of the voters answered".to_owned()),
        },
        ChunkAnswer::Compacted(at) => (MemberResult::NotCompared, format!("compacted at {at}")),
        ChunkAnswer::MarkerMissed => (MemberResult::NotCompared, "busy with another scrub or a snapshot".to_owned()),
        ChunkAnswer::Damaged(detail) => (MemberResult::Unreadable, detail.clone()),
        ChunkAnswer::Unavailable(reason) => (MemberResult::NotCompared, reason.clone()),
    };
    answers.iter().map(|(member, answer)| (*member, member_result(answer))).collect()
}

pub fn has_difference(members: &[ScrubbedMember]) -> bool {
    members.iter().any(|member| matches!(member.result(), MemberResult::Different | MemberResult::Disputed))
}

/// Members with damaged or different data.
pub fn unequal_members(result: &ScrubResult) -> usize {
    result.members.iter().filter(|member| member.result() > MemberResult::NotCompared).count()
}

/// Adds a range to the result.
pub fn add_range(result: &mut ScrubResult, range: &ScrubbedRange) {
    if !range.is_metadata {
        result.ranges += 1;
        result.rows += range.rows;
        result.bytes += range.bytes;
    }
    for found in &range.members {
        match result.members.iter_mut().find(|member| member.id == found.id) {
            // Keys must be repaired also while no marker can be committed.
            Some(member) if range.is_metadata && found.result() == MemberResult::NotCompared => {
                if member.result() == MemberResult::Equal {
                    member.detail = format!("keys only; leases and users not compared: {}", found.detail);
                }
            }
            // Results are numbered by severity.
            Some(member) if member.result < found.result => *member = found.clone(),
            Some(_) => {}
            None => result.members.push(found.clone()),
        }
    }
    if range.members.iter().any(|member| member.result() > MemberResult::NotCompared)
        && result.differences.len() < DIFFERENCES_MAX
    {
        result.differences.push(range.clone());
    }
}

/// The members that were equal to the majority in all ranges. Only they may repair others: what differs in one range
/// may be damaged in another.
pub fn verified_members(result: &ScrubResult) -> Vec<u64> {
    result.members.iter().filter(|member| member.result() == MemberResult::Equal).map(|member| member.id).collect()
}

/// By commit index, and then by the clocks. On a tie, the worse result counts.
pub fn newest_result(results: Vec<ScrubResult>) -> Option<ScrubResult> {
    results.into_iter().max_by_key(|result| {
        let worst = result.members.iter().map(|member| member.result()).max();
        (result.commit_index, result.finished_unix_s, worst)
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// `a`, `b`: hashes; `!`: damaged; `-`: not reached. Members 1, 2, ...; the first `voters` of them vote.
    fn member_results(answers: &str, voters: u64) -> String {
        let answer = |what: char| match what {
            '!' => ChunkAnswer::Damaged("a bad block".to_owned()),
            '-' => ChunkAnswer::Unavailable("unreachable".to_owned()),
            hash => ChunkAnswer::Hash(ChunkHash { sha256: [hash as u8; 32], end: Bytes::new(), rows: 1, bytes: 1 }),
        };
        let answers = answers.chars().zip(1..).map(|(what, id)| (MemberId(id), answer(what))).collect();
        let sets = [(1..=voters).map(MemberId).collect()];
        let letter = |(member_result, _): &(MemberResult, String)| match member_result {
            MemberResult::Unknown => '?',
            MemberResult::Equal => '=',
            MemberResult::NotCompared => '-',
            MemberResult::Unreadable => '!',
            MemberResult::Different => 'X',
            MemberResult::Disputed => 'D',
        };
        compare(&answers, &sets, &BTreeSet::new()).values().map(letter).collect()
    }

    #[test]
    fn majority_of_all_voters_decides() {
        let cases = [
            // One member, and three.
            ("a", 1, "="),
            ("aaa", 3, "==="),
            ("aab", 3, "==X"),
            ("baa", 3, "X=="),
            ("abc", 3, "DDD"),
            ("aa-", 3, "==-"),
            ("ab-", 3, "DD-"),
            ("a--", 3, "---"),
            ("aa!", 3, "==!"),
            ("ab!", 3, "DD!"),
            ("!!a", 3, "!!-"),
            // Two have no majority against each other.
            ("ab", 2, "DD"),
            ("a!", 2, "-!"),
            ("aaabb", 5, "===XX"),
            ("aabb-", 5, "DDDD-"),
            ("aab--", 5, "DDD--"),
            // Learners are compared, but do not decide.
            ("aabb", 3, "==XX"),
            ("abbb", 3, "X==="),
            ("aaab", 3, "===X"),
            ("a--a", 3, "----"),
        ];
        for (answers, voters, expected) in cases {
            assert_eq!(member_results(answers, voters), expected, "{answers} of {voters} voters");
        }
    }

    #[test]
    fn membership_change_needs_a_majority_of_both_sets() {
        let hash = |hash| ChunkAnswer::Hash(ChunkHash { sha256: [hash; 32], end: Bytes::new(), rows: 1, bytes: 1 });
        let answers = BTreeMap::from([1, 2, 3, 4].map(|id| (MemberId(id), hash(u8::from(id > 2)))));
        let set = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<BTreeSet<_>>();
        let of = |sets: &[BTreeSet<MemberId>]| compare(&answers, sets, &BTreeSet::new())[&MemberId(1)].0;
        assert_eq!(of(&[set(&[1, 2, 3])]), MemberResult::Equal);
        assert_eq!(of(&[set(&[1, 2, 3]), set(&[1, 3, 4])]), MemberResult::Disputed);
        assert_eq!(of(&[]), MemberResult::Disputed, "no voters are no majority");
    }

    #[test]
    fn unconfirmed_copy_and_its_source_are_no_majority() {
        let voters = [BTreeSet::from([1, 2, 3].map(MemberId))];
        let of_third = |hashes: [u8; 3]| {
            let hash = |hash| ChunkAnswer::Hash(ChunkHash { sha256: [hash; 32], end: Bytes::new(), rows: 1, bytes: 1 });
            let answers = (1..).map(MemberId).zip(hashes.map(hash)).collect();
            compare(&answers, &voters, &BTreeSet::from([MemberId(2)]))[&MemberId(3)].0
        };
        assert_eq!(of_third([7, 7, 8]), MemberResult::Disputed);
        assert_eq!([of_third([7, 7, 7]), of_third([7, 8, 7])], [MemberResult::Equal; 2]);
    }

    #[test]
    fn only_members_without_any_difference_may_repair_others() {
        let member =
            |id, member_result| ScrubbedMember { id, result: member_result as i32, ..ScrubbedMember::default() };
        let range = |member_results: [MemberResult; 3]| ScrubbedRange {
            members: (1..).zip(member_results).map(|(id, member_result)| member(id, member_result)).collect(),
            rows: 5,
            ..ScrubbedRange::default()
        };
        let mut result = ScrubResult::default();
        add_range(&mut result, &range([MemberResult::Equal; 3]));
        add_range(&mut result, &range([MemberResult::Different, MemberResult::Equal, MemberResult::Equal]));
        assert_eq!(verified_members(&result), [2, 3]);
        add_range(&mut result, &range([MemberResult::Equal, MemberResult::Different, MemberResult::Equal]));
        add_range(&mut result, &range([MemberResult::Equal; 3]));
        assert_eq!(verified_members(&result), [3]);
        assert_eq!(unequal_members(&result), 2);
        assert!(has_difference(&result.members) && result.differences.len() == 2 && result.rows == 20);
        add_range(&mut result, &range([MemberResult::Disputed; 3]));
        assert_eq!(verified_members(&result), Vec::<u64>::new());
    }

    #[test]
    fn uncompared_metadata_leaves_a_member_verified() {
        let range = |is_metadata, result: MemberResult| {
            let member = ScrubbedMember { id: 1, result: result as i32, ..ScrubbedMember::default() };
            ScrubbedRange { is_metadata, members: vec![member], ..ScrubbedRange::default() }
        };
        let mut result = ScrubResult::default();
        add_range(&mut result, &range(false, MemberResult::Equal));
        add_range(&mut result, &range(true, MemberResult::NotCompared));
        assert_eq!(verified_members(&result), [1]);
        assert!(result.members[0].detail.starts_with("keys only"));
        add_range(&mut result, &range(true, MemberResult::Different));
        assert!(verified_members(&result).is_empty());
    }

    #[test]
    fn results_are_ordered_by_the_log_before_the_clocks() {
        let result =
            |commit_index, finished_unix_s| ScrubResult { commit_index, finished_unix_s, ..Default::default() };
        assert_eq!(newest_result(vec![result(9, 200), result(9, 100), result(7, 5000)]), Some(result(9, 200)));
    }
}
