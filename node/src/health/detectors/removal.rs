//! Detects that this member was removed from the cluster, or that the cluster was bootstrapped again without it.
//!
//! The leader sends a removed member neither entries nor heartbeats, so it may never apply its own removal. Therefore a
//! member without a leader queries the others. A removed member ends all streams and rejects requests, so that clients
//! use another one, and serves only its own status until an operator stops it. One with `--join` restarts instead.
//! A member whose data belongs to an earlier bootstrap halts, instead of serving that data beside the new cluster.

use std::collections::BTreeSet;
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
        self.is_removal_confirmed(&self.query_members().await).await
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

    /// Queries all members, as a removed one gets no heartbeats.
    async fn query_members(&self) -> Vec<peer::HelloResponse> {
        let deadline = Deadline::after(self.member.timing().answer_timeout());
        // Not the members in the log: a member that was removed before its first entry has none.
        let answers = self
            .member
            .peers()
            .others()
            .into_iter()
            .map(|id| self.member.query_member(MemberId(id), self.removal_question(), deadline));
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// Whether the leader confirms the removal: in one of `answers`, or at the URLs that they name. It may have joined
    /// or moved after this member got its last entry.
    async fn is_removal_confirmed(&self, answers: &[peer::HelloResponse]) -> bool {
        let confirms = |answer: &peer::HelloResponse| self.member.peers().confirms_removal(answer);
        if answers.iter().any(confirms) {
            return true;
        }
        let has_answered = |member| answers.iter().any(|answer| answer.member_id == member);
        let leaders = answers.iter().filter_map(|answer| answer.members.iter().find(|it| it.id == answer.leader));
        let urls: BTreeSet<_> = leaders
            .filter(|leader| !has_answered(leader.id))
            .flat_map(|leader| leader.peer_urls.iter().map(|url| (MemberId(leader.id), url)))
            .collect();
        let deadline = Deadline::after(self.member.timing().answer_timeout());
        let queries: Vec<_> = urls
            .into_iter()
            .map(|(id, url)| self.member.query_member_at(id, url, self.removal_question(), deadline))
            .collect();
        join_all(queries).await.iter().flatten().any(confirms)
    }

    /// Without a log position: an outdated one would look like lost data to the receiver.
    fn removal_question(&self) -> peer::HelloRequest {
        let on_disk = Some(peer::Acknowledged { member: self.member.member_id().0, ..Default::default() });
        peer::HelloRequest { on_disk, ..Default::default() }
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
        if health.is_removal_confirmed(&answers).await {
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
