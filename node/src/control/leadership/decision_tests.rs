//! The decision, as a table of cases, and for all pairs of impaired members.

use std::time::Duration;

use holdfast_base::types::{Condition, Conditions, MemberId};

use super::decision::{Decision, Situation, TransferReason, VoterStatus, decide};
use crate::health::SpaceLevel;
use crate::raft::Timing;

const LAST_INDEX: u64 = 5000;

/// A voter from words such as `short slow`. Without any, it is healthy and has applied all entries.
fn voter(id: u64, words: &str) -> VoterStatus {
    let mut voter = VoterStatus {
        id: MemberId(id),
        name: String::new(),
        conditions: Conditions::default(),
        space: SpaceLevel::Enough,
        disk_wait: Duration::ZERO,
        priority: 0,
        last_index: LAST_INDEX,
        applied_index: LAST_INDEX,
        is_following: true,
        unreachable: Vec::new(),
    };
    let mut conditions = Vec::new();
    for word in words.split_whitespace() {
        match word {
            "short" => voter.space = SpaceLevel::Short,
            "critical" => voter.space = SpaceLevel::Critical,
            "slow" => voter.disk_wait = Duration::from_millis(250),
            "was-stalled" => voter.disk_wait = Duration::from_secs(1),
            "preferred" => voter.priority = 1,
            "close" => (voter.last_index, voter.applied_index) = (LAST_INDEX - 10, LAST_INDEX - 10),
            "far" => (voter.last_index, voter.applied_index) = (LAST_INDEX - 1001, LAST_INDEX - 1001),
            "unapplied" => voter.applied_index = LAST_INDEX - 5,
            "stalled" | "hung" => {
                voter.disk_wait = Duration::from_secs(if word == "hung" { 10 } else { 1 });
                conditions.extend([Condition::DiskStalled, Condition::Lagging, Condition::ApplyStalled]);
            }
            "witness" => conditions.push(Condition::Witness),
            "damaged" => conditions.push(Condition::StateCorrupt),
            "blocked" => conditions.extend([Condition::StateCorrupt, Condition::ApplyBlocked]),
            "lagging" => conditions.push(Condition::Lagging),
            "apply-stalled" => conditions.extend([Condition::Lagging, Condition::ApplyStalled]),
            "read-stalled" => conditions.push(Condition::ReadStalled),
            "read-hung" => conditions.extend([Condition::ReadStalled, Condition::ReadHung]),
            "paused" => conditions.push(Condition::SpacePaused),
            "alarm" => conditions.push(Condition::SpaceAlarm),
            "astray" => voter.is_following = false,
            _ => voter.unreachable.push(MemberId(word.strip_prefix("no-link-").unwrap().parse().unwrap())),
        }
    }
    voter.conditions = conditions.into_iter().collect();
    voter
}

/// The members have the IDs 1, 2 and so on. One that is `down` does not answer.
fn situation<'a>(members: &[&str], leader: u64, timing: &'a Timing) -> Situation<'a> {
    let up = (1..).zip(members).filter(|(_, words)| **words != "down").map(|(id, words)| voter(id, words));
    let (mut leaders, voters): (Vec<_>, _) = up.partition(|voter| voter.id.0 == leader);
    let voter_sets = vec![(1..=members.len() as u64).map(MemberId).collect()];
    Situation { leader: leaders.remove(0), voters, voter_sets, committed_index: LAST_INDEX, timing }
}

#[test]
fn leader_transfers_only_to_a_member_that_would_do_better() {
    use TransferReason::*;
    let to = |id, reason| Decision::Transfer { to: MemberId(id), reason };
    let (stay, stuck) = (Decision::Stay, |reason| Decision::NoSuccessor { reason });
    #[rustfmt::skip]
    let cases: &[(&[&str], Decision)] = &[
        // The first member leads.
        (&["", "", ""],                                         stay),
        (&["slow lagging read-stalled alarm", "", ""],          stay),
        (&["stalled", "", "close"],                             to(2, DiskStall)),
        (&["stalled", "slow", "short close"],                   to(3, DiskStall)),
        (&["stalled", "slow", "critical"],                      to(3, DiskStall)),
        (&["stalled", "slow", "was-stalled"],                   stuck(DiskStall)),
        (&["stalled", "was-stalled", ""],                       stuck(DiskStall)),
        (&["stalled", "stalled", "", "close", "close"],         to(3, DiskStall)),
        (&["hung", "was-stalled", ""],                          to(3, DiskStall)),
        (&["hung", "stalled", ""],                              stuck(DiskStall)),
        (&["stalled", "down", ""],                              to(3, DiskStall)),
        (&["stalled", "far", "paused"],                         stuck(DiskStall)),
        (&["witness", "close", "short"],                        to(3, Witness)),
        (&["witness", "close", "down"],                         stuck(Witness)),
        (&["damaged", "alarm close", "lagging"],                to(2, StateCorrupt)),
        (&["damaged", "short", "slow"],                         to(2, StateCorrupt)),
        (&["damaged", "critical", "slow"],                      to(3, StateCorrupt)),
        (&["damaged", "preferred close", ""],                   to(2, StateCorrupt)),
        (&["damaged", "damaged", "witness"],                    stuck(StateCorrupt)),
        (&["blocked", "unapplied", "down"],                     stuck(StateCorrupt)),
        (&["apply-stalled unapplied", "", "unapplied"],         to(2, ApplyStalled)),
        (&["apply-stalled unapplied", "unapplied", "close"],    stuck(ApplyStalled)),
        (&["apply-stalled slow", "", "slow"],                   stuck(ApplyStalled)),
        (&["apply-stalled slow", "", "close"],                  to(2, ApplyStalled)),
        (&["read-hung", "read-stalled", "was-stalled"],         to(3, ReadStall)),
        (&["", "no-link-1", ""],                                stay),
        (&["", "no-link-1", "no-link-1 astray"],                stay),
        (&["", "no-link-1", "no-link-1 close"],                 to(2, PeerPortUnreachable)),
        (&["", "no-link-1 no-link-3", "no-link-1 close"],       to(3, PeerPortUnreachable)),
        (&["", "no-link-1 no-link-3", "no-link-1 no-link-2"],   stuck(PeerPortUnreachable)),
        (&["", "no-link-1", "no-link-1", "", ""],               stay),
        (&["short", "short", "close"],                          to(3, DiskSpace)),
        (&["short", "short", "critical"],                       stuck(DiskSpace)),
        (&["short", "slow", "down"],                            stuck(DiskSpace)),
        (&["critical", "slow", "down"],                         to(2, DiskSpace)),
        (&["critical", "was-stalled", "down"],                  stuck(DiskSpace)),
        (&["", "preferred close", ""],                          to(2, PreferredZone)),
        (&["short", "preferred short", "short"],                to(2, PreferredZone)),
        (&["", "preferred short", "preferred slow"],            stay),
        (&["", "preferred no-link-3", "preferred far"],         stay),
        (&["", "preferred", "no-link-2", "no-link-2", "no-link-2"], stay),
        (&["no-link-3", "preferred no-link-3", "down"],         to(2, PreferredZone)),
    ];
    for (members, expected) in cases {
        assert_eq!(decide(&situation(members, 1, &Timing::default())), *expected, "{members:?}");
    }
}

#[test]
fn operator_and_shutdown_accept_any_member_that_can_keep_leadership() {
    let timing = Timing::default();
    let successor = |members: &[&str], reason| situation(members, 1, &timing).successor(reason).map(|id| id.0);
    assert_eq!(successor(&["", "slow"], TransferReason::Request), Some(2));
    assert_eq!(successor(&["", "short"], TransferReason::Request), None);
    assert_eq!(successor(&["", "short"], TransferReason::Shutdown), Some(2), "better than an election");
    assert_eq!(successor(&["blocked", "unapplied"], TransferReason::Shutdown), Some(2));
    assert_eq!(successor(&["", "far", "witness", "damaged"], TransferReason::Shutdown), None);
}

#[test]
fn impaired_members_do_not_pass_leadership_in_a_circle() {
    let aspects: [&[&str]; 4] = [
        &["", "short", "critical"],
        &["", "slow", "was-stalled"],
        &["", "preferred"],
        &["", "stalled", "witness", "damaged", "apply-stalled unapplied", "read-hung"],
    ];
    let combine = |kinds: Vec<String>, words: &[&str]| {
        kinds.iter().flat_map(|kind| words.iter().map(move |word| format!("{kind} {word}"))).collect()
    };
    let (kinds, timing) = (aspects.into_iter().fold(vec![String::new()], combine), Timing::default());
    for (first, second) in kinds.iter().flat_map(|first| kinds.iter().map(move |second| (first, second))) {
        let members = [first, second, "down"];
        let transfers = |leader| matches!(decide(&situation(&members, leader, &timing)), Decision::Transfer { .. });
        assert!(!(transfers(1) && transfers(2)), "{first} and {second}");
    }
}
