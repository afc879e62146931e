//! Checks in all states of a small cluster that the rule for corrupt log entries that no member has, in
//! `node/src/repair/entries/copies.rs`, loses no committed entry. Neither do the commits of followers, in
//! `node/src/raft/transport/early_commit.rs`. `make model` checks more states.

mod model;

use std::collections::{BTreeMap, BTreeSet};

use holdfast_base::types::LogId;
use holdfast_node::repair::{EntryCopy, is_uncommitted};
use stateright::{Checker, HasDiscoveries, Model};

use model::{Action, COMPLETE_LEADERS, CURRENT_READS, Limits, LogRepair, Mistake};

const SMALL: Limits = Limits { members: 3, entries: 2, terms: 3, corruptions: 1, drops: 1, has_notices: false };
const NOTICES: Limits = Limits { corruptions: 0, drops: 0, has_notices: true, ..SMALL };

fn check_all(limits: Limits) {
    let checked = LogRepair { limits, mistake: None, beginning: &[] }.checker().threads(2).spawn_bfs().join();
    println!("{limits:?}: {} states", checked.unique_state_count());
    checked.assert_properties();
}

fn expect_found(mistake: Mistake, limits: Limits, beginning: &'static [Action]) {
    let model = LogRepair { limits, mistake: Some(mistake), beginning };
    let checked = model.checker().threads(2).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let property = if mistake == Mistake::ReadIgnoresNotices { CURRENT_READS } else { COMPLETE_LEADERS };
    let path = checked.discovery(property).unwrap_or_else(|| panic!("with {mistake:?}, {property}"));
    println!("{mistake:?}: {} states, {:?}", checked.unique_state_count(), path.into_actions());
}

/// Corrupts each subset of the copies of four committed entries, as in CTRL (FAST'18), and returns in how many patterns
/// the members recover and wait. No pattern may drop an entry, whichever members answer.
fn count_patterns(members: u64) -> (u32, u32) {
    let voters = [(0..members).collect::<BTreeSet<_>>()];
    let entry = LogId { term: 1, index: 1 };
    let is_restored = |corrupt: u32| {
        let copy = |member: u64| EntryCopy::classify(entry, None, Some(entry), corrupt >> member & 1 == 1);
        for answered in 0..1_u32 << members {
            let answers = (0..members).filter(|member| answered >> member & 1 == 1);
            let copies: BTreeMap<_, _> = answers.map(|member| (member, copy(member))).collect();
            assert!(!is_uncommitted(&voters, &copies), "{copies:?}");
        }
        (0..members).any(|member| copy(member) == EntryCopy::Whole)
    };
    // Each entry is decided alone.
    let restored: Vec<bool> = (0..1 << members).map(is_restored).collect();
    let recovers = |pattern: &usize| (0..4).all(|entry| restored[(pattern >> (entry * members)) % restored.len()]);
    let (recovered, waiting): (Vec<_>, Vec<_>) = (0..1_usize << (4 * members)).partition(recovers);
    (recovered.len() as u32, waiting.len() as u32)
}

#[test]
fn all_patterns_of_corrupt_copies_recover_or_wait() {
    assert_eq!(count_patterns(3), (2_401, 1_695));
    assert_eq!(count_patterns(5), (923_521, 125_055));
}

#[test]
fn no_committed_entry_is_lost() {
    check_all(SMALL);
}

/// Half of the members can lack an entry, without being a majority.
#[test]
fn no_committed_entry_is_lost_with_two_members() {
    check_all(Limits { members: 2, terms: 4, ..SMALL });
}

#[test]
fn mistakes_in_the_rule_are_found() {
    expect_found(Mistake::CountedOneShort, SMALL, &[]);
    expect_found(Mistake::CorruptCountsAsAbsent, SMALL, &[]);
    expect_found(Mistake::PurgedCountsAsAbsent, SMALL, &[]);
    expect_found(Mistake::DropsInLaterTerm, Limits { entries: 1, terms: 4, ..SMALL }, &[]);
}

#[test]
fn early_commits_lose_no_entry_and_reads_see_them() {
    check_all(NOTICES);
}

#[test]
fn mistakes_in_early_commits_are_found() {
    expect_found(Mistake::ReadIgnoresNotices, NOTICES, &[]);
    expect_found(Mistake::NoticeBeforeSync, NOTICES, &[]);
    expect_found(Mistake::CountsEarlierTerm, Limits { entries: 1, terms: 4, ..NOTICES }, &[]);
}

/// With three members, all others have answered before an entry is dropped, so no earlier leader is left.
#[test]
fn answer_without_a_vote_is_found_with_five_members() {
    let beginning = &[
        Action::Propose(0),
        Action::Append { from: 0, to: 1, entries: 1 },
        Action::Corrupt { member: 1, index: 0 },
        Action::Inquire(1),
        Action::Answer { from: 3, to: 1 },
        Action::Answer { from: 4, to: 1 },
    ];
    expect_found(Mistake::AnswersWithoutVote, Limits { members: 5, entries: 1, ..SMALL }, beginning);
}

#[test]
#[ignore = "takes minutes and gigabytes: make model"]
fn no_committed_entry_is_lost_in_larger_clusters() {
    check_all(Limits { members: 4, entries: 1, ..SMALL });
    check_all(Limits { entries: 4, ..SMALL });
    check_all(Limits { entries: 2, terms: 4, ..SMALL });
    check_all(Limits { corruptions: 2, drops: 2, ..SMALL });
}

#[test]
#[ignore = "takes minutes and gigabytes: make model"]
fn early_commits_lose_no_entry_with_corruption() {
    check_all(Limits { has_notices: true, ..SMALL });
}
