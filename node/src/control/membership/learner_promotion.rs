//! Automatic promotion of learners (`--auto-promote-learners`).
//!
//! Every second the leader checks for learners that were in sync several times in a row. Promotion has the same checks
//! as a manual one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{MemberId, MemberRole};

use crate::control::Membership;
use crate::raft::{MemberChange, MemberEntry};

const TICK: Duration = Duration::from_secs(1);
/// Maximum lag in sync, in entries. Under load this many are in flight.
const LAG_ENTRIES_MAX: u64 = 1000;
const IN_SYNC_CHECKS: u32 = 3;

/// A learner's role is known once it has published.
fn is_to_vote(learner: &&MemberEntry) -> bool {
    learner.has_published() && matches!(learner.member.role, MemberRole::Data | MemberRole::Witness)
}

pub async fn run(membership: Arc<Membership>) {
    let mut in_sync: BTreeMap<MemberId, u32> = BTreeMap::new();
    loop {
        rt::sleep(TICK).await;
        if !membership.member.replica().is_leader() {
            in_sync.clear();
            continue;
        }
        let last = membership.member.status().last_log_index;
        let matched = membership.member.replica().replication();
        let learners: Vec<MemberId> =
            membership.member.members().learners().filter(is_to_vote).map(|learner| learner.id).collect();
        in_sync.retain(|id, _| learners.contains(id));
        for id in learners {
            let is_close = matched
                .get(&id)
                .is_some_and(|matched| *matched > 0 && last.saturating_sub(*matched) <= LAG_ENTRIES_MAX);
            let checks = in_sync.entry(id).or_insert(0);
            *checks = if is_close { *checks + 1 } else { 0 };
            if *checks < IN_SYNC_CHECKS {
                continue;
            }
            *checks = 0;
            match membership.change_members_as_leader(MemberChange::Promote(id)).await {
                Ok(()) => {
                    let peer_name = membership.member.peers().name_of(id);
                    tracing::info!(
                        event = "membership",
                        member_id = %id,
                        peer_name,
                        trigger = "auto-promote",
                        "member promoted to voter"
                    );
                }
                Err(error) => tracing::info!(member_id = %id, %error, "learner promotion failed"),
            }
        }
    }
}
