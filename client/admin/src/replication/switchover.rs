//! A planned switch of the primary.
//!
//! ```text
//!   wait until `to` is ready -> demote `from` -> promote `to` -> wait until `from` follows
//!                                                    | fails
//!                                                    v
//!                                              `to` declines -> promote `from`
//! ```
//!
//! All state is in the clusters, so a second run goes on where an interrupted one has stopped. A promotion and a
//! decline exclude each other in the log of `to`: at most one cluster accepts writes, also with concurrent runs.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::join;
use holdfast_proto::v1::ReplicationStatus;
use holdfast_proto::v1::replication_status::Role;

use super::Replication as _;
use super::plan::{Step, name, next_step, revision};
use holdfast_client::internal::rt;
use holdfast_client::{Client, Error, ExecutionStatus};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The successor must have the revision that the primary had this long ago. Writes stop for about its lag.
const LAG_MAX: Duration = Duration::from_secs(2);
/// The switch is complete without this wait, which only confirms that the direction has reversed.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes a secondary the primary, without the loss of a write. Safe to interrupt, and to run again.
#[derive(Clone, Copy, Debug)]
pub struct Switchover<'a> {
    /// A client of only the present primary.
    pub from: &'a Client,
    /// A client of only its successor.
    pub to: &'a Client,
    /// For the successor to become ready, and for each call other than its promotion.
    pub timeout: Duration,
    /// How long writes may wait for the promotion, before the switch goes back.
    pub promotion_timeout: Duration,
}

/// A completed [`Switchover`].
#[derive(Clone, Debug)]
pub struct Switched {
    /// The status of the new primary.
    pub primary: ReplicationStatus,
    /// The last known status of the old primary.
    pub old_primary: ReplicationStatus,
    /// At most this long, no cluster accepted writes. `None` if an earlier run has demoted the primary.
    pub write_outage: Option<Duration>,
}

impl Switched {
    /// Whether the old primary follows the new one.
    #[must_use]
    pub fn is_reversed(&self) -> bool {
        self.old_primary.role() == Role::Secondary && self.primary.is_from(self.old_primary.primary.as_ref())
    }
}

/// Why the successor has not become the primary, by the state that the run has left behind.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SwitchoverError {
    /// This run has changed no role.
    #[error("no role changed: {0}")]
    Unchanged(String),
    /// The old primary accepts writes again.
    #[error("switch undone: {0}")]
    WentBack(String),
    /// Possibly no cluster accepts writes. Run it again when both clusters answer.
    #[error("switch incomplete: {0}")]
    Incomplete(String),
}

/// The statuses of both clusters, and what follows from them.
struct Survey {
    from: ReplicationStatus,
    to: ReplicationStatus,
    step: Step,
}

impl<'a> Switchover<'a> {
    /// With timeouts that outlast an election in each cluster.
    #[must_use]
    pub fn new(from: &'a Client, to: &'a Client) -> Self {
        Self { from, to, timeout: Duration::from_secs(30), promotion_timeout: Duration::from_secs(15) }
    }

    /// Runs the steps that are left. `on_progress` gets a line for people at each.
    pub async fn run(&self, mut on_progress: impl FnMut(&str)) -> Result<Switched, SwitchoverError> {
        let Survey { mut from, mut to, step } = self.wait_until_ready(&mut on_progress).await?;
        let begun = (step == Step::Demote).then(rt::Instant::now);
        if step == Step::Demote {
            from = self.send_demotion(&from, &to, &mut on_progress).await?;
        }
        if step != Step::Done {
            let promoted = match step {
                Step::GoBack => Err(format!("cluster {} has declined in an earlier run", name(&to))),
                _ => self.send_promotion(&from, &to, &mut on_progress).await,
            };
            to = match promoted {
                Ok(primary) => primary,
                Err(reason) => self.undo_unless_promoted(&from, &to, &reason, &mut on_progress).await?,
            };
        }
        let mut switched = Switched { primary: to, old_primary: from, write_outage: begun.map(|at| at.elapsed()) };
        self.wait_until_reversed(&mut switched).await;
        Ok(switched)
    }

    /// Only the first step: stops the writes when the successor is ready. Returns the status of the old primary, also
    /// if it was demoted before. `promote` on the successor is the second step.
    pub async fn demote(&self, mut on_progress: impl FnMut(&str)) -> Result<ReplicationStatus, SwitchoverError> {
        let Survey { from, to, step } = self.wait_until_ready(&mut on_progress).await?;
        match step {
            Step::Demote => self.send_demotion(&from, &to, &mut on_progress).await,
            Step::GoBack => Err(SwitchoverError::Incomplete(format!("cluster {} has declined; go back", name(&to)))),
            _ => Ok(from),
        }
    }

    /// Makes the demoted cluster the primary again, and returns its status, also if it is the primary already.
    pub async fn go_back(&self) -> Result<ReplicationStatus, SwitchoverError> {
        let (from, to) = self.statuses().await?;
        let promoted = || format!("cluster {} has been promoted; a switchover returns from it", name(&to));
        match next_step(&from, &to, 0) {
            Step::Impossible(reason) => Err(SwitchoverError::Unchanged(reason)),
            Step::Done => Err(SwitchoverError::Unchanged(promoted())),
            Step::Wait(_) | Step::Demote => Ok(from),
            Step::Promote | Step::GoBack => {
                self.send_decline(&from, &to).await.map_err(SwitchoverError::Incomplete)?;
                self.send_promotion_back(&from, &to).await.map_err(SwitchoverError::Incomplete)
            }
        }
    }

    async fn statuses(&self) -> Result<(ReplicationStatus, ReplicationStatus), SwitchoverError> {
        let query = async |client: &Client| {
            client.with_timeout(self.timeout).replication_status().await.map_err(|error| {
                SwitchoverError::Unchanged(format!("no status of {}: {}", client.endpoints().join(","), cause(&error)))
            })
        };
        let (from, to) = join(query(self.from), query(self.to)).await;
        Ok((from?, to?))
    }

    /// The step of the result is neither `Wait` nor `Impossible`.
    async fn wait_until_ready(&self, on_progress: &mut impl FnMut(&str)) -> Result<Survey, SwitchoverError> {
        let (deadline, mut revisions, mut reported) =
            (rt::Instant::now() + self.timeout, VecDeque::new(), String::new());
        loop {
            let (from, to) = self.statuses().await?;
            revisions.retain(|(seen_at, _): &(rt::Instant, i64)| seen_at.elapsed() <= LAG_MAX);
            revisions.push_back((rt::Instant::now(), revision(&from)));
            match next_step(&from, &to, revisions[0].1) {
                Step::Wait(reason) if rt::Instant::now() < deadline => {
                    if reason != reported {
                        on_progress(&format!("Waiting: {reason}"));
                        reported = reason;
                    }
                }
                Step::Wait(reason) | Step::Impossible(reason) => return Err(SwitchoverError::Unchanged(reason)),
                step => return Ok(Survey { from, to, step }),
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    async fn send_demotion(
        &self,
        from: &ReplicationStatus,
        to: &ReplicationStatus,
        on_progress: &mut impl FnMut(&str),
    ) -> Result<ReplicationStatus, SwitchoverError> {
        on_progress(&format!("Demoting cluster {}: writes stop", name(from)));
        let (client, successor) = (self.from.with_timeout(self.timeout), to.cluster.clone().unwrap_or_default());
        let mut demoted = client.demote(from.epoch, successor).await;
        // Of two attempts that overlap, the second is rejected although the first has succeeded.
        if demoted.is_err()
            && let Ok(now) = self.from.replication_status().await
            && now.epoch == from.epoch
            && to.is_from(now.successor.as_ref())
        {
            demoted = Ok(now);
        }
        match demoted {
            // The next steps must name this epoch, also if a concurrent run has ended it.
            Ok(demoted) => Ok(ReplicationStatus { epoch: from.epoch, ..demoted }),
            Err(error) if error.execution_status() == ExecutionStatus::NotExecuted => {
                Err(SwitchoverError::Unchanged(format!("cluster {} not demoted: {}", name(from), cause(&error))))
            }
            Err(error) => {
                Err(SwitchoverError::Incomplete(format!("cluster {} may be demoted: {}", name(from), cause(&error))))
            }
        }
    }

    async fn send_promotion(
        &self,
        from: &ReplicationStatus,
        to: &ReplicationStatus,
        on_progress: &mut impl FnMut(&str),
    ) -> Result<ReplicationStatus, String> {
        on_progress(&format!("Promoting cluster {}", name(to)));
        let promoted = self.to.with_timeout(self.promotion_timeout).promote(from.epoch).await;
        promoted.map_err(|error| format!("promotion of cluster {} failed: {}", name(to), cause(&error)))
    }

    /// Goes back. Succeeds, with the status of the successor, if that has been promoted after all.
    async fn undo_unless_promoted(
        &self,
        from: &ReplicationStatus,
        to: &ReplicationStatus,
        reason: &str,
        on_progress: &mut impl FnMut(&str),
    ) -> Result<ReplicationStatus, SwitchoverError> {
        on_progress(&format!("Going back: {reason}"));
        if let Err(failure) = self.send_decline(from, to).await {
            let now = self.to.replication_status().await.ok();
            return now.filter(|now| now.role() == Role::Primary).ok_or(SwitchoverError::Incomplete(failure));
        }
        self.send_promotion_back(from, to).await.map_err(SwitchoverError::Incomplete)?;
        Err(SwitchoverError::WentBack(reason.to_owned()))
    }

    async fn send_decline(&self, from: &ReplicationStatus, to: &ReplicationStatus) -> Result<(), String> {
        let declined = self.to.with_timeout(self.timeout).decline_promotion(from.epoch).await;
        declined.map(drop).map_err(|error| {
            format!("cluster {} has not confirmed that it stays a secondary: {}", name(to), cause(&error))
        })
    }

    async fn send_promotion_back(
        &self,
        from: &ReplicationStatus,
        to: &ReplicationStatus,
    ) -> Result<ReplicationStatus, String> {
        let (client, successor) = (self.from.with_timeout(self.timeout), to.cluster.clone().unwrap_or_default());
        let promoted = client.promote_back(from.epoch, &successor).await;
        promoted.map_err(|error| format!("going back to cluster {} failed: {}", name(from), cause(&error)))
    }

    async fn wait_until_reversed(&self, switched: &mut Switched) {
        let poll = async {
            while !switched.is_reversed() && switched.old_primary.role() != Role::Superseded {
                rt::sleep(POLL_INTERVAL).await;
                if let Ok(status) = self.from.replication_status().await {
                    switched.old_primary = status;
                }
            }
        };
        let _reversed_or_late = rt::timeout(FOLLOW_TIMEOUT.min(self.timeout), poll).await;
    }
}

/// The last failure, without the error's advice, which is about a single call.
fn cause(error: &Error) -> String {
    let message = error.message();
    message.rsplit("; then: ").next().unwrap_or_default().trim_start_matches("holdfast: ").to_owned()
}
