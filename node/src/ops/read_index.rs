//! Linearizable reads, with one ReadIndex request for all that wait.
//!
//! The leader confirms its leadership with a round of heartbeats and returns its commit index; the reader waits until
//! its own state has applied it. Reads that arrive during a round share the next one. With three voters, a
//! follower's request is confirmation enough (`Replica::read_index_for`).

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::{LogId, MemberId};
use holdfast_proto::peer;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tonic::Code;

use super::propose::with_timeout;
use super::{Deadline, Ops, OpsError};
use crate::raft::{GateMode, REMOVED};

const QUEUED_READS_MAX: usize = 65_536;
/// Timeout of a ReadIndex request.
const ROUND_TIMEOUT_MS: u64 = 500;

struct PendingRead {
    deadline: Deadline,
    answer: oneshot::Sender<Result<(), OpsError>>,
}

pub struct ReadIndexQueue {
    sender: mpsc::Sender<PendingRead>,
    /// The start of the last round that succeeded.
    confirmed_at: Mutex<Option<rt::Instant>>,
}

/// The receiving side of [`ReadIndexQueue`].
pub struct ReadIndexReceiver {
    receiver: mpsc::Receiver<PendingRead>,
}

impl ReadIndexQueue {
    pub fn new() -> (Self, ReadIndexReceiver) {
        let (sender, receiver) = mpsc::channel(QUEUED_READS_MAX);
        (Self { sender, confirmed_at: Mutex::default() }, ReadIndexReceiver { receiver })
    }

    pub fn confirmed_at(&self) -> Option<rt::Instant> {
        *self.confirmed_at.lock()
    }

    pub async fn wait(&self, deadline: Deadline) -> Result<(), OpsError> {
        let (pass, passed) = oneshot::channel();
        self.sender.try_send(PendingRead { deadline, answer: pass }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => OpsError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => OpsError::Stopped("read queue closed".to_owned()),
        })?;
        match rt::timeout(deadline.remaining(), passed).await {
            Ok(Ok(answer)) => answer,
            // Only at shutdown: `run` answers every reader.
            Ok(Err(_dropped)) => Err(OpsError::Stopped("read queue closed".to_owned())),
            Err(_elapsed) => Err(OpsError::DeadlineExceeded),
        }
    }
}

/// Runs the rounds, as long as the node.
pub async fn run(ops: Ops, mut readers: ReadIndexReceiver) {
    while let Some(first) = readers.receiver.recv().await {
        let mut waiting = vec![first];
        // Lets connections read the requests that have arrived, because a round costs as much as many reads.
        rt::yield_while_growing(|| readers.receiver.len()).await;
        while let Ok(next) = readers.receiver.try_recv() {
            waiting.push(next);
        }
        let until = waiting.iter().map(|reader| reader.deadline).fold(waiting[0].deadline, Deadline::max);
        let mut result = run_round(&ops, until).await;
        // Retry while any reader has time left: the leader may be changing.
        while let Err(error) = &result {
            ops.inner.metrics.read_indexes_failed.inc();
            waiting = answer_expired(waiting, error);
            if waiting.is_empty()
                || ops.is_cut_off_from_leader()
                || matches!(error, OpsError::Removed | OpsError::Stopped(_) | OpsError::LogCorrupt | OpsError::Paused)
            {
                break;
            }
            sometimes!(ReadRoundRepeated);
            ops.inner.state_metrics.slow_read_indexes.inc();
            result = match wait_for_change(&ops).await {
                Ok(()) => run_round(&ops, until).await,
                Err(stopped) => Err(stopped),
            };
        }
        while mutant_active!(LateReadersShareRound) {
            let Ok(late) = readers.receiver.try_recv() else { break };
            waiting.push(late);
        }
        answer_all(waiting, result.as_ref().copied());
    }
}

/// Answers the readers whose deadline has passed, and returns the others that still wait.
fn answer_expired(waiting: Vec<PendingRead>, error: &OpsError) -> Vec<PendingRead> {
    let waiting = waiting.into_iter().filter(|reader| !reader.answer.is_closed());
    let (expired, live) = waiting.partition(|reader| reader.deadline.is_expired());
    answer_all(expired, Err(error));
    live
}

fn answer_all(readers: Vec<PendingRead>, result: Result<(), &OpsError>) {
    for reader in readers {
        let _gone = reader.answer.send(result.map_err(error_of_round));
    }
}

/// The error of a round, for one of its readers.
fn error_of_round(error: &OpsError) -> OpsError {
    match error {
        OpsError::LogCorrupt => OpsError::LogCorrupt,
        OpsError::Paused => OpsError::Paused,
        OpsError::Removed => OpsError::Removed,
        OpsError::DeadlineExceeded => OpsError::DeadlineExceeded,
        OpsError::Stopped(reason) => OpsError::Stopped(reason.clone()),
        _ => OpsError::NoLeader,
    }
}

/// Waits briefly for a status change. Fails if Raft has stopped.
async fn wait_for_change(ops: &Ops) -> Result<(), OpsError> {
    let mut status_watcher = ops.replica().watch_status();
    match rt::timeout(std::time::Duration::from_millis(30), ops.replica().changed(&mut status_watcher)).await {
        Ok(changed) => Ok(changed?),
        Err(_elapsed) => Ok(()),
    }
}

/// Gets the read index and waits until it is applied.
async fn run_round(ops: &Ops, until: Deadline) -> Result<(), OpsError> {
    if ops.is_removed() {
        return Err(OpsError::Removed);
    }
    if !ops.inner.corrupt_entries.is_empty() {
        return Err(OpsError::LogCorrupt);
    }
    let (started_at, deadline) = (rt::now(), Deadline::after_ms(ROUND_TIMEOUT_MS));
    let position = if ops.replica().is_leader() {
        index_as_leader(ops, deadline).await?
    } else if mutant_active!(FollowerReadsUnasked) {
        ops.replica().applied()
    } else {
        sometimes!(ReadOnFollower);
        index_from_leader(ops, deadline).await?
    };
    if ops.replica().entry_gate().mode() == GateMode::Paused && ops.replica().applied().index < position.index {
        return Err(OpsError::Paused);
    }
    // Do not request a new index on timeout: it would only be higher.
    let applied = rt::timeout(until.remaining(), ops.replica().wait_applied(position.index)).await;
    applied.map_err(|_elapsed| OpsError::DeadlineExceeded)??;
    *ops.inner.read_index_queue.confirmed_at.lock() = Some(started_at);
    Ok(())
}

/// Fails unless a confirmed leader accepts this member. The local state does not show a removal during downtime.
pub async fn confirm_membership(ops: &Ops, deadline: Deadline) -> Result<(), OpsError> {
    let read_index = if ops.replica().is_leader() {
        index_as_leader(ops, deadline).await
    } else {
        index_from_leader(ops, deadline).await
    };
    read_index.map(drop)
}

pub async fn index_as_leader(ops: &Ops, deadline: Deadline) -> Result<LogId, OpsError> {
    match rt::timeout(deadline.remaining(), ops.replica().read_index()).await {
        Ok(result) => Ok(result?),
        Err(_elapsed) => Err(OpsError::NoLeader),
    }
}

impl Ops {
    /// Answers a follower's request, which it has sent in `term`. Fails if this member is not the leader.
    pub async fn read_index_for(&self, follower: MemberId, term: u64, deadline: Deadline) -> Result<LogId, OpsError> {
        let confirmed = rt::timeout(deadline.remaining(), self.replica().read_index_for(follower, term)).await;
        Ok(confirmed.map_err(|_elapsed| OpsError::NoLeader)??)
    }
}

async fn index_from_leader(ops: &Ops, deadline: Deadline) -> Result<LogId, OpsError> {
    let leader = ops.replica().leader().ok_or(OpsError::NoLeader)?;
    let request = peer::ReadIndexRequest {
        envelope: Some(ops.peers().envelope(leader.0)),
        raft_term: ops.replica().confirming_term(leader),
    };
    let mut client = ops.client_of(leader)?;
    let call = rt::timeout(deadline.remaining(), client.read_index(with_timeout(request, deadline)));
    let answer = match ops.unless_replaced(leader, Box::pin(call)).await {
        Some(Ok(Ok(response))) => response.into_inner(),
        Some(Ok(Err(status))) if status.code() == Code::FailedPrecondition && status.message() == REMOVED => {
            return Err(OpsError::Removed);
        }
        Some(Ok(Err(status))) => {
            ops.note_failure(leader, &status);
            return Err(OpsError::NoLeader);
        }
        Some(Err(_elapsed)) => return Err(OpsError::NoLeader),
        None => return Err(OpsError::NotLeader { leader: None }),
    };
    let position = answer.read_log.ok_or(OpsError::NoLeader)?;
    Ok(LogId { term: position.term, index: position.index })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn expired_reader_gets_the_reason_and_others_wait() {
        let (queue, mut readers) = ReadIndexQueue::new();
        let read = |deadline| {
            let (answer, answered) = oneshot::channel();
            queue.sender.try_send(PendingRead { deadline, answer }).expect("there is space");
            answered
        };
        let (expired, mut live) = (read(Deadline::after_ms(0)), read(Deadline::after_ms(60_000)));
        let waiting = std::iter::from_fn(|| readers.receiver.try_recv().ok()).collect();
        let left = answer_expired(waiting, &OpsError::NotLeader { leader: None });
        assert!(matches!(expired.await, Ok(Err(OpsError::NoLeader))), "not dropped, which would mean a shutdown");
        assert!(left.len() == 1 && live.try_recv().is_err());
    }
}
