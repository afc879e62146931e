//! Attempts that have not answered in time, and keep running beside the next one.
//!
//! A member may only be slow. If its attempt were canceled, a request that needs more than its share of the timeout
//! could never succeed. The share doubles with each such attempt, so a request has few of them.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::Either;
use parking_lot::Mutex;
use tonic::Status;

use crate::connection::endpoints::Endpoint;

type Attempt<F> = (Arc<Endpoint>, Pin<Box<F>>);

/// Used by one task.
pub(super) struct Overdue<F> {
    attempts: Mutex<Vec<Attempt<F>>>,
}

impl<T, F: Future<Output = Result<T, Status>>> Overdue<F> {
    pub(super) fn new() -> Self {
        Self { attempts: Mutex::default() }
    }

    pub(super) fn push(&self, slot: &Arc<Endpoint>, response: Pin<Box<F>>) {
        self.attempts.lock().push((Arc::clone(slot), response));
    }

    /// Runs `work`, which may push attempts, until it ends or an overdue attempt succeeds.
    pub(super) async fn race<W: Future>(&self, work: W) -> Either<W::Output, (Arc<Endpoint>, T)> {
        let mut work = pin!(work);
        poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Either::Left(output)),
            Poll::Pending => match self.poll_success(context) {
                Poll::Ready(Some(success)) => Poll::Ready(Either::Right(success)),
                Poll::Ready(None) | Poll::Pending => Poll::Pending,
            },
        })
        .await
    }

    /// The first success. `None` if all attempts have failed.
    pub(super) async fn success(&self) -> Option<(Arc<Endpoint>, T)> {
        poll_fn(|context| self.poll_success(context)).await
    }

    fn poll_success(&self, context: &mut Context<'_>) -> Poll<Option<(Arc<Endpoint>, T)>> {
        let (mut attempts, mut success) = (self.attempts.lock(), None);
        attempts.retain_mut(|(slot, response)| {
            let Poll::Ready(result) = response.as_mut().poll(context) else { return true };
            success = success.take().or(result.ok().map(|response| (Arc::clone(slot), response)));
            false
        });
        if success.is_some() || attempts.is_empty() { Poll::Ready(success) } else { Poll::Pending }
    }
}
