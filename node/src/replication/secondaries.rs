//! What a primary knows of its secondaries. Belongs to [`FeatureLevel::SECONDARY_REPORTS`].
//!
//! The clusters share only the archive. So the leader of a secondary puts reports there, and a member of the primary
//! reads them for each status. A secondary that has lost its access shows by the age of its last report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::archive::SecondaryReport;
use holdfast_proto::v1::{ReplicatedCluster, Secondary};
use holdfast_store::state;
use tokio::sync::Notify;

use super::status::LAG_MS_MAX;
use super::{ReplicationError, Replicator, within};
use crate::archive::{Archive, ArchiveError};
use crate::health::{Problem, Remedy};
use crate::member::Deadline;

/// The least time between two reports, and between two readings for operators.
const INTERVAL: Duration = Duration::from_secs(5);
/// Of reports whose problem is unchanged. Half of the silence that is a problem.
const REPORT_INTERVAL: Duration = Duration::from_millis(LAG_MS_MAX / 2);
/// Then an operator gets the reports of the reading before, and a problem if that is old.
const FRESH_READING_TIMEOUT: Duration = Duration::from_secs(1);
/// So that each member knows the secondaries, and a reading for an operator is short.
const READING_INTERVAL_MAX: Duration = Duration::from_secs(900);
/// A secondary that is this late and does not advance reports only this often. Its primary may be gone, and then
/// nothing deletes reports.
const LATE_INTERVAL: Duration = Duration::from_secs(600);
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(600);
/// A listing begins this long before the newest known report, because the clocks of secondaries differ.
const LISTING_OVERLAP_MS: u64 = 60_000;
const SECONDARIES_MAX: usize = 64;

/// The newest report of each secondary, by the id of its cluster.
#[derive(Default)]
pub(super) struct Reports {
    newest: BTreeMap<u64, SecondaryReport>,
    has_read_predecessors: bool,
    /// Of the last successful listing. Later silence may be this member's fault.
    listed_unix_ms: u64,
    /// The end of the last reading, also if it has failed.
    read_at: Option<rt::Instant>,
    /// On the leader of a secondary: since when its reports fail, and the last error.
    failure: Option<(rt::Instant, String)>,
}

/// Between those who need the reports, and the task that reads them.
#[derive(Default)]
pub(super) struct Readings {
    requested: Notify,
    ended: Notify,
}

/// On a secondary.
struct SentReport {
    at: rt::Instant,
    epoch: u64,
    revision: i64,
    problem: String,
    is_behind: bool,
}

fn cluster_of(secondary: &Secondary) -> ReplicatedCluster {
    secondary.cluster.clone().unwrap_or_default()
}

/// Clusters in two regions may have equal URLs.
fn takes_place_of(new: &ReplicatedCluster, old: &ReplicatedCluster) -> bool {
    new.name == old.name && new.client_urls.iter().any(|url| old.client_urls.contains(url))
}

impl Reports {
    fn add(&mut self, report: SecondaryReport) {
        let secondary = report.secondary.clone().unwrap_or_default();
        let id = cluster_of(&secondary).id;
        let is_new = match self.newest.get(&id).and_then(|known| known.secondary.as_ref()) {
            Some(known) => known.reported_unix_ms < secondary.reported_unix_ms,
            None => self.newest.len() < SECONDARIES_MAX,
        };
        if is_new {
            self.newest.insert(id, report);
        }
    }

    /// Where the next listing of this timeline begins.
    fn unread_since(&self, timeline: &str) -> u64 {
        let own = self.newest.values().filter(|report| report.timeline == timeline);
        let newest = own.filter_map(|report| Some(report.secondary.as_ref()?.reported_unix_ms)).max();
        newest.unwrap_or(0).saturating_sub(LISTING_OVERLAP_MS)
    }

    /// For the primary of this timeline and epoch.
    fn list(&self, timeline: &str, epoch: u64, now_unix_ms: u64) -> Vec<Secondary> {
        let all = || self.newest.values().filter_map(|report| Some((report, report.secondary.as_ref()?)));
        // A secondary that is created again gets another id.
        let is_replaced = |old: &Secondary| {
            let is_silent = now_unix_ms.saturating_sub(old.reported_unix_ms) > LAG_MS_MAX;
            let mut later = all().filter(|(it, new)| !it.is_forgotten && new.reported_unix_ms > old.reported_unix_ms);
            is_silent && later.any(|(_, new)| takes_place_of(&cluster_of(new), &cluster_of(old)))
        };
        let is_current = |report: &SecondaryReport| report.timeline != timeline || report.epoch == epoch;
        let listed = all().filter(|(report, it)| !report.is_forgotten && is_current(report) && !is_replaced(it));
        let secondaries = listed.map(|(report, secondary)| {
            let mut secondary = secondary.clone();
            let silent_ms = Some(now_unix_ms.saturating_sub(secondary.reported_unix_ms)).filter(|ms| *ms > LAG_MS_MAX);
            // From here on, its next report may wait.
            let is_late =
                Duration::from_millis(secondary.lag_ms.saturating_sub(secondary.delay_ms)) > LATE_INTERVAL / 2;
            let pause = if is_late { LATE_INTERVAL * 2 } else { Duration::ZERO };
            let is_down = silent_ms.is_some_and(|ms| Duration::from_millis(ms) > pause);
            secondary.lag_ms = secondary.lag_ms.saturating_add(silent_ms.unwrap_or(0));
            if report.timeline != timeline {
                secondary.problem =
                    "it follows the cluster that a restore has replaced; create it again, unless that was `recover`"
                        .to_owned();
            } else if is_down && secondary.problem.is_empty() {
                secondary.problem = "it is down, or cannot write to the archive".to_owned();
            }
            secondary
        });
        secondaries.collect()
    }
}

/// Its text is equal on all members, so that it is shown once.
pub(super) fn problem_of(secondary: &Secondary) -> Option<Problem> {
    let (cluster, late_ms) = (cluster_of(secondary), secondary.lag_ms.saturating_sub(secondary.delay_ms));
    let state = match secondary.problem.as_str() {
        "" if late_ms <= LAG_MS_MAX => return None,
        "" => format!("secondary behind: {cluster} may lack the newest writes"),
        problem => format!("secondary stalled: {cluster}: {problem}"),
    };
    let text = format!("{state}; if it is gone for good, run `holdfastctl replication forget {:x}`", cluster.id);
    Some(Problem { age: Some(Duration::from_millis(late_ms)), ..Problem::new(text, Remedy::SECONDARY_LAG) })
}

/// Runs as long as the node.
pub(super) async fn run(replicator: Arc<Replicator>) {
    let (mut reported, error_lines) = (None, rt::LogLimit::new(ERROR_LOG_INTERVAL));
    loop {
        let requested = Box::pin(replicator.readings.requested.notified());
        let is_requested = rt::timeout(rt::periodic_pause(INTERVAL), requested).await.is_ok();
        let is_old = replicator.reports.lock().read_at.is_none_or(|at| rt::elapsed_since(at) > READING_INTERVAL_MAX);
        if (is_requested || is_old) && replicator.reads_reports() {
            let _reported_by_archiver = within(STORE_TIMEOUT, replicator.read_reports()).await;
            replicator.reports.lock().read_at = Some(rt::now());
            replicator.readings.ended.notify_waiters();
        }
        // Only the leader hears of a new secondary.
        let is_informed = replicator.member().replica().is_leader() && replicator.reports.lock().listed_unix_ms > 0;
        let is_followed = !is_informed || !replicator.secondaries().is_empty();
        replicator.deps.archiver.iter().for_each(|archiver| archiver.set_followed(is_followed));
        let error = match replicator.has_reports() && replicator.leads_secondary() {
            true => replicator.report_to_primary(&mut reported).await.err(),
            false => None,
        };
        if let Some(error) = error.as_ref().filter(|_| error_lines.admit(rt::now()).is_some()) {
            tracing::warn!(%error, doc = "docs/runbooks/secondary.md#lag", "report to primary failed");
        }
        let failure = &mut replicator.reports.lock().failure;
        let since = failure.as_ref().map_or_else(rt::now, |(since, _)| *since);
        *failure = error.map(|error| (since, error.to_string()));
    }
}

impl Replicator {
    fn has_reports(&self) -> bool {
        self.member().feature_level().is_ok_and(|level| level >= FeatureLevel::SECONDARY_REPORTS)
    }

    fn reads_reports(&self) -> bool {
        let is_primary = !self.member().is_witness() && self.member().replication().is_primary();
        is_primary && self.has_reports() && self.own_archive().is_some()
    }

    pub(super) fn request_reports(&self) {
        self.readings.requested.notify_one();
    }

    /// Call it before [`Self::secondaries`] is shown.
    pub async fn refresh_secondaries(&self, deadline: Deadline) {
        let is_fresh = self.reports.lock().read_at.is_some_and(|at| rt::elapsed_since(at) < INTERVAL);
        if self.reads_reports() && !is_fresh {
            let ended = Box::pin(self.readings.ended.notified());
            self.request_reports();
            let _fresh_or_late = rt::timeout(FRESH_READING_TIMEOUT.min(deadline.remaining() / 2), ended).await;
        }
    }

    /// Empty unless this cluster is a primary.
    pub fn secondaries(&self) -> Vec<Secondary> {
        let row = self.member().replication();
        let Some(archive) = self.own_archive().filter(|_| row.is_primary()) else { return Vec::new() };
        let reports = self.reports.lock();
        reports.list(archive.timeline(), row.epoch_number(), reports.listed_unix_ms)
    }

    /// On a primary that knows of secondaries, after [`Self::refresh_secondaries`].
    pub(super) fn reading_problem(&self) -> Option<Problem> {
        let age_ms = self.now_unix_ms().saturating_sub(self.reports.lock().listed_unix_ms);
        let text = "secondaries not checked: the archive has not returned their newest reports in time; try again";
        let age = Some(Duration::from_millis(age_ms));
        (age_ms > LAG_MS_MAX && !self.secondaries().is_empty())
            .then(|| Problem { age, ..Problem::new(text.to_owned(), Remedy::ARCHIVE_UNREADABLE) })
    }

    /// On a secondary. A primary that has never had a report does not know what it misses.
    pub(super) fn reporting_problem(&self) -> Option<Problem> {
        let (since, error) = self.reports.lock().failure.clone()?;
        let age = Some(rt::elapsed_since(since)).filter(|age| *age > INTERVAL * 2)?;
        let text = format!("reports to the primary fail, so it does not watch this secondary: {error}");
        Some(Problem { age: Some(age), ..Problem::new(text, Remedy::SECONDARY_LAG) })
    }

    fn now_unix_ms(&self) -> u64 {
        self.member().peers().wall_clocks().cluster_unix_ms()
    }

    async fn report_to_primary(&self, last: &mut Option<SentReport>) -> Result<(), ReplicationError> {
        let status = self.status()?;
        let sent = SentReport {
            at: rt::now(),
            epoch: status.epoch,
            revision: self.member().revision()?.0,
            problem: status.problem.clone(),
            is_behind: status.lag_ms.saturating_sub(status.delay_ms) > LAG_MS_MAX,
        };
        last.take_if(|last| last.epoch != sent.epoch);
        let is_late = Duration::from_millis(status.lag_ms.saturating_sub(status.delay_ms)) > LATE_INTERVAL;
        let is_known = last.as_ref().is_some_and(|last| {
            let interval = if is_late && last.revision == sent.revision { LATE_INTERVAL } else { REPORT_INTERVAL };
            let is_unchanged = last.problem == sent.problem && last.is_behind == sent.is_behind;
            // To the nearest round of the loop.
            is_unchanged && rt::elapsed_since(last.at) + INTERVAL / 2 < interval
        });
        if !status.is_following() || is_known {
            return Ok(());
        }
        let archive = self.archive_of(&status.primary.unwrap_or_default())?;
        let member_keys = self.keys_for_report(&archive).await;
        let secondary = Secondary {
            cluster: status.cluster,
            reported_unix_ms: self.now_unix_ms(),
            lag_ms: status.lag_ms,
            delay_ms: status.delay_ms,
            revision: sent.revision,
            problem: status.problem,
            member_keys,
        };
        let report = SecondaryReport { secondary: Some(secondary), epoch: status.epoch, ..SecondaryReport::default() };
        within(STORE_TIMEOUT, archive.put_report(report)).await?;
        // The primary records the end of a quiet log more often once it knows of a secondary.
        if last.as_ref().is_none_or(|last| rt::elapsed_since(last.at) > 2 * REPORT_INTERVAL && !is_late) {
            within(STORE_TIMEOUT, archive.signal()).await?;
        }
        *last = Some(sent);
        Ok(())
    }

    pub(super) async fn read_reports(&self) -> Result<(), ArchiveError> {
        let Some(archive) = self.own_archive() else { return Ok(()) };
        let begun_unix_ms = self.now_unix_ms();
        self.read_reports_in(&archive).await?;
        self.reports.lock().listed_unix_ms = begun_unix_ms;
        // Their secondaries never advance again, so later reports have nothing new.
        if self.reports.lock().has_read_predecessors && self.member().uptime() > LATE_INTERVAL {
            return Ok(());
        }
        let replaced = state::replaced_history_ids(&*self.member().store().engine().view())?;
        if !replaced.is_empty() {
            for predecessor in archive.of_histories(&replaced).await? {
                self.read_reports_in(&predecessor).await?;
            }
        }
        self.reports.lock().has_read_predecessors = true;
        Ok(())
    }

    async fn read_reports_in(&self, archive: &Archive) -> Result<(), ArchiveError> {
        let since_unix_ms = self.reports.lock().unread_since(archive.timeline());
        for report in archive.reports_since(since_unix_ms).await? {
            self.reports.lock().add(report);
        }
        Ok(())
    }

    /// `name` may be the id of its cluster. Succeeds if it was forgotten before.
    pub async fn forget(&self, name: &str) -> Result<(), ReplicationError> {
        self.member().check_primary()?;
        within(STORE_TIMEOUT, self.read_reports()).await?;
        let is_named = |secondary: &Secondary| {
            let cluster = cluster_of(secondary);
            cluster.name == name || u64::from_str_radix(name, 16) == Ok(cluster.id)
        };
        let named: Vec<Secondary> = self.secondaries().into_iter().filter(is_named).collect();
        let is_known = self.reports.lock().newest.values().filter_map(|it| it.secondary.as_ref()).any(is_named);
        let (secondary, archive) = match (&named[..], self.own_archive()) {
            ([secondary], Some(archive)) => (secondary, archive),
            ([], _) if is_known => return Ok(()),
            (found, _) => {
                let (count, advice) = (found.len(), "use an id that `holdfastctl replication status` lists");
                return Err(ReplicationError::rejected(format!("{count} secondaries are named {name:?}; {advice}")));
            }
        };
        let reported_unix_ms = self.now_unix_ms().max(secondary.reported_unix_ms.saturating_add(1));
        let report = SecondaryReport {
            timeline: archive.timeline().to_owned(),
            secondary: Some(Secondary { reported_unix_ms, ..secondary.clone() }),
            epoch: self.member().replication().epoch_number(),
            is_forgotten: true,
        };
        within(STORE_TIMEOUT, archive.put_report(report.clone())).await?;
        self.reports.lock().add(report);
        tracing::info!(event = "replication", secondary = %cluster_of(secondary), "secondary forgotten");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;

    fn report(id: u64, url: &str, age_ms: u64) -> SecondaryReport {
        let cluster = Some(ReplicatedCluster { id, client_urls: vec![url.to_owned()], ..Default::default() });
        let secondary = Secondary { cluster, reported_unix_ms: NOW - age_ms, lag_ms: 1000, ..Secondary::default() };
        SecondaryReport { timeline: "own".to_owned(), secondary: Some(secondary), epoch: 1, is_forgotten: false }
    }

    /// Id, lag, and whether it is a problem.
    fn listed(reports: Vec<SecondaryReport>) -> Vec<(u64, u64, bool)> {
        let mut known = Reports::default();
        reports.into_iter().for_each(|report| known.add(report));
        known.list("own", 1, NOW).iter().map(|it| (cluster_of(it).id, it.lag_ms, problem_of(it).is_some())).collect()
    }

    #[test]
    fn secondary_is_a_problem_from_its_silence_until_it_is_forgotten_or_created_again() {
        let silent = || report(7, "west", 60_000);
        let forgotten = || SecondaryReport { is_forgotten: true, ..report(7, "west", 9000) };
        assert_eq!(listed(vec![report(7, "west", 5000), silent()]), [(7, 1000, false)]);
        assert_eq!(listed(vec![silent(), report(8, "north", 0)]), [(7, 61_000, true), (8, 1000, false)]);
        assert_eq!(listed(vec![silent(), report(8, "west", 0)]), [(8, 1000, false)]);
        let mut other_region = report(8, "west", 0);
        other_region.secondary.as_mut().unwrap().cluster.as_mut().unwrap().name = "other".to_owned();
        assert_eq!(listed(vec![silent(), other_region]), [(7, 61_000, true), (8, 1000, false)]);
        assert_eq!(listed(vec![report(7, "west", 1), report(8, "west", 0)]).len(), 2);
        assert_eq!(listed(vec![silent(), forgotten()]), []);
        assert_eq!(listed(vec![forgotten(), report(7, "west", 0)]), [(7, 1000, false)], "it still runs");
        assert_eq!(listed(vec![SecondaryReport { epoch: 0, ..silent() }]), [], "from before a switch of roles");
    }
}
