//! Warns if the loss of one zone would break the quorum.

use holdfast_base::types::MemberRole;

use crate::raft::{CriticalZone, MemberList};

pub fn zone_warnings(members: &MemberList) -> Vec<String> {
    let voters = members.voters().count();
    if voters < 2 {
        // Obvious for a single member.
        return Vec::new();
    }
    let mut warnings: Vec<String> = match voters {
        // However they are spread, both are needed.
        2 => vec![format!("zone loss breaks quorum: there are only 2 voters; {}", third_voter_advice(members))],
        _ => members.quorum_critical_zones().into_iter().map(spread_advice).collect(),
    };
    // Initial members have a name before they publish zone and client URLs.
    let without = members.voters().filter(|voter| voter.member.zone.is_empty() && !voter.member.client_urls.is_empty());
    let names: Vec<&str> = without.map(|voter| voter.member.name.as_str()).collect();
    if !names.is_empty() {
        warnings.push(format!(
            "voters without zone: {} of {voters} ({}); start them with --zone",
            names.len(),
            names.join(", ")
        ));
    }
    warnings
}

fn third_voter_advice(members: &MemberList) -> String {
    let Some(learner) = members.learners().find(|learner| learner.member.role == MemberRole::Data) else {
        return "add a voter in another zone".to_owned();
    };
    let name = if learner.member.name.is_empty() { &learner.id.to_string() } else { &learner.member.name };
    let promote = format!("when the learner has caught up, run `holdfastctl member promote {name}`");
    let zones = || members.voters().chain([learner]).map(|it| &it.member.zone).filter(|zone| !zone.is_empty());
    // The promotion comes first, because a second learner is rejected by default.
    match zones().map(|zone| (zones().filter(|other| *other == zone).count(), zone)).max() {
        Some((2, zone)) => format!("{promote}; then replace a voter in {zone} with one in a third zone"),
        Some((3, zone)) => format!("{promote}; then replace two voters in {zone}, so that each has its own zone"),
        _ => promote,
    }
}

fn spread_advice(CriticalZone { name, voters, all_voters }: CriticalZone) -> String {
    let advice = "spread them so that no zone has half or more";
    format!("zone loss breaks quorum: {name} has {voters} of {all_voters} voters; {advice}")
}
