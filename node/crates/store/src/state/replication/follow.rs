//! Applies entries of the primary, with its terms, times, alarms and members in place of the secondary's own.

use holdfast_base::codec::message::decode_batch;
use holdfast_base::env::mutant_active;
use holdfast_base::types::{FeatureLevel, LogId};
use holdfast_proto::log::command::Request;
use holdfast_proto::log::followed_entry::{Members, Payload};
use holdfast_proto::log::{Batch, Follow, FollowedEntry};
use holdfast_proto::peer::Membership;

use super::{EntryRole, reject};
use crate::state::alarm::Alarms;
use crate::state::command::error::CommandError;
use crate::state::machine::ApplyRun;
use crate::state::txn::read_budget::ResponseUse;
use crate::state::{feature_level, meta};
use crate::storage;

/// What a secondary needs of its primary's members.
pub fn members_of(membership: &Membership) -> Members {
    let members = membership.members.iter();
    let level = members.clone().map(|member| member.feature_level).min().unwrap_or(u32::MAX);
    let with_data = members.filter(|member| member.role() != holdfast_proto::v1::MemberRole::Witness);
    Members { level, client_urls: with_data.flat_map(|member| member.client_urls.clone()).collect() }
}

impl ApplyRun<'_> {
    /// Stops after a demotion, and before a feature level that a member of this cluster lacks.
    pub(super) fn follow(&mut self, follow: &Follow) -> Result<(), CommandError> {
        if !mutant_active!(FollowedTwice) {
            self.check_position(follow.after_index)?;
        }
        self.check_not_seeding()?;
        if self.replication.successor().is_some() || self.replication.superseded_by().is_some() {
            return reject("the epoch has ended");
        }
        let source_alarms = Alarms::from_wire(self.replication.position().map_or(&[], |position| &position.alarms));
        let own = (std::mem::replace(&mut self.alarms, source_alarms), self.stamp_unix_ms, self.is_awaited);
        (self.role, self.is_awaited) = (EntryRole::Followed, false);
        let followed = self.with_followed_users(|run| run.follow_entries(follow));
        self.following().position.get_or_insert_default().alarms = self.alarms.to_wire();
        (self.alarms, self.stamp_unix_ms, self.is_awaited) = own;
        self.reads.begin_response(ResponseUse { is_awaited: self.is_awaited, is_stored: false });
        match self.role {
            EntryRole::Changed => self.replication.changed_unix_ms = self.stamp_unix_ms,
            _ => self.role = EntryRole::Secondary,
        }
        match followed {
            // The entries before have changed the state. The next command is rejected as a whole.
            Err(CommandError::Rejected(_)) if self.replication.index() > follow.after_index => {}
            followed => followed?,
        }
        self.end_delay_of_users_if_reached()?;
        let progress = self.following().progress.get_or_insert_default();
        progress.source_revision = progress.source_revision.max(follow.source_revision);
        progress.problem.clear();
        Ok(())
    }

    fn follow_entries(&mut self, follow: &Follow) -> Result<(), CommandError> {
        for FollowedEntry { term, payload } in &follow.entries {
            if self.is_stopped() {
                break;
            }
            let log_id = LogId { term: *term, index: self.replication.index().saturating_add(1) };
            match payload {
                None => {}
                Some(Payload::Members(Members { level, client_urls })) => {
                    self.following().position.get_or_insert_default().members_level = *level;
                    let primary = self.replication.epoch.get_or_insert_default().primary.get_or_insert_default();
                    primary.client_urls.clone_from(client_urls);
                }
                Some(Payload::Batch(encoded)) => {
                    // The leader has decoded it, so this member has an earlier version.
                    let batch = decode_batch(encoded.clone()).map_err(|_| CommandError::Unknown)?;
                    let own = if mutant_active!(ExpiryByOwnTerm) { meta::applied(&self.overlay)? } else { None };
                    self.follow_batch(own.unwrap_or(log_id), &batch)?;
                }
            }
            let position = self.following().position.get_or_insert_default();
            (position.term, position.index) = (log_id.term, log_id.index);
        }
        Ok(())
    }

    fn follow_batch(&mut self, log_id: LogId, batch: &Batch) -> Result<(), CommandError> {
        for command in &batch.commands {
            if let Some(Request::RaiseFeatureLevel(raise)) = &command.request
                && let level = FeatureLevel(raise.level)
                && self.may_raise(level)
                && level > storage::feature_level(&self.overlay)?
            {
                feature_level::check_members(&self.overlay, level)?;
            }
        }
        self.advance_clock(batch.leader_unix_ms)?;
        self.commands(log_id, batch.commands.iter()).map_err(|error| CommandError::Followed(error.into()))?;
        // A write that was acknowledged before the leader stamped this entry is before it in the log.
        self.following().progress.get_or_insert_default().complete_unix_ms = batch.leader_unix_ms;
        Ok(())
    }
}
