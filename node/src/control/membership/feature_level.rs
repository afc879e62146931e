//! The cluster's feature level (`types/feature_level.rs`): an operator raises it at the end of a rolling upgrade. The
//! initial members of a new cluster raise it themselves.

use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::log::{Command, outcome};
use holdfast_store::state::command;

use crate::control::Membership;
use crate::member::{Deadline, RequestError};
use crate::raft::MemberList;

/// How long the initial members wait for one another. Later ones may belong to a rolling upgrade.
const INITIAL_MEMBERS_TIMEOUT: Duration = Duration::from_secs(600);
/// Polling interval while they start.
const INITIAL_MEMBERS_INTERVAL: Duration = Duration::from_millis(250);
const PROPOSAL_TIMEOUT_MS: u64 = 5_000;

impl Membership {
    /// The command that ends a rolling upgrade: raises the cluster to the highest level that a member supports. Apply
    /// rejects it if another member does not.
    pub fn finish_upgrade(&self) -> Result<Command, RequestError> {
        let levels = self.member.applied_members()?.members.into_iter().map(|view| view.member.feature_level);
        Ok(command::raise_feature_level(levels.max().unwrap_or(FeatureLevel::FIRST)))
    }

    /// Raises a new cluster to the highest level that all its initial members support. Gives up if one does not start:
    /// then an operator can raise it.
    pub async fn raise_initial_level(&self) {
        let started = rt::now();
        while rt::elapsed_since(started) < INITIAL_MEMBERS_TIMEOUT {
            let level = self.member.applied_members().map_or(FeatureLevel::default(), |members| lowest_level(&members));
            if level > FeatureLevel::default() {
                // A secondary has the level of its primary.
                let is_secondary = !self.member.replication().is_primary();
                if is_secondary || self.member.feature_level().is_ok_and(|current| current >= level) {
                    return;
                }
                let raise = command::as_internal(command::raise_feature_level(level));
                let raised = self.writes.propose(raise, Deadline::after_ms(PROPOSAL_TIMEOUT_MS)).await;
                if let Ok(Some(outcome::Result::RaiseFeatureLevel(raised))) = raised.map(|outcome| outcome.result) {
                    tracing::info!(event = "upgrade", feature_level = raised.level, "feature level of new cluster set");
                    return;
                }
            }
            rt::sleep(INITIAL_MEMBERS_INTERVAL).await;
        }
    }
}

/// The highest level that all members support; 0 while one has not started.
fn lowest_level(members: &MemberList) -> FeatureLevel {
    members.members.iter().map(|view| view.member.feature_level).min().unwrap_or_default()
}
