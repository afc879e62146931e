//! Decides whether the leader gives up leadership, and to which member. Pure functions.
//!
//! ```text
//!   the leader                               its successor can lead, has nearly all entries, and
//!   log's disk stalls                        has a fast disk, and a quorum with faster disks can elect it
//!   is a witness, its state is damaged,
//!   or its reads hang                        -
//!   apply stalls                             does not wait for the same entry
//!   cannot be reached by a quorum            is one of that quorum, and reaches a quorum itself
//!   is short of space                        has more space, and a fast disk
//!   has hardly any space                     has more space, and a disk that has not stalled
//!   is not in the best zone                  is in a better one, has as much space, a fast disk, and all connections
//! ```
//!
//! Leadership cannot go in a circle. A leader in the first three rows cannot lead by its conditions, and one in the
//! fourth is no successor for the rows below it, so neither gets leadership back while that lasts. Each of the other
//! rows moves it to more space, or to as much space in a better zone.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use holdfast_base::types::{Condition, Conditions, MemberId};

use crate::health::{LAG_ENTRIES_MAX, SpaceLevel};
use crate::raft::{Timing, is_quorum};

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
    pub(super) fn text_and_doc(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::Request => ("request", None),
            Self::Shutdown => ("shutdown", None),
            Self::PreferredZone => ("preferred zone", None),
            Self::Witness => ("witness", Some("docs/operate/zones.md#witness")),
            Self::DiskStall => ("disk stall", Some("docs/runbooks/bad-disk.md#stalls")),
            Self::ReadStall => ("read stall", Some("docs/runbooks/bad-disk.md#stalls")),
            Self::DiskSpace => ("disk space", Some("docs/runbooks/disk-full.md")),
            Self::StateCorrupt => ("state corrupt", Some("docs/runbooks/corruption.md#state")),
            Self::ApplyStalled => ("apply stalled", Some("docs/runbooks/member-lagging.md")),
            Self::PeerPortUnreachable => ("peer port unreachable", Some("docs/runbooks/network.md#peer-unreachable")),
        }
    }
}

/// What a voter reports about itself.
#[derive(Clone, Debug)]
pub struct VoterStatus {
    pub id: MemberId,
    pub name: String,
    pub conditions: Conditions,
    pub space: SpaceLevel,
    /// The longest recent wait for its log's disk. For a leader whose disk is stalled, the current wait.
    pub disk_wait: Duration,
    /// Higher for a better zone.
    pub priority: u32,
    pub last_index: u64,
    pub applied_index: u64,
    /// Whether it follows the leader that decides.
    pub is_following: bool,
    /// The members that it cannot connect to.
    pub unreachable: Vec<MemberId>,
}

impl fmt::Display for VoterStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, last_index, applied_index, .. } = self;
        let (state, wait_ms) = (self.conditions.state_name(), self.disk_wait.as_millis());
        write!(f, "{name}: {state}, last index {last_index}, applied index {applied_index}, disk wait {wait_ms} ms")
    }
}

/// All that a decision depends on.
#[derive(Clone, Debug)]
pub struct Situation<'a> {
    pub leader: VoterStatus,
    /// The other voters that have answered.
    pub voters: Vec<VoterStatus>,
    pub voter_sets: Vec<BTreeSet<MemberId>>,
    pub committed_index: u64,
    pub timing: &'a Timing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Stay,
    Transfer {
        to: MemberId,
        reason: TransferReason,
    },
    /// The leader has a problem, but no member would do better.
    NoSuccessor {
        reason: TransferReason,
    },
}

/// What a leader does by itself.
pub fn decide(situation: &Situation<'_>) -> Decision {
    let reasons = situation.reasons();
    let transfer =
        |reason: &TransferReason| Some(Decision::Transfer { to: situation.successor(*reason)?, reason: *reason });
    reasons.iter().find_map(transfer).unwrap_or_else(|| match reasons.first() {
        None | Some(TransferReason::PreferredZone) => Decision::Stay,
        Some(&reason) => Decision::NoSuccessor { reason },
    })
}

impl Situation<'_> {
    /// The most urgent one first.
    fn reasons(&self) -> Vec<TransferReason> {
        let has = |condition| self.leader.conditions.has(condition);
        if has(Condition::DiskStalled) {
            // Apply stalls too, and that reason would accept a disk that is just as slow.
            return vec![TransferReason::DiskStall];
        }
        let cut_off: Vec<_> = self.voters.iter().filter(|voter| self.is_cut_off(voter)).map(|voter| voter.id).collect();
        let all = [
            (has(Condition::Witness), TransferReason::Witness),
            (has(Condition::StateCorrupt), TransferReason::StateCorrupt),
            (has(Condition::ApplyStalled), TransferReason::ApplyStalled),
            (has(Condition::ReadHung), TransferReason::ReadStall),
            // A few voters that are cut off reject requests, so that their clients use another member.
            (is_quorum(&cut_off, &self.voter_sets), TransferReason::PeerPortUnreachable),
            (self.leader.space != SpaceLevel::Enough, TransferReason::DiskSpace),
            (true, TransferReason::PreferredZone),
        ];
        all.into_iter().filter_map(|(holds, reason)| holds.then_some(reason)).collect()
    }

    /// The best voter that is suitable.
    pub fn successor(&self, reason: TransferReason) -> Option<MemberId> {
        let rank = |voter: &&VoterStatus| {
            let flaws = (voter.space == SpaceLevel::Critical, self.is_slow(voter), voter.space);
            (Reverse(flaws), voter.priority, voter.last_index, voter.id)
        };
        let suitable =
            self.voters.iter().filter(|voter| self.can_take_over(voter, reason) && self.is_better(voter, reason));
        suitable.max_by_key(rank).map(|voter| voter.id)
    }

    /// The successor must be able to lead at once. Otherwise the cluster has no leader for a whole election.
    fn can_take_over(&self, voter: &VoterStatus, reason: TransferReason) -> bool {
        let has = |condition| self.leader.conditions.has(condition);
        // A witness's log does not grow, and a failed transfer would interrupt the catch-up with an election.
        let lag_max = if has(Condition::Witness) { 0 } else { LAG_ENTRIES_MAX };
        // After a failed transfer, a damaged leader needs a repair to lead again, and its log may keep the target from
        // being elected. So the target's state must be recent enough for that repair. The damage stops apply, so a
        // target can catch up. A member that stops loses its leadership in any case.
        let needs_repair =
            (has(Condition::LogCorrupt) || has(Condition::ApplyBlocked)) && reason != TransferReason::Shutdown;
        voter.conditions.can_lead()
            && voter.last_index + lag_max >= self.leader.last_index
            && (!needs_repair || voter.applied_index >= self.leader.applied_index)
    }

    /// The right column of the table above.
    fn is_better(&self, voter: &VoterStatus, reason: TransferReason) -> bool {
        let leader = &self.leader;
        match reason {
            TransferReason::Shutdown
            | TransferReason::Witness
            | TransferReason::StateCorrupt
            | TransferReason::ReadStall => true,
            // It would return leadership at once.
            TransferReason::Request => voter.space <= leader.space,
            TransferReason::DiskStall => !self.is_slow(voter) && self.has_faster_quorum(),
            // Between two slow syncs, the leader's disk does not count as stalled.
            TransferReason::ApplyStalled if self.is_slow(leader) && !self.has_faster_quorum() => false,
            // It reports no lag in its first second after a pause or a start, but would be no faster.
            TransferReason::ApplyStalled => {
                !(voter.applied_index..self.committed_index).contains(&leader.applied_index)
            }
            TransferReason::PeerPortUnreachable => {
                let reached = self.voter_sets.iter().flatten().copied().filter(|id| !voter.unreachable.contains(id));
                self.is_cut_off(voter) && is_quorum(&reached.collect::<Vec<_>>(), &self.voter_sets)
            }
            // It would give leadership up, perhaps to a member that returns it to this one.
            TransferReason::DiskSpace | TransferReason::PreferredZone if !self.is_reachable(voter) => false,
            TransferReason::DiskSpace if leader.space == SpaceLevel::Critical => {
                voter.space < leader.space && voter.disk_wait < self.timing.disk_stall()
            }
            TransferReason::DiskSpace => voter.space < leader.space && !self.is_slow(voter),
            TransferReason::PreferredZone => {
                let is_connected = voter.unreachable.iter().all(|id| leader.unreachable.contains(id));
                voter.priority > leader.priority && voter.space <= leader.space && !self.is_slow(voter) && is_connected
            }
        }
    }

    /// For the log: why no voter is suitable.
    pub fn obstacle(&self, reason: TransferReason) -> &'static str {
        let all = |is_so: &dyn Fn(&VoterStatus) -> bool| !self.voters.is_empty() && self.voters.iter().all(is_so);
        match reason {
            TransferReason::DiskSpace if all(&|voter| voter.space >= self.leader.space) => "all disks short",
            TransferReason::DiskStall | TransferReason::DiskSpace if all(&|voter| self.is_slow(voter)) => {
                "all disks slow"
            }
            TransferReason::DiskStall if !self.has_faster_quorum() => "no quorum with faster disks",
            _ => "no candidate",
        }
    }

    /// Whether the voters whose disks wait less than half as long as the leader's are a quorum. A vote needs a sync, so
    /// with two slow disks of three, every election would time out, while a slow leader still commits. A voter that has
    /// not answered counts as faster, because only its link to the leader may be down. One that is stalled now does
    /// not, because its wait has not ended.
    fn has_faster_quorum(&self) -> bool {
        let all = self.voters.iter().chain([&self.leader]);
        let is_slow =
            |it: &&VoterStatus| it.conditions.has(Condition::DiskStalled) || it.disk_wait * 2 >= self.leader.disk_wait;
        let slow: Vec<_> = all.filter(is_slow).map(|it| it.id).collect();
        let faster: Vec<_> = self.voter_sets.iter().flatten().copied().filter(|id| !slow.contains(id)).collect();
        is_quorum(&faster, &self.voter_sets)
    }

    /// False if a quorum cannot connect to it.
    fn is_reachable(&self, voter: &VoterStatus) -> bool {
        let cut_off = self.voters.iter().chain([&self.leader]).filter(|other| other.unreachable.contains(&voter.id));
        !is_quorum(&cut_off.map(|other| other.id).collect::<Vec<_>>(), &self.voter_sets)
    }

    fn is_slow(&self, voter: &VoterStatus) -> bool {
        voter.disk_wait >= self.timing.slow_disk()
    }

    /// Entries and heartbeats use connections that the leader opens. So a voter follows a leader whose peer port is
    /// closed to it, but can neither forward writes nor get a read index.
    fn is_cut_off(&self, voter: &VoterStatus) -> bool {
        voter.is_following && voter.unreachable.contains(&self.leader.id)
    }
}
