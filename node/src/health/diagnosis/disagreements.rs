//! Problems between members that show only after the next restart or election: certificates that a peer no longer
//! accepts, and settings that differ.

use std::collections::BTreeMap;

use holdfast_proto::peer::HelloResponse;

use crate::health::{Problem, Remedy};
use crate::raft::{MemberEntry, MemberList};

/// The members that have answered.
fn running<'a>(
    members: &'a MemberList,
    answers: &'a [Option<HelloResponse>],
) -> impl Iterator<Item = (&'a MemberEntry, &'a HelloResponse)> {
    members.members.iter().zip(answers).filter_map(|(entry, answer)| Some((entry, answer.as_ref()?)))
}

/// The running members to which the author of `answer` cannot connect again.
pub fn cannot_reconnect_to(answer: &HelloResponse, answers: &[Option<HelloResponse>]) -> Vec<u64> {
    let targets = answer.reconnect_failures.iter().map(|failure| failure.member_id);
    targets.filter(|id| answers.iter().flatten().any(|other| other.member_id == *id)).collect()
}

/// One for each member whose TLS files are invalid, or whose new connections fail.
pub fn reconnect_problems(members: &MemberList, answers: &[Option<HelloResponse>]) -> Vec<Problem> {
    let problem = |(entry, answer): (&MemberEntry, &HelloResponse)| {
        let name = &entry.member.name;
        if let Some(own) = answer.reconnect_failures.iter().find(|failure| failure.member_id == entry.id.0) {
            let text = format!("TLS files invalid: {name} could not start again: {}", own.error);
            return Some(Problem { member: Some(entry.id), ..Problem::new(text, Remedy::CERTIFICATE) });
        }
        let failures = answer.reconnect_failures.iter().filter_map(|failure| {
            let (target, _) = running(members, answers).find(|(target, _)| target.id.0 == failure.member_id)?;
            Some(format!("to {} ({})", target.member.name, failure.error))
        });
        let failures = Some(failures.collect::<Vec<_>>().join(", ")).filter(|failures| !failures.is_empty())?;
        let text = format!("new peer connections fail: from {name} {failures}; restart no member until they pass");
        Some(Problem { member: Some(entry.id), ..Problem::new(text, Remedy::PEER_TLS) })
    };
    running(members, answers).filter_map(problem).collect()
}

/// One for each flag with several values. An earlier version reports none.
pub fn setting_problems(members: &MemberList, answers: &[Option<HelloResponse>]) -> Vec<Problem> {
    let mut flags: BTreeMap<&str, BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
    for (entry, answer) in running(members, answers).filter(|(entry, _)| !entry.is_witness()) {
        for setting in &answer.settings {
            flags.entry(&setting.flag).or_default().entry(&setting.value).or_default().push(&entry.member.name);
        }
    }
    let differing = flags.into_iter().filter(|(_, values)| values.len() > 1);
    let problems = differing.map(|(flag, values)| {
        let values = values.into_iter().map(|(value, mut names)| {
            names.sort_unstable();
            format!("{value} on {}", names.join(", "))
        });
        let text = format!("settings differ: --{flag} is {}", values.collect::<Vec<_>>().join("; "));
        Problem::new(text, Remedy::SETTINGS_DIFFER)
    });
    problems.collect()
}
