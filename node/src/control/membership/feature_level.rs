//! The cluster's feature level (`types/feature_level.rs`): an operator raises it at the end of a rolling upgrade. The
//! initial members of a new cluster raise it themselves, before they serve, and so do the members of a cluster
//! below [`FeatureLevel::MINIMUM`].

use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::log::Command;
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_store::state::command;

use crate::control::Membership;
use crate::member::{Deadline, RequestError};
use crate::raft::MemberEntry;

/// How long a new cluster waits until all initial members have published their levels.
const INITIAL_MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Polling interval meanwhile. Clients wait.
const INITIAL_MEMBERS_INTERVAL: Duration = Duration::from_millis(20);
/// Polling interval while an old cluster waits for members, which an operator may have to start.
const OLD_MEMBERS_INTERVAL: Duration = Duration::from_millis(200);
/// An operator must disarm an alarm first.
const REJECTED_RAISE_INTERVAL: Duration = Duration::from_secs(2);
const PROPOSAL_TIMEOUT_MS: u64 = 5_000;

impl Membership {
    /// The command that ends a rolling upgrade: raises the cluster to the highest level that a member supports. Apply
    /// rejects it if another member does not.
    pub fn finish_upgrade(&self) -> Result<Command, RequestError> {
        let levels = self.member.applied_members()?.members.into_iter().map(|view| view.member.feature_level);
        Ok(command::raise_feature_level(levels.max().unwrap_or(FeatureLevel::FIRST)))
    }

    /// Proposes the level of a new cluster until this member has applied one. Returns at once in any other cluster.
    pub async fn raise_initial_level(&self) {
        let started = rt::now();
        while let Some(level) = self.health.awaited_initial_level() {
            let members = self.member.applied_members().unwrap_or_default().members;
            if members.iter().all(MemberEntry::has_published) || rt::elapsed_since(started) >= INITIAL_MEMBERS_TIMEOUT {
                let raise = command::as_internal(command::set_initial_level(level));
                let _checked_below = self.writes.propose(raise, Deadline::after_ms(PROPOSAL_TIMEOUT_MS)).await;
            }
            if self.health.awaited_initial_level().is_none() {
                let feature_level = self.member.feature_level().unwrap_or_default().0;
                return tracing::info!(event = "upgrade", feature_level, "feature level of new cluster set");
            }
            rt::sleep(INITIAL_MEMBERS_INTERVAL).await;
        }
    }

    /// Proposes [`FeatureLevel::MINIMUM`] once all members support it, until this member has applied that level.
    pub async fn raise_to_minimum_level(&self) {
        if !self.member.is_below_minimum_level() {
            return;
        }
        let mut logged = Vec::new();
        while self.member.is_below_minimum_level() {
            let members = self.member.applied_members().unwrap_or_default().members;
            let awaited = members.iter().filter(|entry| entry.member.feature_level < FeatureLevel::MINIMUM);
            let awaited: Vec<String> = awaited.map(|entry| self.member.peers().name_or_id(entry.id.0)).collect();
            let doc = "docs/operate/upgrades.md#clusters-below-feature-level-5";
            if awaited.is_empty() {
                let raise = command::as_internal(command::raise_feature_level(FeatureLevel::MINIMUM));
                let outcome = self.writes.propose(raise, Deadline::after_ms(PROPOSAL_TIMEOUT_MS)).await;
                if let Ok(Some(Outcome::Rejection(rejection))) = outcome.map(|outcome| outcome.result)
                    && self.member.is_below_minimum_level()
                {
                    tracing::warn!(reason = rejection.reason().as_str_name(), doc, "minimum feature level rejected");
                    rt::sleep(REJECTED_RAISE_INTERVAL).await;
                }
            } else if awaited != logged {
                tracing::warn!(members = awaited.join(","), doc, "waiting for upgraded members");
                logged = awaited;
            }
            rt::sleep(OLD_MEMBERS_INTERVAL).await;
        }
        let feature_level = self.member.feature_level().unwrap_or_default().0;
        tracing::info!(event = "upgrade", feature_level, "minimum feature level reached");
    }
}
