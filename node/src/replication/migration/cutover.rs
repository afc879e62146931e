//! One attempt to cut over, and the time after it.
//!
//! All that takes longer with more data is done before the fence. Writes wait only for these steps: raise the fence,
//! read the source's last revision, apply the events up to it, list the leases, check the users, and promote.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::channel::oneshot;
use futures::{FutureExt as _, StreamExt as _, stream};
use holdfast_base::rt;
use holdfast_base::types::LeaseId;
use holdfast_proto::etcdserverpb::LeaseTimeToLiveRequest;
use holdfast_proto::log::migration_change::{Change, Step};
use parking_lot::Mutex;

use super::leader::{Leader, Task};
use super::mirror::CONCURRENT_CALLS;
use super::{CALL_TIMEOUT, DOC, MigrationError, fence};
use crate::member::Deadline;

/// From the fence to the promotion.
const FENCED_TIME_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this time with closed ports, the source is taken to be stopped for good.
const STOPPED_TIME_MIN: Duration = Duration::from_secs(60);

impl Leader<'_> {
    /// An attempt of an earlier leader is undone: it may be hours old, and its operator may have given up.
    pub async fn cut_over(&self, is_inherited: bool) {
        let attempt = if is_inherited { Err(undone("the leader has changed")) } else { self.attempt().await };
        let reason = match attempt {
            Ok(()) => return std::future::pending().await,
            // The next phase finds a difference or a gap again.
            Err(error) => error.to_string(),
        };
        // The promotion may still be applied first.
        tracing::warn!(event = "migration", reason, doc = DOC, "undoing the cut-over");
        self.repeat(Task::Cutover, POLL_INTERVAL, || self.propose(Change::Undo(reason.clone()))).await;
    }

    async fn attempt(&self) -> Result<(), MigrationError> {
        let (send_last, last) = oneshot::channel();
        let (send_deadline, deadline) = oneshot::channel();
        let fencing = async {
            self.prepare().await?;
            let deadline = Deadline::after(FENCED_TIME_MAX);
            let _has_failed = send_deadline.send(deadline);
            fence::raise(&self.source, &self.row, deadline).await?;
            let _has_failed = send_last.send(self.source.revision(deadline).await?);
            match self.has_present_users(deadline).await? {
                true => Ok(()),
                false => Err(undone("the source's users have changed")),
            }
        };
        let promoting = async {
            let (revision, ()) = futures::try_join!(self.follow_until(last.map(|it| it.unwrap_or(i64::MAX))), fencing)?;
            self.propose_leases(self.compare_leases(true).await?).await?;
            self.propose(Change::Promote(revision)).await
        };
        let timeout = deadline.then(|deadline| rt::sleep(deadline.map_or(CALL_TIMEOUT, Deadline::remaining)));
        tokio::select! {
            biased;
            promoted = promoting => promoted,
            () = timeout => Err(undone("it has taken too long")),
        }
    }

    async fn prepare(&self) -> Result<(), MigrationError> {
        // Otherwise writes would wait during all of this.
        fence::lift_undone(&self.source, &self.row, Deadline::after(CALL_TIMEOUT)).await?;
        fence::check_obstacles(&self.source, &self.row, Deadline::after(CALL_TIMEOUT)).await?;
        self.mirror_users().await?;
        // Not from an old cache, because a client may have used the ID of a lease again.
        self.mirror_leases().await?;
        self.mirror_compaction().await?;
        let deadline = Deadline::after(CALL_TIMEOUT);
        let caught_up = self.migrator.wait_for_revision(self.source.revision(deadline).await?, deadline).await;
        caught_up.map_err(|_| undone("this cluster lags behind the source"))
    }

    /// After the cut-over, until the source is stopped.
    pub async fn watch_old_source(&self) {
        let (closed_since, ending) = (Mutex::new(None), Mutex::default());
        let tasks = [
            self.repeat(Task::Written, POLL_INTERVAL, || self.check_old_source(&closed_since)),
            self.repeat(Task::Leases, POLL_INTERVAL, || self.release_leases(&ending).map(Ok)),
        ];
        futures::future::join_all(tasks).await;
    }

    async fn check_old_source(&self, closed_since: &Mutex<Option<rt::Instant>>) -> Result<(), MigrationError> {
        let (found, last) = (self.source.revision(Deadline::after(POLL_INTERVAL)).await, self.row.cutover_revision);
        let is_closed = matches!(&found, Err(MigrationError::Unreachable(it)) if it.are_ports_closed);
        let since = is_closed.then(|| closed_since.lock().unwrap_or_else(rt::now));
        *closed_since.lock() = since;
        if since.is_some_and(|since| rt::elapsed_since(since) >= STOPPED_TIME_MIN) {
            tracing::info!(event = "migration", "source stopped, finishing the migration");
            return self.propose(Change::Finish(Step {})).await;
        }
        match found {
            Ok(revision) if revision > last && self.row.prefix().is_empty() => Err(MigrationError::Rejected(format!(
                "the source has lost its fence, and accepted writes: revisions {} to {revision}",
                last + 1
            ))),
            _ => Ok(()),
        }
    }

    /// Lets the held leases expire that have expired at the source too. A Holdfast reports 0 s for those, and also in
    /// the last second of a live one, so two calls must agree. `ending` are the leases of the last call.
    async fn release_leases(&self, ending: &Mutex<BTreeSet<LeaseId>>) {
        let (leases, deadline) = (&self.migrator.deps.leases, Deadline::after(CALL_TIMEOUT));
        let overdue = leases.held_leases();
        let count = overdue.len();
        let has_ended = |id: LeaseId| {
            let answer = self.source.read(LeaseTimeToLiveRequest { id: id.0, keys: false }, deadline);
            answer
                .map(move |answer| answer.is_ok_and(|it| it.ttl < 0 || it.ttl == 0 && it.granted_ttl > 1).then_some(id))
                .boxed()
        };
        let answers: Vec<_> =
            stream::iter(overdue).map(has_ended).buffer_unordered(CONCURRENT_CALLS).collect().boxed().await;
        let ended: BTreeSet<_> = answers.into_iter().flatten().collect();
        self.progress.lock().held_leases = (count - ended.len()) as u64;
        let mut ending = ending.lock();
        leases.release(ended.intersection(&ending));
        *ending = ended;
    }
}

fn undone(reason: &str) -> MigrationError {
    MigrationError::Undone(reason.to_owned())
}
