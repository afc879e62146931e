//! Leadership transfer.
//!
//! The target must be able to lead at once, with an intact and nearly complete log. Otherwise the cluster has no leader
//! for a whole election.

pub mod degraded_leader;
pub mod disk_stall;
pub mod leader_preference;
pub mod leader_reachability;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_base::rt;
use holdfast_base::types::{Conditions, MemberId};

use crate::health::{Health, LAG_ENTRIES_MAX, SpaceLevel, SpaceStatus};
use crate::member::{Deadline, Member, RequestError};
use crate::raft::{Leadership, MemberChangeError};

/// Status timeout of candidates. Writes continue meanwhile.
const CANDIDATE_STATUS_TIMEOUT_MS: u64 = 1000;
/// Same while this member's disk stalls, and writes with it.
const STALLED_STATUS_TIMEOUT_MS: u64 = 300;
/// How long a better candidate may take after a good one has answered.
const BETTER_CANDIDATE_TIMEOUT: Duration = Duration::from_millis(100);

/// Why a leader transfers leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferReason {
    Request,
    Shutdown,
    PreferredZone,
    Witness,
    DiskStall,
    ReadStall,
    DiskSpace,
    StateCorrupt,
    ApplyStalled,
    PeerPortUnreachable,
}

impl TransferReason {
    /// The log field `reason`, and the guide's section if the reason is a problem.
    fn text_and_doc(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::Request => ("request", None),
            Self::Shutdown => ("shutdown", None),
            Self::PreferredZone => ("preferred zone", None),
            Self::Witness => ("witness", Some("docs/operate/zones.md#witness")),
            Self::DiskStall => ("disk stall", Some("docs/runbooks/disk-stall.md")),
            Self::ReadStall => ("read stall", Some("docs/runbooks/read-stall.md")),
            Self::DiskSpace => ("disk space", Some("docs/runbooks/disk-full.md")),
            Self::StateCorrupt => ("state corrupt", Some("docs/runbooks/state-corrupt.md")),
            Self::ApplyStalled => ("apply stalled", Some("docs/runbooks/member-lagging.md")),
            Self::PeerPortUnreachable => ("peer port unreachable", Some("docs/runbooks/peer-unreachable.md")),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct TransferCandidate {
    id: MemberId,
    name: String,
    state: String,
    last_index: u64,
    applied_index: u64,
    /// Longest recent disk wait of its log.
    disk_wait: Duration,
    space: SpaceLevel,
    /// By its zone.
    priority: u32,
    /// It connects to every member that this one does.
    is_connected: bool,
}

impl TransferCandidate {
    fn can_lead(&self, required: RequiredProgress) -> bool {
        let has_progress = self.last_index >= required.last_index && self.applied_index >= required.applied_index;
        Conditions::from_state_name(&self.state).can_lead() && has_progress
    }
}

/// The indexes that a target must have reached.
#[derive(Clone, Copy, Debug)]
struct RequiredProgress {
    last_index: u64,
    applied_index: u64,
}

/// For the log.
fn describe(candidates: &[TransferCandidate]) -> String {
    let describe_one = |one: &TransferCandidate| {
        let TransferCandidate { name, state, last_index, applied_index, disk_wait, .. } = one;
        let wait_ms = disk_wait.as_millis();
        format!("{name}: {state}, last index {last_index}, applied index {applied_index}, disk wait {wait_ms} ms")
    };
    let all: Vec<String> = candidates.iter().map(describe_one).collect();
    if all.is_empty() { "none answered".to_owned() } else { all.join("; ") }
}

/// The last entry that a target must have. A witness waits for all of them: its log does not grow, and a failed
/// transfer would interrupt the catch-up with an election.
fn required_index(last_index: u64, is_witness: bool) -> u64 {
    last_index.saturating_sub(if is_witness { 0 } else { LAG_ENTRIES_MAX })
}

/// The most up-to-date candidate of the best zone that can lead. One with low disk space only if there is no other.
fn successor(candidates: &[TransferCandidate], required: RequiredProgress) -> Option<MemberId> {
    let able = candidates.iter().filter(|candidate| candidate.can_lead(required));
    able.max_by_key(|candidate| (std::cmp::Reverse(candidate.space), candidate.priority, candidate.last_index))
        .map(|candidate| candidate.id)
}

pub struct LeadershipController {
    member: Arc<Member>,
    health: Arc<Health>,
    /// Whether "leadership transfer skipped" was logged since the disk became short.
    pub(super) has_no_successor: AtomicBool,
}

impl LeadershipController {
    pub fn new(member: Arc<Member>, health: Arc<Health>) -> Self {
        Self { member, health, has_no_successor: false.into() }
    }

    /// Transfers leadership and returns the next leader, which is another member if the target lost the election.
    pub async fn move_leader(&self, to: MemberId, deadline: Deadline) -> Result<MemberId, RequestError> {
        if !self.member.replica().is_leader() {
            return Err(RequestError::NotLeader { leader: self.member.replica().leader() });
        }
        if to == self.member.member_id() {
            return Ok(to);
        }
        let candidates = self.candidates(&[to], CANDIDATE_STATUS_TIMEOUT_MS).await;
        let last_index = self.member.status().last_log_index;
        // The target would return leadership at once.
        let is_shorter = candidates.iter().any(|candidate| candidate.space > self.health.space().level);
        if is_shorter || successor(&candidates, self.required_progress()) != Some(to) {
            tracing::warn!(
                target_id = %to,
                peer_name = self.member.peers().name_of(to),
                candidates = describe(&candidates),
                last_index,
                applied_index = self.member.replica().applied().index,
                doc = "docs/operate/members.md#moving-the-leader",
                "leadership transfer rejected"
            );
            return Err(RequestError::Member(MemberChangeError::NotFound));
        }
        self.transfer(to, TransferReason::Request, deadline).await
    }

    /// After a failed transfer, a damaged member needs a repair to lead again, and its log may keep the target from
    /// being elected. So the target's state must be recent enough for that repair. Such damage stops apply, so a target
    /// can catch up. A member that stops loses its leadership in any case, so it requires only the log.
    fn required_progress(&self) -> RequiredProgress {
        let needs_repair = self.member.replica().needs_repair_to_campaign() && !self.member.halt().is_stopping();
        RequiredProgress {
            last_index: required_index(self.member.status().last_log_index, self.member.is_witness()),
            applied_index: if needs_repair { self.member.replica().applied().index } else { 0 },
        }
    }

    /// Well below the stall threshold, or leadership would soon come back.
    fn has_fast_disk(&self, candidate: &TransferCandidate) -> bool {
        candidate.disk_wait < self.member.timing().slow_disk()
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

    async fn transfer(
        &self,
        to: MemberId,
        reason: TransferReason,
        deadline: Deadline,
    ) -> Result<MemberId, RequestError> {
        let mut status_watcher = self.member.replica().watch_status();
        let term = self.start_transfer(to, reason).await?;
        let moved = async {
            loop {
                if let Some((_, leader)) = self.member.replica().elected_leader().filter(|(next, _)| *next > term) {
                    return Ok(leader);
                }
                self.member.replica().changed(&mut status_watcher).await?;
            }
        };
        match rt::timeout(deadline.remaining(), Box::pin(moved)).await {
            Ok(Ok(leader)) if leader != to => {
                let (elected, doc) =
                    (self.member.peers().name_or_id(leader.0), "docs/operate/members.md#moving-the-leader");
                tracing::warn!(event = "leader", target_id = %to, elected, doc, "leadership transfer failed");
                Ok(leader)
            }
            Ok(result) => result,
            Err(_elapsed) => Err(RequestError::OutcomeUnknown),
        }
    }

    /// Does not wait for the outcome: the caller repeats the transfer for as long as its reason lasts.
    pub async fn transfer_automatically(&self, to: MemberId, reason: TransferReason) {
        // A member that is deposed or stopping has no leadership left to transfer.
        let _not_leader = self.start_transfer(to, reason).await;
    }

    /// Transfers leadership before this member stops.
    pub async fn transfer_leadership(&self, deadline: Deadline) -> Result<(), RequestError> {
        if !self.member.replica().is_leader() {
            return Ok(());
        }
        let started = self.member.replica().started();
        let voters: Vec<MemberId> = self.member.members().voters().map(|voter| voter.id).collect();
        let others: Vec<MemberId> =
            voters.into_iter().filter(|id| *id != self.member.member_id() && started.contains(id)).collect();
        if others.is_empty() {
            return Ok(());
        }
        let candidates = self.first_candidates(&others).await;
        match successor(&candidates, self.required_progress()) {
            Some(successor) => match self.transfer(successor, TransferReason::Shutdown, deadline).await {
                Ok(_) | Err(RequestError::NotLeader { .. }) => Ok(()),
                Err(error) => Err(error),
            },
            None => {
                tracing::warn!(
                    reason = "no candidate",
                    candidates = describe(&candidates),
                    doc = "docs/operate/members.md#moving-the-leader",
                    "leadership transfer failed"
                );
                Ok(())
            }
        }
    }

    /// Transfers leadership to a voter with a responsive disk, if there is one.
    pub async fn transfer_from_slow_disk(self: Arc<Self>) {
        let others = self.member.other_voters();
        let all = self.candidates(&others, STALLED_STATUS_TIMEOUT_MS).await;
        let candidates: Vec<TransferCandidate> = all.iter().filter(|one| self.has_fast_disk(one)).cloned().collect();
        let last_index = self.member.status().last_log_index;
        if let Some(successor) = successor(&candidates, self.required_progress()) {
            self.transfer_automatically(successor, TransferReason::DiskStall).await;
        } else {
            tracing::warn!(
                reason = if candidates.is_empty() { "all disks slow" } else { "no candidate" },
                candidates = describe(&all),
                last_index,
                doc = "docs/runbooks/disk-stall.md",
                "leadership transfer skipped"
            );
        }
    }

    /// Transfers leadership to a voter with a better level of disk space, if there is one.
    pub async fn transfer_for_space(self: Arc<Self>) {
        let others = self.member.other_voters();
        let all = self.candidates(&others, CANDIDATE_STATUS_TIMEOUT_MS).await;
        let with_space: Vec<TransferCandidate> =
            all.iter().filter(|one| one.space < self.health.space().level).cloned().collect();
        match successor(&with_space, self.required_progress()) {
            Some(successor) => self.transfer_automatically(successor, TransferReason::DiskSpace).await,
            None if others.is_empty() => {}
            None if !self.has_no_successor.swap(true, Ordering::Relaxed) => {
                tracing::warn!(
                    reason = if with_space.is_empty() { "all disks short" } else { "no candidate" },
                    candidates = describe(&all),
                    doc = "docs/runbooks/disk-full.md",
                    "leadership transfer skipped"
                );
            }
            None => {}
        }
    }

    /// Transfers leadership to any voter that can lead. Returns the target, or `None` if there is none.
    pub async fn transfer_to_healthy_voter(&self, reason: TransferReason) -> Option<MemberId> {
        let mut candidates = self.first_candidates(&self.member.other_voters()).await;
        if reason == TransferReason::ApplyStalled {
            candidates.retain(|candidate| !self.health.shares_lag(candidate.applied_index));
        }
        let successor = successor(&candidates, self.required_progress())?;
        self.transfer_automatically(successor, reason).await;
        Some(successor)
    }

    /// The best voter in a zone that is preferred to this member's, if it would have no reason to give leadership back.
    pub async fn preferred_successor(&self) -> Option<MemberId> {
        let mut candidates = self.candidates(&self.member.other_voters(), CANDIDATE_STATUS_TIMEOUT_MS).await;
        candidates.retain(|one| {
            let is_sound = one.is_connected && self.has_fast_disk(one);
            is_sound && one.space <= self.health.space().level && one.priority > self.member.leader_priority()
        });
        successor(&candidates, self.required_progress())
    }

    /// Transfers leadership to the best of these voters, which cannot reach this member's peer port.
    pub async fn transfer_to_one_of(&self, ids: &[MemberId]) {
        let candidates = self.first_candidates(ids).await;
        if let Some(successor) = successor(&candidates, self.required_progress()) {
            self.transfer_automatically(successor, TransferReason::PeerPortUnreachable).await;
        } else {
            tracing::warn!(
                reason = "no candidate",
                candidates = describe(&candidates),
                doc = "docs/runbooks/peer-unreachable.md",
                "leadership transfer skipped"
            );
        }
    }

    /// Queries the status of voters and omits those that do not answer.
    async fn candidates(&self, ids: &[MemberId], timeout_ms: u64) -> Vec<TransferCandidate> {
        self.candidates_until(ids, timeout_ms, |_| false).await
    }

    /// Does not wait for a frozen voter if another one can lead.
    async fn first_candidates(&self, ids: &[MemberId]) -> Vec<TransferCandidate> {
        let is_good = |one: &TransferCandidate| {
            let is_sound = one.space == SpaceLevel::Enough && self.has_fast_disk(one);
            is_sound && one.can_lead(self.required_progress()) && !self.health.shares_lag(one.applied_index)
        };
        self.candidates_until(ids, CANDIDATE_STATUS_TIMEOUT_MS, is_good).await
    }

    /// Collects answers until shortly after the first good one.
    async fn candidates_until(
        &self,
        ids: &[MemberId],
        timeout_ms: u64,
        is_good: impl Fn(&TransferCandidate) -> bool,
    ) -> Vec<TransferCandidate> {
        let members = self.member.members();
        let voters = ids.iter().filter(|id| members.voters().any(|voter| voter.id == **id));
        let progress = self.member.replica().replication();
        let (progress, unreachable) = (&progress, &self.member.peers().unreachable());
        let queries = voters.map(|id| async move {
            let answer = self.health.query_status(*id, Deadline::after_ms(timeout_ms)).await?;
            // Either the acknowledged or the reported index may be newer.
            let last_index = progress.get(id).copied().unwrap_or(0).max(answer.last_index);
            Some(TransferCandidate {
                id: *id,
                name: self.member.peers().name_of(*id),
                priority: answer.leader_priority,
                is_connected: answer.unreachable.iter().all(|id| unreachable.contains(id)),
                state: answer.state,
                last_index,
                applied_index: answer.applied_index,
                disk_wait: Duration::from_millis(answer.disk_wait_ms),
                space: answer.space.map(SpaceStatus::from_wire).unwrap_or_default().level,
            })
        });
        let mut answers: FuturesUnordered<_> = queries.collect();
        let (mut candidates, mut deadline) = (Vec::new(), Deadline::after_ms(timeout_ms));
        while let Ok(Some(answer)) = rt::timeout(deadline.remaining(), answers.next()).await {
            if answer.as_ref().is_some_and(&is_good) {
                deadline = Deadline::after(deadline.remaining().min(BETTER_CANDIDATE_TIMEOUT));
            }
            candidates.extend(answer);
        }
        // Otherwise the slowest of equal candidates would be chosen.
        candidates.sort_by_key(|candidate| candidate.id);
        candidates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(id: u64, state: &str, last_index: u64) -> TransferCandidate {
        TransferCandidate {
            id: MemberId(id),
            name: String::new(),
            state: state.to_owned(),
            last_index,
            applied_index: last_index,
            disk_wait: Duration::ZERO,
            space: SpaceLevel::Enough,
            priority: 0,
            is_connected: true,
        }
    }

    fn log_up_to(last_index: u64) -> RequiredProgress {
        RequiredProgress { last_index, applied_index: 0 }
    }

    #[test]
    fn successor_is_healthy_and_up_to_date() {
        let corrupt = candidate(1, "log-corrupt", 5000);
        let close = candidate(2, "ok", 4990);
        let closer = candidate(3, "no-space", 4995);
        let lagging = candidate(4, "ok", 3999);
        let all = [corrupt.clone(), close.clone(), closer, lagging.clone()];
        assert_eq!(successor(&all, log_up_to(4000)), Some(MemberId(3)));
        assert_eq!(successor(&[corrupt.clone(), close, lagging.clone()], log_up_to(4000)), Some(MemberId(2)));
        assert_eq!(successor(&[corrupt, lagging], log_up_to(4000)), None);
        let short = TransferCandidate { space: SpaceLevel::Short, ..candidate(5, "low-space", 5000) };
        assert_eq!(successor(&[short.clone(), candidate(2, "ok", 4500)], log_up_to(4000)), Some(MemberId(2)));
        assert_eq!(successor(&[short], log_up_to(4000)), Some(MemberId(5)), "better than an election");
        assert_eq!(successor(&[candidate(6, "space-paused", 5000)], log_up_to(4000)), None);
    }

    #[test]
    fn only_a_witness_waits_for_its_last_entry() {
        let found = |is_witness| successor(&[candidate(1, "ok", 4000)], log_up_to(required_index(5000, is_witness)));
        assert_eq!([false, true].map(found), [Some(MemberId(1)), None]);
    }
}
