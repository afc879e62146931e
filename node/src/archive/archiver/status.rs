//! The state of the archive for operators and metrics.

use std::time::Duration;

use holdfast_base::rt;
use holdfast_proto::utc_text;
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::v1::{BackupStatusResponse, Switch};
use holdfast_store::policy::describe_switch;
use holdfast_store::state;

use super::Archiver;
use crate::health::{Problem, Remedy};

/// As in the alerts.
const LAG_MS_MAX: u64 = 10_000;
const DRILL_AGE_MS_MAX: u64 = 8 * 24 * 3600 * 1000;
/// Of the log's time, ahead of this member's clock.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 10_000;
/// For the store, while an operator waits.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

impl Archiver {
    /// The age of the oldest applied write that may not be archived. The position is up to a second old.
    pub(super) fn lag_ms(&self) -> u64 {
        let applied = self.member().replica().applied().index;
        self.inner.knowledge.lock().lag_ms(applied)
    }

    /// For `holdfastctl status`. The texts are equal on all members, so that each is shown once.
    pub fn problems(&self) -> Vec<Problem> {
        let separate = self.separate_stores().map(|text| Problem::new(text, Remedy::ARCHIVE_NOT_SHARED));
        separate.or_else(|| self.unreadable_problem()).into_iter().chain(self.lag_problem()).collect()
    }

    fn unreadable_problem(&self) -> Option<Problem> {
        let text = "archive unreadable: its newest base could not be restored now";
        self.read_error().map(|_| Problem::new(text.to_owned(), Remedy::ARCHIVE_UNREADABLE))
    }

    fn read_error(&self) -> Option<String> {
        self.inner.knowledge.lock().read_error().map(str::to_owned)
    }

    fn lag_problem(&self) -> Option<Problem> {
        let age = Duration::from_millis(Some(self.lag_ms()).filter(|lag_ms| *lag_ms > LAG_MS_MAX)?);
        let text = "archive behind: the newest writes could not be restored".to_owned();
        Some(Problem { age: Some(age), ..Problem::new(text, Remedy::ARCHIVE_LAG) })
    }

    /// Like [`Self::status`], after an attempt to read the newest base.
    pub async fn checked_status(&self) -> BackupStatusResponse {
        if let Some(base) = self.summary().base
            && rt::timeout(CHECK_TIMEOUT, Box::pin(self.read_base(&base.key))).await.is_err()
        {
            self.inner.knowledge.lock().unreadable_base = Some((base.key, format!("no answer in {CHECK_TIMEOUT:?}")));
        }
        self.status()
    }

    /// Without a header, and without access to the store.
    pub fn status(&self) -> BackupStatusResponse {
        let is_shared = self.separate_stores().is_none();
        let is_readable = self.read_error().is_none();
        let (lag_ms, summary) = (self.lag_ms(), self.summary());
        let archived = summary.position.map_or(0, |position| position.revision);
        let mut status = BackupStatusResponse {
            url: self.settings().location.url.clone(),
            timeline: self.archive().map(|archive| archive.timeline().to_owned()).unwrap_or_default(),
            is_restorable: is_shared && is_readable && self.inner.knowledge.lock().is_restorable(),
            revision: archived.max(summary.base.as_ref().map_or(0, |base| base.revision)),
            is_encrypted: self.settings().location.keys.is_any(),
            lag_ms,
            base: summary.base,
            inspection: summary.inspection,
            last_drill: summary.drill,
            drill_passed_unix_ms: summary.drill_passed_unix_ms,
            ..BackupStatusResponse::default()
        };
        status.warnings = self.warnings(&status, summary.damage.map(|damage| damage.detail));
        status
    }

    fn warnings(&self, status: &BackupStatusResponse, damage: Option<String>) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.member().replica().live_leader().is_none() {
            let warning =
                "no leader: the cluster may have lost its quorum, and the lag covers only this member's writes";
            warnings.push(format!("{warning}; see docs/runbooks/quorum-loss.md"));
        }
        if status.lag_ms > LAG_MS_MAX {
            let lag_s = status.lag_ms / 1000;
            warnings.push(format!("writes of the last {lag_s} s are not archived; see docs/runbooks/archive.md#lag"));
        }
        if let Some(text) = self.separate_stores() {
            warnings.push(Problem::new(text, Remedy::ARCHIVE_NOT_SHARED).warning());
        } else if let Some(error) = self.read_error().filter(|_| !self.inner.knowledge.lock().is_base_damaged()) {
            warnings.push(format!("the newest base cannot be read: {error}; see docs/runbooks/archive.md#lag"));
        } else if !status.is_restorable {
            warnings.push(match damage {
                Some(detail) => {
                    format!("the newest state cannot be restored until the next base is complete: {detail}")
                }
                None if status.base.is_none() => "no base is known; nothing can be restored without one".to_owned(),
                None => "the newest state cannot be restored until the next base is complete".to_owned(),
            });
        }
        let mut members = self.others();
        members.insert(0, (self.member().member_id(), self.own_state()));
        for (id, state) in members {
            let name = self.member().peers().name_or_id(id.0);
            let errors = [("uploading the log", state.log_error), ("maintenance", state.maintenance_error)];
            let errors = errors.into_iter().filter(|(_, error)| !error.is_empty());
            warnings.extend(errors.map(|(work, error)| format!("{name}: {work} failed: {error}")));
        }
        if let Some(drill) = &status.last_drill {
            if !drill.has_passed {
                warnings.push("the last restore drill failed; see docs/runbooks/archive.md#drill-failed".to_owned());
            } else if rt::wall_unix_ms().saturating_sub(drill.started_unix_ms) > DRILL_AGE_MS_MAX {
                warnings.push("the last restore drill is older than 8 days; set --drill-schedule".to_owned());
            }
        }
        let advise = |switch| {
            format!("switched off: {}; `holdfastctl switch on archive-uploads` resumes", describe_switch(&switch))
        };
        warnings.extend(self.switched_off().map(advise));
        warnings.extend(self.setup_warnings());
        warnings
    }

    /// The switch, if an operator has turned uploads off. The operator's own commands still upload.
    ///
    /// It applies only to a primary. No other cluster could switch it on again, and a superseded one has the only copy
    /// of its last writes.
    pub(super) fn switched_off(&self) -> Option<Switch> {
        self.member().switched_off(Feature::ArchiveUploads).filter(|_| self.member().replication().is_primary())
    }

    /// About the settings and clocks of the members.
    pub(super) fn setup_warnings(&self) -> Vec<String> {
        let (member, own_url) = (self.member(), &self.settings().location.url);
        let differing = self.others().into_iter().filter(|(_, state)| state.url != *own_url);
        let mut warnings: Vec<String> = differing
            .map(|(id, state)| match (member.peers().name_or_id(id.0), state.url.as_str()) {
                (name, "") => format!("{name} has no --archive-url; give all members the same"),
                (name, url) => format!("{name} archives to {url}; give all members the same --archive-url"),
            })
            .collect();
        let own = self.settings().retention;
        for (id, state) in self.others().into_iter().filter(|(_, state)| state.url == *own_url) {
            if (state.history_s, state.weeks, state.months) != (own.history.as_secs(), own.weeks, own.months) {
                let name = member.peers().name_or_id(id.0);
                let (hours, weeks, months) = (state.history_s / 3600, state.weeks, state.months);
                warnings.push(format!(
                    "{name} keeps {hours} h, {weeks} weeks and {months} months, unlike {}; the longest settings apply",
                    self.member_name()
                ));
            }
        }
        let stamped = state::leader_unix_ms(&*member.store().engine().view()).unwrap_or(0);
        if stamped > member.peers().wall_clocks().cluster_unix_ms() + CLOCK_DIFFERENCE_MS_MAX {
            let time = utc_text(stamped);
            warnings.push(format!("a leader's clock showed {time}; until then, restore to revisions and not to times"));
        }
        warnings
    }

    pub(super) fn update_gauges(&self) {
        let (status, metrics) = (self.status(), self.metrics());
        let seconds = |unix_ms: u64| (unix_ms / 1000) as i64;
        let inspection = status.inspection.unwrap_or_default();
        metrics.lag_s.set(status.lag_ms as f64 / 1000.0);
        metrics.revision.set(status.revision);
        metrics.is_restorable.set(status.is_restorable.into());
        metrics.bytes.set(i64::try_from(inspection.bytes).unwrap_or(i64::MAX));
        metrics.gaps.set(inspection.gaps.into());
        metrics.base_at.set(status.base.map_or(0, |base| seconds(base.created_unix_ms)));
        metrics.gap_at.set(self.summary().damage.map_or(0, |damage| seconds(damage.unix_ms)));
        metrics.drill_passed_at.set(seconds(status.drill_passed_unix_ms));
        metrics.has_drill_failed.set(status.last_drill.is_some_and(|drill| !drill.has_passed).into());
    }
}
