//! Long calls that send their progress while they work, and a result at the end.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use holdfast_base::rt;
use holdfast_proto::v1::BackupProgress;
use prost::Message;
use tokio::sync::mpsc;
use tonic::{Response, Status};

use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{CallRecord, RpcMethod};
use crate::api::wire::response_stream::streamed;
use crate::archive::Progress;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// A client must read a message in this time.
const SEND_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) type Updates<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// What the work of one call gets.
pub(super) struct Job<U> {
    pub progress: Progress,
    updates: mpsc::Sender<Result<U, Status>>,
}

impl<U> Job<U> {
    /// Returns whether the client has taken it.
    pub async fn send(&self, update: Result<U, Status>) -> bool {
        rt::timeout(SEND_TIMEOUT, Box::pin(self.updates.send(update))).await.is_ok_and(|sent| sent.is_ok())
    }
}

/// Ends a job when its client is gone.
struct CancelOnDrop(Progress);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Runs `work` as a task of its own, which cleans up also if the client leaves.
pub(super) fn stream<U, M, F>(
    (rpc, call_record): (RpcMethod, CallRecord),
    mut stopping: TerminationSignal,
    (of_progress, to_message): (impl Fn(BackupProgress) -> U + Send + 'static, impl Fn(U) -> M + Send + 'static),
    work: impl FnOnce(Arc<Job<U>>) -> F + Send + 'static,
) -> Response<Updates<M>>
where
    U: Send + 'static,
    M: Message + 'static,
    F: Future<Output = Result<U, Status>> + Send,
{
    let ((updates, mut received), progress) = (mpsc::channel(1), CancelOnDrop(Progress::default()));
    let job = Arc::new(Job { progress: progress.0.clone(), updates });
    rt::spawn(async move {
        let result = work(job.clone()).await;
        job.send(result).await;
    });
    streamed(async_stream::stream! {
        loop {
            let next = tokio::select! {
                biased;
                stopped = stopping.shutdown_requested() => Some(Err(stopped)),
                next = received.recv() => next,
                () = rt::sleep(PROGRESS_INTERVAL) => Some(Ok(of_progress(progress.0.now()))),
            };
            match next {
                Some(Ok(update)) => {
                    let message = to_message(update);
                    rpc.record_response(&message);
                    yield Ok(message);
                }
                Some(Err(status)) => {
                    call_record.finish(Some(&status));
                    yield Err(status);
                    return;
                }
                None => break,
            }
        }
        call_record.finish(None);
        // As a whole, so that the stream owns it.
        drop(progress);
    })
}
