//! The move from another store. See decisions/0037.
//!
//! ```text
//!   start --> COPYING --> FOLLOWING --> CUTTING_OVER --promote--> MOVED --> FINISHED
//!                ^          |  ^            |
//!                '----------'  '----undo----'         the first three may also end in ABORTED or FAILED
//! ```
//!
//! - Until MOVED, only these commands change keys, leases and users.
//! - Each change of the phase begins a generation, and each command names one. So of a promotion and an undo the first
//!   one wins, and a late command of a deposed leader has no effect.
//! - A witness has no keys, so whether the row changes must not depend on them.

use holdfast_base::types::{LeaseId, Revision};
use holdfast_proto::etcdserverpb::CompactionRequest;
use holdfast_proto::log::migration_change::{Change, Copy, Events, Leases, Start, Users};
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{CopyPosition, Migration, MigrationChange, MigrationLogin};
use holdfast_proto::mvccpb::{Event, KeyValue};
use holdfast_proto::v1::MigrationPhase as Phase;
use prost::Message as _;

use super::{EntryRole, reject};
use crate::lease::{self, LeaseChange};
use crate::mvcc::{self, EventKind, EventRevision};
use crate::state::auth as users;
use crate::state::command::context::lease_id;
use crate::state::command::error::CommandError;
use crate::state::machine::ApplyRun;
use crate::state::meta::corrupt_row;
use crate::storage::{Column, EngineError, View};

/// In [`Column::Meta`].
pub(in crate::state) const LOGIN_ROW: &[u8] = b"migration-login";
/// Of a lease that only an event has named so far. Nothing expires before the source's TTL has replaced it.
const PLACEHOLDER_TTL_S: i64 = 60;

/// The default if there is none.
pub fn migration_login(view: &dyn View) -> Result<MigrationLogin, EngineError> {
    let row = view.get(Column::Meta, LOGIN_ROW)?.unwrap_or_default();
    MigrationLogin::decode(&*row).map_err(|_| corrupt_row(LOGIN_ROW))
}

impl ApplyRun<'_> {
    pub(super) fn migrate(&mut self, request: &MigrationChange) -> Result<(), CommandError> {
        let mut row = self.replication.migration.clone().unwrap_or_default();
        let (phase, is_witness) = (row.phase(), self.machine.is_witness);
        if request.generation != row.generation {
            return reject(format!("the migration has changed meanwhile, and is in the phase {}", phase.name()));
        }
        let is_running = phase == Phase::Copying || phase.is_following();
        match request.change.as_ref().ok_or(CommandError::Unknown)? {
            Change::Events(_) | Change::Compact(_) | Change::Leases(_) if is_witness => {}
            Change::Start(start)
                if matches!(phase, Phase::None | Phase::Copying | Phase::Following | Phase::Aborted) =>
            {
                self.start_migration(&mut row, start)?;
            }
            Change::Copy(copy) if phase == Phase::Copying => self.copy(&mut row, copy)?,
            Change::Events(events) if phase.is_following() => self.follow_events(events)?,
            Change::Compact(revision) if phase.is_following() => {
                self.compact(&CompactionRequest { revision: *revision, physical: false })?;
            }
            Change::Leases(leases) if phase.is_following() => self.change_leases(leases, phase)?,
            Change::Users(users) if is_running => row.users_version = self.replace_users(users)?,
            Change::Report(progress) if row.has_login() => row.progress = Some(progress.clone()),
            Change::MoveLogin(id) if row.has_login() => {
                self.store_login(&MigrationLogin { login: None, ..migration_login(&self.overlay)? });
                row.login_id = *id;
            }
            Change::Compared(comparison) if phase.is_following() || phase == Phase::Moved => {
                row.comparison = Some(*comparison);
            }
            Change::CutOver(_) if phase == Phase::Following => {
                self.enter_phase(&mut row, Phase::CuttingOver, "");
                row.fence_id = row.generation;
            }
            Change::Promote(revision) if phase == Phase::CuttingOver => {
                let moved_leases = lease::leases(&self.overlay)?.into_iter().map(|(id, _)| id.0).collect();
                self.store_login(&MigrationLogin { moved_leases, ..migration_login(&self.overlay)? });
                (row.cutover_revision, row.progress) = (*revision, None);
                self.enter_phase(&mut row, Phase::Moved, "");
            }
            Change::Undo(reason) if phase == Phase::CuttingOver => self.enter_phase(&mut row, Phase::Following, reason),
            Change::CopyAgain(reason) if phase.is_following() => {
                (row.copy, row.comparison) = (Some(CopyPosition::default()), None);
                self.enter_phase(&mut row, Phase::Copying, reason);
            }
            Change::Fail(reason) if is_running => self.enter_phase(&mut row, Phase::Failed, reason),
            Change::Abort(_) if is_running => self.enter_phase(&mut row, Phase::Aborted, ""),
            Change::Finish(_) if phase == Phase::Copying && row.copy_steps == 0 => {
                self.forget_migration();
                self.role = EntryRole::Changed;
                return Ok(());
            }
            Change::Finish(_) if row.has_login() && !is_running => {
                self.overlay.delete(Column::Meta, LOGIN_ROW);
                (row.login_generation, row.login_id, row.progress) = (0, 0, None);
                if phase == Phase::Moved {
                    self.enter_phase(&mut row, Phase::Finished, "");
                }
            }
            _ => return reject(format!("the migration is in the phase {}", phase.name())),
        }
        self.replication.migration = Some(row).filter(|row| row.phase() != Phase::None);
        Ok(())
    }

    pub(super) fn forget_migration(&mut self) {
        if self.replication.migration.take().is_some() {
            self.overlay.delete(Column::Meta, LOGIN_ROW);
        }
    }

    fn enter_phase(&mut self, row: &mut Migration, phase: Phase, reason: &str) {
        row.set_phase(phase);
        (row.generation, row.phase_unix_ms) = (row.generation.wrapping_add(1), self.stamp_unix_ms);
        reason.clone_into(&mut row.reason);
        // The entry that finishes may have writes of clients.
        if phase != Phase::Finished {
            self.role = EntryRole::Changed;
        }
    }

    fn store_login(&mut self, login: &MigrationLogin) {
        if !self.machine.is_witness {
            self.overlay.put(Column::Meta, LOGIN_ROW, login.encode_to_vec());
        }
    }

    /// The leader checks that the cluster is empty, before the first step of the copy.
    fn start_migration(&mut self, row: &mut Migration, start: &Start) -> Result<(), CommandError> {
        let source = start.source.clone().unwrap_or_default();
        if row.phase() == Phase::None {
            (row.generation, row.copy) = (u64::from(start.id) << 32, Some(CopyPosition::default()));
        } else if (start.source_cluster_id, &source.prefix) != (row.source_cluster_id, &row.prefix()) {
            return reject(format!(
                "the cluster has a copy of another source or prefix: cluster {:x}, prefix \"{}\"; use empty members",
                row.source_cluster_id,
                row.prefix().escape_ascii()
            ));
        }
        (row.source, row.source_cluster_id) = (Some(source), start.source_cluster_id);
        row.source_version.clone_from(&start.source_version);
        row.progress.iter_mut().for_each(|progress| progress.problem.clear());
        self.enter_phase(row, if row.copy.is_some() { Phase::Copying } else { Phase::Following }, "");
        (row.login_generation, row.login_id) = (row.generation, start.login_id);
        self.store_login(&MigrationLogin { login: start.login.clone(), moved_leases: Vec::new() });
        Ok(())
    }

    fn copy(&mut self, row: &mut Migration, copy: &Copy) -> Result<(), CommandError> {
        if copy.step != row.copy_steps.wrapping_add(1) {
            return reject("the copy is at another step");
        }
        for event in if self.machine.is_witness { &[][..] } else { &copy.events } {
            let kv = event.kv.as_ref().ok_or(CommandError::Unknown)?;
            let rev = EventRevision { main: Revision(kv.mod_revision), sub: event.sub };
            let kind = if event.is_deletion { EventKind::Delete } else { EventKind::Put };
            let previous = mvcc::import_event(&mut self.overlay, rev, kind, kv, self.has_authors.then_some(&[]))?;
            if let Some(id) = previous.and_then(|meta| meta.lease) {
                self.overlay.delete(Column::LeaseKey, lease::attachment(id, &kv.key));
            }
            if let Some(id) = self.keep_lease_of(kv)? {
                self.overlay.put(Column::LeaseKey, lease::attachment(id, &kv.key), Vec::new());
            }
            self.revision_bounds.revision = rev.main;
        }
        (row.copy_steps, row.copy) = (copy.step, Some(copy.next.unwrap_or_default()));
        // A restore to an earlier revision must find the copy incomplete.
        let Some(end) = copy.end.filter(|end| Revision(end.revision) <= self.options.last_revision) else {
            return Ok(());
        };
        if !self.machine.is_witness {
            self.revision_bounds.revision = Revision(end.revision);
            if let Some(revision) = end.compacted_revision.filter(|it| *it > self.revision_bounds.oldest().0) {
                self.compact(&CompactionRequest { revision: revision.min(end.revision), physical: false })?;
            }
        }
        row.copy = None;
        row.progress.iter_mut().for_each(|progress| progress.copy = None);
        self.enter_phase(row, Phase::Following, "");
        self.effects.is_seeded = true;
        Ok(())
    }

    /// Creates a placeholder if the lease is unknown: grants make no event, and the source may have ended it already.
    fn keep_lease_of(&mut self, kv: &KeyValue) -> Result<Option<LeaseId>, EngineError> {
        let Some(id) = lease_id(kv.lease) else { return Ok(None) };
        if lease::granted(&self.overlay, id)?.is_none() {
            self.store_lease(id, PLACEHOLDER_TTL_S);
        }
        Ok(Some(id))
    }

    fn follow_events(&mut self, events: &Events) -> Result<(), CommandError> {
        let (bounds, effects) = (self.revision_bounds, &self.effects);
        if events.after_revision != bounds.revision.0 {
            return reject(format!("the cluster is at revision {}, not {}", bounds.revision, events.after_revision));
        }
        let lengths = (effects.events.len(), effects.lease_changes.len(), effects.lease_key_changes.len());
        let replayed = self.replay_revisions(events);
        // The caller rolls back the rows.
        if replayed.is_err() {
            self.revision_bounds = bounds;
            self.effects.events.truncate(lengths.0);
            self.effects.lease_changes.truncate(lengths.1);
            self.effects.lease_key_changes.truncate(lengths.2);
        }
        replayed
    }

    fn replay_revisions(&mut self, events: &Events) -> Result<(), CommandError> {
        let revision_of = |event: &Event| Revision(event.kv.as_ref().map_or(0, |kv| kv.mod_revision));
        let last = Revision(events.revision).min(self.options.last_revision);
        for of_revision in events.events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
            let revision = revision_of(&of_revision[0]);
            if revision > last {
                break;
            }
            if revision <= self.revision_bounds.revision {
                return reject("the events are not in the order of their revisions");
            }
            self.revision_bounds.revision = Revision(revision.0 - 1);
            for kv in of_revision.iter().flat_map(|event| &event.kv) {
                self.keep_lease_of(kv)?;
            }
            self.with_context(|context| {
                for event in of_revision {
                    if !context.replay(event)? {
                        let key = event.kv.as_ref().map(|kv| kv.key.escape_ascii().to_string()).unwrap_or_default();
                        let detail = format!("revision {revision} changes another version of the key \"{key}\"");
                        return Err(CommandError::rejected(Reason::SourceDiffers, detail));
                    }
                }
                Ok(())
            })?;
        }
        self.revision_bounds.revision = self.revision_bounds.revision.max(last);
        Ok(())
    }

    /// An ended lease stays until the deletions of its keys have arrived. At the cut-over they all have, so the source
    /// has lost that lease in a crash. Its keys never expire there, and so neither here.
    fn change_leases(&mut self, leases: &Leases, phase: Phase) -> Result<(), CommandError> {
        leases.granted.iter().for_each(|lease| self.store_lease(LeaseId(lease.id), lease.ttl));
        for id in leases.ended.iter().copied().map(LeaseId) {
            if phase != Phase::CuttingOver && lease::has_key_in(&self.overlay, id, &[], None)? {
                continue;
            }
            for key in lease::attached_keys(&self.overlay, id)? {
                self.overlay.delete(Column::LeaseKey, lease::attachment(id, &key));
            }
            self.overlay.delete(Column::Lease, lease::lease_row(id, 0).0);
            self.effects.lease_changes.push(LeaseChange::Revoked { id });
        }
        Ok(())
    }

    /// Returns their version.
    fn replace_users(&mut self, source: &Users) -> Result<u64, CommandError> {
        let deleted = self.change_users(|overlay, state| Ok(users::replace(overlay, state, source)?))?;
        self.record_deleted_users(deleted);
        Ok(source.version)
    }
}
