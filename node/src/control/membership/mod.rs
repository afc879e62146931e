//! Changes the members of the cluster, from any member. `raft/membership/` has the rules of a change.
//!
//! ```text
//!   standby.rs                     replaces a voter that stays down
//!   learner_promotion.rs           promotes learners, with --auto-promote-learners
//!   feature_level.rs               raises the feature level at the end of an upgrade
//!   revision_jump.rs               agrees on the first revision of a restored cluster
//!   status_log.rs, leader_log.rs   log changes of the members and of the leader
//! ```
//!
//! There are two lists of members. Raft uses a change as soon as it is in the log, so quorums and connections follow
//! that list. A new leader may still undo such a change, so clients get the applied list.

mod feature_level;
mod leader_log;
pub mod learner_promotion;
mod revision_jump;
pub mod standby;
pub mod status_log;

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::peer;
use holdfast_proto::peer::change_members_request::Change;

use crate::health::Health;
use crate::member::{Deadline, Member, RequestError, WhenReplaced, with_timeout};
use crate::net;
use crate::raft::{
    Joiner, MemberAttributes, MemberChange, MemberChangeError, MemberList, member_from_wire, member_to_wire,
};
use crate::requests::{Reads, Writes};

/// How long the leader has to confirm a restarted member.
const CONFIRM_TIMEOUT_MS: u64 = 1_000;

/// Retry interval for publishing this member's attributes.
const PUBLISH_RETRY_INTERVAL: Duration = Duration::from_millis(50);

const REMOVED_ADVICE: &str =
    "member removed from cluster; add it as a new member, and start it with an empty data directory";

const FEATURE_LEVEL_ADVICE: &str =
    "feature level of the cluster not supported by this version; run the version of the other members";

/// Rejection of an initial member that lost its disk. Like all such names, it is part of the protocol between members.
pub const STALE_INCARNATION: &str = "ran-before";

/// Rejection of a member that wants to replace itself, but runs elsewhere.
pub const STILL_RUNNING: &str = "still-running";

/// Rejection of a joining member that is not at the peer URL of the member whose place it wants.
pub const NOT_PROVEN: &str = "not-proven";

/// How long to wait until this member has applied a change made by the leader.
const APPLY_WAIT_MS_MAX: u64 = 500;

/// Retry interval for unfinished changes.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(100);

pub struct Membership {
    member: Arc<Member>,
    health: Arc<Health>,
    reads: Arc<Reads>,
    writes: Arc<Writes>,
}

impl Membership {
    pub fn new(member: Arc<Member>, health: Arc<Health>, reads: Arc<Reads>, writes: Arc<Writes>) -> Self {
        Self { member, health, reads, writes }
    }

    /// Returns the applied members.
    pub async fn change_members(&self, change: MemberChange, deadline: Deadline) -> Result<MemberList, RequestError> {
        self.member
            .run_on_leader(
                deadline,
                WhenReplaced::AwaitOutcome,
                || self.change_members_as_leader(change.clone()),
                |leader| {
                    let request = peer::ChangeMembersRequest {
                        envelope: Some(self.member.peers().envelope(leader.0)),
                        change: Some(change_to_wire(&change)),
                    };
                    async move {
                        let mut client = self.member.client_of(leader)?;
                        let answer = match client.change_members(with_timeout(request, deadline)).await {
                            Ok(answer) => answer.into_inner(),
                            Err(status) if net::NotConnected::is_cause_of(&status) => {
                                self.member.note_failure(leader, &status);
                                return Err(RequestError::NoLeader);
                            }
                            Err(_) => return Err(RequestError::Member(MemberChangeError::Unknown)),
                        };
                        match change_error_from_name(&answer.rejection) {
                            None => Ok(()),
                            Some(MemberChangeError::NotLeader { leader }) => Err(RequestError::NotLeader { leader }),
                            Some(rejection) => Err(RequestError::Member(rejection)),
                        }
                    }
                },
            )
            .await?;
        if !self.member.replica().is_leader() {
            // The change is committed, even if this member is late.
            let _late = self.reads.read_barrier(Deadline::after_ms(APPLY_WAIT_MS_MAX)).await;
        }
        self.member.applied_members()
    }

    pub async fn change_members_as_leader(&self, change: MemberChange) -> Result<(), RequestError> {
        let description = change.to_string();
        // Members repeat these until they succeed, and log the reasons themselves.
        let is_repeated = matches!(change, MemberChange::Publish(..) | MemberChange::Join(_));
        match &change {
            MemberChange::Publish(id, member) => self.check_published_level(*id, member)?,
            MemberChange::Join(_) => {}
            _ => tracing::info!(event = "membership", change = description, "membership change started"),
        }
        let promotes = matches!(change, MemberChange::Promote(_));
        // In its own task, so that a canceled call does not interrupt a joint change.
        let (replica, learners_max) = (self.member.replica().clone(), self.member.limits().learners_max);
        let changing = rt::spawn(async move { replica.change_members(change, learners_max).await });
        let result = changing.await.unwrap_or(Err(MemberChangeError::Unknown));
        if let Some(error) = result.as_ref().err().filter(|_| !is_repeated) {
            let doc = "docs/operate/members.md#adding-a-member";
            tracing::info!(change = description, %error, doc, "membership change failed");
        }
        if promotes {
            let metrics = &self.member.metrics().raft;
            let counter =
                if result.is_ok() { &metrics.learner_promote_succeeded } else { &metrics.learner_promote_failed };
            counter.inc();
        }
        match result {
            Ok(()) => Ok(()),
            Err(MemberChangeError::NotLeader { leader }) => Err(RequestError::NotLeader { leader }),
            Err(rejection) => Err(RequestError::Member(rejection)),
        }
    }

    /// Rejects a member that does not support the cluster's feature level. Apply would stop it anyway.
    fn check_published_level(&self, id: MemberId, member: &MemberAttributes) -> Result<(), RequestError> {
        let needed = self.member.feature_level()?;
        if member.feature_level >= needed {
            return Ok(());
        }
        let (peer_name, supported) = (&member.name, member.feature_level.0);
        tracing::warn!(peer_id = %id, peer_name, supported, needed = needed.0, "member without feature level rejected");
        Err(RequestError::Member(MemberChangeError::FeatureLevelUnsupported))
    }

    /// Publishes this member's name, zone, client URLs, feature level and role until they are committed.
    pub async fn publish(&self, attributes: MemberAttributes) {
        loop {
            // An uncommitted change may be rolled back.
            let agreed = self.member.applied_members().unwrap_or_default();
            let known = agreed.get(self.member.member_id()).map(|view| view.member.clone());
            if let Some(known) = known {
                let is_same = (known.name == attributes.name)
                    && (known.client_urls == attributes.client_urls)
                    && (known.zone == attributes.zone)
                    && (known.role == attributes.role)
                    && (known.feature_level == attributes.feature_level);
                // The initial list may have the same attributes, but no history id.
                if is_same && known.history_id != 0 {
                    self.member.peers().acknowledged().set_history_id(agreed.history_id());
                    match self.reads.confirm_membership(Deadline::after_ms(CONFIRM_TIMEOUT_MS)).await {
                        Ok(()) => return,
                        Err(_) if self.health.query_removal().await => {
                            self.health.restart_to_rejoin();
                            return self.member.halt().trigger(REMOVED_ADVICE);
                        }
                        Err(_no_leader_yet) => {
                            rt::sleep(PUBLISH_RETRY_INTERVAL).await;
                            continue;
                        }
                    }
                }
                let change = MemberChange::Publish(self.member.member_id(), attributes.clone());
                let published = self.change_members(change, Deadline::after_ms(5_000)).await;
                if matches!(published, Err(RequestError::Member(MemberChangeError::StaleIncarnation))) {
                    return self.member.halt().trigger(
                        "data directory lost: the cluster knows an earlier one of this member; remove the member \
                         from the cluster and add it again",
                    );
                }
                if matches!(published, Err(RequestError::Member(MemberChangeError::FeatureLevelUnsupported))) {
                    return self.member.halt().trigger(FEATURE_LEVEL_ADVICE);
                }
                if let Err(error) = published {
                    tracing::debug!(%error, "member publish failed, retrying");
                }
            }
            // Jitter: all initial members publish at once, but only one change runs at a time.
            rt::sleep(PUBLISH_RETRY_INTERVAL + Duration::from_millis(rt::random_u64() % 100)).await;
        }
    }
}

/// Completes unfinished changes on the leader, as long as the node runs.
pub async fn run_membership_reconciler(membership: Arc<Membership>) {
    let mut status_watcher = membership.member.replica().watch_status();
    loop {
        let pending = membership.member.replica().reconcile_membership().await;
        if let Some(unsettled) = pending {
            tracing::debug!(change = ?unsettled, "membership change pending");
            rt::sleep(RECONCILE_INTERVAL).await;
        } else if membership.member.replica().changed(&mut status_watcher).await.is_err() {
            return;
        }
    }
}

/// For a member that has not started yet.
pub fn publish_change(id: MemberId, member: &MemberAttributes) -> Change {
    Change::Publish(member_to_wire(id.0, member))
}

/// For a member that has not started yet.
pub fn join_change(joiner: &Joiner) -> Change {
    let Joiner { id, name, peer_urls, role, was_removed } = joiner.clone();
    Change::Join(peer::Joiner { id: id.0, name, peer_urls, role: role.into(), was_removed })
}

fn change_to_wire(change: &MemberChange) -> Change {
    match change {
        MemberChange::AddVoter(id, member) => Change::AddVoter(member_to_wire(id.0, member)),
        MemberChange::AddLearner(id, member) => Change::AddLearner(member_to_wire(id.0, member)),
        MemberChange::Promote(id) => Change::Promote(id.0),
        MemberChange::Remove(id) => Change::Remove(id.0),
        MemberChange::Replace { old, new, peer_urls } => {
            Change::Replace(peer::Replacement { old_id: old.0, new_id: new.0, peer_urls: peer_urls.clone() })
        }
        MemberChange::Join(joiner) => join_change(joiner),
        MemberChange::Decommission(name) => Change::Decommission(name.clone()),
        MemberChange::UpdatePeerUrls(id, peer_urls) => Change::UpdatePeerUrls(member_to_wire(
            id.0,
            &MemberAttributes { peer_urls: peer_urls.clone(), ..MemberAttributes::default() },
        )),
        MemberChange::Publish(id, member) => Change::Publish(member_to_wire(id.0, member)),
    }
}

pub fn change_from_wire(change: Change) -> MemberChange {
    let id_of = |info: &peer::MemberInfo| MemberId(info.id);
    match change {
        Change::AddVoter(info) => MemberChange::AddVoter(id_of(&info), member_from_wire(info)),
        Change::AddLearner(info) => MemberChange::AddLearner(id_of(&info), member_from_wire(info)),
        Change::Promote(id) => MemberChange::Promote(MemberId(id)),
        Change::Remove(id) => MemberChange::Remove(MemberId(id)),
        Change::Replace(peer::Replacement { old_id, new_id, peer_urls }) => {
            MemberChange::Replace { old: MemberId(old_id), new: MemberId(new_id), peer_urls }
        }
        Change::Join(joiner) => MemberChange::Join(Joiner {
            id: MemberId(joiner.id),
            role: joiner.role(),
            name: joiner.name,
            peer_urls: joiner.peer_urls,
            was_removed: joiner.was_removed,
        }),
        Change::Decommission(name) => MemberChange::Decommission(name),
        Change::UpdatePeerUrls(info) => MemberChange::UpdatePeerUrls(id_of(&info), info.peer_urls),
        Change::Publish(info) => MemberChange::Publish(id_of(&info), member_from_wire(info)),
    }
}

/// Name of a rejection between members.
pub fn change_error_name(rejection: &MemberChangeError) -> &'static str {
    match rejection {
        MemberChangeError::NotLeader { .. } => "not-leader",
        MemberChangeError::NotFound => "not-found",
        MemberChangeError::IdExists => "id-exists",
        MemberChangeError::PeerUrlExists => "peer-url-exists",
        MemberChangeError::PlainPeerUrl => "plain-peer-url",
        MemberChangeError::Decommissioned => "decommissioned",
        MemberChangeError::AmbiguousName => "ambiguous-name",
        MemberChangeError::NotLearner => "not-learner",
        MemberChangeError::LearnerNotReady => "learner-not-ready",
        MemberChangeError::TooManyLearners => "too-many-learners",
        MemberChangeError::TooFewStarted => "too-few-started",
        MemberChangeError::UnhealthyCluster => "unhealthy-cluster",
        MemberChangeError::LastDataVoter => "last-data-voter",
        MemberChangeError::InProgress => "in-progress",
        MemberChangeError::StaleIncarnation => STALE_INCARNATION,
        MemberChangeError::FeatureLevelUnsupported => "feature-level-unsupported",
        MemberChangeError::Unknown => "unknown",
        MemberChangeError::Stopped(_) => "stopped",
    }
}

/// `None` for the empty name, which means success.
pub fn change_error_from_name(name: &str) -> Option<MemberChangeError> {
    let rejection = match name {
        "" => return None,
        "not-leader" => MemberChangeError::NotLeader { leader: None },
        "not-found" => MemberChangeError::NotFound,
        "id-exists" => MemberChangeError::IdExists,
        "peer-url-exists" => MemberChangeError::PeerUrlExists,
        "plain-peer-url" => MemberChangeError::PlainPeerUrl,
        "decommissioned" => MemberChangeError::Decommissioned,
        "ambiguous-name" => MemberChangeError::AmbiguousName,
        "not-learner" => MemberChangeError::NotLearner,
        "learner-not-ready" => MemberChangeError::LearnerNotReady,
        "too-many-learners" => MemberChangeError::TooManyLearners,
        "too-few-started" => MemberChangeError::TooFewStarted,
        "unhealthy-cluster" => MemberChangeError::UnhealthyCluster,
        "last-data-voter" => MemberChangeError::LastDataVoter,
        "in-progress" => MemberChangeError::InProgress,
        STALE_INCARNATION => MemberChangeError::StaleIncarnation,
        "feature-level-unsupported" => MemberChangeError::FeatureLevelUnsupported,
        "stopped" => MemberChangeError::Stopped("leader stopping".to_owned()),
        // Rejections added by newer versions.
        _ => MemberChangeError::Unknown,
    };
    Some(rejection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_errors_round_trip_between_members() {
        let all = [
            MemberChangeError::NotLeader { leader: None },
            MemberChangeError::NotFound,
            MemberChangeError::IdExists,
            MemberChangeError::PeerUrlExists,
            MemberChangeError::PlainPeerUrl,
            MemberChangeError::Decommissioned,
            MemberChangeError::AmbiguousName,
            MemberChangeError::NotLearner,
            MemberChangeError::LearnerNotReady,
            MemberChangeError::TooManyLearners,
            MemberChangeError::TooFewStarted,
            MemberChangeError::UnhealthyCluster,
            MemberChangeError::LastDataVoter,
            MemberChangeError::InProgress,
            MemberChangeError::StaleIncarnation,
            MemberChangeError::FeatureLevelUnsupported,
            MemberChangeError::Unknown,
        ];
        for rejection in all {
            assert_eq!(change_error_from_name(change_error_name(&rejection)), Some(rejection));
        }
        assert_eq!(change_error_from_name(""), None);
    }
}
