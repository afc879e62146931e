//! Hedged reads: a read that takes longer than 95 % of the recent ones is also sent to a second member.
//!
//! Only linearizable reads of one key are hedged. They are cheap, and every member gives a correct result; serializable
//! reads would go back in time when they change the member.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use parking_lot::Mutex;
use tonic::{Response, Status};

use super::attempts::Call;
use super::overdue::Overdue;
use super::{HasHeader, Reply};
use crate::connection::connect::Channel;
use crate::connection::endpoints::Endpoint;
use crate::stats::Count;
use crate::{Priority, rt};

/// Reads that the percentile is taken from.
const SAMPLES_MAX: usize = 200;
/// The percentile is computed after every so many reads. There are no hedges before the first time.
const SAMPLES_PER_UPDATE: usize = 20;
/// Shorter delays are noise of the scheduler, and below the resolution of the timer.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(2);

/// The latency of recent point reads.
#[derive(Default)]
pub(crate) struct ReadLatency {
    window: Mutex<Window>,
}

#[derive(Default)]
struct Window {
    samples: Vec<Duration>,
    /// Index of the next sample.
    next: usize,
    p95: Option<Duration>,
}

impl ReadLatency {
    fn record(&self, latency: Duration) {
        let window = &mut *self.window.lock();
        match window.samples.get_mut(window.next) {
            Some(oldest) => *oldest = latency,
            None => window.samples.push(latency),
        }
        window.next = (window.next + 1) % SAMPLES_MAX;
        if window.next.is_multiple_of(SAMPLES_PER_UPDATE) {
            let rank = window.samples.len() * 95 / 100 - 1;
            window.p95 = Some(*window.samples.clone().select_nth_unstable(rank).1);
        }
    }

    fn hedge_delay(&self) -> Option<Duration> {
        self.window.lock().p95.map(|p95| p95.max(HEDGE_DELAY_MIN))
    }
}

impl<Q, R, S, F> Call<'_, Q, S>
where
    Q: Clone,
    R: HasHeader,
    S: Fn(Channel, tonic::Request<Q>) -> F,
    F: Future<Output = Result<Response<R>, Status>>,
{
    pub(super) fn can_hedge(&self) -> bool {
        let is_eligible = self.route.is_point_read && !self.route.is_serializable && self.priority() != Priority::P2;
        is_eligible && self.core.options.hedge_reads
    }

    /// One attempt on `slot`, and perhaps one on another endpoint. The first success wins.
    pub(super) async fn hedged_read(&self, slot: &Arc<Endpoint>, overdue: &Overdue<F>) -> Result<Reply<R>, Status> {
        let sent = rt::Instant::now();
        // Boxed, so that only a hedged request carries the state of two attempts.
        let hedge = pin!(async {
            rt::sleep(self.core.read_latency.hedge_delay()?).await;
            Box::pin(self.hedge(slot, overdue)).await
        });
        let result = match select(pin!(self.read_at(slot, overdue)), hedge).await {
            Either::Left((result, _)) => result,
            Either::Right((Some(reply), _)) => {
                slot.record_lost_hedge();
                Ok(reply)
            }
            Either::Right((None, first)) => first.await,
        };
        result.inspect(|_| self.core.read_latency.record(sent.elapsed()))
    }

    /// `None` if a limit does not allow the hedge, or if it failed.
    async fn hedge(&self, slow: &Arc<Endpoint>, overdue: &Overdue<F>) -> Option<Reply<R>> {
        let other = self.core.endpoints.pick_other(slow)?;
        let _permit = self.core.in_flight.try_acquire(self.priority())?;
        if !self.core.budget.try_take_for_hedge() {
            return None;
        }
        self.core.counters.add(Count::Hedge);
        self.read_at(&other, overdue).await.ok()
    }

    async fn read_at(&self, slot: &Arc<Endpoint>, overdue: &Overdue<F>) -> Result<Reply<R>, Status> {
        let connection = self.connect(slot).await?;
        self.exchange(slot, &connection, overdue).await
    }
}
