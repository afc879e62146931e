//! The loop in which the leader of a secondary proposes the changes of its source, and reports its progress.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::codec::message::decode_batch;
use holdfast_base::rt;
use holdfast_base::types::{KeyRange, LeaseId, deletion_weight};
use holdfast_proto::etcdserverpb::DeleteRangeRequest;
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::followed_entry::Payload;
use holdfast_proto::log::replication_change::Change;
use holdfast_proto::log::{Command, Follow, FollowProgress, Replication};
use holdfast_store::mvcc::{self, AsOf};
use holdfast_store::state::command;
use holdfast_store::storage::EngineError;

use super::archive_source::ArchiveSource;
use super::{PROPOSAL_TIMEOUT, ReplicationError, Replicator, within};
use crate::archive::ArchiveError;
use crate::member::{Deadline, Member};

/// As often as a primary uploads.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For one step of the source. It grows while steps fail, because one may have to list a whole archive.
pub(super) const STEP_TIMEOUTS: rt::Backoff = rt::Backoff::new(Duration::from_secs(5), Duration::from_secs(600));
/// Each attempt may download a base.
const SEED_BACKOFF: rt::Backoff = rt::Backoff::new(Duration::from_secs(2), Duration::from_secs(300));
/// A failure is reported, and a gap is one, if it lasts this long. A store may list a new object late.
const PROBLEM_DELAY: Duration = Duration::from_secs(5);
/// Each report is an entry in the log.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const PROBLEM_REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Where a secondary gets the changes of its primary.
pub(super) trait Source {
    /// What follows the state with this role. Leaves out writes from `until_unix_ms` on. May be canceled.
    async fn next(&mut self, row: &Replication, until_unix_ms: u64) -> Result<Next, ArchiveError>;

    /// Crosses a gap with a copy from before that time. Returns false if there is none.
    async fn seed(&mut self, until_unix_ms: u64) -> Result<bool, ReplicationError>;
}

#[expect(clippy::large_enum_variant, reason = "only returned, and most often a change")]
pub(super) enum Next {
    Change(Change),
    /// There is none at present.
    Wait(FollowProgress),
    /// The next change is lost, for this reason.
    Gap(String),
}

/// The time before which a write must be, for a secondary with this delay to apply it.
pub fn due_before(delay_ms: u64, now_unix_ms: u64) -> u64 {
    if delay_ms == 0 { u64::MAX } else { now_unix_ms.saturating_sub(delay_ms) }
}

/// Runs as long as the node. A cluster follows either a primary or the source of a migration, so one loop serves both.
pub(super) async fn run(replicator: Arc<Replicator>) {
    loop {
        rt::sleep(rt::periodic_pause(POLL_INTERVAL)).await;
        Box::pin(replicator.migrator().lead()).await;
        if replicator.leads_secondary() {
            let (timeouts, seeds) = (STEP_TIMEOUTS, SEED_BACKOFF);
            let (source, reported_at, failing_since, seed_error) =
                (ArchiveSource::new(&replicator).paced(), None, None, None);
            let follower =
                Follower { replicator: &replicator, source, timeouts, seeds, seed_error, reported_at, failing_since };
            Box::pin(follower.run()).await;
        }
    }
}

struct Follower<'a, S> {
    replicator: &'a Replicator,
    source: S,
    timeouts: rt::Backoff,
    seeds: rt::Backoff,
    seed_error: Option<String>,
    reported_at: Option<rt::Instant>,
    failing_since: Option<rt::Instant>,
}

impl<S: Source> Follower<'_, S> {
    async fn run(mut self) {
        while self.replicator.leads_secondary() {
            let row = self.replicator.member().replication();
            let until = due_before(row.delay_ms(), self.replicator.member().peers().wall_clocks().cluster_unix_ms());
            match self.replicator.advance(&mut self.source, &row, until, self.timeouts.next_delay()).await {
                Ok(Next::Change(_)) => {
                    self.record_success();
                    continue;
                }
                Ok(Next::Wait(progress)) => {
                    self.record_success();
                    self.report(&row, progress).await;
                }
                Ok(Next::Gap(reason)) => self.cross_gap(&row, &reason, until).await,
                Err(error) if error.is_transient() => tracing::debug!(%error, "change of the primary not applied"),
                Err(error) => _ = self.report_failure(&row, error.to_string()).await,
            }
            rt::sleep(rt::periodic_pause(POLL_INTERVAL)).await;
        }
    }

    fn record_success(&mut self) {
        (self.timeouts, self.seeds, self.seed_error, self.failing_since) = (STEP_TIMEOUTS, SEED_BACKOFF, None, None);
    }

    async fn cross_gap(&mut self, row: &Replication, reason: &str, until: u64) {
        let next_step = self.seed_error.as_deref().unwrap_or("continuing with the first base after it");
        let is_certain = self.report_failure(row, format!("gap in the primary's archive: {reason}; {next_step}")).await;
        if !is_certain || !self.seeds.is_due() {
            return;
        }
        match self.source.seed(until).await {
            Ok(true) => self.record_success(),
            Ok(false) => self.seed_error = None,
            Err(error) => {
                self.seed_error = Some(format!("import of a base failed: {error}"));
                self.seeds.postpone();
            }
        }
    }

    /// Returns whether the failure has lasted.
    async fn report_failure(&mut self, row: &Replication, problem: String) -> bool {
        let has_lasted = rt::elapsed_since(*self.failing_since.get_or_insert_with(rt::now)) >= PROBLEM_DELAY;
        if has_lasted {
            self.report(row, FollowProgress { problem, ..FollowProgress::default() }).await;
        }
        has_lasted
    }

    async fn report(&mut self, row: &Replication, mut progress: FollowProgress) {
        let known = row.progress().cloned().unwrap_or_default();
        progress.source_revision = progress.source_revision.max(known.source_revision);
        if progress.complete_unix_ms < known.complete_unix_ms && !crate::archive::is_future(known.complete_unix_ms) {
            progress.complete_unix_ms = known.complete_unix_ms;
        }
        let interval = match (known.problem.is_empty(), progress.problem.is_empty()) {
            (true, true) => REPORT_INTERVAL,
            (false, false) => PROBLEM_REPORT_INTERVAL,
            _ => Duration::ZERO,
        };
        if progress == known || self.reported_at.is_some_and(|at| rt::elapsed_since(at) < interval) {
            return;
        }
        if !progress.problem.is_empty() {
            let (problem, doc) = (&progress.problem, "docs/runbooks/secondary.md#lag");
            tracing::error!(event = "replication", problem, doc, "secondary stalled");
        }
        self.reported_at = Some(rt::now());
        let deadline = Deadline::after(PROPOSAL_TIMEOUT);
        let _repeated_later = self.replicator.propose(row.epoch_number(), Change::Report(progress), deadline).await;
    }
}

impl Replicator {
    pub(super) fn leads_secondary(&self) -> bool {
        let row = self.member().replication();
        self.member().replica().is_leader() && !row.is_primary() && row.superseded_by().is_none()
    }

    /// Applies the next change of the source, if it has one within `timeout`.
    pub(super) async fn advance(
        &self,
        source: &mut impl Source,
        row: &Replication,
        until_unix_ms: u64,
        timeout: Duration,
    ) -> Result<Next, ReplicationError> {
        let change = match within(timeout, source.next(row, until_unix_ms)).await? {
            Next::Change(Change::Follow(follow)) => {
                let member = Arc::clone(self.member());
                // It reads the disk. If that hangs, only the report of a failure makes an idle leader notice.
                let checking = async { rt::spawn_blocking(move || fit_to_apply(&member, follow)).await? };
                Change::Follow(within(timeout, checking).await?)
            }
            Next::Change(change) => change,
            other => return Ok(other),
        };
        self.propose(row.epoch_number(), change.clone(), Deadline::after(PROPOSAL_TIMEOUT)).await?;
        match &change {
            Change::Enter(next) => {
                let primary = next.primary.clone().unwrap_or_default();
                tracing::info!(event = "replication", %primary, epoch = next.number, "following new primary");
            }
            Change::Follow(follow) => self.compare_revision(row.epoch_number(), follow).await?,
            Change::Supersede(by) => super::records::log_superseded(by),
            _ => {}
        }
        Ok(Next::Change(change))
    }
}

/// Keeps the first entries that every member can decode, and that together delete no more keys than one request may:
/// apply holds all changes of a command in memory.
fn fit_to_apply(member: &Member, mut follow: Follow) -> Result<Follow, ArchiveError> {
    let (weight_max, mut weight) = (member.limits().delete_keys_max, 0_u64);
    let is_small = member.key_counts().total_weight().is_some_and(|total| total <= weight_max);
    for (position, entry) in follow.entries.iter().enumerate() {
        let Some(Payload::Batch(encoded)) = &entry.payload else { continue };
        let batch = decode_batch(encoded.clone());
        for command in batch.iter().flat_map(|batch| &batch.commands).filter(|_| !is_small) {
            weight = weight.saturating_add(deleted_weight(member, command, weight_max)?);
        }
        match batch {
            Err(error) if position == 0 => {
                let index = follow.after_index.saturating_add(1);
                return Err(ArchiveError::Local(format!("entry {index} of the primary is unreadable: {error}")));
            }
            Ok(_) if weight <= weight_max => {}
            _ => {
                follow.entries.truncate(position.max(1));
                follow.revision = 0;
                break;
            }
        }
    }
    Ok(follow)
}

/// Of the keys that the command may delete. Counts no further than `weight_max`.
fn deleted_weight(member: &Member, command: &Command, weight_max: u64) -> Result<u64, EngineError> {
    let of_lease = |id: &i64| member.key_counts().lease_weight(LeaseId(*id)).unwrap_or(weight_max);
    let mut ranges = Vec::new();
    let mut add = |delete: &DeleteRangeRequest| {
        let keys = KeyRange::from_wire(delete.key.clone(), delete.range_end.clone());
        ranges.extend((!delete.range_end.is_empty()).then_some(keys));
    };
    match &command.request {
        Some(Request::LeaseRevoke(revoke)) => return Ok(of_lease(&revoke.id)),
        Some(Request::LeaseExpire(expire)) => return Ok(expire.lease_ids.iter().map(of_lease).sum()),
        Some(Request::DeleteRange(delete)) => add(delete),
        Some(Request::Txn(txn)) => command::for_each_operation(txn, &mut |operation| {
            if let Operation::RequestDeleteRange(delete) = operation {
                add(delete);
            }
        }),
        _ => {}
    }
    let mut weight = 0;
    for keys in ranges {
        mvcc::scan_keys(&*member.store().engine().view(), &keys, AsOf::Newest, &mut |key, _| {
            weight += deletion_weight(key) as u64;
            Ok::<_, EngineError>(if weight > weight_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
    }
    Ok(weight)
}
