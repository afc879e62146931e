//! The commands that end an epoch, and those that begin the next one.

use holdfast_base::env::mutant_active;
use holdfast_base::types::{LogId, Revision};
use holdfast_proto::log::{Demote, Epoch, Following, Promote};
use holdfast_proto::v1::ReplicatedCluster;

use super::{EntryRole, drop_delayed_users, own_position, reject};
use crate::lease::{Checkpoint, LeaseChange};
use crate::state::command::error::CommandError;
use crate::state::machine::ApplyRun;
use crate::state::new_cluster::{reset_lease_checkpoints, revoke_tokens};

impl ApplyRun<'_> {
    /// On the primary, and on each secondary that applies its entry.
    pub(super) fn demote(&mut self, log_id: LogId, demote: &Demote) -> Result<(), CommandError> {
        if self.replication.migration.as_ref().is_some_and(|it| it.has_login() || self.replication.is_migrating()) {
            return reject("a migration is not finished; see `holdfastctl migrate status`");
        }
        if self.role == EntryRole::Primary {
            let cluster = demote.cluster.clone().unwrap_or_default();
            let epoch = self.replication.epoch.get_or_insert_with(|| Epoch::first(cluster.clone()));
            epoch.primary = Some(cluster);
        }
        self.stop_writes(log_id)?.successor = Some(demote.successor.clone().unwrap_or_default());
        Ok(())
    }

    pub(super) fn supersede(&mut self, log_id: LogId, by: &Epoch) -> Result<(), CommandError> {
        if by.jump() <= self.replication.last_jump() {
            return reject("the cluster has applied this promotion, or a later one");
        }
        self.stop_writes(log_id)?.superseded_by = Some(by.clone());
        Ok(())
    }

    /// A primary becomes a secondary of itself, at the present entry.
    fn stop_writes(&mut self, log_id: LogId) -> Result<&mut Following, CommandError> {
        if self.role == EntryRole::Primary {
            let mut following = Following::at(own_position(&self.overlay, log_id)?);
            following.progress.get_or_insert_default().complete_unix_ms = self.stamp_unix_ms;
            self.replication.following = Some(following);
        }
        (self.role, self.replication.changed_unix_ms) = (EntryRole::Changed, self.stamp_unix_ms);
        Ok(self.following())
    }

    pub(super) fn promote(&mut self, log_id: LogId, promote: &Promote) -> Result<(), CommandError> {
        self.check_position(promote.after_index)?;
        self.check_not_seeding()?;
        if self.replication.is_migrating() {
            return reject("the primary had not cut over, so the source of its migration has all writes; use that");
        }
        self.check_promotion(promote)?;
        // The cluster keeps the newest users, so no other secondary's history leads to its state.
        let has_newer_users = drop_delayed_users(&mut self.overlay)?;
        let (last, superseded_by) =
            (self.replication.epoch.clone().unwrap_or_default(), self.replication.superseded_by());
        let cluster = promote.cluster.clone().unwrap_or_default();
        let previous = last.primary.filter(|_| superseded_by.is_none() && !has_newer_users).unwrap_or_default();
        let next = Epoch {
            number: last.number.max(superseded_by.map_or(0, |by| by.number)).saturating_add(1),
            origin: if last.origin.is_empty() { cluster.timeline.clone() } else { last.origin },
            primary: Some(cluster),
            start: Some(own_position(&self.overlay, log_id)?),
            unix_ms: self.stamp_unix_ms,
            previous_timeline: previous.timeline,
            previous_index: promote.after_index,
            fork: promote.fork.clone().or(last.fork),
            is_forced: promote.fork.is_some(),
        };
        self.replication.following = None;
        self.begin_epoch(next)
    }

    fn check_promotion(&self, promote: &Promote) -> Result<(), CommandError> {
        let row = &self.replication;
        if let Some(fork) = &promote.fork {
            let is_later = fork.first_revision > row.last_jump();
            return if is_later { Ok(()) } else { reject("another forced promotion has a higher revision") };
        }
        let is_own =
            |cluster: &ReplicatedCluster| promote.cluster.as_ref().is_some_and(|own| own.timeline == cluster.timeline);
        match row.successor() {
            _ if row.superseded_by().is_some() => reject("the cluster is superseded"),
            None => reject("the primary is not demoted"),
            Some(_) if promote.is_declined && row.primary().is_some_and(is_own) => Ok(()),
            Some(_) if promote.is_declined => reject("only the demoted primary can go back"),
            Some(successor) if !is_own(successor) => reject(format!("the successor is {successor}")),
            Some(_) if row.has_declined() && !mutant_active!(PromotedAfterDecline) => {
                reject("the cluster has declined this switch")
            }
            Some(_) => Ok(()),
        }
    }

    /// Follows the next primary from its promotion on.
    pub(super) fn enter(&mut self, next: &Epoch) -> Result<(), CommandError> {
        self.check_not_seeding()?;
        let row = &self.replication;
        let has_ended = if next.is_forced { next.jump() > row.last_jump() } else { row.successor().is_some() };
        if !has_ended || !row.leads_to(next, row.index()) || row.superseded_by().is_some() {
            return reject("the epoch does not begin at this cluster's position");
        }
        let mut next = next.clone();
        // The operator may have given another URL for this archive than the primary has.
        if let Some((old, new)) =
            row.primary().zip(next.primary.as_mut()).filter(|(old, new)| old.timeline == new.timeline)
        {
            new.archive_url.clone_from(&old.archive_url);
        }
        // The newest users were those of the history that has ended.
        if next.is_forced {
            self.return_to_delayed_users()?;
        }
        let following = self.following();
        (following.position, following.successor) = (next.start.clone(), None);
        let progress = following.progress.get_or_insert_default();
        (progress.complete_unix_ms, progress.source_revision, progress.problem) = (next.unix_ms, 0, String::new());
        self.begin_epoch(next)
    }

    /// The same on the promoted cluster and on its secondaries. Clients could not renew their leases meanwhile.
    fn begin_epoch(&mut self, epoch: Epoch) -> Result<(), CommandError> {
        let reset = reset_lease_checkpoints(&mut self.overlay)?;
        let reset = reset.into_iter().map(|id| LeaseChange::Checkpointed(Checkpoint { id, remaining: None }));
        self.effects.lease_changes.extend(reset);
        if epoch.is_forced {
            self.forget_migration();
            self.auth = revoke_tokens(&mut self.overlay)?;
            self.effects.auth = Some(self.auth.clone());
            if !self.machine.is_witness && !mutant_active!(PromotionWithoutJump) {
                self.jump_to(Revision(epoch.jump()))?;
            }
        }
        self.replication.epoch = Some(epoch);
        (self.role, self.replication.changed_unix_ms) = (EntryRole::Changed, self.stamp_unix_ms);
        Ok(())
    }
}
