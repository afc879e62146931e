//! The role of a cluster, and how a secondary applies its primary's log. Belongs to
//! [`FeatureLevel::REPLICATION`](holdfast_base::types::FeatureLevel::REPLICATION). See decisions/0036.
//!
//! ```text
//!   log of A   put  put  Demote(B)                 Enter  Follow[put]
//!                 \    \      \                     ^          ^
//!   log of B   Follow[put  put  Demote]   Promote --+     put --+
//!              `-------- epoch 0 -------'  `---------- epoch 1 ------
//! ```
//!
//! - In each epoch one cluster executes writes. The others execute its entries, each once and in order (`follow.rs`).
//! - A demotion names the one cluster that may be promoted. That one either is, or declines, and only then may the
//!   demoted one go back (`roles.rs`).
//! - A forced promotion forks the history, and jumps the revision. A cluster that is beyond the fork is superseded.
//! - A secondary crosses a gap in the log by importing the difference to a later base (`import.rs`).
//! - The clients of a delayed secondary have the primary's newest users (`newest_users.rs`).
//! - While a primary moves in from another store, it executes no writes either (`migration.rs`).
//!
//! A secondary has its own log position, members, alarms and keys of tokens. All other rows are the primary's.

mod follow;
mod import;
mod migration;
mod newest_users;
mod roles;
#[cfg(test)]
mod tests;

use holdfast_base::env::mutant_active;
use holdfast_base::types::{FeatureLevel, LogId};
use holdfast_proto::log::auth_change::Change as AuthChange;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::replication_change::Change;
use holdfast_proto::log::{Epoch, Following, Replication, ReplicationChange, ReplicationChanged, SourcePosition};
use holdfast_proto::v1::ReplicatedCluster;
use prost::Message as _;

pub use self::follow::members_of;
pub use self::import::{hash_replicated, next_import};
pub(super) use self::migration::LOGIN_ROW;
pub use self::migration::migration_login;
pub use self::newest_users::Lookahead;
pub(super) use self::newest_users::drop_delayed_users;
use super::alarm::Alarms;
use super::command::error::CommandError;
use super::machine::ApplyRun;
use super::meta::{self, corrupt_row};
use crate::mvcc::Overlay;
use crate::storage::{Column, EngineError, View};

/// In [`Column::Meta`].
pub(super) const ROW: &[u8] = b"replication";

/// Which commands of the current entry are executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryRole {
    Primary,
    /// An entry of a secondary's own log: only those that concern the cluster itself.
    Secondary,
    /// An entry of the primary, on a secondary: those that the primary has executed.
    Followed,
    /// An earlier command has changed the role: none. So an epoch begins and ends between two entries.
    Changed,
}

impl EntryRole {
    /// The primary would have stopped at an invalid command, and not archived it. So it is from a crafted archive,
    /// which must stop no member.
    pub fn survivable(self, error: CommandError) -> CommandError {
        match (self, error) {
            (Self::Followed, CommandError::Unknown) => CommandError::rejected(Reason::Unspecified, "invalid command"),
            (_, error) => error,
        }
    }
}

/// The default is a primary in epoch 0.
pub fn load(view: &dyn View) -> Result<Replication, EngineError> {
    let Some(row) = view.get(Column::Meta, ROW)? else { return Ok(Replication::default()) };
    Replication::decode(&*row).map_err(|_| corrupt_row(ROW))
}

pub(super) fn store(overlay: &mut Overlay<'_>, replication: &Replication) {
    overlay.put(Column::Meta, ROW, replication.encode_to_vec());
}

/// The row of a secondary whose state is this one of `cluster`. If that is a secondary too, both have the same primary.
pub fn follower_of(view: &dyn View, mut cluster: ReplicatedCluster) -> Result<Replication, EngineError> {
    let Replication { epoch, following, marked_jump, migration, .. } = load(view)?;
    let (epoch, following) = match following {
        Some(following) => (epoch, Following { delay_ms: 0, comparison: None, ..following }),
        None => {
            let members = meta::membership(view)?.map(|(_, membership)| members_of(&membership));
            cluster.client_urls = members.unwrap_or_default().client_urls;
            let epoch = epoch.unwrap_or_else(|| Epoch::first(cluster.clone()));
            let position = own_position(view, meta::applied(view)?.unwrap_or_default())?;
            let mut following = Following::at(position);
            following.progress.get_or_insert_default().complete_unix_ms = meta::leader_unix_ms(view)?;
            (Some(Epoch { primary: Some(cluster), ..epoch }), following)
        }
    };
    Ok(Replication { epoch, following: Some(following), marked_jump, migration, ..Replication::default() })
}

/// From where a secondary would follow this cluster.
fn own_position(view: &dyn View, LogId { term, index }: LogId) -> Result<SourcePosition, EngineError> {
    let members = meta::membership(view)?.map(|(_, membership)| membership).unwrap_or_default();
    let (alarms, members_level) = (Alarms::load(view)?.to_wire(), members_of(&members).level);
    Ok(SourcePosition { term, index, alarms, members_level })
}

fn reject<T>(detail: impl Into<String>) -> Result<T, CommandError> {
    Err(CommandError::rejected(Reason::ReplicationRejected, detail))
}

impl ApplyRun<'_> {
    /// The fence: rejects what only a primary executes.
    pub(super) fn check_role(&self, request: &Request) -> Result<(), CommandError> {
        let is_executed = match (self.role, request) {
            (EntryRole::Changed, _) => false,
            (EntryRole::Primary | EntryRole::Followed, _) if !self.replication.is_migrating() => true,
            (_, Request::Alarm(_) | Request::RaiseFeatureLevel(_) | Request::ReplicationChange(_)) => true,
            (_, Request::AuthChange(request)) => match request.change {
                Some(AuthChange::AddTokenKey(_) | AuthChange::RotateTokenSecret(_)) => true,
                // Then it only sets a missing secret of tokens.
                Some(AuthChange::Enable(_)) => self.auth.is_enabled,
                _ => false,
            },
            _ => mutant_active!(DemotedClusterWrites),
        };
        if is_executed { Ok(()) } else { Err(CommandError::rejected(Reason::NotPrimary, "")) }
    }

    /// A secondary has the level of its primary, whose members have decided each raise.
    pub(super) fn may_raise(&self, level: FeatureLevel) -> bool {
        match self.role {
            EntryRole::Primary => true,
            EntryRole::Followed => self.replication.position().is_some_and(|source| source.members_level >= level.0),
            EntryRole::Secondary | EntryRole::Changed => false,
        }
    }

    pub(super) fn change_replication(
        &mut self,
        log_id: LogId,
        request: &ReplicationChange,
    ) -> Result<ReplicationChanged, CommandError> {
        let epoch = self.replication.epoch_number();
        // A secondary may decline a demotion that it has yet to apply.
        let is_ahead = request.epoch > epoch && matches!(request.change, Some(Change::Decline(_)));
        if request.epoch != epoch && !is_ahead {
            return reject(format!("the cluster is in epoch {epoch}, not {}", request.epoch));
        }
        let is_of_primary = self.role != EntryRole::Secondary;
        match request.change.as_ref().ok_or(CommandError::Unknown)? {
            Change::Supersede(by) => self.supersede(log_id, by)?,
            Change::MarkedJump(jump) => self.replication.marked_jump = *jump,
            Change::Demote(demote) if is_of_primary => self.demote(log_id, demote)?,
            Change::Migrate(change) if is_of_primary => self.migrate(change)?,
            Change::Demote(_) | Change::Migrate(_) => return reject("the cluster is not the primary"),
            _ if is_of_primary => return reject("the cluster is the primary"),
            Change::Follow(follow) => self.follow(follow)?,
            Change::Import(import) => self.import(import)?,
            Change::Decline(_) => {
                let declined = &mut self.replication.declined_epochs;
                *declined = request.epoch.saturating_add(1).max(*declined);
            }
            Change::Promote(promote) => self.promote(log_id, promote)?,
            Change::Enter(next) => self.enter(next)?,
            Change::NewestUsers(users) => self.take_newest_users(users)?,
            Change::Report(progress) => self.following().progress = Some(progress.clone()),
            Change::Compared(comparison) => self.following().comparison = Some(*comparison),
        }
        self.effects.replication = Some(self.replication.clone());
        Ok(ReplicationChanged {})
    }

    /// Makes the cluster a secondary if it is none.
    fn following(&mut self) -> &mut Following {
        self.replication.following.get_or_insert_default()
    }

    /// A command that was proposed twice, or by a deposed leader, finds another position.
    fn check_position(&self, index: u64) -> Result<(), CommandError> {
        match self.replication.index() {
            position if position == index => Ok(()),
            position => reject(format!("the cluster has applied entry {position} of its primary, not {index}")),
        }
    }

    fn check_not_seeding(&self) -> Result<(), CommandError> {
        self.replication.seeding().map_or(Ok(()), |_| reject("the cluster is importing a base"))
    }
}
