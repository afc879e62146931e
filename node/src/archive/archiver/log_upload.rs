//! Uploads applied entries as segments.
//!
//! Without a position, as after a restart of all members, the uploader finds it in the store and compares it with its
//! own log. If no member has the next entries any more, it begins a new chain after a gap, and a base follows.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::{LogId, Revision};
use holdfast_proto::archive::{Damage, Link, Position, Summary};
use holdfast_store::{mvcc, state};

use super::Archiver;
use super::knowledge::{FIRST_DELAY, Failure};
use crate::archive::store::signals::QUIET_TIME;
use crate::archive::{Archive, ArchiveError, SEGMENT_BYTES, Segment, SegmentEntry, is_future, start_of_chain};
use crate::member::{Deadline, Member};

/// From the start of one upload to that of the next, unless entries are left over.
const SEGMENT_INTERVAL: Duration = Duration::from_millis(500);
/// The same on a secondary.
const SECONDARY_SEGMENT_INTERVAL: Duration = Duration::from_secs(3);
/// A new leader uploads after this time at the latest.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Without progress for this long, any member uploads: the one that should may hang.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long all members must lack the next entries. One that restarts may have them.
const GAP_DELAY: Duration = Duration::from_secs(10);
/// How long an error lets other members upload.
const ERROR_LIFETIME: Duration = Duration::from_secs(120);
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(60);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Damaged segments at the end of the archive that are passed over.
const TAIL_SEGMENTS_MAX: usize = 16;

/// Runs as long as the node.
pub(super) async fn run(archiver: Archiver) {
    let (mut pause, mut failures, mut continuable_at) = (POLL_INTERVAL, 0_u32, rt::now());
    let (begun, error_lines) = (rt::now(), rt::LogLimit::new(ERROR_LOG_INTERVAL));
    // The start of the last upload, if it has left no entries.
    let mut completed_at = None;
    loop {
        rt::sleep(pause).await;
        pause = POLL_INTERVAL;
        let Some(is_stalled) = archiver.check_backlog().filter(|_| archiver.switched_off().is_none()) else {
            continuable_at = rt::now();
            continue;
        };
        let (roles, started) = (archiver.roles(), rt::now());
        if !roles.begins_gap() {
            continuable_at = started;
        }
        let is_informed = rt::elapsed_since(begun) > FIRST_DELAY || roles.leader == Some(roles.own_id);
        let Some(archive) =
            archiver.archive().ok().filter(|_| is_informed && (roles.own.has_diverged || !roles.is_vetoed()))
        else {
            continue;
        };
        // Not a longer pause, because a promotion must be uploaded at once.
        if archiver.is_secondary() && completed_at.is_some_and(|at| rt::elapsed_since(at) < SECONDARY_SEGMENT_INTERVAL)
        {
            continue;
        }
        let step = if rt::elapsed_since(continuable_at) > GAP_DELAY {
            archiver.find_position(&archive).await
        } else if !roles.own.lacks_entries && (roles.uploads_log() || is_stalled) {
            archiver.upload_step(&archive).await
        } else {
            continue;
        };
        if matches!(step, Err(ArchiveError::Diverged { .. })) {
            let mut knowledge = archiver.inner.knowledge.lock();
            (knowledge.has_diverged, knowledge.summary) = (true, Summary::default());
        }
        archiver.inner.knowledge.lock().log_error =
            step.as_ref().err().map(|error| Failure::new(error, ERROR_LIFETIME));
        completed_at = matches!(step, Ok(false)).then_some(started);
        match step {
            Ok(has_more) => {
                if std::mem::take(&mut failures) > 0 {
                    tracing::info!(event = "archive", "archive upload resumed");
                    archiver.inner.knowledge.lock().has_resumed = true;
                }
                pause =
                    if has_more { Duration::ZERO } else { SEGMENT_INTERVAL.saturating_sub(rt::elapsed_since(started)) };
            }
            Err(error) => {
                sometimes!(ArchiveUploadFailed);
                archiver.metrics().upload_failures.inc();
                if error_lines.admit(rt::now()).is_some() {
                    tracing::error!(
                        event = "archive",
                        %error,
                        doc = "docs/runbooks/archive.md#lag",
                        "archive upload failed, retrying"
                    );
                }
                failures = failures.saturating_add(1);
                pause = POLL_INTERVAL.saturating_mul(failures).min(RETRY_INTERVAL_MAX);
            }
        }
    }
}

/// The position of a member's state.
#[derive(Clone, Copy)]
struct Applied {
    log_id: LogId,
    revision: Revision,
}

impl Applied {
    /// `None` unless the log has the last applied entry. After a repair the state may be ahead, and then entries before
    /// its position may be uncommitted.
    fn load(member: &Member) -> Result<Option<Self>, ArchiveError> {
        let engine = member.store().engine();
        let view = engine.view();
        let log_id = state::applied(&*view)?.filter(|it| member.replica().log().log_id_at(it.index) == Some(*it));
        let revision = mvcc::revision(&*view)?;
        Ok(log_id.map(|log_id| Self { log_id, revision }))
    }
}

impl Archiver {
    /// `None` if the archive has all that this member has applied. Otherwise, whether the uploads have stalled.
    fn check_backlog(&self) -> Option<bool> {
        let applied = self.member().replica().applied().index;
        let mut knowledge = self.inner.knowledge.lock();
        if knowledge.is_archived(applied) {
            (knowledge.progress_at, knowledge.caught_up_unix_ms) = (rt::now(), rt::wall_unix_ms());
            // Another member has done what failed here.
            knowledge.has_resumed |= knowledge.log_error.take().is_some();
            return None;
        }
        Some(rt::elapsed_since(knowledge.progress_at) > STALL_TIMEOUT)
    }

    /// Uploads what this member has applied, whatever its role.
    pub async fn flush(&self) -> Result<(), ArchiveError> {
        while self.check_backlog().is_some() && !self.own_state().lacks_entries && !self.roles().is_vetoed() {
            if !self.upload_step(&self.archive()?).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether entries are left over.
    async fn upload_step(&self, archive: &Archive) -> Result<bool, ArchiveError> {
        match self.summary().position {
            Some(Position { link: Some(link), revision, .. }) => self.upload_after(archive, link, revision).await,
            _ => self.find_position(archive).await,
        }
    }

    /// `revision` is one at or before `previous`.
    async fn upload_after(&self, archive: &Archive, previous: Link, revision: i64) -> Result<bool, ArchiveError> {
        let (member, after, now) = (self.member().clone(), previous.index, rt::wall_unix_ms());
        let reading = rt::spawn_blocking(move || {
            let Some(applied) = Applied::load(&member)?.filter(|applied| applied.log_id.index > after) else {
                return Ok::<_, ArchiveError>(None);
            };
            if member.replica().log().log_id_at(after).is_some_and(|own| own.term != previous.term) {
                return Err(ArchiveError::Diverged { detail: format!("entry {after} differs") });
            }
            let entries = member.replica().log().read(after + 1..applied.log_id.index + 1, SEGMENT_BYTES);
            Ok(Some(entries.map(|entries| {
                let is_all = entries.last().is_some_and(|last| last.log_id == applied.log_id);
                Segment::new(previous, entries, is_all.then_some(applied.revision))
            })))
        });
        let Some(read) = reading.await?? else { return Ok(false) };
        // Other members upload in this one's place, or a gap begins.
        self.inner.knowledge.lock().unreadable_after = read.is_err().then_some(after);
        let segment = read.map_err(|error| ArchiveError::Local(format!("raft log unreadable: {error}")))?;
        if segment.entries().is_empty() {
            return Ok(false);
        }
        let uploaded = archive.without_retries().put_segment(&segment).await;
        if !mutant_active!(FailedUploadCounted) {
            uploaded?;
        }
        // Well before a reader takes the log for quiet, because clocks differ.
        if self.has_signals() && !self.is_secondary() && self.is_last_segment_older_than(QUIET_TIME / 2) {
            // Without it, a reader finds the segment through the next record of the end.
            let _only_delays = rt::timeout(SIGNAL_TIMEOUT, Box::pin(archive.signal_resumed(after))).await;
        }
        self.metrics().segments.inc();
        let unix_ms = if segment.revision.is_some() { now } else { segment.leader_unix_ms().unwrap_or(0).min(now) };
        self.learn_position(&segment, revision, unix_ms);
        Ok(segment.revision.is_none())
    }

    /// Also if its time is unknown.
    pub(super) fn is_last_segment_older_than(&self, age: Duration) -> bool {
        let unix_ms = self.inner.knowledge.lock().summary.position.as_ref().map_or(0, |position| position.unix_ms);
        Duration::from_millis(rt::wall_unix_ms().saturating_sub(unix_ms)) >= age || is_future(unix_ms)
    }

    fn learn_position(&self, segment: &Segment, earlier_revision: i64, unix_ms: u64) {
        let revision = segment.revision.map_or(earlier_revision, |revision| revision.0);
        let position = Some(Position { link: Some(segment.last()), revision, unix_ms });
        self.learn(Summary { position, ..Summary::default() });
    }

    /// Continues after the last segment in the store, if that is further than the known position. Otherwise begins a
    /// new chain.
    async fn find_position(&self, archive: &Archive) -> Result<bool, ArchiveError> {
        let known = self.inner.knowledge.lock().link().map(|link| link.index);
        let mut segments = archive.without_retries().list_segments().await?;
        segments.retain(|entry| Some(entry.last) > known);
        segments.sort_by_key(|entry| std::cmp::Reverse(entry.last));
        segments.truncate(TAIL_SEGMENTS_MAX);
        for entry in &segments {
            match archive.get_segment(&entry.object.key).await {
                Ok(segment) => return self.continue_after(entry, segment).await.map(|()| true),
                Err(error) if error.is_damage() => {
                    tracing::warn!(%error, doc = "docs/runbooks/archive.md#gap", "archived segment damaged");
                }
                Err(error) => return Err(error),
            }
        }
        // Another member may have uploaded meanwhile.
        if self.inner.knowledge.lock().link().map(|link| link.index) != known {
            return Ok(true);
        }
        self.inner.knowledge.lock().has_diverged = false;
        self.begin_chain(archive, known).await
    }

    async fn continue_after(&self, entry: &SegmentEntry, segment: Segment) -> Result<(), ArchiveError> {
        let replica = self.member().replica();
        if replica.applied().index < entry.last {
            let barrier = self.reads().read_barrier(Deadline::after(BARRIER_TIMEOUT)).await;
            barrier.map_err(|error| ArchiveError::Local(format!("waiting for the cluster: {error}")))?;
        }
        let (member, log, last) = (self.member().clone(), Arc::clone(replica.log()), entry.last);
        let has_diverged = self.inner.knowledge.lock().has_diverged;
        let comparing = rt::spawn_blocking(move || {
            let not_yet = || ArchiveError::Local("waiting for the log to catch up with the state".to_owned());
            let applied = Applied::load(&member)?.ok_or_else(not_yet)?.log_id.index;
            if applied < last {
                return Err(ArchiveError::Diverged {
                    detail: format!("it ends at entry {last}, the cluster at {applied}"),
                });
            }
            // Entries that are purged or corrupt here cannot be compared.
            let own = |index: u64| log.read(index..index + 1, 0).ok()?.pop();
            match segment.entries().iter().find(|entry| own(entry.log_id.index).is_some_and(|own| own != **entry)) {
                Some(entry) => Err(ArchiveError::Diverged { detail: format!("entry {} differs", entry.log_id.index) }),
                None if has_diverged && own(last).is_none() => {
                    Err(ArchiveError::Diverged { detail: format!("entry {last} differed, and is purged now") })
                }
                None => Ok(segment),
            }
        });
        self.learn_position(&comparing.await??, 0, entry.object.modified_unix_ms);
        self.inner.knowledge.lock().has_diverged = false;
        sometimes!(ArchivePositionListed);
        tracing::info!(index = last, "archive continued");
        Ok(())
    }

    /// Begins at the last applied entry. Earlier ones are of no use without a base.
    async fn begin_chain(&self, archive: &Archive, known: Option<u64>) -> Result<bool, ArchiveError> {
        let replica = self.member().replica();
        let previous = replica.applied().index.checked_sub(1).and_then(|index| replica.log().log_id_at(index));
        let Some(previous) = previous else { return Ok(false) };
        let has_more = self.upload_after(archive, start_of_chain(previous), 0).await?;
        if self.inner.knowledge.lock().link().map(|link| link.index) <= known {
            return Ok(false);
        }
        let Some(known) = known else {
            tracing::info!(
                event = "archive",
                timeline = archive.timeline(),
                index = previous.index + 1,
                "archive started"
            );
            return Ok(has_more);
        };
        sometimes!(ArchiveGap);
        let (first, last) = (known + 1, previous.index);
        tracing::error!(
            event = "archive",
            first,
            last,
            doc = "docs/runbooks/archive.md#gap",
            "log entries not archived"
        );
        let detail = format!("entries {first} to {last} were purged before they were archived");
        let damage = Some(Damage { unix_ms: rt::wall_unix_ms(), base: String::new(), detail });
        self.learn(Summary { damage, ..Summary::default() });
        Ok(has_more)
    }
}
