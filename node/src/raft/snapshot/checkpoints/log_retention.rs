//! Purges the log, and keeps the entries that other members need. `purge_plan.rs` has the rules.
//!
//! openraft's own purging is off. It counts entries, which may have a megabyte each, and a restart reads the whole log.
//! It also purges nothing for as long as a follower reads entries before its newest goal.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_base::env::sometimes;
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_store::state;
use parking_lot::Mutex;

use super::purge_plan::{FREE_BYTES_MIN, LogPositions, PurgePlan};
use super::{Checkpoints, Inner};
use crate::raft::election::leadership::is_quorum;
use crate::raft::snapshot::SenderStatus;
use crate::raft::{MemberEntry, MemberList, RaftStatus, Replica};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const SHORT_DISK: &str = "little free space";
const DOC: &str = "docs/runbooks/member-lagging.md#raft-log-size";

#[derive(Default)]
pub(super) struct RetentionState {
    /// The last entry of the last purge. openraft starts no stream before it.
    requested_upto: AtomicU64,
    /// See [`Checkpoints::is_due`].
    is_due: AtomicBool,
    /// A checkpoint was postponed, and none was begun since.
    pub is_postponed: AtomicBool,
    /// Members that were logged, and still lack purged entries.
    reported: Mutex<BTreeSet<MemberId>>,
}

impl Replica {
    /// Purges after each checkpoint, and when the log is too large. Runs as long as the node.
    ///
    /// Also suspends the rate limit of snapshots: see `SenderStatus::problem`.
    pub async fn run_log_retention(self, sender_problem: impl Fn() -> Option<&'static str>) {
        let (inner, mut checkpoint) = (&self.checkpoints.inner, self.raft.watch_snapshot_progress());
        let mut leader_since = None;
        loop {
            if let Ok(Err(_stopped)) = rt::timeout(rt::periodic_pause(CHECK_INTERVAL), checkpoint.changed()).await {
                // `core_monitor.rs` reports it.
                return std::future::pending().await;
            }
            // The status follows a moment later.
            let status = RaftStatus { snapshot_index: checkpoint.get().map_or(0, |last| last.index), ..self.status() };
            inner.receivers.forget_removed(|member| self.members().get(MemberId(member)).is_some());
            inner.forget_finished_receivers();
            let may_purge = self.has_old_segments() || inner.first_within_count(&status) > inner.first_kept(&status);
            // The known positions of the members may be old until a heartbeat of the leader has brought them. A witness
            // waits for that, because it cannot replace purged entries by a snapshot.
            let wait = if self.peers.is_witness() { self.leader_timeout } else { Duration::ZERO };
            leader_since = status.leader.map(|_| leader_since.unwrap_or_else(rt::now));
            let knows_positions = leader_since.is_some_and(|since| rt::elapsed_since(since) >= wait);
            let plan = if may_purge && knows_positions {
                let (inner, answering) = (Arc::clone(inner), self.started());
                // After a panic, the end of this task halts the node. The log would otherwise fill the disk.
                let Ok(plan) = rt::spawn_blocking(move || inner.plan_purge(&status, &answering)).await else { return };
                plan
            } else {
                PurgePlan::default()
            };
            let is_limited = inner.rate_limit.is_set() && inner.receivers.is_any_active();
            let sender = is_limited.then(|| SenderStatus {
                committed_index: status.committed_index,
                last_index: status.last_log_index,
                needs_receiver: self.quorum_needs_receiver(),
                half_full_from: plan.half_full_from,
                problem: sender_problem(),
            });
            inner.rate_limit.update(sender, rt::now());
            inner.retention.is_due.store(plan.needs_checkpoint, Ordering::SeqCst);
            self.purge_entries(inner.first_kept(&status)..plan.kept_from).await;
            if plan.needs_checkpoint {
                sometimes!(CheckpointForLogSize);
            }
            if plan.needs_checkpoint || inner.is_postponed_checkpoint_due() {
                let _stopped = self.trigger_snapshot().await;
            }
        }
    }

    fn quorum_needs_receiver(&self) -> bool {
        let (mut others, transfers) = (Vec::from_iter(self.started()), self.snapshot_transfers());
        others.retain(|id| transfers.iter().all(|transfer| transfer.member_id != id.0));
        !transfers.is_empty() && !is_quorum(&others, &self.voter_sets())
    }

    /// For a short disk, also during a hold: makes a checkpoint, and with the next call purges the log up to it. A
    /// leader keeps what running followers lack: their disks are probably short too, and have no space for a snapshot.
    pub async fn trim_log(&self) {
        let (inner, status) = (&self.checkpoints.inner, self.status());
        if status.purged_index < status.snapshot_index {
            let running = self.started();
            let needed = self.replication().into_iter().filter(|(id, _)| running.contains(id)).map(|(_, index)| index);
            let purged = inner.first_kept(&status)..needed.fold(status.snapshot_index, u64::min) + 1;
            inner.warn_cut_off(&inner.next_entries(inner.members().as_ref()), &purged, SHORT_DISK);
            self.purge_entries(purged).await;
        } else if status.applied_index > status.snapshot_index {
            let _stopped = self.trigger_snapshot().await;
        }
    }

    async fn purge_entries(&self, entries: Range<u64>) {
        if !entries.is_empty() && self.purge_log(entries.end - 1).await.is_ok() {
            self.checkpoints.inner.retention.requested_upto.fetch_max(entries.end - 1, Ordering::SeqCst);
        }
    }

    /// Size of the log's segment files, without the spare.
    pub fn log_file_bytes(&self) -> u64 {
        self.log.file_bytes()
    }
}

impl Checkpoints {
    /// Whether the size of the log requires a checkpoint.
    pub fn is_due(&self) -> bool {
        self.inner.retention.is_due.load(Ordering::SeqCst)
    }

    /// Whether openraft postpones a purge for the stream to a follower that has the entries up to `matched`.
    pub fn is_purge_blocked_by(&self, matched: u64) -> bool {
        matched < self.inner.retention.requested_upto.load(Ordering::SeqCst)
    }

    /// Whether a data voter may lack the entry at `index`, and has all before this member's log.
    pub fn is_data_member_behind(&self, index: u64) -> bool {
        self.inner.is_data_voter_behind(self.inner.members().as_ref(), index)
    }
}

/// The first entry that each other member lacks. `None` if that could be any.
type NextEntries = Vec<(MemberId, Option<u64>)>;

impl RetentionState {
    /// The members that may lack one of the `purged` entries, each once.
    fn newly_cut_off(&self, needs: &[(MemberId, Option<u64>)], purged: &Range<u64>) -> Vec<MemberId> {
        let mut reported = self.reported.lock();
        reported.retain(|member| needs.iter().any(|(id, next)| id == member && *next < Some(purged.start)));
        let is_cut_off = |next: Option<u64>| purged.contains(&next.unwrap_or(purged.start));
        needs.iter().filter(|(id, next)| is_cut_off(*next) && reported.insert(*id)).map(|(id, _)| *id).collect()
    }
}

impl Inner {
    /// Warns if the maximum size ends a hold, or if a member needs a snapshot because of it. `answering` has the
    /// members that answer this leader's heartbeats.
    fn plan_purge(&self, status: &RaftStatus, answering: &BTreeSet<MemberId>) -> PurgePlan {
        let (members, space_bytes) = (self.members(), self.free_bytes().saturating_add(self.log.file_bytes()));
        let (needs, hold_reason) = (self.next_entries(members.as_ref()), self.hold_reason(members.as_ref()));
        let first = self.first_kept(status);
        let answering = needs.iter().flatten().filter(|(id, _)| answering.contains(id));
        let positions = LogPositions {
            first,
            first_within_count: self.first_within_count(status),
            first_uncovered: status.snapshot_index + 1,
            first_unapplied: status.applied_index + 1,
            first_needed: needs.as_ref().map_or(Some(0), |needs| needs.iter().map(|(_, next)| next.unwrap_or(0)).min()),
            first_replicated: answering.map(|(_, next)| next.unwrap_or(first)).filter(|next| *next >= first).min(),
            is_held: hold_reason.is_some(),
        };
        let plan = PurgePlan::new(&self.log, self.log_size, space_bytes, &positions);
        let reason = if plan.is_limited_by_disk { SHORT_DISK } else { "log too large" };
        if plan.is_above_maximum {
            self.warn_cut_off(&needs, &(first..plan.kept_from), reason);
        }
        if let Some(kept_because) =
            hold_reason.filter(|_| plan.needs_checkpoint && !self.retention.is_due.load(Ordering::SeqCst))
        {
            tracing::warn!(event = "member", kept_because, reason, doc = DOC, "raft log no longer kept");
        }
        plan
    }

    fn warn_cut_off(&self, needs: &Option<NextEntries>, purged: &Range<u64>, reason: &'static str) {
        for peer_id in self.retention.newly_cut_off(needs.as_deref().unwrap_or_default(), purged) {
            sometimes!(LogNotKeptForMember);
            let peer_name = self.peers.name_of(peer_id);
            tracing::warn!(event = "member", %peer_id, peer_name, reason, doc = DOC, "raft log not kept for member");
        }
    }

    fn next_entries(&self, members: Option<&MemberList>) -> Option<NextEntries> {
        let others = members?.members.iter().map(|it| it.id).filter(|id| *id != self.peers.member_id());
        Some(others.map(|id| (id, self.next_entry_of(id))).collect())
    }

    fn first_within_count(&self, status: &RaftStatus) -> u64 {
        (status.snapshot_index + 1).saturating_sub(self.catch_up_entries)
    }

    /// The first entry after all purges that are done or were requested here.
    fn first_kept(&self, status: &RaftStatus) -> u64 {
        self.retention.requested_upto.load(Ordering::SeqCst).max(status.purged_index) + 1
    }

    /// The first entry that a member lacks. `None` if that could be any.
    fn next_entry_of(&self, member: MemberId) -> Option<u64> {
        // A vote starts the record of a new term, without an entry.
        let last = self.peers.acknowledged().of(member.0)?.last.filter(|last| last.index > 0)?;
        self.log.log_id_at(last.index).is_none_or(|own| own.term == last.term).then_some(last.index + 1)
    }

    /// `None` if the list is unreadable. Then any member may lack any entry.
    fn members(&self) -> Option<MemberList> {
        let (_, members) = state::membership(self.store.engine().view().as_ref()).ok()??;
        Some(MemberList::from_wire(members))
    }

    fn is_data_voter_behind(&self, members: Option<&MemberList>, index: u64) -> bool {
        let Some(first) = self.log.first().map(|first| first.index) else { return false };
        let is_behind =
            |voter: &MemberEntry| self.next_entry_of(voter.id).is_none_or(|next| (first..=index).contains(&next));
        let Some(members) = members else { return true };
        members.voters().filter(|voter| !voter.is_witness() && voter.id != self.peers.member_id()).any(is_behind)
    }

    /// The first entry that stays after the next checkpoint, unless there is a hold. `None` if the log is empty.
    fn first_kept_after_checkpoint(&self) -> Option<u64> {
        let by_count = self.log.last()?.index.saturating_sub(self.catch_up_entries);
        let by_target = self.log.first_within(self.log_size.target_bytes).unwrap_or(self.log.first()?.index);
        Some(by_count.max(by_target))
    }

    /// Their next outage would otherwise hold the log.
    fn forget_finished_receivers(&self) {
        let acknowledged = |member| self.peers.acknowledged().of(member).and_then(|record| record.last);
        if let Some(kept_from) = self.first_kept_after_checkpoint() {
            self.receivers.forget_finished(kept_from, |member| acknowledged(member).map_or(0, |last| last.index));
        }
    }

    /// Why entries are needed that would be purged after the next checkpoint.
    fn hold_reason(&self, members: Option<&MemberList>) -> Option<&'static str> {
        let kept_from = self.first_kept_after_checkpoint()?;
        if Arc::strong_count(&self.log_keepers) > 1 {
            Some("the state is being rebuilt")
        } else if self.receivers.is_any_active() {
            Some("a member receives a snapshot")
        } else if self.peers.is_witness() && self.is_data_voter_behind(members, kept_from) {
            // A witness cannot send a snapshot. If the leader fails, only its log can bring that member up to date.
            Some("a data member is behind")
        } else {
            None
        }
    }

    /// Unlimited if it is unknown, because a purge cannot be undone.
    fn free_bytes(&self) -> u64 {
        self.log.free_bytes().unwrap_or(u64::MAX)
    }

    /// Whether a checkpoint must wait, because the log cannot be purged after it, and a receiver needs the same
    /// files. Logs the reason.
    pub(super) fn postpones_checkpoint(&self) -> bool {
        let Some(reason) = self.hold_reason(self.members().as_ref()) else { return false };
        if self.free_bytes() < FREE_BYTES_MIN || self.retention.is_due.load(Ordering::SeqCst) {
            return false;
        }
        // Entries that a follower cannot get otherwise need a checkpoint.
        if !self.peers.is_witness() && self.snapshot_fallback.is_active() {
            return false;
        }
        sometimes!(CheckpointPostponed);
        tracing::info!(reason, "checkpoint postponed");
        self.retention.is_postponed.store(true, Ordering::SeqCst);
        true
    }

    /// Whether the hold of a postponed checkpoint has ended. openraft would retry only after further entries, and a
    /// cluster that waits for the receiver has none.
    fn is_postponed_checkpoint_due(&self) -> bool {
        self.retention.is_postponed.load(Ordering::SeqCst) && self.hold_reason(self.members().as_ref()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::LogId;
    use holdfast_store::storage::{Batch, Column};
    use holdfast_store::wal::RawEntry;

    use super::*;
    use crate::raft::snapshot::checkpoints::tests::checkpoints;

    /// With the entries 2 to 4: fewer than are kept behind a checkpoint.
    fn with_short_log() -> Inner {
        let inner = checkpoints(|memory| Arc::new(memory));
        let entry = |index| RawEntry { log_id: LogId { term: 1, index }, kind: 0, payload: "x".into() };
        inner.log.append(&Vec::from_iter((0..5).map(entry))).unwrap();
        inner.log.sync().unwrap();
        inner.log.purge(LogId { term: 1, index: 1 }).unwrap();
        inner
    }

    #[test]
    fn interrupted_transfer_holds_a_log_that_was_purged_for_its_size() {
        let inner = with_short_log();
        assert_eq!(inner.hold_reason(None), None);
        inner.receivers.begin(2).answered(100, 100);
        inner.forget_finished_receivers();
        assert_eq!(inner.hold_reason(None), Some("a member receives a snapshot"));
    }

    #[test]
    fn unreadable_members_count_as_behind() {
        let (inner, mut damage) = (with_short_log(), Batch::default());
        damage.put(Column::Meta, "membership", "junk");
        inner.store.engine().write(damage).unwrap();
        assert!(inner.is_data_voter_behind(inner.members().as_ref(), 4));
    }

    #[test]
    fn member_that_loses_entries_is_reported_once_also_without_a_position() {
        let (state, member) = (RetentionState::default(), MemberId(2));
        let is_reported = |next, first, end| state.newly_cut_off(&[(member, next)], &(first..end)) == [member];
        assert!(!is_reported(None, 10, 10), "nothing is purged");
        assert!(is_reported(None, 10, 20) && !is_reported(None, 20, 30));
        assert!(!is_reported(Some(45), 30, 40));
        assert!(is_reported(Some(45), 40, 50) && !is_reported(Some(45), 50, 60));
    }
}
