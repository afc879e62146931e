//! Limits the size of the log, and keeps the entries that other members need.
//!
//! openraft counts entries, which may have a megabyte each, and a restart reads the whole log. It also postpones each
//! purge for as long as a slow follower reads. So every member checks the size of its log's files (`purge_plan.rs`).
//!
//! Followers keep entries too, because any of them may be elected. They do not know which snapshot a member receives.
//! So for a member that is behind the start of the log, they keep as much as they may.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::purge_plan::{FREE_BYTES_MIN, LogPositions, LogSizeLimits, PurgePlan};
use super::{Checkpoints, Inner};
use crate::env::sometimes;
use crate::raft::{MemberEntry, MemberList, RaftStatus, Replica};
use crate::rt;
use crate::state;
use crate::types::MemberId;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const DOC: &str = "docs/OPERATIONS.md#raft-log-size";

impl Replica {
    /// Runs as long as the node.
    pub async fn limit_log_size(self) {
        let inner = &self.checkpoints.inner;
        loop {
            rt::sleep(CHECK_INTERVAL).await;
            let (planner, status) = (Arc::clone(inner), self.status());
            // Without a leader the log does not grow, and the known positions of the members may be old.
            let plan = if status.leader.is_some() && self.has_old_segments() {
                rt::spawn_blocking(move || planner.plan_purge(&status)).await.ok().flatten()
            } else {
                None
            };
            inner.is_due.store(plan.as_ref().is_some_and(|plan| plan.needs_checkpoint), Ordering::SeqCst);
            let Some(PurgePlan { kept_from, needs_checkpoint }) = plan else { continue };
            // Both requests fail only if Raft has stopped, which `core_monitor.rs` reports.
            if kept_from > inner.first_kept(&status) && self.purge_log(kept_from - 1).await.is_ok() {
                sometimes!(LogPurgedForSize);
                inner.purge_requested_upto.store(kept_from - 1, Ordering::SeqCst);
            }
            if needs_checkpoint {
                let _stopped = self.trigger_snapshot().await;
            }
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
        self.inner.is_due.load(Ordering::SeqCst)
    }

    /// Whether openraft postpones a purge for the stream to a follower that has the entries up to `matched`.
    pub fn is_purge_blocked_by(&self, matched: u64) -> bool {
        matched < self.inner.purge_requested_upto.load(Ordering::SeqCst)
    }

    /// Whether a data voter may lack the entry at `index`, and has all before this member's log.
    pub fn is_data_member_behind(&self, index: u64) -> bool {
        self.inner.is_data_voter_behind(index)
    }
}

impl Inner {
    /// Warns about each member that then needs a snapshot.
    fn plan_purge(&self, status: &RaftStatus) -> Option<PurgePlan> {
        let (first, first_uncovered) = (status.purged_index + 1, status.snapshot_index + 1);
        let others = self.members().members.into_iter().map(|it| it.id).filter(|id| *id != self.peers.member_id());
        let needs: Vec<_> = others.map(|id| (id, self.next_entry_of(id).unwrap_or(0))).collect();
        let is_postponed = status.is_leader && self.first_kept(status) > first;
        let positions = LogPositions {
            first,
            first_uncovered,
            first_unapplied: status.applied_index + 1,
            first_needed: needs.iter().map(|(_, next)| *next).min(),
            is_held: self.hold_reason().is_some(),
            postponed: is_postponed.then(|| first_uncovered.saturating_sub(self.catch_up_entries)),
        };
        let plan = PurgePlan::new(&self.log, self.log_size_on_disk(), &positions)?;
        let purged = self.first_kept(status)..plan.kept_from;
        for (peer_id, _) in needs.into_iter().filter(|(_, next)| purged.contains(next)) {
            sometimes!(LogNotKeptForMember);
            let (peer_name, reason) = (self.peers.name_of(peer_id), self.limit_reason());
            tracing::warn!(event = "member", %peer_id, peer_name, reason, doc = DOC, "raft log not kept for member");
        }
        Some(plan)
    }

    /// The first entry after all purges that are done or were requested here.
    fn first_kept(&self, status: &RaftStatus) -> u64 {
        self.purge_requested_upto.load(Ordering::SeqCst).max(status.purged_index) + 1
    }

    /// The first entry that a member lacks. `None` if that could be any.
    fn next_entry_of(&self, member: MemberId) -> Option<u64> {
        // A vote starts the record of a new term, without an entry.
        let last = self.peers.acknowledged().of(member.0)?.last.filter(|last| last.index > 0)?;
        self.log.log_id_at(last.index).is_none_or(|own| own.term == last.term).then_some(last.index + 1)
    }

    fn members(&self) -> MemberList {
        let membership = state::membership(self.store.engine().view().as_ref()).ok().flatten();
        membership.map(|(_, members)| MemberList::from_wire(members)).unwrap_or_default()
    }

    fn is_data_voter_behind(&self, index: u64) -> bool {
        let Some(first) = self.log.first().map(|first| first.index) else { return false };
        let is_behind =
            |voter: &MemberEntry| self.next_entry_of(voter.id).is_none_or(|next| (first..=index).contains(&next));
        self.members().with_data().voters().filter(|voter| voter.id != self.peers.member_id()).any(is_behind)
    }

    /// Why entries are needed that would be purged after the next checkpoint.
    fn hold_reason(&self) -> Option<&'static str> {
        let by_count = self.log.last()?.index.saturating_sub(self.catch_up_entries);
        let kept_from = by_count.max(self.log.first_within(self.log_size.target_bytes).unwrap_or(0));
        let acknowledged = |member| self.peers.acknowledged().of(member).and_then(|record| record.last);
        if Arc::strong_count(&self.log_keepers) > 1 {
            Some("the state is being rebuilt")
        } else if self.receivers.need_log(kept_from, |member| acknowledged(member).map_or(0, |last| last.index)) {
            Some("a member receives a snapshot")
        } else if self.peers.is_witness() && self.is_data_voter_behind(kept_from) {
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

    fn log_size_on_disk(&self) -> LogSizeLimits {
        self.log_size.within(self.free_bytes().saturating_add(self.log.file_bytes()))
    }

    fn limit_reason(&self) -> &'static str {
        let is_lowered = self.log_size_on_disk().bytes_max < self.log_size.bytes_max;
        if is_lowered || self.free_bytes() < FREE_BYTES_MIN { "little free space" } else { "log too large" }
    }

    /// Whether a checkpoint must wait, because openraft would purge after it. Logs the reason.
    pub(super) fn postpones_checkpoint(&self) -> bool {
        let Some(reason) = self.hold_reason() else { return false };
        if self.free_bytes() < FREE_BYTES_MIN || self.is_due.load(Ordering::SeqCst) {
            let (kept_because, reason) = (reason, self.limit_reason());
            tracing::warn!(event = "member", kept_because, reason, doc = DOC, "raft log no longer kept");
            return false;
        }
        // Entries that a follower cannot get otherwise need a checkpoint.
        if !self.peers.is_witness() && self.snapshot_fallback.is_active() {
            return false;
        }
        sometimes!(CheckpointPostponed);
        tracing::info!(reason, "checkpoint postponed");
        true
    }
}
