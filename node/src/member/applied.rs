//! Small reads of the applied state.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_base::types::{FeatureLevel, KeyRange, LeaseId, Revision};
use holdfast_proto::etcdserverpb::{AlarmMember, AlarmType, ResponseHeader};
use holdfast_proto::log::{Policy, Replication};
use holdfast_proto::v1::Switch;
use holdfast_proto::v1::switch::Feature;
use holdfast_store::storage::{self, EngineError, Usage};
use holdfast_store::{mvcc, policy, state};

use crate::member::{Member, RequestError};
use crate::raft::MemberList;

impl Member {
    /// With the newest applied revision.
    pub fn header(&self) -> Result<ResponseHeader, RequestError> {
        Ok(self.header_at(self.revision()?))
    }

    pub fn header_at(&self, revision: Revision) -> ResponseHeader {
        let leadership = self.replica().leadership();
        ResponseHeader {
            cluster_id: self.peers().cluster().0,
            member_id: self.peers().member_id().0,
            revision: revision.0,
            raft_term: leadership.term,
            leader_id: leadership.leader.map_or(0, |leader| leader.0),
        }
    }

    /// The newest applied revision.
    pub fn revision(&self) -> Result<Revision, RequestError> {
        let engine = self.store().engine();
        let view = engine.view();
        Ok(mvcc::revision(view.as_ref())?)
    }

    /// The history of this cluster's data (decisions/0014); 0 until its first member is published.
    pub fn history_id(&self) -> u64 {
        match self.peers().acknowledged().history_id() {
            0 => self.applied_members().map_or(0, |members| members.history_id()),
            id => id,
        }
    }

    pub fn usage(&self) -> Result<Usage, EngineError> {
        self.store().engine().usage()
    }

    pub fn alarms(&self) -> Result<Vec<AlarmMember>, RequestError> {
        let engine = self.store().engine();
        Ok(state::alarms(engine.view().as_ref())?)
    }

    pub fn has_space_alarm(&self) -> bool {
        self.alarms().is_ok_and(|alarms| alarms.iter().any(|alarm| alarm.alarm == AlarmType::Nospace as i32))
    }

    /// The feature level of the cluster, as of the applied state. Check it before you propose or write anything that
    /// belongs to a higher level than [`FeatureLevel::MINIMUM`].
    pub fn feature_level(&self) -> Result<FeatureLevel, RequestError> {
        let engine = self.store().engine();
        Ok(storage::feature_level(engine.view().as_ref())?)
    }

    /// Whether the applied state is too old to serve clients. An unreadable state is not: damage has its own errors.
    pub fn is_below_minimum_level(&self) -> bool {
        self.feature_level().is_ok_and(|level| level < FeatureLevel::MINIMUM)
    }

    /// Members as of the last applied change, which is final: for client answers. For connections and quorums use
    /// [`Member::members`].
    pub fn applied_members(&self) -> Result<MemberList, RequestError> {
        let engine = self.store().engine();
        match state::membership(engine.view().as_ref())? {
            Some((_, membership)) => Ok(MemberList::from_wire(membership)),
            // Nothing was applied yet. All initial members start with the same list. A history id in the log may
            // still be reverted, and a member that adopted it would be rejected for good.
            None => {
                let mut initial = self.members();
                initial.members.iter_mut().for_each(|entry| entry.member.history_id = 0);
                Ok(initial)
            }
        }
    }

    /// The limits and switches, as of the applied state. `None` if there are none.
    pub fn policy(&self) -> Option<Arc<Policy>> {
        self.applier.policy.get()
    }

    /// The role of the cluster, as of the applied state.
    pub fn replication(&self) -> Arc<Replication> {
        self.applier.role.get()
    }

    /// Fails unless the cluster is a primary, as of the applied state.
    pub fn check_primary(&self) -> Result<(), RequestError> {
        if self.applier.role.is_primary() { Ok(()) } else { Err(RequestError::NotPrimary(self.replication())) }
    }

    /// See [`Replication::forwards`].
    pub fn forwards(&self) -> bool {
        self.applier.role.forwards()
    }

    /// Like [`Self::check_primary`], but passing writes to the source of a migration is enough.
    pub fn check_writable(&self) -> Result<(), RequestError> {
        if self.forwards() { Ok(()) } else { self.check_primary() }
    }

    /// Fails if a cut-over has moved some of these keys to another cluster.
    pub fn check_not_moved(&self, keys: &KeyRange) -> Result<(), RequestError> {
        let moved = self.policy().and_then(|policy| policy::describe_move(&policy, keys));
        moved.map_or(Ok(()), |switch| Err(RequestError::SwitchedOff { switch }))
    }

    /// Grows whenever a watcher may have lost its right to keys: by a change of users, or of the policy.
    pub fn access_changes(&self) -> u64 {
        self.auth_cache().changes() + self.applier.policy.changes()
    }

    /// The switch of a feature, if it is off.
    pub fn switched_off(&self, feature: Feature) -> Option<Switch> {
        self.policy().and_then(|policy| policy::switched_off(&policy, feature).cloned())
    }

    /// As of this member's state.
    pub fn has_lease(&self, id: LeaseId) -> bool {
        self.applier().leases.lock().granted_ttl(id).is_some()
    }

    pub fn lease_count(&self) -> usize {
        self.applier().leases.lock().count()
    }

    /// Whether apply may wait for a repair or for disk space.
    pub fn may_apply_block(&self) -> bool {
        let is_damaged = !self.applier().corrupt_entries.is_empty() || self.store().damage().is_some();
        is_damaged || self.applier().stops.needs_space.load(Ordering::Relaxed)
    }

    /// What is damaged in the log or the state. With authentication, without the details, which may name keys.
    pub fn damage(&self) -> Option<String> {
        if let Some(first) = self.applier().corrupt_entries.first() {
            return Some(format!("raft log corrupt from entry {first} on"));
        }
        let detail = self.store().damage()?;
        let detail = if self.auth_cache().is_enabled() { "its log has the details" } else { &detail };
        Some(format!("state corrupt: {detail}"))
    }
}
