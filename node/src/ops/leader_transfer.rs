//! Leadership transfer.
//!
//! The target must be able to lead at once, with an intact and nearly complete log. Otherwise the cluster has no leader
//! for a whole election.

use std::time::Duration;

use futures::future::join_all;

use super::{Deadline, Ops, OpsError, SpaceLevel, SpaceStatus};
use crate::raft::{Leadership, MemberChangeError};
use crate::rt;
use crate::types::MemberId;

/// Status timeout of candidates. Writes continue meanwhile.
const CANDIDATE_STATUS_TIMEOUT_MS: u64 = 1000;
/// Same while this member's disk stalls, and writes with it.
const STALLED_STATUS_TIMEOUT_MS: u64 = 300;
/// Entries that the target may lack. It must receive them within an election timeout.
pub(super) const LAG_ENTRIES_MAX: u64 = 1000;
/// States in which a member can lead.
pub const LEADER_CAPABLE_STATES: [&str; 3] = ["ok", "no-space", "low-space"];

#[derive(Clone, Debug, PartialEq, Eq)]
struct TransferCandidate {
    id: MemberId,
    name: String,
    state: String,
    last_index: u64,
    /// Longest recent disk wait of its log.
    disk_wait: Duration,
    space: SpaceLevel,
    /// By its zone.
    priority: u32,
    /// It connects to every member that this one does.
    is_connected: bool,
}

impl TransferCandidate {
    fn can_lead(&self, last_index: u64) -> bool {
        LEADER_CAPABLE_STATES.contains(&self.state.as_str()) && self.last_index + LAG_ENTRIES_MAX >= last_index
    }
}

/// For the log.
fn describe(candidates: &[TransferCandidate]) -> String {
    let describe_one = |TransferCandidate { name, state, last_index, disk_wait, .. }: &TransferCandidate| {
        format!("{name}: {state}, last index {last_index}, disk wait {} ms", disk_wait.as_millis())
    };
    let all: Vec<String> = candidates.iter().map(describe_one).collect();
    if all.is_empty() { "none answered".to_owned() } else { all.join("; ") }
}

/// The most up-to-date candidate of the best zone that can lead. One with low disk space only if there is no other.
fn successor(candidates: &[TransferCandidate], last_index: u64) -> Option<MemberId> {
    let able = candidates.iter().filter(|candidate| candidate.can_lead(last_index));
    able.max_by_key(|candidate| (std::cmp::Reverse(candidate.space), candidate.priority, candidate.last_index))
        .map(|candidate| candidate.id)
}

impl Ops {
    /// Transfers leadership and returns the next leader, which is another member if the target lost the election.
    pub async fn move_leader(&self, to: MemberId, deadline: Deadline) -> Result<MemberId, OpsError> {
        if !self.replica().is_leader() {
            return Err(OpsError::NotLeader { leader: self.replica().leader() });
        }
        if to == self.member_id() {
            return Ok(to);
        }
        let candidates = self.candidates(&[to], CANDIDATE_STATUS_TIMEOUT_MS).await;
        let last_index = self.status().last_log_index;
        // The target would return leadership at once.
        let is_shorter = candidates.iter().any(|candidate| candidate.space > self.space().level);
        if is_shorter || successor(&candidates, last_index) != Some(to) {
            tracing::warn!(
                target_id = %to,
                peer_name = self.peers().name_of(to),
                candidates = describe(&candidates),
                last_index,
                doc = "docs/OPERATIONS.md#moving-the-leader",
                "leadership transfer rejected"
            );
            return Err(OpsError::Member(MemberChangeError::NotFound));
        }
        self.transfer(to, deadline).await
    }

    async fn transfer(&self, to: MemberId, deadline: Deadline) -> Result<MemberId, OpsError> {
        let mut status_watcher = self.replica().watch_status();
        let Leadership { term, leader, is_leader } = self.replica().leadership();
        if !is_leader {
            return Err(OpsError::NotLeader { leader });
        }
        let peer_name = self.peers().name_of(to);
        tracing::info!(event = "leader", "transferee-member-id" = %to, peer_name, "leadership transfer starting");
        self.replica().transfer_to(to).await?;
        let moved = async {
            loop {
                if let Some((_, leader)) = self.replica().elected_leader().filter(|(next, _)| *next > term) {
                    return Ok(leader);
                }
                self.replica().changed(&mut status_watcher).await?;
            }
        };
        match rt::timeout(deadline.remaining(), Box::pin(moved)).await {
            Ok(Ok(leader)) if leader != to => {
                let (elected, doc) = (self.peers().name_or_id(leader.0), "docs/OPERATIONS.md#moving-the-leader");
                tracing::warn!(event = "leader", target_id = %to, elected, doc, "leadership transfer failed");
                Ok(leader)
            }
            Ok(result) => result,
            Err(_elapsed) => Err(OpsError::OutcomeUnknown),
        }
    }

    /// Transfers leadership before this member stops.
    pub async fn transfer_leadership(&self, deadline: Deadline) -> Result<(), OpsError> {
        if !self.replica().is_leader() {
            return Ok(());
        }
        let started = self.replica().started();
        let voters: Vec<MemberId> = self.members().voters().map(|voter| voter.id).collect();
        let others: Vec<MemberId> =
            voters.into_iter().filter(|id| *id != self.member_id() && started.contains(id)).collect();
        if others.is_empty() {
            return Ok(());
        }
        let candidates = self.candidates(&others, CANDIDATE_STATUS_TIMEOUT_MS).await;
        match successor(&candidates, self.status().last_log_index) {
            Some(successor) => match self.transfer(successor, deadline).await {
                Ok(_) | Err(OpsError::NotLeader { .. }) => Ok(()),
                Err(error) => Err(error),
            },
            None => {
                tracing::warn!(
                    reason = "no candidate",
                    candidates = describe(&candidates),
                    doc = "docs/OPERATIONS.md#moving-the-leader",
                    "leadership transfer failed"
                );
                Ok(())
            }
        }
    }

    /// Transfers leadership to a voter with a responsive disk. `None` if there is none.
    pub async fn transfer_from_slow_disk(&self) -> Result<Option<MemberId>, OpsError> {
        let others = self.other_voters();
        // Well below the stall threshold, or leadership would soon come back.
        let wait_max = self.stall_threshold() / 2;
        let all = self.candidates(&others, STALLED_STATUS_TIMEOUT_MS).await;
        let candidates: Vec<TransferCandidate> = all.iter().filter(|one| one.disk_wait < wait_max).cloned().collect();
        let last_index = self.status().last_log_index;
        let successor = successor(&candidates, last_index);
        if let Some(successor) = successor {
            // Do not wait: this member's Raft may be blocked until its disk responds.
            self.replica().transfer_to(successor).await?;
        } else {
            tracing::warn!(
                reason = "all disks slow",
                candidates = describe(&all),
                last_index,
                doc = "docs/OPERATIONS.md#disk-stall",
                "leadership transfer skipped"
            );
        }
        Ok(successor)
    }

    /// Transfers leadership to a voter with a better level of disk space. `None` if there is none.
    pub async fn transfer_for_space(&self) -> Result<Option<MemberId>, OpsError> {
        let others = self.other_voters();
        let all = self.candidates(&others, CANDIDATE_STATUS_TIMEOUT_MS).await;
        let with_space: Vec<TransferCandidate> =
            all.iter().filter(|one| one.space < self.space().level).cloned().collect();
        let successor = successor(&with_space, self.status().last_log_index);
        match successor {
            Some(successor) => self.replica().transfer_to(successor).await?,
            None if others.is_empty() => {}
            None if self.inner.space.record_no_successor() => {
                tracing::warn!(
                    reason = "all disks short",
                    candidates = describe(&all),
                    doc = "docs/OPERATIONS.md#disk-full",
                    "leadership transfer skipped"
                );
            }
            None => {}
        }
        Ok(successor)
    }

    /// Transfers leadership to any voter that can lead. `None` if there is none.
    pub(super) async fn transfer_to_healthy_voter(&self) -> Result<Option<MemberId>, OpsError> {
        let others = self.other_voters();
        let candidates = self.candidates(&others, CANDIDATE_STATUS_TIMEOUT_MS).await;
        self.transfer_to_best(&candidates).await
    }

    /// The best voter in a zone that is preferred to this member's, if it would have no reason to give leadership back.
    pub(super) async fn preferred_successor(&self) -> Option<MemberId> {
        let mut candidates = self.candidates(&self.other_voters(), CANDIDATE_STATUS_TIMEOUT_MS).await;
        candidates.retain(|one| {
            let is_sound = one.is_connected && one.disk_wait < self.stall_threshold() / 2;
            is_sound && one.space <= self.space().level && one.priority > self.inner.leader_priority
        });
        successor(&candidates, self.status().last_log_index)
    }

    pub(super) fn other_voters(&self) -> Vec<MemberId> {
        self.members().voters().map(|voter| voter.id).filter(|id| *id != self.member_id()).collect()
    }

    async fn transfer_to_best(&self, candidates: &[TransferCandidate]) -> Result<Option<MemberId>, OpsError> {
        let successor = successor(candidates, self.status().last_log_index);
        if let Some(successor) = successor {
            // Do not wait: the new leader cannot always inform this member.
            self.replica().transfer_to(successor).await?;
        }
        Ok(successor)
    }

    /// Transfers leadership to the most up-to-date of these voters. `None` if none can lead.
    pub(super) async fn transfer_to_one_of(&self, ids: &[MemberId]) -> Result<Option<MemberId>, OpsError> {
        let candidates = self.candidates(ids, CANDIDATE_STATUS_TIMEOUT_MS).await;
        let successor = self.transfer_to_best(&candidates).await?;
        if successor.is_none() {
            tracing::warn!(
                reason = "no candidate",
                candidates = describe(&candidates),
                doc = "docs/OPERATIONS.md#peer-unreachable",
                "leadership transfer skipped"
            );
        }
        Ok(successor)
    }

    /// Queries the status of voters and omits those that do not answer.
    async fn candidates(&self, ids: &[MemberId], timeout_ms: u64) -> Vec<TransferCandidate> {
        let members = self.members();
        let voters = ids.iter().filter(|id| members.voters().any(|voter| voter.id == **id));
        let progress = self.replica().replication();
        let (progress, unreachable) = (&progress, &self.peers().unreachable());
        let queries = voters.map(|id| async move {
            let answer = self.query_status(*id, Deadline::after_ms(timeout_ms)).await?;
            // Either the acknowledged or the reported index may be newer.
            let last_index = progress.get(id).copied().unwrap_or(0).max(answer.last_index);
            Some(TransferCandidate {
                id: *id,
                name: self.peers().name_of(*id),
                priority: answer.leader_priority,
                is_connected: answer.unreachable.iter().all(|id| unreachable.contains(id)),
                state: answer.state,
                last_index,
                disk_wait: Duration::from_millis(answer.disk_wait_ms),
                space: answer.space.map(SpaceStatus::from_wire).unwrap_or_default().level,
            })
        });
        join_all(queries).await.into_iter().flatten().collect()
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
            disk_wait: Duration::ZERO,
            space: SpaceLevel::Enough,
            priority: 0,
            is_connected: true,
        }
    }

    #[test]
    fn successor_is_healthy_and_up_to_date() {
        let corrupt = candidate(1, "log-corrupt", 5000);
        let close = candidate(2, "ok", 4990);
        let closer = candidate(3, "no-space", 4995);
        let lagging = candidate(4, "ok", 3999);
        let all = [corrupt.clone(), close.clone(), closer, lagging.clone()];
        assert_eq!(successor(&all, 5000), Some(MemberId(3)));
        assert_eq!(successor(&[corrupt.clone(), close, lagging.clone()], 5000), Some(MemberId(2)));
        assert_eq!(successor(&[corrupt, lagging], 5000), None);
        let short = TransferCandidate { space: SpaceLevel::Short, ..candidate(5, "low-space", 5000) };
        assert_eq!(successor(&[short.clone(), candidate(2, "ok", 4500)], 5000), Some(MemberId(2)));
        assert_eq!(successor(&[short], 5000), Some(MemberId(5)), "better than an election");
        assert_eq!(successor(&[candidate(6, "space-paused", 5000)], 5000), None);
    }
}
