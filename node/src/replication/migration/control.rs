//! The operator's commands, which only change the phase, and what the members show of a migration. The caller of a
//! command has passed a read barrier.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{FeatureLevel, Revision};
use holdfast_proto::etcdserverpb::{AuthUserListRequest, StatusRequest};
use holdfast_proto::is_version_at_least;
use holdfast_proto::log::Migration;
use holdfast_proto::log::migration_change::{Change, Start, Step};
use holdfast_proto::v1::{CutoverRequest, MigrationPhase as Phase, MigrationSource, MigrationStatus, SourceLogin};
use tonic::Code;

use super::source::Source;
use super::{MigrationError, Migrator, fence};
use crate::health::{Problem, Remedy};
use crate::member::{Deadline, RequestError};

const ENDPOINTS_MAX: usize = 16;
/// As that of a switch.
const PREFIX_BYTES_MAX: usize = 512;
const OLDEST_ETCD: [u32; 2] = [3, 4];
const COMPARISON_AGE_MS_MAX: u64 = 10 * 60 * 1000;
/// Beyond this, a lag or an attempt to cut over is a problem.
const DELAY_MS_MAX: u64 = 30_000;

fn rejected<T>(text: impl Into<String>) -> Result<T, MigrationError> {
    Err(MigrationError::Rejected(text.into()))
}

pub(super) fn wrong_phase(row: &Migration) -> MigrationError {
    MigrationError::Rejected(match row.phase() {
        Phase::None => "no migration was started".to_owned(),
        phase => format!("the migration is in the phase {}", phase.name().replace('_', " ")),
    })
}

impl Migrator {
    pub async fn start(
        &self,
        settings: MigrationSource,
        login: SourceLogin,
        deadline: Deadline,
    ) -> Result<(), MigrationError> {
        let row = self.row();
        match row.phase() {
            _ if !self.member().replication().is_primary() => return rejected("the cluster is a secondary"),
            Phase::None => self.check_empty()?,
            Phase::Copying | Phase::Following | Phase::Aborted => {}
            _ => return Err(wrong_phase(&row)),
        }
        let level = FeatureLevel::KEPT_LOGINS;
        if login.has_secret() && self.member().feature_level()? < level {
            return rejected(format!(
                "it needs feature level {level}; start all members, then run `holdfastctl upgrade finish`"
            ));
        }
        validate(&settings)?;
        let source = Source::new(Arc::clone(self.member()), settings.clone(), login.clone(), row.source_cluster_id)?;
        let source = Arc::new(source);
        let (source_cluster_id, source_version) = match self.examine(&source, deadline).await {
            // The leader finds it too, and ends the migration.
            Err(MigrationError::Differs(_)) => (row.source_cluster_id, row.source_version),
            Err(MigrationError::Request(error)) => return Err(error.into()),
            examined => examined.or_else(|error| rejected(error.to_string()))?,
        };
        let (id, endpoints) = ((rt::random_u64() as u32).max(1), settings.endpoints.join(","));
        let (login, login_id) = match login.has_secret() {
            true => (None, self.share_login(login).await?),
            false => (Some(login), 0),
        };
        let start = Start { id, source: Some(settings), login, login_id, source_cluster_id, source_version };
        self.propose(row.generation, Change::Start(start)).await?;
        tracing::info!(event = "migration", endpoints, "migration started");
        Ok(())
    }

    pub(super) fn check_empty(&self) -> Result<(), MigrationError> {
        let member = self.member();
        let found = if member.revision()? > Revision::FIRST {
            "it has or had keys"
        } else if member.lease_count() > 0 {
            "it has leases"
        } else if member.policy().is_some_and(|policy| !policy.limits.is_empty()) {
            "it has limits"
        } else {
            return Ok(());
        };
        rejected(format!("the cluster is not empty: {found}; create a new one"))
    }

    pub(super) fn check_alarms(&self) -> Result<(), MigrationError> {
        match self.member().alarms()?.first() {
            Some(alarm) => rejected(format!("this cluster has the alarm {}", alarm.alarm().as_str_name())),
            None => Ok(()),
        }
    }

    /// Returns the ID of the source's cluster, and its version.
    async fn examine(&self, source: &Arc<Source>, deadline: Deadline) -> Result<(u64, String), MigrationError> {
        let connection = source.connect().await?;
        if connection.cluster_id == self.member().peers().cluster().0 {
            return rejected("the source is this cluster itself, or has the same cluster ID");
        }
        match connection.call(AuthUserListRequest {}, deadline).await {
            Err(status) if status.code() == Code::PermissionDenied => {
                return rejected("the source's user needs the role root");
            }
            listed => drop(listed?),
        }
        let is_first = self.row().phase() == Phase::None;
        if is_first && self.member().auth_cache().is_enabled() && !source.has_authentication(deadline).await? {
            return rejected(
                "the source has no authentication, so the copy would turn it off; run `auth disable` first",
            );
        }
        let version = connection.call(StatusRequest {}, deadline).await?.version;
        if !is_version_at_least(&version, &OLDEST_ETCD) {
            return rejected(format!("the source has version {version}; upgrade it to etcd 3.4 or newer"));
        }
        if !source.settings.prefix.is_empty() && !source.is_holdfast(deadline).await? {
            return rejected("etcd cannot fence a prefix; move all its keys, and split the cluster afterwards");
        }
        if is_first {
            fence::check_unfenced(source, deadline).await?;
        }
        Ok((connection.cluster_id, version))
    }

    /// Makes one attempt, or waits for the present one.
    pub async fn cut_over(&self, request: CutoverRequest, deadline: Deadline) -> Result<(), MigrationError> {
        let row = self.row();
        match row.phase() {
            Phase::Following => {
                let age_ms = row.comparison.map(|it| self.now_unix_ms().saturating_sub(it.unix_ms));
                if age_ms.is_none_or(|age_ms| age_ms > COMPARISON_AGE_MS_MAX) {
                    return rejected("no comparison from the last ten minutes; run `holdfastctl migrate verify`");
                }
                self.check_alarms()?;
                let source = self.source().await?;
                fence::check_obstacles(&source, &row, deadline).await?;
                if !request.is_source_isolated {
                    fence::check_authorization_stays(&source, deadline).await?;
                }
                self.propose(row.generation, Change::CutOver(Step {})).await?;
            }
            Phase::CuttingOver => {}
            Phase::Moved | Phase::Finished => return Ok(()),
            _ => return Err(wrong_phase(&row)),
        }
        let has_ended = || self.generation() != row.generation || row.phase() == Phase::CuttingOver;
        let waiting =
            self.wait_until(|| has_ended() && self.member().replication().migration_phase() != Phase::CuttingOver);
        rt::timeout(deadline.remaining(), waiting).await.map_err(|_| RequestError::OutcomeUnknown)??;
        let row = self.row();
        match row.phase() {
            Phase::Moved | Phase::Finished => {
                tracing::info!(event = "migration", revision = row.cutover_revision, "cut-over complete");
                Ok(())
            }
            Phase::Following => Err(MigrationError::Undone(row.reason)),
            _ => Err(wrong_phase(&row)),
        }
    }

    pub async fn abort(&self, deadline: Deadline) -> Result<(), MigrationError> {
        let mut row = self.row();
        while row.phase() == Phase::Copying || row.phase().is_following() {
            match self.propose(row.generation, Change::Abort(Step {})).await {
                Ok(()) => tracing::info!(event = "migration", "migration aborted"),
                Err(MigrationError::NotApplied(_)) if self.generation() != row.generation => {}
                Err(error) => return Err(error),
            }
            self.deps.reads.read_barrier(deadline).await?;
            row = self.row();
        }
        match row.phase() {
            Phase::Aborted | Phase::Failed if row.fence_id != 0 && row.has_login() => {
                fence::lift_undone(&self.source().await?, &row, deadline).await.map(drop)
            }
            Phase::Aborted | Phase::Failed => Ok(()),
            _ => Err(wrong_phase(&row)),
        }
    }

    pub async fn finish(&self) -> Result<(), MigrationError> {
        let row = self.row();
        match row.phase() {
            Phase::Moved => self.propose(row.generation, Change::Finish(Step {})).await?,
            Phase::Finished => return Ok(()),
            _ => return Err(wrong_phase(&row)),
        }
        tracing::info!(event = "migration", "migration finished");
        Ok(())
    }

    /// From the applied state. Without the signs of clients.
    pub fn status(&self) -> Result<MigrationStatus, RequestError> {
        let (row, header) = (self.row(), self.member().header()?);
        // A witness has no revision.
        let is_lagging = row.phase().is_following() && !self.member().is_witness();
        let source_revision = row.progress.as_ref().filter(|_| is_lagging).map_or(0, |it| it.source_revision);
        Ok(MigrationStatus {
            header: Some(header),
            lag_ms: self.lag_ms(&row),
            lag_revisions: (source_revision - header.revision).max(0),
            phase: row.phase,
            phase_unix_ms: row.phase_unix_ms,
            reason: row.reason,
            source: row.source,
            source_cluster_id: row.source_cluster_id,
            source_version: row.source_version,
            progress: row.progress,
            comparison: row.comparison,
            fence_id: row.fence_id,
            cutover_revision: row.cutover_revision,
            clients: Vec::new(),
        })
    }

    fn lag_ms(&self, row: &Migration) -> u64 {
        let complete_unix_ms = row.progress.as_ref().map(|it| it.complete_unix_ms).filter(|at| *at > 0);
        let lag_ms = self.now_unix_ms().saturating_sub(complete_unix_ms.unwrap_or(row.phase_unix_ms));
        if row.phase().is_following() { lag_ms } else { 0 }
    }

    /// Whether the source decides, and this cluster cannot follow it.
    pub fn is_stalled(&self) -> bool {
        let row = self.row();
        has_problem(&row) && self.lag_ms(&row) > DELAY_MS_MAX / 6
    }

    /// For `holdfastctl status`, which every user may run. So the text names neither keys nor addresses.
    pub fn problem(&self) -> Option<Problem> {
        let row = self.member().replication().is_primary().then(|| self.row())?;
        let (phase_ms, lag_ms) = (self.now_unix_ms().saturating_sub(row.phase_unix_ms), self.lag_ms(&row));
        let (text, age_ms) = match row.phase() {
            Phase::Failed => ("migration failed: the cluster differs from its source, and serves no keys", phase_ms),
            Phase::Aborted => ("migration aborted: the cluster serves no keys", phase_ms),
            Phase::CuttingOver if phase_ms > DELAY_MS_MAX => ("cut-over not ended: the source may be fenced", phase_ms),
            Phase::Moved if has_problem(&row) => ("the source of the migration accepts writes, or differs", 0),
            _ if has_problem(&row) => ("migration stalled, or its source has an alarm", lag_ms),
            _ if lag_ms > DELAY_MS_MAX => ("migration behind its source", lag_ms),
            _ if row.progress.is_some_and(|it| it.held_leases > 0) => ("leases held for clients of the source", 0),
            _ => return None,
        };
        let age = (age_ms > 0).then(|| Duration::from_millis(age_ms));
        Some(Problem { age, ..Problem::new(text.to_owned(), Remedy::MIGRATION) })
    }

    pub fn update_gauges(&self) {
        let (row, metrics) = (self.row(), &self.member().metrics().migration);
        // A secondary has the row of its primary, whose alerts are enough.
        let row = if self.member().replication().is_primary() { row } else { Migration::default() };
        for phase in (0..).map_while(|number| Phase::try_from(number).ok()) {
            metrics.phase.with_label_values(&[phase.name()]).set((phase == row.phase()).into());
        }
        metrics.lag_s.set(self.lag_ms(&row) as f64 / 1000.0);
        metrics.is_stalled.set(has_problem(&row).into());
        metrics.held_leases.set(row.progress.map_or(0, |it| it.held_leases.cast_signed()));
    }
}

fn has_problem(row: &Migration) -> bool {
    row.progress.as_ref().is_some_and(|progress| !progress.problem.is_empty())
}

fn validate(settings: &MigrationSource) -> Result<(), MigrationError> {
    if !(1..=ENDPOINTS_MAX).contains(&settings.endpoints.len()) {
        return rejected(format!("need 1 to {ENDPOINTS_MAX} endpoints of the source"));
    }
    if settings.prefix.len() > PREFIX_BYTES_MAX {
        return rejected(format!("the prefix is longer than {PREFIX_BYTES_MAX} bytes"));
    }
    let is_valid = |url: &str| {
        let Ok(url) = url.parse::<http::Uri>() else { return false };
        let has_only_address = url.authority().is_some_and(|it| !it.as_str().contains('@') && it.as_str().len() < 300)
            && url.path_and_query().is_none_or(|rest| rest == "/");
        matches!(url.scheme_str(), Some("http" | "https")) && has_only_address
    };
    match settings.endpoints.iter().position(|url| !is_valid(url)) {
        Some(at) => rejected(format!("endpoint {} of the source is invalid; use http://host:port or https", at + 1)),
        None => Ok(()),
    }
}
