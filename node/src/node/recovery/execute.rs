//! Writes the first state beside the old data while the member goes on, and commits it with one rename.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{ClusterId, Revision};
use holdfast_proto::peer::{ClusterReplacement, MemberInfo, RecoveryRecord, RestoredUsers};
use holdfast_proto::v1::recovery_status::Done;

use super::plan::{Plan, goes_back};
use super::source::{Content, blocking, in_time};
use super::{DOC, Phase, Recovery, set_aside, switch};
use crate::archive::{Progress, RESERVED_BYTES};
use crate::node::bootstrap::audit_creation;
use crate::node::first_state::{
    Backup, FirstState, FirstStateError, FirstStateSummary, NewCluster, NewRevisions, Recovering, Restore, Source,
};
use crate::node::settings::Settings;

/// For the answer to reach those who wait for it.
const RESTART_DELAY: Duration = Duration::from_millis(100);

pub async fn run(recovery: Arc<Recovery>, plan: Arc<Plan>, progress: Progress, remote: Option<SocketAddr>) {
    let turn = recovery.take_turn().await;
    recovery.announce(|standing| standing.is_recovering = true);
    let executed = match &turn {
        Ok(_) => Box::pin(recovery.prepare_and_commit(&plan, &progress, remote)).await,
        Err(rejection) => Err(rejection.reason().to_owned()),
    };
    match executed {
        Ok(done) => {
            *recovery.phase.lock() = Phase::Committed(done);
            rt::sleep(RESTART_DELAY).await;
            recovery.io.halt.restart("cluster recovered", DOC);
            // The turn stays taken.
            std::future::pending::<()>().await;
        }
        Err(reason) => {
            tracing::warn!(event = "restore", reason, doc = "docs/runbooks/recover.md", "recovery failed");
            let (disk, dir) = (Arc::clone(&recovery.io.disk), recovery.settings.data_dir.clone());
            let _removed_at_the_next_start = blocking(move || Ok(switch::remove_unfinished(&*disk, &dir)?)).await;
            recovery.announce(|standing| standing.is_recovering = false);
            let reason = format!("recovery failed on {}, nothing has changed: {reason}", recovery.settings.name);
            *recovery.phase.lock() = Phase::Failed(plan.shown.fingerprint, reason);
        }
    }
}

impl Recovery {
    async fn prepare_and_commit(
        &self,
        plan: &Plan,
        progress: &Progress,
        remote: Option<SocketAddr>,
    ) -> Result<Done, String> {
        let (settings, unix_ms) = (&self.settings, rt::wall_unix_ms());
        let hint = |reason: String| match plan.content {
            Content::Archive(..) if self.running().is_some() && !goes_back(&plan.request) => {
                format!("{reason}; to continue from the survivor instead, add --without-archive")
            }
            _ => reason,
        };
        let (cluster, summary, warnings) = self.prepare(plan, unix_ms, progress).await.map_err(hint)?;
        progress.begin("checking the plan again", 0);
        let checked = self.check_again(plan).await;
        checked.map_err(|rejection| format!("{}; run the command again", rejection.reason()))?;
        if self.running().is_none() {
            // A running member records the call itself.
            let prepared = Settings { data_dir: settings.data_dir.join(switch::UNFINISHED), ..settings.clone() };
            let about = format!("cluster {cluster} recovered from {}", summary.point);
            audit_creation(&prepared, &self.io, remote, about).await.map_err(|error| error.to_string())?;
        }
        let notice = ClusterReplacement {
            cluster_id: cluster.0,
            cluster_name: settings.cluster_name.clone(),
            replaced_history_ids: plan.replaced_history_ids.clone(),
            recovered_unix_ms: unix_ms,
            replaced_cluster_id: plan.replaced_cluster_id,
        };
        let (disk, dir) = (Arc::clone(&self.io.disk), settings.data_dir.clone());
        let committed = blocking(move || Ok(switch::commit(&*disk, &dir, &notice)?)).await;
        // The rename may be durable, so only a start can show which cluster this member has.
        committed.inspect_err(|reason| self.io.halt.restart(&format!("recovery not committed: {reason}"), DOC))?;
        tracing::info!(event = "restore", cluster_id = %cluster, restored = summary.point, "cluster recovered");
        let (fingerprint, revision) = (plan.shown.fingerprint, summary.revision.0);
        Ok(Done { cluster_id: cluster.0, fingerprint, unix_ms, revision, warnings, is_serving: false })
    }

    /// Also returns warnings.
    async fn prepare(
        &self,
        plan: &Plan,
        unix_ms: u64,
        progress: &Progress,
    ) -> Result<(ClusterId, FirstStateSummary, Vec<String>), String> {
        let (settings, mut warnings) = (&self.settings, Vec::new());
        let (disk, dir) = (Arc::clone(&self.io.disk), settings.data_dir.clone());
        blocking(move || Ok(switch::remove_unfinished(&*disk, &dir)?)).await?;
        let place = |place: &MemberInfo| MemberInfo {
            id: rt::random_u64().max(1),
            feature_level: settings.feature_level.0,
            ..place.clone()
        };
        let record = RecoveryRecord {
            unix_ms,
            fingerprint: plan.shown.fingerprint,
            request: Some(plan.request.clone()),
            replaced_cluster_id: plan.replaced_cluster_id,
            stops_needed: plan.stops_needed,
            running_urls: plan.running_urls.clone(),
            voter_urls: plan.voter_urls.clone(),
            ..RecoveryRecord::default()
        };
        // A step back must not bring back deleted users, or old passwords. A survivor may know fewer changes than the
        // archive.
        let knows_users = plan.shown.is_running || plan.request.is_undo;
        let newest_users = self.running().filter(|_| knows_users).map(|it| Arc::clone(it.member.store()));
        let reserved_bytes = if plan.shown.is_running { RESERVED_BYTES } else { 0 };
        let state = FirstState {
            source: Box::pin(self.first_source(plan, progress, &mut warnings)).await?,
            cluster: NewCluster {
                members: BTreeMap::from([(settings.name.clone(), settings.advertise_peer_urls.clone())]),
                awaited: plan.places.iter().map(place).collect(),
                token: format!("{}@{:016x}", settings.cluster_name, rt::random_u64()),
            },
            data_dirs: vec![(settings.name.clone(), settings.data_dir.join(switch::UNFINISHED))],
            wal_dir: None,
            feature_level: settings.feature_level,
            root_password_hash: None,
            replaced_history_ids: plan.replaced_history_ids.clone(),
            recovery: Some(Recovering { record, newest_users, reserved_bytes }),
        };
        let (cluster, summary) = state.write(&self.io, progress).await.map_err(FirstStateError::without_bump)?;
        summary.check_complete()?;
        warnings.extend(summary.notes());
        Ok((cluster, summary, warnings))
    }

    async fn first_source(
        &self,
        plan: &Plan,
        progress: &Progress,
        warnings: &mut Vec<String>,
    ) -> Result<Source, String> {
        let (running, mut users) = (self.running(), RestoredUsers::OfBackup);
        let backup = match &plan.content {
            Content::Primary(primary) => return Ok(Source::Primary(primary.clone())),
            Content::Survivor => Backup::member(running.ok_or("the member has no data")?.data()),
            Content::SetAside(name) => Backup::member(set_aside::open(self, *name).await?),
            Content::Archive(store, archive, target) => {
                if let Some(archiver) = running.and_then(|it| it.archiver.as_ref()).filter(|_| plan.shown.is_running) {
                    progress.begin("archiving the newest writes", 0);
                    // The restore fails if the archive does not reach the target.
                    let _flushed = in_time(async { archiver.flush().await.and(archiver.record_log_end().await) }).await;
                }
                let backup = Backup::archive(store.clone(), archive.clone(), *target).await;
                if plan.shown.is_running {
                    backup.map(Backup::without_comparison)
                } else {
                    users = RestoredUsers::Newest;
                    backup
                }
            }
        };
        let backup = backup.map_err(FirstStateError::without_bump)?;
        progress.begin("reading the revisions in the archive", 0);
        let archive = self.settings.archive.as_ref().filter(|_| plan.archived.is_some());
        let (revisions, warning) =
            NewRevisions::jump(0, archive.map(|it| self.io.open_archive(&it.location)).as_ref()).await;
        warnings.extend(warning);
        let revisions = revisions.above(running.map_or(Revision(0), |running| running.member.hub().published()));
        Ok(Source::Backup(Box::new(Restore { backup, revisions, users, is_new_primary: false })))
    }
}
