//! Detects that this member was removed from the cluster, or that the cluster was bootstrapped again without it.
//!
//! The leader sends a removed member neither entries nor heartbeats, so it may never apply its own removal. Therefore a
//! member without a leader queries the others. A removed member ends all streams and rejects requests, so that clients
//! use another one, and serves only its own status until an operator stops it. One with `--join` restarts instead.
//! A member whose data belongs to an earlier bootstrap halts, instead of serving that data beside the new cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::{Condition, MemberId};
use holdfast_proto::peer;

use crate::health::Health;
use crate::member::Deadline;

/// Interval between queries while there is no leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The leader confirms a removal only after it has applied it.
const APPLY_WAIT: Duration = Duration::from_millis(100);
/// Calls that wait get a rejection first, which their clients repeat elsewhere. Short, because a client behind a load
/// balancer moves on only when the restart closes its connection.
const RESTART_DELAY: Duration = Duration::from_millis(250);

impl Health {
    /// Whether a leader with a quorum confirms the removal of this member.
    pub async fn query_removal(&self) -> bool {
        self.is_removal_confirmed(&self.query_members().await)
    }

    /// The leader has rejected a request as that of a removed member. Clients wait until that is confirmed, so the
    /// query starts without waiting for the loss of the leader.
    pub fn suspect_removal(&self) {
        self.removal_suspected.send_if_modified(|()| true);
    }

    /// For a removed member. With `--join`, its next start waits until it is added again.
    pub fn restart_to_rejoin(&self) {
        if self.member.may_rejoin() {
            self.member.halt().restart("member removed", "docs/operate/members.md#removing-a-member");
        }
    }

    fn is_removal_confirmed(&self, answers: &[peer::HelloResponse]) -> bool {
        answers.iter().any(|answer| self.member.peers().confirms_removal(answer))
    }

    /// Queries all members, as a removed one gets no heartbeats.
    async fn query_members(&self) -> Vec<peer::HelloResponse> {
        // Without a log position: an outdated one would look like lost data to the receiver.
        let on_disk = Some(peer::Acknowledged { member: self.member.member_id().0, ..Default::default() });
        let question = peer::HelloRequest { on_disk, ..Default::default() };
        let deadline = Deadline::after(self.member.timing().answer_timeout());
        // Not the members in the log: a member that was removed before its first entry has none.
        let answers = self
            .member
            .peers()
            .others()
            .into_iter()
            .map(|id| self.member.query_member(MemberId(id), question, deadline));
        join_all(answers).await.into_iter().flatten().collect()
    }
}

/// Returns when this member was removed.
pub async fn run(health: Arc<Health>) {
    let mut suspicions = health.removal_suspected.subscribe();
    loop {
        rt::sleep(CHECK_INTERVAL).await;
        tokio::select! {
            biased;
            () = health.wait_for(Condition::NoLeader) => {}
            _ = suspicions.changed() => rt::sleep(APPLY_WAIT).await,
        }
        let answers = health.query_members().await;
        if health.is_removal_confirmed(&answers) {
            break;
        }
        if let Err(other) = health.member.peers().check_bootstrapped_once(&health.member.members(), &answers) {
            health.member.peers().acknowledged().halt_on_mismatch(other);
        }
    }
    tracing::error!(
        event = "membership",
        doc = "docs/operate/members.md#removing-a-member",
        "member removed from cluster"
    );
    // Final, because a machine that is added again gets a new member ID.
    health.is_removed.store(true, Ordering::Relaxed);
    rt::sleep(RESTART_DELAY).await;
    health.restart_to_rejoin();
}
