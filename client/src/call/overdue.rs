//! Attempts that have not answered in time, and keep running beside the next one.
//!
//! A member may only be slow. If its attempt were canceled, a request that needs more than its share of the timeout
//! could never succeed. The share doubles with each such attempt, and `hedge` adds few, so a request has few of them.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::Either;
use parking_lot::Mutex;
use tonic::{Response, Status};

use super::is_header_only;
use crate::connection::endpoints::Endpoint;
use crate::retry::{self, FailureKind};

/// The response of an attempt, and where it came from.
pub(super) type Success<R> = (Arc<Endpoint>, Response<R>);

/// Used by one task.
pub(super) struct Overdue<F> {
    state: Mutex<State<F>>,
}

struct State<F> {
    attempts: Vec<(Arc<Endpoint>, Pin<Box<F>>)>,
    /// An attempt has ended, and may have been executed.
    has_unknown_outcome: bool,
}

impl<R, F: Future<Output = Result<Response<R>, Status>>> Overdue<F> {
    pub(super) fn new() -> Self {
        Self { state: Mutex::new(State { attempts: Vec::new(), has_unknown_outcome: false }) }
    }

    pub(super) fn push(&self, slot: &Arc<Endpoint>, response: Pin<Box<F>>) {
        self.state.lock().attempts.push((Arc::clone(slot), response));
    }

    /// The endpoint of each attempt that is still running.
    pub(super) fn endpoints(&self) -> Vec<Arc<Endpoint>> {
        self.state.lock().attempts.iter().map(|(slot, _)| Arc::clone(slot)).collect()
    }

    /// Records the failure of an attempt that was not overdue.
    pub(super) fn record_failure(&self, failure: &Status) {
        self.state.lock().has_unknown_outcome |= retry::classify(failure) == FailureKind::MaybeExecuted;
    }

    /// Whether every attempt has ended with the proof that it was not executed.
    pub(super) fn is_nothing_executed(&self) -> bool {
        let state = self.state.lock();
        state.attempts.is_empty() && !state.has_unknown_outcome
    }

    /// Runs `work`, which may push attempts, until it ends or an overdue attempt succeeds.
    pub(super) async fn race<W: Future>(&self, work: W) -> Either<W::Output, Success<R>> {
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
    pub(super) async fn success(&self) -> Option<Success<R>> {
        poll_fn(|context| self.poll_success(context)).await
    }

    fn poll_success(&self, context: &mut Context<'_>) -> Poll<Option<Success<R>>> {
        let State { attempts, has_unknown_outcome } = &mut *self.state.lock();
        let mut success = None;
        attempts.retain_mut(|(slot, response)| {
            match response.as_mut().poll(context) {
                Poll::Pending => return true,
                // Another attempt was executed, and may still bring the whole response.
                Poll::Ready(Ok(response)) if is_header_only(&response) => *has_unknown_outcome = true,
                Poll::Ready(Ok(response)) => success = Some((Arc::clone(slot), response)),
                Poll::Ready(Err(status)) => {
                    *has_unknown_outcome |= retry::classify(&status) == FailureKind::MaybeExecuted;
                }
            }
            false
        });
        if success.is_some() || attempts.is_empty() { Poll::Ready(success) } else { Poll::Pending }
    }
}
