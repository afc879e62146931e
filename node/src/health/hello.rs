//! What this member reports about itself to the others.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::memory::MemoryBudget;
use holdfast_base::rt;
use holdfast_base::types::{Condition, MemberId};
use holdfast_proto::{peer, v1};
use parking_lot::Mutex;

use crate::health::Health;
use crate::member::Deadline;
use crate::raft::{Incarnation, MemberList, member_to_wire};

/// For the confirmation of a removal. The querying member waits twice as long.
const REMOVAL_TIMEOUT_MS: u64 = 500;
/// How long a member has to answer before it may be replaced.
const RUNNING_TIMEOUT_MS: u64 = 2_000;

/// What only the answers need.
pub(super) struct Reported {
    /// The state last reported to a peer, and since when.
    state: Mutex<(&'static str, rt::Instant)>,
    /// See [`Health::set_file_error`].
    file_error: Mutex<Option<String>>,
    recovery: Mutex<peer::RecoveryStanding>,
}

impl Reported {
    pub(super) fn new() -> Self {
        Self { state: Mutex::new(("", rt::now())), file_error: Mutex::default(), recovery: Mutex::default() }
    }
}

impl Health {
    /// Answers a status request. Also records the incarnation of an initial member.
    pub async fn answer_hello(&self, request: peer::HelloRequest) -> peer::HelloResponse {
        if request.is_for_status {
            return self.hello_for_status().await;
        }
        if request.is_for_recovery {
            return self.hello_for_recovery();
        }
        // Read before the list, because a joining member trusts the list with the highest index.
        let applied_index = self.member.replica().applied().index;
        // A joining member adopts its ID from this list, so it must be final. An initial member is rejected for any
        // trace in the log.
        let members = if request.initial_member_id == 0 {
            self.member.applied_members().unwrap_or_default()
        } else {
            self.member.members()
        };
        self.pause_permission.record(self.member.peers(), &request);
        let mut answer = peer::HelloResponse { applied_index, ..self.hello(&members) };
        if let Some(on_disk) = request.on_disk {
            answer.acknowledged = self.member.peers().acknowledged().compare(&on_disk);
            answer.removed = self.has_removed(MemberId(on_disk.member)).await;
        }
        if request.initial_member_id != 0 {
            let bootstrap_record = Arc::clone(self.member.bootstrap_record());
            let record_peer = move || {
                bootstrap_record.record_peer(MemberId(request.initial_member_id), Incarnation(request.incarnation))
            };
            match rt::spawn_blocking(record_peer).await.and_then(|recorded| recorded) {
                Ok(heard) => {
                    answer.is_fresh = heard.is_fresh;
                    answer.recorded_incarnation = heard.incarnation.0;
                }
                Err(error) => tracing::warn!(%error, "bootstrap record write failed"),
            }
        }
        answer
    }

    /// Whether this member leads and `member` was removed. The log may have uncommitted changes, and the state may lack
    /// the last ones, so both must lack the member.
    async fn has_removed(&self, member: MemberId) -> bool {
        let lacks_member = |members: MemberList| members.get(member).is_none();
        let is_absent = || lacks_member(self.member.members()) && self.member.applied_members().is_ok_and(lacks_member);
        if !self.member.replica().is_live_leader() || !is_absent() {
            return false;
        }
        // A quorum confirms the leader, because a replaced one lacks the members that its successor has added.
        self.member.read_index_as_leader(Deadline::after_ms(REMOVAL_TIMEOUT_MS)).await.is_ok() && is_absent()
    }

    /// Peers query the state every second, so its age is about that exact.
    fn state_with_age(&self) -> (&'static str, Duration) {
        let (state, mut reported) = (self.conditions().state_name(), self.reported.state.lock());
        if reported.0 != state {
            *reported = (state, rt::now());
        }
        (state, rt::elapsed_since(reported.1))
    }

    fn hello(&self, members: &MemberList) -> peer::HelloResponse {
        let (status, (state, state_age)) = (self.member.status(), self.state_with_age());
        peer::HelloResponse {
            clock_ms: self.member.clocks().own_ms(),
            wall_unix_ms: rt::wall_unix_ms(),
            cluster_id: self.member.peers().cluster().0,
            cluster_name: self.member.cluster_name().to_owned(),
            member_id: self.member.member_id().0,
            leader: status.leader.map_or(0, |leader| leader.0),
            members: members.members.iter().map(|view| member_to_wire(view.id.0, &view.member)).collect(),
            voters: members.voters().map(|voter| voter.id.0).collect(),
            applied_index: status.applied_index,
            last_index: status.last_log_index,
            state: state.to_owned(),
            state_age_ms: state_age.as_millis() as u64,
            raft_term: status.term,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            disk_wait_ms: u64::try_from(self.member.replica().fsync_monitor().recent_max(rt::now()).as_millis())
                .unwrap_or(u64::MAX),
            space: Some(self.space().to_wire()),
            history_id: self.member.peers().acknowledged().history_id(),
            unreachable: self.member.peers().unreachable(),
            feature_level: self.member.feature_level().unwrap_or_default().0,
            supported_level: self.member.applier().state_machine.supported.0,
            damage: self.member.damage().unwrap_or_default(),
            file_error: self.file_error(),
            leader_priority: self.member.leader_priority(),
            injected_fault: rt::injected_fault().map(|fault| fault.to_string()).unwrap_or_default(),
            is_apply_stalled: self.apply_lag.is_stalled(),
            is_replaying: self.is_replaying(),
            secret_digest: self.member.peers().secrets().own_digest(),
            requires_proofs: self.member.requires_peer_proofs(),
            missing_entries: self.missing_entries(),
            transfers: self.member.replica().snapshot_transfers(),
            snapshot_rejection: self
                .member
                .replica()
                .entry_gate()
                .snapshot_rejection()
                .map(|it| it.reason)
                .unwrap_or_default(),
            witness_purged_index: if self.member.is_witness() { status.purged_index } else { 0 },
            overloaded_ms: self.overloaded_for().map(|time| time.as_millis() as u64),
            replacement: self.member.replacement(),
            memory: Some(memory_to_wire(&self.member.limits().memory)),
            ..Default::default()
        }
    }

    async fn hello_for_status(&self) -> peer::HelloResponse {
        let (reconnect_failures, settings) = (self.reconnect_failures().await, self.member.shared_settings().to_vec());
        peer::HelloResponse { reconnect_failures, settings, ..self.hello(&self.member.members()) }
    }

    fn hello_for_recovery(&self) -> peer::HelloResponse {
        let replica = self.member.replica();
        // After a snapshot, the state is ahead of the log.
        let last = replica.log().last().unwrap_or_default().max(replica.applied());
        let is_outsider = self.has(Condition::Joining) || self.has(Condition::Removed);
        let recovery =
            Some(peer::RecoveryStanding { last_log: Some(last.into()), is_outsider, ..*self.reported.recovery.lock() });
        peer::HelloResponse { recovery, ..self.hello(&self.member.members()) }
    }

    pub fn set_recovery_standing(&self, standing: peer::RecoveryStanding) {
        *self.reported.recovery.lock() = standing;
    }

    pub async fn query_status(&self, id: MemberId, deadline: Deadline) -> Option<peer::HelloResponse> {
        if id == self.member.member_id() {
            return Some(self.hello(&self.member.members()));
        }
        self.member.query_member(id, peer::HelloRequest::default(), deadline).await
    }

    /// The same, with what only an operator's `status` needs.
    pub(super) async fn query_for_status(&self, id: MemberId, deadline: Deadline) -> Option<peer::HelloResponse> {
        if id == self.member.member_id() {
            return Some(self.hello_for_status().await);
        }
        self.member.query_member(id, peer::HelloRequest { is_for_status: true, ..Default::default() }, deadline).await
    }

    /// Whether the member answers at its address. One that replaces itself does not: it could not start.
    pub async fn is_running(&self, member: MemberId) -> bool {
        self.query_status(member, Deadline::after_ms(RUNNING_TIMEOUT_MS)).await.is_some()
    }

    /// Why the last check of this member's files failed, for `status`.
    pub fn set_file_error(&self, error: Option<String>) {
        *self.reported.file_error.lock() = error;
    }

    pub fn file_error(&self) -> String {
        self.reported.file_error.lock().clone().unwrap_or_default()
    }
}

fn memory_to_wire(budget: &MemoryBudget) -> v1::Memory {
    let shares = budget.shares().map(|(share, memory)| v1::memory::Share {
        name: share.name().to_owned(),
        used_bytes: memory.used_bytes() as u64,
        max_bytes: memory.bytes_max() as u64,
        is_cache: share.is_cache(),
    });
    v1::Memory { limit_bytes: budget.limit_bytes() as u64, shares: shares.collect() }
}
