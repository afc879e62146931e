//! Ends an append stream of `network.rs` at an unreadable entry, for a purge, or when a response is overdue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{Stream, StreamExt};
use holdfast_base::rt;
use holdfast_proto::peer;
use openraft::OptionalSend;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::mpsc;
use tonic::Status;

use super::flow::Flow;
use crate::raft::convert::{self, unreachable};
use crate::raft::log::snapshot_fallback::SnapshotFallback;
use crate::raft::types::TypeConfig;

/// Reads the next request in a task of its own, from the first poll on. A stalled connection stops polling, and a log
/// read that it left unfinished would keep a lock for which openraft's purge, and then its whole core, waits.
pub(super) fn read_ahead<T: Send + 'static>(
    mut requests: impl Stream<Item = T> + Send + Unpin + 'static,
) -> impl Stream<Item = T> + Send {
    let (sender, mut receiver) = mpsc::channel(1);
    let reading = async move {
        while let Ok(slot) = sender.reserve().await {
            let next = tokio::select! {
                biased;
                next = requests.next() => next,
                () = sender.closed() => None,
            };
            let Some(request) = next else { break };
            slot.send(request);
        }
    };
    async_stream::stream! {
        rt::spawn(reading);
        while let Some(request) = receiver.recv().await {
            yield request;
        }
    }
}

/// Ends the stream where the next entry cannot be read. openraft would send an empty message.
pub(super) fn before_unreadable(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend,
    snapshot_fallback: SnapshotFallback,
    is_stuck: Arc<AtomicBool>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend {
    requests.take_while(move |request| {
        let prev = request.prev_log_id.as_ref().map(|prev| prev.index);
        let continues = !request.entries.is_empty() || !snapshot_fallback.is_next(prev);
        is_stuck.fetch_or(!continues, Ordering::Relaxed);
        futures::future::ready(continues)
    })
}

/// Ends the responses of a follower that is so far behind that it blocks a purge. It then gets a snapshot.
pub(super) fn while_log_is_kept<E: Send>(
    answers: impl Stream<Item = Result<AppendResult<TypeConfig>, E>> + Send,
    blocks_purge: impl Fn(u64) -> bool + Send,
    is_stuck: Arc<AtomicBool>,
) -> impl Stream<Item = Result<AppendResult<TypeConfig>, E>> + Send {
    answers.take_while(move |answer| {
        let ends = matches!(answer, Ok(Ok(Some(matched))) if blocks_purge(matched.index));
        is_stuck.fetch_or(ends, Ordering::Relaxed);
        futures::future::ready(!ends)
    })
}

/// The responses of a stream. Fails when a request times out.
pub(super) fn with_answer_timeouts(
    mut answers: impl Stream<Item = Result<peer::AppendResponse, Status>> + Send + Unpin,
    flow: Flow,
    target: u64,
) -> impl Stream<Item = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>> + Send {
    async_stream::stream! {
        loop {
            // Every response restarts the timeout. When it elapses, requests that were open at its start have waited
            // for all of it; later ones are left to the next timeout.
            let (has_unanswered, deadline) = (!flow.is_all_answered(), flow.answer_timeout());
            match rt::timeout(deadline, answers.next()).await {
                // The end of the stream was lost. openraft sends nothing more to this member before it.
                Err(_elapsed) if flow.is_finished() => break,
                // No response is expected while there is no request.
                Err(_elapsed) if !has_unanswered => {}
                Err(_elapsed) => {
                    flow.timed_out();
                    let silent = format!("append timeout: member {target:x}, {deadline:?}");
                    yield Err(unreachable(silent));
                    break;
                }
                Ok(Some(Err(status))) => {
                    yield Err(unreachable(status));
                    break;
                }
                Ok(None) => break,
                Ok(Some(Ok(answer))) => {
                    flow.answered();
                    match convert::append_result_from_wire(answer) {
                        Ok(result) => yield Ok(result),
                        Err(error) => {
                            yield Err(unreachable(error));
                            break;
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;
    use std::time::Duration;

    use futures::FutureExt;
    use holdfast_base::rt::Rt;
    use holdfast_base::types::{LogId, Vote};
    use openraft::EntryPayload;
    use openraft_rt::AsyncRuntime as _;

    use super::*;
    use crate::apply::CorruptEntries;
    use crate::raft::transport::flow::Flows;
    use crate::raft::types::OpenraftEntry;

    /// Short, because the tests wait for it to elapse.
    const DEADLINE: Duration = Duration::from_millis(10);

    fn empty_fallback() -> SnapshotFallback {
        SnapshotFallback::new(rt::watch::channel(LogId { term: 1, index: 9 }).1, CorruptEntries::default())
    }

    #[test]
    fn append_stream_ends_before_an_unreadable_entry() {
        let snapshot_fallback = empty_fallback();
        let request = |prev: u64, entries: &[u64]| AppendEntriesRequest::<TypeConfig> {
            vote: convert::raft_vote(Vote { term: 1, node: 1, committed: true }),
            prev_log_id: Some(convert::raft_log_id(LogId { term: 1, index: prev })),
            entries: entries.iter().map(|index| blank(*index)).collect(),
            leader_commit: None,
        };
        let all = [request(3, &[4, 5]), request(5, &[]), request(5, &[6])];
        let sent = |unreadable: &SnapshotFallback| {
            let is_stuck = Arc::new(AtomicBool::new(false));
            let requests = futures::stream::iter(all.clone());
            let sent = Rt::run(before_unreadable(requests, unreadable.clone(), Arc::clone(&is_stuck)).count());
            (sent, is_stuck.load(Ordering::Relaxed))
        };
        assert_eq!(sent(&snapshot_fallback), (3, false), "a message without entries is a usual one");
        snapshot_fallback.add(LogId { term: 1, index: 6 });
        assert_eq!(sent(&snapshot_fallback), (1, true));
    }

    #[tokio::test]
    async fn read_finishes_while_the_connection_is_stalled_and_its_task_ends_with_the_stream() {
        let (source, requests) = mpsc::channel(1);
        let mut requests = Box::pin(read_ahead(tokio_stream::wrappers::ReceiverStream::new(requests)));
        assert_eq!(requests.next().now_or_never(), None);
        source.send(1).await.unwrap();
        rt::timeout(Duration::from_secs(30), source.reserve()).await.expect("the request is read").unwrap();
        assert_eq!(requests.next().await, Some(1));
        rt::yield_now().await;
        drop(requests);
        rt::timeout(Duration::from_secs(30), source.closed()).await.expect("the task ends");
    }

    fn blank(index: u64) -> OpenraftEntry {
        OpenraftEntry { log_id: convert::raft_log_id(LogId { term: 1, index }), payload: EntryPayload::Blank }
    }

    fn success() -> peer::AppendResponse {
        let result = Some(peer::append_response::Result::Success(peer::Blank {}));
        peer::AppendResponse { result, ..Default::default() }
    }

    #[test]
    fn request_sent_late_in_a_timeout_gets_another_full_one() {
        let flow = Flows::new(DEADLINE).open(2);
        let sent = flow.clone();
        let mut polls = 0;
        // The request is sent during one timeout and answered in the next. Each timeout that elapses causes two polls:
        // at its start and at its end.
        let answers = futures::stream::poll_fn(move |_| {
            polls += 1;
            match polls {
                1 => {
                    sent.send(100).now_or_never();
                    Poll::Pending
                }
                2 => Poll::Pending,
                3 => Poll::Ready(Some(Ok(success()))),
                _ => Poll::Ready(None),
            }
        });
        let results: Vec<_> = Rt::run(with_answer_timeouts(answers, flow, 2).collect());
        assert!(matches!(results.as_slice(), [Ok(Ok(None))]), "{results:?}");
    }

    #[test]
    fn unanswered_request_ends_the_stream() {
        let flow = Flows::new(DEADLINE).open(2);
        flow.send(100).now_or_never();
        let results: Vec<_> = Rt::run(with_answer_timeouts(futures::stream::pending(), flow, 2).collect());
        assert!(matches!(results.as_slice(), [Err(RPCError::Unreachable(_))]), "{results:?}");
    }

    #[test]
    fn stream_whose_end_is_lost_ends_after_the_last_response() {
        let flow = Flows::new(DEADLINE).open(2);
        flow.send(100).now_or_never();
        assert_eq!(Rt::run(flow.clone().close_after(futures::stream::iter([1])).count()), 1);
        let answers = futures::stream::iter([Ok(success())]).chain(futures::stream::pending());
        let results = with_answer_timeouts(answers, flow, 2).collect::<Vec<_>>();
        let results = Rt::run(async { rt::timeout(Duration::from_secs(30), results).await }).expect("the stream ends");
        assert!(matches!(results.as_slice(), [Ok(Ok(None))]), "{results:?}");
    }
}
