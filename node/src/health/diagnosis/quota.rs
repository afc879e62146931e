//! Warns before the quota stops writes. Only the leader's quota counts, but any member with data may lead next.

use holdfast_base::types::ByteSize;

use crate::health::{Problem, Remedy, TopologyMember, is_nearly_full};

pub fn quota_warnings(members: &[TopologyMember]) -> Vec<Problem> {
    let (mut problems, mut nearly_full) = (Vec::new(), Vec::new());
    for member in members.iter().filter(|member| !member.entry.is_witness()) {
        let Some(space) = member.space.as_ref().filter(|space| space.quota_bytes > 0) else { continue };
        let percent = u128::from(space.state_bytes) * 100 / u128::from(space.quota_bytes);
        let usage = format!("{} uses {percent} % of {}", member.entry.member.name, ByteSize(space.quota_bytes));
        if space.state_bytes > space.quota_bytes && !member.is_leader {
            let text = format!("quota too small: {usage}; writes stop when it leads: raise its --quota-backend-bytes");
            problems.push(Problem::new(text, Remedy::SPACE_ALARM));
        } else if is_nearly_full(space) {
            nearly_full.push(usage);
        }
    }
    if !nearly_full.is_empty() {
        let text = format!("quota nearly full: {}; compact, or raise --quota-backend-bytes", nearly_full.join(", "));
        problems.push(Problem::new(text, Remedy::SPACE_ALARM));
    }
    problems
}
