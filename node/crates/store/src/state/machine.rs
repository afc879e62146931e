//! The state machine: computes the effects of log entries.
//!
//! [`StateMachine::apply`] executes the commands in order. Those that pass all checks go to `command/`, `txn/`,
//! `replication/` or a function in this file.

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::types::{FeatureLevel, LogId, Revision};
use holdfast_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, ResponseHeader,
};
use holdfast_proto::log::auth_change::Change;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::outcome::Result as Answer;
use holdfast_proto::log::{
    AuthChange, AuthChanged, Batch, Command, DeferredTxn, FeatureLevelRaised, Outcome, Policy, PolicyChange,
    RaiseFeatureLevel, Replication,
};
use holdfast_proto::v1::author::Cause;
use prost::Message as _;

use super::alarm::{Alarms, RaisedBy};
use super::command::context::CommandContext;
use super::command::error::CommandError;
use super::effects::{ApplyError, CommittedEntry, CommittedPayload, Effects, ExecutedCommand};
use super::idempotency::{self, KeyedWrite};
use super::replication::{self, EntryRole};
use super::txn::read_budget::{ReadBudget, ResponseUse};
use super::txn::{self, fencing};
use super::{auth as users, command, feature_level, meta, policy as tenants, revision_jump, times, witness};
use crate::auth::{self, AuthState, Caller};
use crate::mvcc::{Overlay, RevisionBounds, author};
use crate::policy;
use crate::storage::{EngineError, View};

/// Rows in memory after which no further entry joins an engine write. The size of an entry does not bound them: a
/// deletion of 40 bytes may change millions.
const WRITE_BYTES_MAX: usize = if cfg!(test) { 16 * 1024 } else { 16 * 1024 * 1024 };

/// Larger outcomes of keyed writes stay in memory only for a caller.
const UNAWAITED_OUTCOME_BYTES_MAX: usize = 1024;

/// Without settings that change a result, and without state of its own, so that data members cannot differ.
#[derive(Clone, Copy, Debug)]
pub struct StateMachine {
    /// It stops before the entry that raises the cluster above this level.
    pub supported: FeatureLevel,
    /// Skips all commands about keys and leases (`witness.rs`).
    pub is_witness: bool,
}

impl Default for StateMachine {
    fn default() -> Self {
        Self { supported: FeatureLevel::SUPPORTED, is_witness: false }
    }
}

/// What the caller of apply needs. No row of an entry that is applied in whole depends on it.
#[derive(Clone, Copy)]
pub(super) struct RunOptions {
    /// See [`WRITE_BYTES_MAX`].
    bytes_max: usize,
    /// No command is executed after this revision.
    pub last_revision: Revision,
    is_audited: bool,
}

impl RunOptions {
    const ONE_WRITE: Self = Self { bytes_max: WRITE_BYTES_MAX, last_revision: Revision(i64::MAX), is_audited: false };
}

impl StateMachine {
    /// Computes the effects of consecutive entries, up to one that changes the cluster's role. Writes nothing.
    pub fn apply(&self, view: &dyn View, entries: &[CommittedEntry]) -> Result<Effects, ApplyError> {
        self.run(RunOptions { bytes_max: usize::MAX, ..RunOptions::ONE_WRITE }, view, entries, &|_| true)
    }

    /// The same for as many of the first entries as suit one engine write, at least one: see [`Effects::entry_count`].
    ///
    /// Commands read ranges and previous values only if `is_awaited`, and otherwise have no result. What they read can
    /// be much more than the state.
    pub fn apply_first(
        &self,
        view: &dyn View,
        entries: &[CommittedEntry],
        is_awaited: &dyn Fn(&Batch) -> bool,
    ) -> Result<Effects, ApplyError> {
        self.run(RunOptions::ONE_WRITE, view, entries, is_awaited)
    }

    /// The same for a restore. Stops after the command that writes `last_revision`, which may be inside an entry.
    pub fn apply_until(
        &self,
        view: &dyn View,
        entries: &[CommittedEntry],
        last_revision: Revision,
    ) -> Result<Effects, ApplyError> {
        self.run(RunOptions { last_revision, ..RunOptions::ONE_WRITE }, view, entries, &|_| false)
    }

    /// The effects of one entry, with [`Effects::executed`].
    pub fn audit(&self, view: &dyn View, entry: CommittedEntry) -> Result<Effects, ApplyError> {
        self.run(RunOptions { is_audited: true, ..RunOptions::ONE_WRITE }, view, &[entry], &|_| false)
    }

    fn run(
        &self,
        options: RunOptions,
        view: &dyn View,
        entries: &[CommittedEntry],
        is_awaited: &dyn Fn(&Batch) -> bool,
    ) -> Result<Effects, ApplyError> {
        let mut run = ApplyRun::begin(view, *self, options)?;
        for entry in entries {
            // Watchers and leases must see a change of the role before the entries after it.
            if run.overlay.changed_bytes() > options.bytes_max || run.is_stopped() {
                break;
            }
            run.advance_to(entry.log_id)?;
            let outcomes = match &entry.payload {
                CommittedPayload::Blank => Vec::new(),
                CommittedPayload::Membership(membership) => {
                    meta::store_membership(&mut run.overlay, entry.log_id, membership);
                    run.effects.membership = Some((entry.log_id, membership.clone()));
                    Vec::new()
                }
                CommittedPayload::Commands(batch) => {
                    run.is_awaited = is_awaited(batch);
                    run.advance_clock(batch.leader_unix_ms)?;
                    if batch.commands.len() > 1 {
                        sometimes!(EntryShared);
                    }
                    if mutant_active!(ApplyOrderSwapped) && entries.len() > 1 {
                        run.commands(entry.log_id, batch.commands.iter().rev())?.into_iter().rev().collect()
                    } else {
                        run.commands(entry.log_id, batch.commands.iter())?
                    }
                }
            };
            run.effects.outcomes.push(outcomes);
        }
        Ok(run.finish())
    }
}

pub(super) struct ApplyRun<'v> {
    pub overlay: Overlay<'v>,
    /// After the commands so far.
    pub revision_bounds: RevisionBounds,
    applied: Option<LogId>,
    pub leader_unix_ms: u64,
    /// The primary's, while its entries are applied.
    pub alarms: Alarms,
    pub auth: AuthState,
    /// Set while the entries of a primary are applied with other users than clients have.
    pub uses_delayed_users: bool,
    pub policy: Policy,
    pub replication: Replication,
    pub role: EntryRole,
    /// The time in the current entry. It may be earlier than `leader_unix_ms`.
    pub stamp_unix_ms: u64,
    /// Whether the feature level has authors.
    pub has_authors: bool,
    /// Of the current command, encoded. Empty if it has none.
    pub author: Vec<u8>,
    pub machine: StateMachine,
    pub options: RunOptions,
    /// The current entry's outcomes.
    pub is_awaited: bool,
    /// For all outcomes together.
    pub reads: ReadBudget,
    pub effects: Effects,
}

impl<'v> ApplyRun<'v> {
    fn begin(view: &'v dyn View, machine: StateMachine, options: RunOptions) -> Result<Self, EngineError> {
        let replication = replication::load(view)?;
        let mut overlay = Overlay::new(view);
        RevisionBounds::convert_earlier_rows(&mut overlay)?;
        Ok(Self {
            overlay,
            revision_bounds: RevisionBounds::load(view)?,
            applied: meta::applied(view)?,
            leader_unix_ms: meta::leader_unix_ms(view)?,
            alarms: Alarms::load(view)?,
            auth: AuthState::load(view)?,
            uses_delayed_users: false,
            policy: policy::load(view)?,
            role: if replication.is_primary() { EntryRole::Primary } else { EntryRole::Secondary },
            replication,
            stamp_unix_ms: 0,
            has_authors: crate::storage::feature_level(view)? >= FeatureLevel::AUTHORS,
            author: Vec::new(),
            machine,
            options,
            is_awaited: true,
            reads: ReadBudget::default(),
            effects: Effects::default(),
        })
    }

    /// Whether no further entry belongs to this run.
    pub fn is_stopped(&self) -> bool {
        self.role == EntryRole::Changed || self.is_at_last_revision()
    }

    pub fn is_at_last_revision(&self) -> bool {
        self.revision_bounds.revision >= self.options.last_revision
    }

    /// Applying an entry twice or skipping one would make this member differ permanently.
    fn advance_to(&mut self, given: LogId) -> Result<(), ApplyError> {
        match self.applied {
            Some(applied) if given.index != applied.index + 1 || given.term < applied.term => {
                Err(ApplyError::OutOfOrder { applied, given })
            }
            _ => {
                self.applied = Some(given);
                Ok(())
            }
        }
    }

    /// The time never goes back, whatever the leaders' clocks do. A secondary has that of its primary.
    pub fn advance_clock(&mut self, leader_unix_ms: u64) -> Result<(), EngineError> {
        self.stamp_unix_ms = leader_unix_ms;
        if self.role == EntryRole::Secondary {
            return Ok(());
        }
        if leader_unix_ms / 1000 > self.leader_unix_ms / 1000 && !self.machine.is_witness {
            times::record(&mut self.overlay, leader_unix_ms, self.revision_bounds.revision)?;
        }
        self.leader_unix_ms = self.leader_unix_ms.max(leader_unix_ms);
        idempotency::expire(&mut self.overlay, leader_unix_ms)
    }

    fn finish(mut self) -> Effects {
        if let Some(applied) = self.applied {
            meta::store_applied(&mut self.overlay, applied);
            meta::store_leader_unix_ms(&mut self.overlay, self.leader_unix_ms);
            self.revision_bounds.store(&mut self.overlay);
            if self.machine.is_witness {
                witness::mark(&mut self.overlay);
            }
        }
        if let Some(replication) = &self.effects.replication {
            replication::store(&mut self.overlay, replication);
        }
        self.effects.revision = self.revision_bounds.revision;
        self.effects.batch = self.overlay.into_batch();
        self.effects
    }

    pub fn commands<'c>(
        &mut self,
        log_id: LogId,
        commands: impl ExactSizeIterator<Item = &'c Command>,
    ) -> Result<Vec<Outcome>, ApplyError> {
        let mut outcomes = Vec::with_capacity(commands.len());
        self.effects.events.reserve(commands.len());
        for command in commands {
            if self.is_at_last_revision() {
                break;
            }
            outcomes.push(self.command(log_id, command)?);
        }
        Ok(outcomes)
    }

    fn command(&mut self, log_id: LogId, command: &Command) -> Result<Outcome, ApplyError> {
        self.overlay.savepoint();
        self.reads
            .begin_response(ResponseUse { is_awaited: self.is_awaited, is_stored: command.idempotency.is_some() });
        let outcome = match self.outcome(log_id, command) {
            Ok(outcome) => outcome,
            Err(halt) => {
                if self.overlay.rollback() {
                    sometimes!(CommandRolledBack);
                }
                let result = Some(Answer::Rejection(self.role.survivable(halt).into_rejection(log_id)?));
                return Ok(Outcome { result, ..Outcome::default() });
            }
        };
        let is_surplus =
            !self.is_awaited && command.idempotency.is_some() && outcome.encoded_len() > UNAWAITED_OUTCOME_BYTES_MAX;
        // The command is executed all the same, as on the other members.
        if is_surplus || !self.reads.is_complete() {
            return Ok(Outcome::default());
        }
        let ranges = self.reads.keep_response();
        let result = match outcome.result {
            Some(Answer::Txn(response)) if !ranges.is_empty() => {
                Some(Answer::DeferredTxn(DeferredTxn { response: Some(response), ranges }))
            }
            result => result,
        };
        Ok(Outcome { result, ..outcome })
    }

    /// Executes the command, unless it repeats an earlier one.
    fn outcome(&mut self, log_id: LogId, command: &Command) -> Result<Outcome, CommandError> {
        let request = command.request.as_ref().ok_or(CommandError::Unknown)?;
        if self.machine.is_witness && !witness::executes(request) {
            return Ok(Outcome::default());
        }
        // Authorize first, so that errors reveal nothing to unauthorized callers.
        if self.auth.is_enabled {
            let needs = auth::required_access_of_command(request, command.guard.as_ref());
            let caller = Caller::from_wire(command.caller.as_ref());
            users::check_access(&self.view_of_users(), &self.auth, &caller, &needs)?;
        }
        self.check_role(request)?;
        let mut keyed = KeyedWrite::of(&self.overlay, command)?;
        if let Some(keyed) = &mut keyed {
            // Before alarms and guards, which may have changed since the first attempt.
            if let Some(stored) = keyed.find_outcome(&self.overlay)? {
                return Ok(stored);
            }
            let space = keyed.make_space(&mut self.overlay, self.stamp_unix_ms);
            self.effects.records_percent = self.effects.records_percent.max(keyed.percent_used);
            space?;
        }
        let (revision, first_event) = (self.revision_bounds.revision, self.effects.events.len());
        let answer = self.answer(log_id, command, request)?;
        if self.options.is_audited {
            let (unix_ms, events) = (self.stamp_unix_ms, first_event..self.effects.events.len());
            self.effects.executed.push(ExecutedCommand { command: command.clone(), unix_ms, revision, events });
        }
        if let Some(keyed) = keyed {
            keyed.store(&mut self.overlay, &answer, self.reads.is_storable())?;
        }
        self.effects.txns += u64::from(matches!(answer, Answer::Txn(_)));
        Ok(Outcome { result: Some(answer), ..Outcome::default() })
    }

    fn answer(&mut self, log_id: LogId, command: &Command, request: &Request) -> Result<Answer, CommandError> {
        self.alarms.check_alarms(request)?;
        tenants::check_fence(&self.overlay, &self.policy, request)?;
        tenants::check_moved_reads(&self.overlay, &self.policy, request, command.guard.as_ref())?;
        command::check_values(request, &command.value_checksums)?;
        if let Some(guard) = command.guard.as_ref().filter(|_| !mutant_active!(GuardIgnored)) {
            fencing::check(&self.overlay, guard)?;
        }
        self.set_author(command, request);
        match request {
            Request::Put(put) => {
                let checksum = command.value_checksums[0];
                self.with_context(|context| context.put(put, checksum)).map(Answer::Put)
            }
            Request::DeleteRange(delete) => {
                self.with_context(|revising| revising.delete_range(delete)).map(Answer::DeleteRange)
            }
            Request::Txn(request) => {
                self.with_context(|revising| txn::run(revising, request, &command.value_checksums)).map(Answer::Txn)
            }
            Request::Compact(request) => self.compact(request).map(Answer::Compact),
            Request::JumpRevision(request) => self.jump(Revision(request.revision)).map(Answer::Compact),
            Request::LeaseGrant(request) => self.grant(request).map(Answer::LeaseGrant),
            Request::LeaseRevoke(request) => self.revoke(request).map(Answer::LeaseRevoke),
            Request::LeaseExpire(request) => self.expire(log_id, request).map(Answer::LeaseExpire),
            Request::LeaseCheckpoint(request) => self.checkpoint(request).map(Answer::LeaseCheckpoint),
            Request::Alarm(request) => Ok(Answer::Alarm(self.alarm(request, raised_by(command)))),
            Request::AuthChange(request) => self.change_auth(request).map(Answer::AuthChange),
            Request::RaiseFeatureLevel(request) => self.raise_feature_level(request).map(Answer::RaiseFeatureLevel),
            Request::PolicyChange(request) => self.change_policy(request).map(Answer::PolicyChange),
            Request::ReplicationChange(request) => {
                self.change_replication(log_id, request).map(Answer::ReplicationChange)
            }
        }
    }

    fn set_author(&mut self, command: &Command, request: &Request) {
        let cause = match request {
            // The changes of a migration were made elsewhere. Followed commands set their own authors.
            _ if !self.has_authors || matches!(request, Request::ReplicationChange(_)) => return self.author.clear(),
            Request::LeaseExpire(_) => Cause::LeaseExpired,
            Request::LeaseRevoke(_) => Cause::LeaseRevoked,
            _ => Cause::Request,
        };
        let user = command.caller.as_ref().map_or("", |caller| &caller.user);
        author::encode(&mut self.author, cause, self.stamp_unix_ms, user, &command.client_address);
    }

    /// Runs a command that may create a revision.
    pub fn with_context<R>(
        &mut self,
        write: impl FnOnce(&mut CommandContext<'_, 'v>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let author = self.has_authors.then_some(&self.author[..]);
        let mut context = CommandContext::new(&mut self.overlay, self.revision_bounds, &self.reads, author);
        let response = write(&mut context)?;
        if let Some(written) = context.finish()? {
            tenants::count_events(&mut self.overlay, &self.policy, &written.events.events)?;
            self.revision_bounds.revision = written.events.revision;
            self.effects.events.push(written.events);
            self.effects.lease_changes.extend(written.lease_changes);
            self.effects.lease_key_changes.extend(written.lease_key_changes);
        }
        Ok(response)
    }

    pub fn compact(&mut self, request: &CompactionRequest) -> Result<CompactionResponse, CommandError> {
        let compacted = Revision(request.revision);
        self.revision_bounds.check_compaction(compacted)?;
        times::compact(&mut self.overlay, compacted)?;
        self.revision_bounds.compacted = Some(compacted);
        self.effects.compacted = Some(compacted);
        Ok(CompactionResponse { header: self.header() })
    }

    /// Every member of a restored cluster may propose the jump. The first one counts.
    fn jump(&mut self, revision: Revision) -> Result<CompactionResponse, CommandError> {
        if !revision_jump::take(&mut self.overlay)? {
            return Ok(CompactionResponse { header: self.header() });
        }
        self.jump_to(revision)
    }

    pub fn jump_to(&mut self, revision: Revision) -> Result<CompactionResponse, CommandError> {
        self.revision_bounds.revision = revision.max(self.revision_bounds.revision.next());
        self.compact(&CompactionRequest { revision: self.revision_bounds.revision.0, physical: false })
    }

    fn alarm(&mut self, request: &AlarmRequest, by: RaisedBy) -> AlarmResponse {
        let before = self.alarms.clone();
        let alarms = self.alarms.apply(request, by);
        if self.role != EntryRole::Followed {
            self.alarms.store(&mut self.overlay, &before);
            self.effects.alarms_changed |= self.alarms != before;
        }
        AlarmResponse { header: self.header(), alarms }
    }

    fn change_auth(&mut self, request: &AuthChange) -> Result<AuthChanged, CommandError> {
        let header = self.header();
        let changed = self.change_users(|overlay, state| users::change(overlay, state, header, request))?;
        if let Some(Change::UserDelete(deleted)) = &request.change {
            self.record_deleted_users([deleted.name.clone()]);
        }
        Ok(changed)
    }

    fn change_policy(&mut self, request: &PolicyChange) -> Result<Policy, CommandError> {
        self.policy = tenants::change(&mut self.overlay, &self.revision_bounds, self.stamp_unix_ms, request)?;
        self.effects.policy = Some(self.policy.clone());
        Ok(policy::load_with_usage(&self.overlay)?)
    }

    fn raise_feature_level(&mut self, request: &RaiseFeatureLevel) -> Result<FeatureLevelRaised, CommandError> {
        if !self.may_raise(FeatureLevel(request.level)) {
            let level = crate::storage::feature_level(&self.overlay)?.0;
            return Ok(FeatureLevelRaised { level_before: level, level });
        }
        let raised = feature_level::raise(&mut self.overlay, self.machine.supported, request)?;
        self.has_authors = FeatureLevel(raised.level) >= FeatureLevel::AUTHORS;
        if FeatureLevel(raised.level_before) < FeatureLevel::TIME_INDEX {
            times::record(&mut self.overlay, self.leader_unix_ms, self.revision_bounds.revision)?;
        }
        Ok(raised)
    }

    pub fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision_bounds.revision.0, ..Default::default() })
    }
}

fn raised_by(command: &Command) -> RaisedBy {
    if command.raised_by_member { RaisedBy::Member } else { RaisedBy::Operator }
}
