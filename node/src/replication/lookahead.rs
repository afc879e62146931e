//! The loop in which the leader of a delayed secondary reads its primary's archive to the end, and proposes the users
//! that it finds there. `state/replication/newest_users.rs` has the rules.
//!
//! A new leader begins at the secondary's position, so it reads the log of the whole delay once.
//!
//! Ending the delay at each change of users would be simpler, but a new password would then let a mistake through.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::log::Replication;
use holdfast_proto::log::auth_change::Change as AuthChange;
use holdfast_proto::log::replication_change::Change;
use holdfast_store::auth::{AuthState, SIMPLE_SECRET_BYTES};
use holdfast_store::state::command;
use holdfast_store::state::replication::Lookahead;
use holdfast_store::storage::{EngineError, View};

use super::archive_source::ArchiveSource;
use super::follower::{Next, POLL_INTERVAL, STEP_TIMEOUTS, Source as _};
use super::{PROPOSAL_TIMEOUT, ReplicationError, Replicator, within};
use crate::archive::ArchiveError;
use crate::member::Deadline;

/// Each attempt may read the log of the whole delay.
const RETRY_BACKOFF: rt::Backoff = rt::Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Runs as long as the node.
pub(super) async fn run(replicator: Arc<Replicator>) {
    let mut backoff = RETRY_BACKOFF;
    loop {
        rt::sleep(rt::periodic_pause(POLL_INTERVAL)).await;
        if !replicator.looks_ahead() {
            continue;
        }
        match Box::pin(replicator.look_ahead()).await {
            Ok(()) => backoff.reset(),
            Err(error) => {
                let doc = "docs/runbooks/secondary.md#lag";
                tracing::warn!(event = "replication", %error, doc, "newest users not read");
                backoff.wait().await;
            }
        }
    }
}

fn position(row: &Replication) -> (u64, u64) {
    (row.epoch_number(), row.index())
}

impl Replicator {
    fn looks_ahead(&self) -> bool {
        let has_level = || self.member().feature_level().is_ok_and(|level| level >= FeatureLevel::NEWEST_USERS);
        self.leads_secondary() && self.member().replication().delay_ms() > 0 && has_level()
    }

    async fn read_state<T: Send + 'static>(
        &self,
        read: fn(&dyn View) -> Result<T, EngineError>,
    ) -> Result<T, ArchiveError> {
        let engine = self.member().store().engine();
        Ok(rt::spawn_blocking(move || read(&*engine.view())).await??)
    }

    /// Returns when it must begin again at the secondary's position.
    async fn look_ahead(&self) -> Result<(), ReplicationError> {
        let (mut ahead, mut source) = (self.read_state(Lookahead::new).await?, ArchiveSource::new(self).paced());
        let mut known = ahead.auth_state().map_err(ArchiveError::from)?;
        let mut timeouts = STEP_TIMEOUTS;
        while self.looks_ahead() {
            let row = ahead.role().map_err(ArchiveError::from)?;
            // The secondary has imported a base, or a forced promotion has left the history that was read.
            if position(&self.member().replication()) > position(&row) || row.superseded_by().is_some() {
                break;
            }
            let next = within(timeouts.next_delay(), source.next(&row, u64::MAX)).await;
            if next.is_ok() {
                timeouts = STEP_TIMEOUTS;
            }
            // The follower reports errors of the store, and gaps when it reaches them.
            let Ok(Next::Change(change)) = next else {
                self.propose_users(&ahead, &mut known).await?;
                rt::sleep(rt::periodic_pause(POLL_INTERVAL)).await;
                continue;
            };
            let applied = rt::spawn_blocking(move || ahead.after(change)).await.map_err(ArchiveError::from)?;
            let rejected = || ReplicationError::rejected("a member cannot apply the primary's log; upgrade it");
            ahead = applied.map_err(ArchiveError::from)?.ok_or_else(rejected)?;
            self.propose_users(&ahead, &mut known).await?;
        }
        Ok(())
    }

    /// `known` is the state at the last call.
    async fn propose_users(&self, ahead: &Lookahead, known: &mut AuthState) -> Result<(), ReplicationError> {
        let (newest, deadline) = (ahead.auth_state().map_err(ArchiveError::from)?, Deadline::after(PROPOSAL_TIMEOUT));
        let own = self.read_state(AuthState::load).await?;
        if let Some(users) = ahead.users_after(&own).map_err(ArchiveError::from)? {
            self.propose(self.member().replication().epoch_number(), Change::NewestUsers(users), deadline).await?;
        }
        // After `auth rotate`, a stolen token must not work here either.
        if !known.token_secret.is_empty() && known.token_secret != newest.token_secret {
            let secret = std::iter::repeat_with(rt::random_u64).flat_map(u64::to_le_bytes).take(SIMPLE_SECRET_BYTES);
            let rotation = command::auth_change(AuthChange::RotateTokenSecret(secret.collect()));
            self.deps.writes.propose(command::as_internal(rotation), deadline).await?;
        }
        *known = newest;
        Ok(())
    }
}
