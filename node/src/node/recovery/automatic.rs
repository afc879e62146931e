//! The recoveries that no command starts: of a secondary after that of its primary, and `--force-new-cluster`.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::replace_file;
use holdfast_base::rt;
use holdfast_proto::v1::RecoveryRequest;
use holdfast_proto::v1::recovery_status::Status as Outcome;

use super::source::blocking;
use super::{Phase, Recovery};
use crate::node::bootstrap::Rejection;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Each attempt may download a base.
const RETRY_BACKOFF: rt::Backoff = rt::Backoff::new(Duration::from_secs(2), Duration::from_secs(300));
/// Exists from the start at which `--force-new-cluster` has nothing more to do, to the next one without that flag.
const FORCED: &str = "FORCED";

impl Recovery {
    /// Returns only if the recovery fails, because the member restarts.
    async fn execute_planned(self: &Arc<Self>, fingerprint: u64) -> Rejection {
        loop {
            if let Err(rejection) = Arc::clone(self).answer_execute(fingerprint, None).await {
                return rejection;
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    /// `Ok` if the primary was not recovered, or if the delay has not passed yet.
    async fn follow_recovered_primary(self: &Arc<Self>, delay_ms: u64) -> Result<(), Rejection> {
        let Some((source, recovered_unix_ms @ 1..)) = self.primary().await.map_err(Rejection::NotYet)? else {
            return Ok(());
        };
        // A delay protects against a wrong recovery too.
        if delay_ms > 0 && rt::wall_unix_ms() < recovered_unix_ms.saturating_add(delay_ms) {
            return Ok(());
        }
        let plan = self.assemble(&RecoveryRequest::default(), &self.survey().await, source, (None, true))?;
        let fingerprint = plan.shown.fingerprint;
        if let phase @ (Phase::Idle | Phase::Planned(_) | Phase::Failed(..)) = &mut *self.phase.lock() {
            *phase = Phase::Planned(plan);
        }
        Err(self.execute_planned(fingerprint).await)
    }
}

/// Runs as long as the node. The leader of a secondary reads the archive only while it reports a problem.
pub async fn run_following(recovery: Arc<Recovery>) {
    let mut backoff = RETRY_BACKOFF;
    while let Some(running) = recovery.running() {
        rt::sleep(rt::periodic_pause(POLL_INTERVAL)).await;
        let row = running.member.replication();
        if row.progress().is_none_or(|progress| progress.problem.is_empty()) || !running.member.replica().is_leader() {
            backoff = RETRY_BACKOFF;
            continue;
        }
        let followed = Box::pin(recovery.follow_recovered_primary(row.delay_ms())).await;
        if let Err(rejection) = followed {
            tracing::debug!(reason = rejection.reason(), "recovered primary not followed yet");
        }
        rt::sleep(backoff.next_delay()).await;
    }
}

/// The flag acts once. One that stays in the settings would fork the cluster after each outage.
pub async fn run_forced(recovery: Arc<Recovery>) {
    let (disk, path) = (Arc::clone(&recovery.io.disk), recovery.settings.data_dir.join(FORCED));
    let (is_forced, marker) = (recovery.settings.forces_new_cluster, (Arc::clone(&disk), path.clone()));
    let was_used = blocking(move || match disk.exists(&path)? {
        true if !is_forced => Ok(disk.remove_file(&path).map(|()| false)?),
        exists => Ok(exists),
    });
    let reason = match was_used.await {
        _ if !is_forced => return,
        Ok(false) => Box::pin(force(&recovery)).await,
        Ok(true) => Some("the last start had it too; start once without it".to_owned()),
        Err(reason) => Some(reason),
    };
    let (disk, path) = marker;
    let marked = blocking(move || Ok(replace_file(&*disk, &path, |_| Ok(()))?)).await;
    if let Some(reason) = reason.or(marked.err()) {
        tracing::warn!(reason, doc = "docs/runbooks/recover.md#without-holdfastctl", "--force-new-cluster ignored");
    }
}

/// Returns why the flag has no effect, unless an earlier start has executed it.
async fn force(recovery: &Arc<Recovery>) -> Option<String> {
    loop {
        let rejection = match recovery.answer_plan(&RecoveryRequest::default()).await {
            Ok(Outcome::Plan(plan)) => {
                for detail in &plan.warnings {
                    tracing::warn!(
                        event = "restore",
                        detail,
                        doc = "docs/runbooks/recover.md",
                        "recovery may lose writes"
                    );
                }
                recovery.execute_planned(plan.fingerprint).await
            }
            Ok(Outcome::Host(host)) => Rejection::Final(format!("{} answers, and leads or has as much", host.name)),
            Ok(Outcome::Done(_)) => return None,
            Ok(Outcome::Running(_) | Outcome::Obstacle(_)) => Rejection::NotYet("a recovery is running".to_owned()),
            Err(rejection) => rejection,
        };
        match rejection {
            Rejection::NotYet(reason) => tracing::info!(reason, "--force-new-cluster waiting"),
            Rejection::Final(reason) => return Some(reason),
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}
