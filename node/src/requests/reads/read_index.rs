//! Linearizable reads, with one ReadIndex request for all that wait.
//!
//! In a *round*, the leader has a quorum confirm it and returns the last entry that any member may have committed
//! (`raft/election/confirmation.rs`). The readers then wait until their own state has it, or an entry of a later term.
//! A read never uses a round that began before it arrived, so on a long link several rounds overlap
//! (`requests/pipeline.rs`).

use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::{Condition, LogId};
use holdfast_proto::peer;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::member::{Deadline, RequestError, with_timeout};
use crate::raft::{PeerError, RaftStatusWatcher, RaftStopped};
use crate::requests::Reads;
use crate::requests::pipeline::Pipeline;

const QUEUED_READS_MAX: usize = 65_536;
/// Timeout of a ReadIndex request.
const ROUND_TIMEOUT_MS: u64 = 500;
/// A round whose index is not applied after this time may be waiting for a follower's disk.
const SLOW_APPLY_TIME: Duration = Duration::from_millis(30);

struct PendingRead {
    deadline: Deadline,
    answer: oneshot::Sender<Result<(), RequestError>>,
}

pub struct ReadIndexQueue {
    sender: mpsc::Sender<PendingRead>,
    /// The latest start of a round that succeeded.
    confirmed_at: Mutex<Option<rt::Instant>>,
}

/// The receiving side of [`ReadIndexQueue`].
pub struct ReadIndexReceiver {
    receiver: mpsc::Receiver<PendingRead>,
    /// Not part of a round yet.
    gathered: Vec<PendingRead>,
}

impl ReadIndexQueue {
    pub fn new() -> (Self, ReadIndexReceiver) {
        let (sender, receiver) = mpsc::channel(QUEUED_READS_MAX);
        (Self { sender, confirmed_at: Mutex::default() }, ReadIndexReceiver { receiver, gathered: Vec::new() })
    }

    pub fn confirmed_at(&self) -> Option<rt::Instant> {
        *self.confirmed_at.lock()
    }

    pub async fn wait(&self, deadline: Deadline) -> Result<(), RequestError> {
        let (pass, passed) = oneshot::channel();
        self.sender.try_send(PendingRead { deadline, answer: pass }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => RequestError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => RequestError::Stopped("read queue closed".to_owned()),
        })?;
        match rt::timeout(deadline.remaining(), passed).await {
            Ok(Ok(answer)) => answer,
            // Only at shutdown: `run` answers every reader.
            Ok(Err(_dropped)) => Err(RequestError::Stopped("read queue closed".to_owned())),
            Err(_elapsed) => Err(RequestError::DeadlineExceeded),
        }
    }
}

impl ReadIndexReceiver {
    /// Waits for a reader and until `start_at`, then takes all that have arrived. Cancel-safe.
    async fn next_round(&mut self, start_at: Deadline) -> Option<Vec<PendingRead>> {
        if self.gathered.is_empty() {
            self.gathered.push(self.receiver.recv().await?);
        }
        if start_at.is_expired() {
            // Lets connections read the requests that have arrived, because a round costs as much as many reads.
            rt::yield_while_growing(|| self.receiver.len()).await;
        } else {
            rt::sleep(start_at.remaining()).await;
        }
        Some(self.take_all())
    }

    fn take_all(&mut self) -> Vec<PendingRead> {
        self.gathered.extend(std::iter::from_fn(|| self.receiver.try_recv().ok()));
        std::mem::take(&mut self.gathered)
    }
}

/// Runs the rounds, as long as the node.
pub async fn run(reads: Arc<Reads>, mut readers: ReadIndexReceiver) {
    let (mut pipeline, mut rounds) = (Pipeline::new(rt::now()), FuturesUnordered::new());
    loop {
        let pause = pipeline.pause(rounds.len(), rt::now());
        tokio::select! {
            biased;
            Some((started_at, is_confirmed)) = rounds.next() => {
                if is_confirmed {
                    pipeline.record_success(started_at, rt::now());
                }
                if is_confirmed && mutant_active!(LateReadersShareRound) {
                    answer_all(readers.take_all(), Ok(()));
                }
            }
            waiting = readers.next_round(Deadline::after(pause.unwrap_or_default())), if pause.is_some() => {
                let Some(waiting) = waiting else { return };
                if !rounds.is_empty() {
                    sometimes!(ReadRoundsOverlap);
                }
                let started_at = rt::now();
                pipeline.record_start(started_at);
                rounds.push(serve(&reads, waiting).map(move |is_confirmed| (started_at, is_confirmed)));
            }
        }
    }
}

/// Answers the readers. Returns whether they may read.
async fn serve(reads: &Reads, mut waiting: Vec<PendingRead>) -> bool {
    let until = waiting.iter().map(|reader| reader.deadline).fold(waiting[0].deadline, Deadline::max);
    let mut status_watcher = reads.member.replica().watch_status();
    let mut result = tokio::select! {
        biased;
        result = run_round(reads, until) => result,
        () = any_round_ends(reads), if mutant_active!(EarlierRoundConfirmsRead) => Ok(()),
    };
    // Retry while any reader has time left: the leader may be changing.
    while let Err(error) = &result {
        reads.member.metrics().raft.read_indexes_failed.inc();
        waiting = answer_expired(waiting, error);
        if waiting.is_empty()
            || reads.member.is_cut_off_from_leader()
            || matches!(
                error,
                RequestError::Removed | RequestError::Stopped(_) | RequestError::LogCorrupt | RequestError::Paused
            )
        {
            break;
        }
        sometimes!(ReadRoundRepeated);
        reads.member.state_metrics().slow_read_indexes.inc();
        result = match wait_for_change(reads, &mut status_watcher).await {
            Ok(()) => run_round(reads, until).await,
            Err(stopped) => Err(stopped),
        };
    }
    answer_all(waiting, result.as_ref().copied());
    result.is_ok()
}

/// For a planted bug only.
async fn any_round_ends(reads: &Reads) {
    let before = reads.read_index_queue.confirmed_at();
    while reads.read_index_queue.confirmed_at() == before {
        rt::sleep(Duration::from_millis(1)).await;
    }
}

/// Answers the readers whose deadline has passed, and returns the others that still wait.
fn answer_expired(waiting: Vec<PendingRead>, error: &RequestError) -> Vec<PendingRead> {
    let waiting = waiting.into_iter().filter(|reader| !reader.answer.is_closed());
    let (expired, live) = waiting.partition(|reader| reader.deadline.is_expired());
    answer_all(expired, Err(error));
    live
}

fn answer_all(readers: Vec<PendingRead>, result: Result<(), &RequestError>) {
    for reader in readers {
        let _gone = reader.answer.send(result.map_err(error_of_round));
    }
}

/// The error of a round, for one of its readers.
fn error_of_round(error: &RequestError) -> RequestError {
    match error {
        RequestError::LogCorrupt => RequestError::LogCorrupt,
        RequestError::Paused => RequestError::Paused,
        RequestError::Removed => RequestError::Removed,
        RequestError::DeadlineExceeded => RequestError::DeadlineExceeded,
        RequestError::Stopped(reason) => RequestError::Stopped(reason.clone()),
        _ => RequestError::NoLeader,
    }
}

/// Waits briefly for a status change, unless there was one during the last round. Fails if Raft has stopped.
async fn wait_for_change(reads: &Reads, watcher: &mut RaftStatusWatcher) -> Result<(), RequestError> {
    match rt::timeout(Duration::from_millis(30), reads.member.replica().changed(watcher)).await {
        Ok(changed) => Ok(changed?),
        Err(_elapsed) => Ok(()),
    }
}

/// Gets the read index and waits until it is applied.
async fn run_round(reads: &Reads, until: Deadline) -> Result<(), RequestError> {
    if reads.health.has(Condition::Removed) {
        return Err(RequestError::Removed);
    }
    if reads.health.has(Condition::LogCorrupt) {
        return Err(RequestError::LogCorrupt);
    }
    let (started_at, deadline) = (rt::now(), Deadline::after_ms(ROUND_TIMEOUT_MS));
    let position = if reads.member.replica().is_leader() {
        reads.member.read_index_for(reads.member.member_id(), 0, deadline).await?
    } else if mutant_active!(FollowerReadsUnasked) {
        reads.member.replica().applied()
    } else {
        sometimes!(ReadOnFollower);
        index_from_leader(reads, IndexKind::Immediate, deadline).await?
    };
    if reads.health.has(Condition::SpacePaused) && reads.member.replica().applied().index < position.index {
        return Err(RequestError::Paused);
    }
    let applied = rt::timeout(until.remaining(), wait_for_index(reads, position)).await;
    applied.map_err(|_elapsed| RequestError::DeadlineExceeded)??;
    let mut confirmed_at = reads.read_index_queue.confirmed_at.lock();
    *confirmed_at = confirmed_at.max(Some(started_at));
    Ok(())
}

/// A read index may include entries that are not committed (`raft/transport/early_commit.rs`). If they are late, one
/// query finds out whether a lower index suffices. If that query fails, the read waits for the first index.
async fn wait_for_index(reads: &Reads, position: LogId) -> Result<(), RaftStopped> {
    let replica = reads.member.replica();
    let lowered = async {
        rt::sleep(SLOW_APPLY_TIME).await;
        let lower = if replica.is_leader() {
            Box::pin(replica.without_unsynced(position)).await
        } else {
            let deadline = Deadline::after_ms(ROUND_TIMEOUT_MS);
            Box::pin(index_from_leader(reads, IndexKind::WithoutUnsynced, deadline)).await.ok()
        };
        replica.wait_decided(lower.unwrap_or(position)).await
    };
    tokio::select! {
        biased;
        result = replica.wait_decided(position) => result,
        result = lowered => result,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum IndexKind {
    Immediate,
    /// The leader first queries its followers.
    WithoutUnsynced,
}

async fn index_from_leader(reads: &Reads, kind: IndexKind, deadline: Deadline) -> Result<LogId, RequestError> {
    let leader = reads.member.replica().leader().ok_or(RequestError::NoLeader)?;
    let request = peer::ReadIndexRequest {
        envelope: Some(reads.member.peers().envelope(leader.0)),
        raft_term: reads.member.replica().confirming_term(leader),
        is_without_unsynced: kind == IndexKind::WithoutUnsynced,
    };
    let mut client = reads.member.client_of(leader)?;
    let call = rt::timeout(deadline.remaining(), client.read_index(with_timeout(request, deadline)));
    let answer = match reads.member.unless_replaced(leader, Box::pin(call)).await {
        Some(Ok(Ok(response))) => response.into_inner(),
        Some(Ok(Err(status))) if PeerError::of(&status) == Some(PeerError::Removed) => {
            reads.health.suspect_removal();
            return Err(RequestError::Removed);
        }
        Some(Ok(Err(status))) => {
            reads.member.note_failure(leader, &status);
            return Err(RequestError::NoLeader);
        }
        Some(Err(_elapsed)) => return Err(RequestError::NoLeader),
        None => return Err(RequestError::NotLeader { leader: None }),
    };
    let position = answer.read_log.ok_or(RequestError::NoLeader)?;
    Ok(LogId { term: position.term, index: position.index })
}

impl Reads {
    /// Waits until a local read is linearizable.
    pub async fn read_barrier(&self, deadline: Deadline) -> Result<(), RequestError> {
        self.read_index_queue.wait(deadline).await.map_err(|error| self.member.explain_timeout(error))
    }

    /// Whether the local state has all writes that were acknowledged more than `age_max` ago.
    pub fn is_current_within(&self, age_max: Duration) -> bool {
        self.read_index_queue.confirmed_at().is_some_and(|at| rt::elapsed_since(at) < age_max)
    }
}

impl Reads {
    /// Fails unless a confirmed leader accepts this member. The local state does not show a removal during downtime.
    pub async fn confirm_membership(&self, deadline: Deadline) -> Result<(), RequestError> {
        let read_index = if self.member.replica().is_leader() {
            self.member.read_index_as_leader(deadline).await
        } else {
            index_from_leader(self, IndexKind::Immediate, deadline).await
        };
        read_index.map(drop)
    }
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
        let waiting = readers.take_all();
        let left = answer_expired(waiting, &RequestError::NotLeader { leader: None });
        assert!(matches!(expired.await, Ok(Err(RequestError::NoLeader))), "not dropped, which would mean a shutdown");
        assert!(left.len() == 1 && live.try_recv().is_err());
    }
}
