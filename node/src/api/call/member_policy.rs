//! Which calls a member serves, by its role and its state.

use std::time::Duration;

use holdfast_base::rt::{self, InjectedFault};
use holdfast_base::types::Condition;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::{ApiContext, LearnerPolicy, MethodClass, RequiredRole, RpcMethod, requires_leader};
use crate::api::call::shutdown;
use crate::api::holdfast::operations;
use crate::api::{ClientKind, grpc_status};

const CUT_OFF_POLL_INTERVAL: Duration = Duration::from_millis(50);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// An old cluster gets the minimum feature level only without a member that is gone, and without the alarm CORRUPT.
const METHODS_OF_OLD_CLUSTERS: [&str; 4] = ["Authenticate", "MemberList", "MemberRemove", "Alarm"];

impl ApiContext {
    /// Runs `work`, which waits for the leader and changes nothing. Without a leader, a Go client is sent to its next
    /// endpoint instead: this member may be the only one that has none.
    pub async fn unless_leaderless<T>(&self, client: ClientKind, work: impl Future<Output = T>) -> Result<T, Status> {
        let leaderless = async {
            loop {
                // Boxed, because the future of every call contains this one.
                Box::pin(rt::sleep(client.hold_max())).await;
                if !self.health().can_reach_leader() {
                    return grpc_status::as_not_proposed(grpc_status::leaderless());
                }
            }
        };
        tokio::select! {
            biased;
            done = work => Ok(done),
            rejection = leaderless, if client == ClientKind::Go => Err(rejection),
        }
    }

    /// The same before a write, which cannot be taken back once it waits for the leader.
    pub async fn reject_if_leaderless(&self, client: ClientKind) -> Result<(), Status> {
        if client != ClientKind::Go || self.health().can_reach_leader() {
            return Ok(());
        }
        let has_leader = async {
            while !self.health().can_reach_leader() {
                rt::sleep(LEADER_POLL_INTERVAL).await;
            }
        };
        Box::pin(self.unless_leaderless(client, has_leader)).await
    }
}

impl RpcMethod {
    /// Ends a read or write when a game day cuts this member off, as a broken connection would.
    pub(super) async fn wait_until_cut_off(&self) -> Status {
        if !self.context.inner.allows_gameday || self.class == MethodClass::Essential {
            return std::future::pending().await;
        }
        while rt::injected_fault() != Some(InjectedFault::Isolation) {
            Box::pin(rt::sleep(CUT_OFF_POLL_INTERVAL)).await;
        }
        grpc_status::outcome_unknown()
    }

    pub(super) async fn check_stream_policy(&self, metadata: &MetadataMap) -> Result<(), Status> {
        let (client, health) = (ClientKind::of(metadata.as_ref()), self.context.health());
        shutdown::delay_if_detached(health).await;
        match self.check_member_policy(self.learner_policy, client).await {
            // After etcd's error for learners, the Go client repeats other calls, but ends all watches of a stream.
            Err(status) if client == ClientKind::Go && status.code() != tonic::Code::Unavailable => {
                Err(grpc_status::learner())
            }
            Ok(()) if requires_leader(metadata) && health.has(Condition::LeaderLost) => Err(grpc_status::no_leader()),
            checked => checked,
        }
    }

    pub(super) async fn check_member_policy(
        &self,
        learner_policy: LearnerPolicy,
        client: ClientKind,
    ) -> Result<(), Status> {
        let health = self.context.health();
        // Status, Topology and Health.
        let is_monitoring = self.required_role == RequiredRole::Nothing && self.learner_policy == LearnerPolicy::Served;
        let is_for_operators = || is_monitoring || self.service == operations::SERVICE || self.method == "Authenticate";
        let needs_state = !is_monitoring || self.method == "Topology";
        if needs_state {
            health.hold_while_joining(client.hold_max()).await;
        }
        if !is_monitoring {
            // Another member may have passed a read or write on, and can try its next upstream.
            health.hold_while_replaying(self.class != MethodClass::Essential, client.hold_max()).await;
        }
        let is_joining = needs_state && health.has(Condition::Joining) && !health.has(Condition::Removed);
        let is_old_cluster = is_joining && health.awaits_minimum_level();
        let rejection = if health.has(Condition::Removed) && !is_monitoring {
            grpc_status::removed()
        } else if health.has(Condition::Witness) && !is_for_operators() {
            grpc_status::member_is_witness()
        } else if is_joining && !is_old_cluster {
            grpc_status::member_joining()
        } else if is_old_cluster && !METHODS_OF_OLD_CLUSTERS.contains(&self.method) {
            Status::unavailable(
                "holdfast: cluster below feature level 5; it serves once all members are upgraded, see \
                 docs/operate/upgrades.md#clusters-below-feature-level-5",
            )
        } else if !is_monitoring && health.has(Condition::Replaying) {
            grpc_status::replaying()
        } else if rt::injected_fault() == Some(InjectedFault::Isolation) && !is_for_operators() {
            grpc_status::member_cut_off()
        } else if learner_policy == LearnerPolicy::Rejected && health.had_recently(Condition::Learner) {
            return Err(grpc_status::rejected_by_learner());
        } else if learner_policy == LearnerPolicy::Rejected && health.has(Condition::NoLeaderYet) && !is_for_operators()
        {
            // As etcd, which serves nothing before its first leader. A watch would stay silent.
            return self.context.reject_if_leaderless(client).await;
        } else {
            return Ok(());
        };
        Err(grpc_status::as_not_proposed(rejection))
    }
}
