//! A member that starts later than its cluster serves no data until it has caught up.
//!
//! Before that, its state is empty or of any age: keys are missing, and authentication may not be enabled yet. An added
//! member waits for the entry that added it. An initial member is in the very first entry, so it waits for the one with
//! its client URLs. A restored member also waits for the first revision of its cluster, and after `init`
//! all members wait until a majority votes. Members with `--initial-cluster` wait for the cluster's feature level.
//! Members of an old cluster wait until it has [`FeatureLevel::MINIMUM`], so no call needs to check for that level.
//! Meanwhile they serve only the calls that remove an obstacle to it (`api/call/member_policy.rs`).

use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{Condition, FeatureLevel, Revision};
use holdfast_store::mvcc;
use holdfast_store::state::{self, RevisionJump};

use super::HOLD_TIME;
use crate::health::Health;
use crate::raft::{MemberEntry, MemberList};

impl Health {
    /// Whether this member has yet to catch up for the first time.
    pub(in crate::health) fn is_joining(&self) -> bool {
        if self.awaits_revision_jump() {
            return true;
        }
        // Damage may hide that it has joined, and has its own errors.
        let is_damaged = || !self.member.applier().corrupt_entries.is_empty();
        if self.awaited_initial_level().is_some() && !is_damaged() {
            return true;
        }
        if self.has_joined.load(Ordering::Relaxed) || is_damaged() {
            return false;
        }
        let Some(is_in_cluster) = self.is_in_formed_cluster() else { return false };
        let has_joined = is_in_cluster && !self.member.is_below_minimum_level();
        self.has_joined.fetch_or(has_joined, Ordering::Relaxed);
        !has_joined
    }

    /// Whether this member has its data, and is joining only because its cluster is below [`FeatureLevel::MINIMUM`].
    pub fn awaits_minimum_level(&self) -> bool {
        self.member.is_below_minimum_level()
            && !self.awaits_revision_jump()
            && self.awaited_initial_level().is_none()
            && self.is_in_formed_cluster() == Some(true)
    }

    /// As of the applied state. `None` if that is unreadable.
    fn is_in_formed_cluster(&self) -> Option<bool> {
        let applied = state::membership(self.member.store().engine().view().as_ref()).ok()?;
        // Apply publishes its index last. Before that, the cached authentication settings may be older than the state.
        let applied = applied.filter(|(at, _)| at.index <= self.member.replica().applied().index);
        let members = applied.map(|(_, members)| MemberList::from_wire(members)).unwrap_or_default();
        let (id, is_initial) = (self.member.member_id(), self.member.bootstrap_record().incarnation().0 != 0);
        let is_member = if is_initial { members.has_published(id) } else { members.get(id).is_some() };
        Some(is_member && !members.is_forming())
    }

    /// The level that a new cluster has yet to get: the highest that all members support that have started. `None` if
    /// one of them has an earlier version, because that one raises the level.
    pub fn awaited_initial_level(&self) -> Option<FeatureLevel> {
        if self.has_initial_level.load(Ordering::Relaxed) {
            return None;
        }
        let member = &self.member;
        // Damage has its own errors.
        let is_new = member.feature_level().ok()? == FeatureLevel::FIRST && member.revision().ok()? == Revision::FIRST;
        let started = member.applied_members().ok()?.members.into_iter().filter(MemberEntry::has_published);
        let own = member.applier().state_machine.supported;
        let level = started.map(|entry| entry.member.feature_level).fold(own, FeatureLevel::min);
        let is_awaited = is_new && level >= FeatureLevel::INITIAL_LEVEL;
        self.has_initial_level.fetch_or(!is_awaited, Ordering::Relaxed);
        is_awaited.then_some(level)
    }

    /// Delays a request while this member is joining, in its first seconds only, and by `hold_max` at most.
    pub async fn hold_while_joining(&self, hold_max: Duration) {
        if self.is_joining() {
            let hold = HOLD_TIME.saturating_sub(self.member.uptime()).min(hold_max);
            // Boxed, because the future of every call contains this one.
            let _still_joining = Box::pin(rt::timeout(hold, self.wait_for_end(Condition::Joining))).await;
        }
    }

    /// Whether the state was restored, and still has the revision of its backup.
    pub(in crate::health) fn awaits_revision_jump(&self) -> bool {
        if self.has_first_revision.load(Ordering::Acquire) {
            return false;
        }
        let engine = self.member.store().engine();
        let view = engine.view();
        // Damage has its own errors.
        let (Ok(jump), Ok(compacted)) = (RevisionJump::pending(&*view), mvcc::compacted(&*view)) else { return false };
        // Apply updates the watchers after the state.
        let has_first_revision = jump.is_none() && self.member.hub().published() >= compacted;
        self.has_first_revision.fetch_or(has_first_revision, Ordering::Release);
        !has_first_revision
    }
}
