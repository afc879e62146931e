//! Replaces a voter that stays down by a standby: a learner with `--role standby`.
//!
//! Only a leader with a quorum does this, so a partition cannot make two clusters. A new leader counts from zero.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{Conditions, MemberId};

use crate::control::Membership;
use crate::health::Report;
use crate::raft::{MemberEntry, choose_standby};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DOC: &str = "docs/operate/zones.md#standbys";

pub async fn run(membership: Arc<Membership>) {
    // Counted in polls, so that a pause of this member does not count.
    let mut down_for: BTreeMap<MemberId, Duration> = BTreeMap::new();
    loop {
        rt::sleep(POLL_INTERVAL).await;
        if !membership.member.replica().is_live_leader() {
            down_for.clear();
            continue;
        }
        let (members, up) = (membership.member.members(), membership.member.replica().started());
        // A member that replaces itself needs no standby.
        let is_down = |voter: &&MemberEntry| {
            !up.contains(&voter.id) && !members.members.iter().any(|new| new.replaces(voter) && up.contains(&new.id))
        };
        let longer = |voter: &MemberEntry| down_for.get(&voter.id).copied().unwrap_or_default() + POLL_INTERVAL;
        down_for = members.voters().filter(is_down).map(|voter| (voter.id, longer(voter))).collect();
        let is_overdue = |id: &MemberId| down_for[id] >= membership.member.placement().standby_delay;
        let overdue: Vec<MemberId> = down_for.keys().copied().filter(is_overdue).collect();
        let with_standby = |lost| Some((lost, choose_standby(&members, lost, |id| is_ready(&membership, id))?));
        if let Some((lost, standby)) = overdue.into_iter().find_map(with_standby) {
            replace(&membership, lost, standby, down_for[&lost]).await;
        }
    }
}

/// A standby that is damaged, or short of space, has the log all the same.
fn is_ready(membership: &Membership, standby: MemberId) -> bool {
    let is_healthy = |report: Report| Conditions::from_state_name(&report.status.state).can_lead();
    membership.member.replica().is_ready(standby) && membership.health.view().report(standby).is_some_and(is_healthy)
}

async fn replace(membership: &Membership, lost: MemberId, standby: &MemberEntry, down_for: Duration) {
    let (peer_name, replaced) = (&standby.member.name, membership.member.peers().name_of(lost));
    match membership.member.replica().promote_standby(standby.id, lost).await {
        Ok(()) => {
            let down_s = down_for.as_secs();
            tracing::warn!(event = "membership", peer_name, replaced, down_s, doc = DOC, "standby replaced voter");
        }
        Err(error) => tracing::debug!(peer_name, replaced, %error, "standby promotion failed, retrying"),
    }
}
