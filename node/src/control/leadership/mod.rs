//! Transfers this member's leadership. Nothing else in the server does.
//!
//! ```text
//!   every 100 ms   decide on the cluster view (decision.rs)
//!                    stay -----------------------------------------------------> nothing
//!                    else, once the reason has lasted and its backoff is over -> query the voters, decide again, act
//!   MoveLeader,    query the voters, choose the successor, act, wait for the new leader
//!   shutdown
//! ```
//!
//! An automatic transfer does not wait for its outcome: it is repeated for as long as its reason lasts.
//! `raft/election/failed_transfer.rs` ends one that did not happen.

mod decision;
#[cfg(test)]
mod decision_tests;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_base::rt;
use holdfast_base::types::{Condition, Conditions, MemberId};
use holdfast_proto::peer::{HelloRequest, HelloResponse};

pub use self::decision::TransferReason;
use self::decision::{Decision, Situation, VoterStatus, decide};
use crate::health::{Health, SpaceLevel, SpaceStatus};
use crate::member::{Deadline, Member, RequestError};
use crate::raft::{Leadership, MemberChangeError};

const TICK: Duration = Duration::from_millis(100);
/// Between attempts for the same reason.
const RETRY: rt::Backoff = rt::Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// How long a voter must be better before it gets leadership from a leader that serves well. It grows with each
/// such transfer, because a member that fails again and again would cost two elections each time.
const PROBATION: rt::Backoff = rt::Backoff::new(Duration::from_secs(5), Duration::from_secs(640));
/// The longest probation while the leader's disk is nearly full.
const CRITICAL_PROBATION_MAX: Duration = Duration::from_secs(30);
/// After this time without such a transfer, the probation is short again.
const CALM_TIME: Duration = Duration::from_secs(1800);
/// The first reports to a new leader may show an outage that is over.
const UNREACHABLE_TIME_MIN: Duration = Duration::from_secs(3);
const DOC: &str = "docs/operate/members.md#moving-the-leader";

pub struct LeadershipController {
    member: Arc<Member>,
    health: Arc<Health>,
}

/// A reason for a transfer, for as long as it lasts.
struct Episode {
    reason: TransferReason,
    has_successor: bool,
    /// Since when both are as they are.
    since: rt::Instant,
    retry: rt::Backoff,
    is_skip_logged: bool,
}

/// Delays the transfers that only improve on a leader that serves well: to a better zone, or to more space.
struct Probation {
    backoff: rt::Backoff,
    /// The last such transfer, and the time that the next one needs.
    last: Option<(rt::Instant, Duration)>,
}

impl Probation {
    fn time_needed(&mut self, reason: TransferReason) -> Duration {
        if self.last.take_if(|(at, _)| rt::elapsed_since(*at) > CALM_TIME).is_some() {
            self.backoff.reset();
        }
        let first =
            if reason == TransferReason::PreferredZone { PROBATION.clone().next_delay() } else { Duration::ZERO };
        first + self.last.map_or(Duration::ZERO, |(_, more)| more)
    }

    fn record_transfer(&mut self) {
        self.last = Some((rt::now(), self.backoff.next_delay()));
    }
}

impl LeadershipController {
    pub fn new(member: Arc<Member>, health: Arc<Health>) -> Self {
        Self { member, health }
    }

    /// Runs as long as the node.
    pub async fn run(self: Arc<Self>) {
        let (mut episode, mut probation) = (None, Probation { backoff: PROBATION, last: None });
        rt::every(TICK, async move || self.step(&mut episode, &mut probation).await).await;
    }

    async fn step(&self, episode: &mut Option<Episode>, probation: &mut Probation) {
        let is_in_charge = self.member.replica().is_live_leader() && !self.member.halt().is_stopping();
        let (reason, has_successor) = match is_in_charge.then(|| decide(&self.situation_from_view())) {
            Some(Decision::Transfer { reason, .. }) => (reason, true),
            Some(Decision::NoSuccessor { reason }) => (reason, false),
            // The backoff outlasts a transfer that fails, after which this member may be elected again.
            None | Some(Decision::Stay) => {
                episode.take_if(|episode| episode.retry.is_due());
                return;
            }
        };
        episode.take_if(|episode| episode.reason != reason);
        let first = || Episode { reason, has_successor, since: rt::now(), retry: RETRY, is_skip_logged: false };
        let episode = episode.get_or_insert_with(first);
        if episode.has_successor != has_successor {
            *episode = Episode { is_skip_logged: episode.is_skip_logged, ..first() };
        }
        let is_optional = matches!(reason, TransferReason::PreferredZone | TransferReason::DiskSpace);
        let time_needed = match reason {
            TransferReason::DiskSpace if self.health.space().level == SpaceLevel::Critical => {
                probation.time_needed(reason).min(CRITICAL_PROBATION_MAX)
            }
            _ if is_optional => probation.time_needed(reason),
            TransferReason::PeerPortUnreachable => UNREACHABLE_TIME_MIN,
            _ => Duration::ZERO,
        };
        if rt::elapsed_since(episode.since) < time_needed || !episode.retry.is_due() {
            return;
        }
        let suffices = |situation: &Situation<'_>| matches!(decide(situation), Decision::Transfer { .. });
        let situation = self.query_voters(&self.member.other_voters(), suffices).await;
        match decide(&situation) {
            Decision::Transfer { to, reason: confirmed } if confirmed == reason => {
                // A member that is deposed or stopping has no leadership left to transfer.
                if self.start_transfer(to, reason).await.is_ok() && is_optional {
                    probation.record_transfer();
                    episode.since = rt::now();
                }
            }
            // Without a backoff, because writes wait until a data member has caught up and leads.
            Decision::NoSuccessor { reason: TransferReason::Witness } => return,
            Decision::NoSuccessor { .. } if !episode.is_skip_logged && !self.member.other_voters().is_empty() => {
                episode.is_skip_logged = true;
                log_skipped_transfer(&situation, reason);
            }
            Decision::Stay | Decision::Transfer { .. } | Decision::NoSuccessor { .. } => {}
        }
        episode.retry.postpone();
    }

    /// Transfers leadership and returns the next leader, which is another member if the target lost the election.
    pub async fn move_leader(&self, to: MemberId, deadline: Deadline) -> Result<MemberId, RequestError> {
        if !self.member.replica().is_leader() {
            return Err(RequestError::NotLeader { leader: self.member.replica().leader() });
        }
        if to == self.member.member_id() {
            return Ok(to);
        }
        let target: Vec<_> = self.member.other_voters().into_iter().filter(|voter| *voter == to).collect();
        let situation = self.query_voters(&target, |_| false).await;
        if situation.successor(TransferReason::Request).is_none() {
            tracing::warn!(
                target_id = %to,
                peer_name = self.member.peers().name_of(to),
                candidates = describe(&situation.voters),
                last_index = situation.leader.last_index,
                applied_index = situation.leader.applied_index,
                doc = DOC,
                "leadership transfer rejected"
            );
            return Err(RequestError::Member(MemberChangeError::NotFound));
        }
        self.transfer(to, TransferReason::Request, deadline).await
    }

    /// Transfers leadership before this member stops.
    pub async fn transfer_before_stop(&self, deadline: Deadline) -> Result<(), RequestError> {
        let (replica, reason) = (self.member.replica(), TransferReason::Shutdown);
        let (mut others, started) = (self.member.other_voters(), replica.started());
        others.retain(|voter| started.contains(voter));
        if !replica.is_leader() || others.is_empty() {
            return Ok(());
        }
        let situation = self.query_voters(&others, |situation| situation.successor(reason).is_some()).await;
        let Some(to) = situation.successor(reason) else {
            let candidates = describe(&situation.voters);
            tracing::warn!(reason = "no candidate", candidates, doc = DOC, "leadership transfer failed");
            return Ok(());
        };
        match self.transfer(to, reason, deadline).await {
            Ok(_) | Err(RequestError::NotLeader { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the next leader.
    async fn transfer(
        &self,
        to: MemberId,
        reason: TransferReason,
        deadline: Deadline,
    ) -> Result<MemberId, RequestError> {
        let replica = self.member.replica();
        let mut status_watcher = replica.watch_status();
        let term = self.start_transfer(to, reason).await?;
        let moved = async {
            loop {
                if let Some((_, leader)) = replica.elected_leader().filter(|(next, _)| *next > term) {
                    return Ok::<_, RequestError>(leader);
                }
                replica.changed(&mut status_watcher).await?;
            }
        };
        let moved = rt::timeout(deadline.remaining(), Box::pin(moved)).await;
        let leader = moved.map_err(|_elapsed| RequestError::OutcomeUnknown)??;
        if leader != to {
            let elected = self.member.peers().name_or_id(leader.0);
            tracing::warn!(event = "leader", target_id = %to, elected, doc = DOC, "leadership transfer failed");
        }
        Ok(leader)
    }

    /// Returns the term that the transfer ends. `raft/election/failed_transfer.rs` logs whether the target took over.
    async fn start_transfer(&self, to: MemberId, reason: TransferReason) -> Result<u64, RequestError> {
        let Leadership { term, leader, is_leader } = self.member.replica().leadership();
        if !is_leader {
            return Err(RequestError::NotLeader { leader });
        }
        let (peer_name, (reason, doc)) = (self.member.peers().name_of(to), reason.text_and_doc());
        if let Some(doc) = doc {
            tracing::warn!(event = "leader", target_id = %to, peer_name, reason, doc, "leadership transfer starting");
        } else {
            // The field has its name in etcd's message.
            tracing::info!(
                event = "leader",
                "transferee-member-id" = %to,
                peer_name,
                reason,
                "leadership transfer starting"
            );
        }
        self.member.replica().transfer_to(to, reason).await?;
        Ok(term)
    }

    fn situation_from_view(&self) -> Situation<'_> {
        let reports = self.member.other_voters().into_iter().filter_map(|id| self.health.view().report(id));
        self.situation(&reports.map(|report| report.status).collect::<Vec<_>>())
    }

    /// Collects answers until shortly after they suffice, so that a frozen voter does not delay a transfer.
    async fn query_voters(&self, ids: &[MemberId], suffices: impl Fn(&Situation<'_>) -> bool) -> Situation<'_> {
        let timing = self.member.timing();
        let mut deadline = Deadline::after(timing.answer_timeout());
        let query = |id: &MemberId| self.member.query_member(*id, HelloRequest::default(), deadline);
        let (mut queries, mut answers): (FuturesUnordered<_>, _) = (ids.iter().map(query).collect(), Vec::new());
        while let Ok(Some(answer)) = rt::timeout(deadline.remaining(), queries.next()).await {
            answers.extend(answer.map(Arc::new));
            if suffices(&self.situation(&answers)) {
                deadline = deadline.min(Deadline::after_ms(timing.heartbeat_ms));
            }
        }
        self.situation(&answers)
    }

    fn situation(&self, answers: &[Arc<HelloResponse>]) -> Situation<'_> {
        let (member, replica) = (&self.member, self.member.replica());
        let (own, matched) = (member.status(), replica.replication());
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
        let voter = |answer: &Arc<HelloResponse>| VoterStatus {
            id: MemberId(answer.member_id),
            name: member.peers().name_of(MemberId(answer.member_id)),
            conditions: Conditions::from_state_name(&answer.state),
            space: answer.space.clone().map(SpaceStatus::from_wire).unwrap_or_default().level,
            disk_wait: Duration::from_millis(answer.disk_wait_ms),
            priority: answer.leader_priority,
            // Either the acknowledged or the reported index may be newer.
            last_index: matched.get(&MemberId(answer.member_id)).copied().unwrap_or(0).max(answer.last_index),
            applied_index: answer.applied_index,
            is_following: answer.leader == member.member_id().0,
            unreachable: ids(&answer.unreachable),
        };
        let leader = VoterStatus {
            id: member.member_id(),
            conditions: self.health.conditions(),
            space: self.health.space().level,
            priority: member.leader_priority(),
            last_index: own.last_log_index,
            applied_index: own.applied_index,
            unreachable: ids(&member.peers().unreachable()),
            disk_wait: match self.health.has(Condition::DiskStalled) {
                true => replica.fsync_monitor().current_wait(rt::now()),
                false => replica.fsync_monitor().recent_max(rt::now()),
            },
            // No decision depends on these.
            name: String::new(),
            is_following: true,
        };
        let (voters, voter_sets) = (answers.iter().map(voter).collect(), replica.voter_sets());
        Situation { leader, voters, voter_sets, committed_index: own.committed_index, timing: member.timing() }
    }
}

fn log_skipped_transfer(situation: &Situation<'_>, reason: TransferReason) {
    let (cause, doc) = reason.text_and_doc();
    tracing::warn!(
        cause,
        reason = situation.obstacle(reason),
        candidates = describe(&situation.voters),
        last_index = situation.leader.last_index,
        doc,
        "leadership transfer skipped"
    );
}

/// For the log.
fn describe(voters: &[VoterStatus]) -> String {
    let all: Vec<String> = voters.iter().map(VoterStatus::to_string).collect();
    if all.is_empty() { "none answered".to_owned() } else { all.join("; ") }
}
