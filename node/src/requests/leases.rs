//! Renewal and expiry of leases.
//!
//! Only the leader has deadlines, in memory. A new leader restarts all leases from their checkpoints or with their full
//! TTL, so they never expire early, but may live longer. A deposed leader must neither extend nor end a lease: renewals
//! require confirmed leadership, and expiry is a logged command with the leader's term.
//!
//! Clients cannot renew without a quorum, so a leader also restarts the leases when its own has returned. A secondary
//! has no deadlines: its leases end with the entries of its primary.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::{Condition, LeaseId, LogId, MemberId};
use holdfast_proto::log::{Batch, Outcome, outcome};
use holdfast_proto::peer;
use holdfast_store::lease::LeaseTable;
use holdfast_store::state::command;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::Notify;
use tonic::Status;

use super::held_leases::{HOLD_INTERVAL, HeldLeases};
use super::writes::batcher::{NewEntry, write_entry};
use super::writes::queue::{CommandBatch, Lane};
use crate::health::Health;
use crate::member::{Deadline, LEADER_WAIT, Member, RequestError, WhenReplaced, with_timeout};
use crate::raft::EncodedBatch;
use crate::requests::Writes;

/// Maximum leases per expiry command.
const EXPIRE_BATCH_MAX: usize = 1000;
/// Keys that an expiry command deletes, because all writes wait for its apply. A larger lease gets its own.
const EXPIRE_KEYS_MAX: u64 = 4096;
/// Leases with so few keys join any expiry command, so that a lock does not wait for a backlog of large leases.
const SMALL_LEASE_KEYS_MAX: u64 = 4;
/// Leases in a checkpoint command, because all writes wait for its apply.
const CHECKPOINT_BATCH_MAX: usize = 1000;
/// Polling interval for expired leases and for checkpoints.
const EXPIRY_TICK: Duration = Duration::from_millis(100);
/// Then an expiry or a reset is proposed again.
const EXPIRE_DEADLINE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTtl {
    pub remaining_s: i64,
    pub granted_s: i64,
}

pub struct Leases {
    member: Arc<Member>,
    health: Arc<Health>,
    writes: Arc<Writes>,
    /// The term for which this member's table has deadlines.
    promoted_in: Mutex<Option<u64>>,
    /// Since the leases were last restarted.
    has_lost_quorum: AtomicBool,
    /// Notified when pending expiries are applied or failed, when checkpoints are committed, and when leadership
    /// changes.
    commands_finished: Notify,
    /// Notified when a renewal waits for the log. A client that renews leases one by one cannot wait a tick for each.
    renewal_waits: Notify,
    /// Locked after the table.
    held: Mutex<HeldLeases>,
}

impl Leases {
    pub fn new(member: Arc<Member>, health: Arc<Health>, writes: Arc<Writes>) -> Self {
        let (promoted_in, has_lost_quorum, commands_finished, renewal_waits, held) = Default::default();
        Self { member, health, writes, promoted_in, has_lost_quorum, commands_finished, renewal_waits, held }
    }

    /// On the leader: the moved leases that would have expired. See `held_leases.rs`.
    pub fn held_leases(&self) -> Vec<LeaseId> {
        let overdue = self.held.lock().overdue();
        let (held, revoked): (Vec<_>, Vec<_>) = overdue.into_iter().partition(|id| self.member.has_lease(*id));
        self.release(&revoked);
        held
    }

    pub fn release<'a>(&self, ids: impl IntoIterator<Item = &'a LeaseId>) {
        let mut held = self.held.lock();
        ids.into_iter().for_each(|id| held.release(*id));
    }

    fn table(&self) -> MutexGuard<'_, LeaseTable> {
        self.member.applier().leases.lock()
    }

    /// Returns the new TTLs in seconds, 0 for missing leases.
    pub async fn renew_leases(&self, ids: &[LeaseId], deadline: Deadline) -> Result<Vec<i64>, RequestError> {
        let local = || self.renew_leases_as_leader(ids, deadline);
        let remote = |leader| self.renew_leases_at(leader, ids, deadline);
        // A member whose disk hangs does not learn of a new leader, which is one of its upstreams.
        let at_any_upstream = async {
            loop {
                self.health.wait_for_upstream().await;
                rt::sleep(LEADER_WAIT).await;
                for upstream in self.health.upstreams().await {
                    if let Ok(ttls) = Box::pin(remote(upstream)).await {
                        return ttls;
                    }
                }
            }
        };
        tokio::select! {
            biased;
            renewed = self.member.run_on_leader(deadline, WhenReplaced::Retry, local, remote) => renewed,
            ttls = at_any_upstream => Ok(ttls),
        }
    }

    /// Fails unless `leader` leads.
    async fn renew_leases_at(
        &self,
        leader: MemberId,
        ids: &[LeaseId],
        deadline: Deadline,
    ) -> Result<Vec<i64>, RequestError> {
        self.member.check_primary()?;
        let envelope = Some(self.member.peers().envelope(leader.0));
        let request = peer::LeaseRenewRequest { envelope, lease_ids: ids.iter().map(|id| id.0).collect() };
        let answer = self.member.client_of(leader)?.lease_renew(with_timeout(request, deadline)).await;
        Ok(answer.map_err(|status| self.retryable_error(leader, &status))?.into_inner().ttls)
    }

    /// Renews on the leader. For an expiring lease, answers after its keys are deleted, as etcd does. For one with a
    /// checkpoint, answers after its reset is committed.
    pub async fn renew_leases_as_leader(&self, ids: &[LeaseId], deadline: Deadline) -> Result<Vec<i64>, RequestError> {
        loop {
            if !mutant_active!(LeaseRenewedUnproved) {
                self.confirm_leadership(ids, deadline).await?;
            }
            let mut finished = pin!(self.commands_finished.notified());
            finished.as_mut().enable();
            let renewed = renew_in(&mut self.table(), &self.held.lock(), ids, self.member.uptime())?;
            if let Some(renewed) = renewed {
                self.release(ids);
                self.member
                    .state_metrics()
                    .leases_renewed
                    .inc_by(renewed.iter().filter(|left| **left > 0).count() as u64);
                return Ok(renewed);
            }
            self.renewal_waits.notify_one();
            rt::timeout(deadline.remaining(), finished).await.map_err(|_elapsed| RequestError::DeadlineExceeded)?;
        }
    }

    /// `None` for missing leases.
    pub async fn remaining(&self, ids: &[LeaseId], deadline: Deadline) -> Result<Vec<Option<LeaseTtl>>, RequestError> {
        let remote = |leader: MemberId| async move {
            self.member.check_primary()?;
            let (envelope, mut ids) = (Some(self.member.peers().envelope(leader.0)), ids.iter().map(|id| id.0));
            let lease_id = ids.next().unwrap_or_default();
            let request = peer::LeaseRemainingRequest { envelope, lease_id, more_lease_ids: ids.collect() };
            let answer = self.member.client_of(leader)?.lease_remaining(with_timeout(request, deadline)).await;
            let first = answer.map_err(|status| self.retryable_error(leader, &status))?.into_inner();
            let to_ttl = |it: &peer::LeaseRemainingResponse| {
                (it.granted > 0).then_some(LeaseTtl { remaining_s: it.remaining, granted_s: it.granted })
            };
            Ok(std::iter::once(&first).chain(&first.more).map(to_ttl).collect())
        };
        self.member
            .run_on_leader(deadline, WhenReplaced::Retry, || self.remaining_as_leader(ids, deadline), remote)
            .await
    }

    pub async fn remaining_as_leader(
        &self,
        ids: &[LeaseId],
        deadline: Deadline,
    ) -> Result<Vec<Option<LeaseTtl>>, RequestError> {
        self.confirm_leadership(ids, deadline).await?;
        let (table, now) = (self.table(), self.member.uptime());
        ids.iter().map(|id| remaining_in(&table, *id, now)).collect()
    }

    /// Retrying is safe, as renewals and queries are idempotent.
    fn retryable_error(&self, leader: MemberId, status: &Status) -> RequestError {
        self.member.note_failure(leader, status);
        RequestError::NotLeader { leader: None }
    }

    /// Confirms leadership, applies all earlier entries that change these leases, and sets the deadlines.
    async fn confirm_leadership(&self, ids: &[LeaseId], deadline: Deadline) -> Result<(), RequestError> {
        // A witness has no leases. The caller retries with the next leader.
        if self.member.is_witness() {
            return Err(RequestError::NotLeader { leader: None });
        }
        let before = self.member.replica().leadership();
        let position = self.member.read_index_as_leader(deadline).await?;
        // The lease writes of `before.term` are not those before a read index of another term.
        if position.term != before.term {
            return Err(RequestError::NotLeader { leader: None });
        }
        let index = self.writes.lease_writes.index_to_apply(before.term, ids, position.index);
        match rt::timeout(deadline.remaining(), self.member.replica().wait_decided(LogId { index, ..position })).await {
            Ok(result) => result?,
            Err(_elapsed) => return Err(RequestError::DeadlineExceeded),
        }
        // Applying may take long enough for another leader to restart the leases.
        let now = self.member.replica().leadership();
        if !now.is_leader || now.term != before.term {
            return Err(RequestError::NotLeader { leader: now.leader });
        }
        self.promote(now.term)
    }

    /// Restarts all leases, once per term and time as a primary. The caller has confirmed leadership in `term`.
    fn promote(&self, term: u64) -> Result<(), RequestError> {
        let (mut promoted_in, mut table) = (self.promoted_in.lock(), self.table());
        // With the table locked, as apply has it when it changes the role.
        self.member.check_primary()?;
        if *promoted_in < Some(term) || (*promoted_in == Some(term) && !table.is_promoted()) {
            *self.held.lock() = HeldLeases::load(&self.member)?;
            table.promote(self.member.uptime(), self.member.timing().election_max());
            *promoted_in = Some(term);
            self.commands_finished.notify_waiters();
            self.has_lost_quorum.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Whether this member leads with a quorum. Records if it does not.
    fn check_lease_quorum(&self) -> bool {
        let has_quorum = self.member.replica().is_live_leader();
        self.has_lost_quorum.fetch_or(!has_quorum, Ordering::Relaxed);
        has_quorum
    }

    fn demote(&self) {
        let mut promoted_in = self.promoted_in.lock();
        if promoted_in.take().is_some() {
            self.table().demote();
            self.commands_finished.notify_waiters();
        }
    }
}

/// The new TTLs in seconds, 0 for missing leases. `None` if a lease is expiring or awaits a reset.
fn renew_in(
    table: &mut LeaseTable,
    held: &HeldLeases,
    ids: &[LeaseId],
    now: Duration,
) -> Result<Option<Vec<i64>>, RequestError> {
    check_promoted(table)?;
    let renewed = ids
        .iter()
        .map(|&id| if held.is_fenced(id) { 0 } else { table.renew(id, now).map_or(0, whole_seconds) })
        .collect();
    Ok((!ids.iter().any(|id| table.is_expiring(*id) || table.awaits_reset(*id))).then_some(renewed))
}

fn remaining_in(table: &LeaseTable, id: LeaseId, now: Duration) -> Result<Option<LeaseTtl>, RequestError> {
    check_promoted(table)?;
    let ttl = |granted| {
        let left = table.remaining(id, now).unwrap_or_default();
        LeaseTtl { remaining_s: whole_seconds(left), granted_s: whole_seconds(granted) }
    };
    Ok(table.granted_ttl(id).map(ttl))
}

/// Leadership may be lost right after it was confirmed. Without deadlines, every lease would appear expired.
fn check_promoted(table: &LeaseTable) -> Result<(), RequestError> {
    if table.is_promoted() { Ok(()) } else { Err(RequestError::NotLeader { leader: None }) }
}

fn whole_seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

/// Beside the expiries too, which wait for apply.
async fn run_checkpoints(leases: &Leases) {
    let mut has_level = false;
    loop {
        let _tick = rt::timeout(rt::periodic_pause(EXPIRY_TICK), leases.renewal_waits.notified()).await;
        let Some(term) = *leases.promoted_in.lock() else { continue };
        if !leases.table().has_checkpoints_due(leases.member.uptime()) {
            continue;
        }
        has_level = has_level || !leases.member.is_below_minimum_level();
        if has_level && let Ok(Err(error)) = rt::timeout(EXPIRE_DEADLINE, checkpoint(leases, term)).await {
            tracing::debug!(%error, "lease checkpoint failed");
        }
    }
}

/// Waits only for the commit, because renewals must not wait for the apply of other writes. Apply rejects a
/// checkpoint only after a demotion, and the next promotion resets them all.
async fn checkpoint(leases: &Leases, term: u64) -> Result<(), RequestError> {
    let writes = &leases.writes.lease_writes;
    let turn = writes.wait_for_turn().await;
    leases.writes.check_write_stop()?;
    // Time without a quorum must not count: the leases are about to restart.
    if !leases.check_lease_quorum() || leases.has_lost_quorum.load(Ordering::Relaxed) {
        return Ok(());
    }
    let applied = leases.member.replica().applied().index;
    let fits = |id| !writes.may_be_granted_again(id, applied);
    let taken = leases.table().take_checkpoints(leases.member.uptime(), CHECKPOINT_BATCH_MAX, fits);
    if taken.is_empty() {
        return Ok(());
    }
    let commands = vec![command::lease_checkpoint(&taken)];
    let batch =
        Batch { leader_unix_ms: leases.member.peers().wall_clocks().cluster_unix_ms(), commands, ..Batch::default() };
    let committed = leases.member.replica().submit(EncodedBatch(batch.encode_to_vec().into()), term).await?;
    drop(turn);
    committed.await?;
    let promoted_in = leases.promoted_in.lock();
    if *promoted_in == Some(term) {
        leases.table().record_committed(&taken);
        leases.commands_finished.notify_waiters();
    }
    Ok(())
}

async fn run_expiries(leases: &Leases) {
    let mut has_level = false;
    loop {
        rt::sleep(rt::periodic_pause(EXPIRY_TICK)).await;
        // Below that level no holder can renew its lease.
        has_level = has_level || !leases.member.is_below_minimum_level();
        if !has_level || !leases.member.replica().is_leader() || leases.health.has(Condition::Secondary) {
            if !mutant_active!(DeadlinesOutliveDemotion) {
                leases.demote();
            }
            continue;
        }
        let promoted_in = *leases.promoted_in.lock();
        let promoted_in = promoted_in.filter(|_| leases.table().is_promoted());
        match promoted_in {
            Some(term) if term == leases.member.replica().term() => {
                while expire(leases, term).await == Expiry::HasBacklog {}
            }
            _ => {
                // Nothing expires until leadership is confirmed.
                if let Err(error) = leases.confirm_leadership(&[], Deadline::after(EXPIRE_DEADLINE)).await {
                    tracing::debug!(%error, "leadership not confirmed yet");
                }
            }
        }
    }
}

fn is_rejection(outcome: &Outcome) -> bool {
    matches!(outcome.result, Some(outcome::Result::Rejection(_)))
}

/// The keys of one expiry command, each with its [`holdfast_base::types::deletion_weight`].
#[derive(Debug, Default)]
struct KeyBudget {
    /// Without those of small leases.
    keys: u64,
    has_passed_over: bool,
}

impl KeyBudget {
    /// Adds a lease if it fits. `None` is an unknown number of keys.
    fn admit(&mut self, keys: Option<u64>) -> bool {
        let keys = keys.unwrap_or(EXPIRE_KEYS_MAX);
        if keys <= SMALL_LEASE_KEYS_MAX {
            return true;
        }
        let fits = self.keys == 0 || self.keys + keys <= EXPIRE_KEYS_MAX;
        self.keys += if fits { keys } else { 0 };
        self.has_passed_over |= !fits;
        fits
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiry {
    /// A command was applied, and leases that did not fit into it are due.
    HasBacklog,
    Done,
}

fn take_expired(leases: &Leases, budget: &mut KeyBudget) -> Vec<LeaseId> {
    let (member, writes) = (&leases.member, &leases.writes.lease_writes);
    let (now, applied, mut postponed) = (member.uptime(), member.replica().applied().index, Vec::new());
    let (mut table, mut held) = (leases.table(), leases.held.lock());
    held.forget_outdated(member, &table);
    let expired = table.take_expired(now, EXPIRE_BATCH_MAX, |id| {
        if held.hold(member, id) {
            postponed.push(id);
            return false;
        }
        !writes.may_be_granted_again(id, applied) && budget.admit(member.key_counts().lease_weight(id))
    });
    postponed.into_iter().for_each(|id| table.postpone(id, now + HOLD_INTERVAL));
    expired
}

async fn expire(leases: &Leases, term: u64) -> Expiry {
    let turn = leases.writes.lease_writes.wait_for_turn().await;
    if !leases.check_lease_quorum() {
        return Expiry::Done;
    }
    if leases.has_lost_quorum.swap(false, Ordering::Relaxed) {
        leases.table().restart_active(leases.member.uptime(), leases.member.timing().election_max());
    }
    let mut budget = KeyBudget::default();
    let expired = take_expired(leases, &mut budget);
    // An empty command shows when all earlier ones are applied.
    if expired.is_empty() && !leases.table().has_leases_in_doubt() {
        return Expiry::Done;
    }
    let mut expiry = Expiry::Done;
    let commands = CommandBatch::of(vec![command::lease_expire(&expired, term)]);
    let deadlines = Deadline::after(EXPIRE_DEADLINE).into();
    let entry = NewEntry { commands: &[&commands], own_count: commands.count, lease_turn: Some(turn) };
    let result = write_entry(&leases.writes, Lane::Urgent, entry, term, deadlines).await;
    // A damaged leader gets outcomes from its peers. Its own table may then lack the effects of earlier expiries.
    let is_applied_here = result.as_ref().is_ok_and(|entry| leases.member.replica().applied().index >= entry.index);
    if is_applied_here {
        leases.table().restart_in_doubt(leases.member.uptime());
    }
    match result {
        _ if expired.is_empty() || leases.health.has(Condition::Secondary) => {}
        // Or, once, by a new fence of a prefix.
        Ok(applied) if applied.outcomes.iter().any(is_rejection) => {
            let doc = "docs/runbooks/alarms.md#corrupt";
            tracing::warn!(leases = expired.len(), doc, "lease expiry blocked by alarm");
            let restore = if is_applied_here { LeaseTable::restore_rejected } else { LeaseTable::restore_revoking };
            restore(&mut leases.table(), &expired);
        }
        Ok(_) => {
            tracing::info!(leases = expired.len(), "leases expired");
            expiry = if budget.has_passed_over { Expiry::HasBacklog } else { Expiry::Done };
        }
        Err(RequestError::NotLeader { .. } | RequestError::NoSpace { .. } | RequestError::DeadlineExceeded) => {
            sometimes!(ExpiryReverted);
            leases.table().restore_revoking(&expired);
        }
        Err(error) => {
            // The entry may still be applied, so these leases must not be reported as alive.
            sometimes!(ExpiryRepeated);
            tracing::warn!(leases = expired.len(), %error, "lease expiry failed, retrying");
            leases.table().retry_revoking(&expired);
        }
    }
    leases.commands_finished.notify_waiters();
    expiry
}

impl Leases {
    /// Expires and checkpoints leases while this member leads.
    pub async fn run(self: Arc<Self>) {
        // Beside the expiries, because one of them may wait for as long as the quorum is lost.
        let leases = Arc::clone(&self);
        let check_quorum = rt::every(EXPIRY_TICK, async move || _ = leases.check_lease_quorum());
        futures::future::join3(check_quorum, run_expiries(&self), run_checkpoints(&self)).await;
    }
}

#[cfg(test)]
mod tests {
    use holdfast_store::lease::LeaseChange;

    use super::*;

    #[test]
    fn lease_is_not_reported_as_expired_when_leadership_is_lost() {
        const ID: LeaseId = LeaseId(7);
        let now = Duration::from_secs(1);
        let mut table = LeaseTable::default();
        table.promote(now, Duration::ZERO);
        table.apply_changes(&[LeaseChange::Granted { id: ID, ttl_s: 10 }], now);
        assert_eq!(renew_in(&mut table, &HeldLeases::default(), &[ID, LeaseId(8)], now).unwrap(), Some(vec![10, 0]));
        assert_eq!(remaining_in(&table, ID, now).unwrap(), Some(LeaseTtl { remaining_s: 10, granted_s: 10 }));

        table.demote();
        assert!(matches!(
            renew_in(&mut table, &HeldLeases::default(), &[ID], now),
            Err(RequestError::NotLeader { .. })
        ));
        assert!(matches!(remaining_in(&table, ID, now), Err(RequestError::NotLeader { .. })));
    }

    #[test]
    fn leader_keeps_serving_leases_after_its_state_is_replaced() {
        let table_of = |leases: &[(i64, i64)]| {
            let mut table = LeaseTable::default();
            for &(id, ttl_s) in leases {
                table.apply_changes(&[LeaseChange::Granted { id: LeaseId(id), ttl_s }], Duration::ZERO);
            }
            table
        };
        let (mut table, now) = (table_of(&[(1, 2), (2, 10), (3, 10)]), Duration::from_secs(5));
        table.promote(Duration::ZERO, Duration::ZERO);
        assert_eq!(table.take_expired(now, 10, |_| true), [LeaseId(1)]);
        table.replace(table_of(&[(1, 2), (2, 10), (4, 20)]), now);
        assert!(table.is_expiring(LeaseId(1)));
        assert_eq!(
            renew_in(&mut table, &HeldLeases::default(), &[2, 3, 4].map(LeaseId), now).unwrap(),
            Some(vec![10, 0, 20])
        );
        assert_eq!(table.take_expired(now * 4, 10, |_| true), [LeaseId(2)]);
    }

    #[test]
    fn expiry_takes_few_large_leases_at_once_and_small_ones_overtake_them() {
        let keys = [Some(50_000), Some(2000), Some(3000), Some(2000), None, Some(1)];
        let mut table = LeaseTable::default();
        table.promote(Duration::ZERO, Duration::ZERO);
        (0..6)
            .for_each(|id| table.apply_changes(&[LeaseChange::Granted { id: LeaseId(id), ttl_s: 0 }], Duration::ZERO));
        let mut next = || {
            let mut budget = KeyBudget::default();
            let taken = table.take_expired(Duration::ZERO, 10, |id| budget.admit(keys[id.0 as usize]));
            (Vec::from_iter(taken.iter().map(|id| id.0)), budget.has_passed_over)
        };
        let commands = [next(), next(), next(), next()];
        assert_eq!(commands, [(vec![0, 5], true), (vec![1, 3], true), (vec![2], true), (vec![4], false)]);
    }
}
