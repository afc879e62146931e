//! Finds silent endpoints: members that are frozen, unreachable, or cut off from the others.
//!
//! ```text
//!   an answer is late ------------+                 +-> it answers and has a leader: nothing moves
//!                                 +-> ping it ------+
//!   every 250 ms, while a stream -+                 +-> it does not -> ping the others -> one does better: silent
//!   or a late call waits for it
//! ```
//!
//! New calls avoid a silent endpoint. Its streams move, and so do its calls if they may be repeated. It is pinged until
//! it answers again.
//!
//! The decision is a comparison. So a pause of the client, the loss of its own network, or a cluster without a leader
//! moves nothing. Nor does a slow call, because a ping needs neither a quorum nor the disk. A member that pauses does
//! count as silent, and gets more time for its next pings.
//!
//! A ping is the call `Describe`, or `Status` on etcd. It is no HTTP/2 ping: etcd closes the connection if those are
//! frequent, and a proxy would answer them itself. One task pings an endpoint for all that wait for it.

use std::future::{Future, pending};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{Either, ready, select};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;

use crate::client_core::ClientCore;
use crate::connection::connect::not_connected;
use crate::connection::endpoints::{Claim, Endpoint};
use crate::retry::{self, FailureKind};
use crate::rt;

/// Between two pings while no answer is late. Such a ping also gets this much more time: no caller is known to wait.
const PING_INTERVAL: Duration = Duration::from_millis(250);
/// The interval doubles up to this while the endpoint stays silent.
const SILENT_PING_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long the other endpoints get to do better.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(1);

/// What a stream waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Something that is due now, such as the answer to a renewal.
    Answer,
    /// Something that may never come.
    Event,
}

/// The result of a ping, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PingResult {
    Unanswered,
    /// The member has no leader, or has missed an election.
    OutOfTouch,
    InTouch,
}

/// The source of the status with which an endpoint was left. Unlike metadata, it cannot come from a server.
#[derive(Debug, thiserror::Error)]
#[error("endpoint left")]
struct EndpointLeft;

/// Whether the client has left the endpoint for another one, which can be used without a backoff.
pub(crate) fn is_left(status: &Status) -> bool {
    std::error::Error::source(status).is_some_and(<dyn std::error::Error>::is::<EndpointLeft>)
}

fn left(slot: &Endpoint) -> Status {
    let why = if slot.is_excluded() { "another cluster is the primary" } else { "no response" };
    let mut status = not_connected(format_args!("{why}: {}", slot.address));
    status.set_source(Arc::new(EndpointLeft));
    status
}

/// Who needs the pings of one endpoint.
#[derive(Default)]
pub(crate) struct PingDemand {
    state: Mutex<Demand>,
    became_urgent: Notify,
}

#[derive(Default)]
struct Demand {
    waiters: usize,
    /// An answer is late.
    is_urgent: bool,
    is_task_running: bool,
}

impl PingDemand {
    /// Returns whether a ping became urgent within `time`.
    async fn wait_until_urgent(&self, time: Duration) -> bool {
        let became_urgent = self.became_urgent.notified();
        let is_urgent = self.state.lock().is_urgent;
        is_urgent || rt::timeout(time, became_urgent).await.is_ok()
    }
}

/// Keeps the pings of an endpoint going.
pub(crate) struct Waiter<'a>(&'a PingDemand);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.state.lock().waiters -= 1;
    }
}

impl ClientCore {
    /// Awaits `next`, unless the client leaves `slot` first, because it is silent or excluded. The status then counts
    /// as "not sent", so `next` must not be a write.
    pub(crate) async fn unless_left<T>(
        self: &Arc<Self>,
        slot: &Arc<Endpoint>,
        wait: Wait,
        next: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        if self.endpoints.should_leave(slot) {
            return Err(left(slot));
        }
        let leaving = async {
            let late_after = (wait == Wait::Answer).then(|| slot.late_after());
            self.wait_until_left(slot, late_after).await;
        };
        match select(pin!(next), pin!(leaving)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(left(slot)),
        }
    }

    /// Returns when the client leaves `slot`. With `late_after`, an answer is due, and the pings begin only then.
    pub(crate) async fn wait_until_left(self: &Arc<Self>, slot: &Arc<Endpoint>, late_after: Option<Duration>) {
        let mut should_leave = pin!(self.endpoints.wait_until(|| self.endpoints.should_leave(slot)));
        if let Some(late_after) = late_after {
            if rt::timeout(late_after.min(PING_INTERVAL), should_leave.as_mut()).await.is_ok() {
                return;
            }
            self.ping_now(slot);
        }
        let _waiter = self.keep_pinging(slot);
        should_leave.await;
    }

    /// Has `slot` pinged regularly until the result is dropped.
    pub(crate) fn keep_pinging<'a>(self: &Arc<Self>, slot: &'a Arc<Endpoint>) -> Waiter<'a> {
        self.demand_pings(slot, |demand| demand.waiters += 1);
        Waiter(&slot.pings)
    }

    /// Checks `slot` in the background.
    pub(crate) fn ping_now(self: &Arc<Self>, slot: &Arc<Endpoint>) {
        self.demand_pings(slot, |demand| demand.is_urgent = true);
        slot.pings.became_urgent.notify_waiters();
    }

    fn demand_pings(self: &Arc<Self>, slot: &Arc<Endpoint>, change: impl FnOnce(&mut Demand)) {
        let mut demand = slot.pings.state.lock();
        change(&mut demand);
        if !std::mem::replace(&mut demand.is_task_running, true) {
            rt::spawn_detached(ping_on_demand(Arc::downgrade(self), Arc::clone(slot)));
        }
    }

    /// Pings `slot` once, and records whether it is silent.
    async fn check_silence(self: &Arc<Self>, slot: &Arc<Endpoint>, is_urgent: bool) {
        let outdone = async {
            if !is_urgent {
                slot.pings.wait_until_urgent(PING_INTERVAL).await;
            }
            wait_until_quiet(slot).await;
            while !self.has_better_alternative(slot, PingResult::Unanswered).await {
                rt::sleep(PING_INTERVAL).await;
            }
            self.endpoints.set_silent(slot, true);
            pending().await
        };
        let result = select(pin!(self.ping(slot)), pin!(outdone)).await.factor_first().0;
        let is_silent = result < PingResult::InTouch && self.has_better_alternative(slot, result).await;
        self.endpoints.set_silent(slot, is_silent);
    }

    async fn has_better_alternative(self: &Arc<Self>, slot: &Arc<Endpoint>, own: PingResult) -> bool {
        let mut pings = FuturesUnordered::new();
        for other in self.endpoints.alternatives(slot) {
            pings.push(async move {
                let result = self.ping(&other).await;
                if result == PingResult::InTouch {
                    self.endpoints.set_silent(&other, false);
                }
                // The answer may have shown that it belongs to a secondary.
                result > own && !other.is_excluded()
            });
        }
        rt::timeout(COMPARISON_TIMEOUT, pings.by_ref().any(ready)).await.unwrap_or(false)
    }

    async fn ping(self: &Arc<Self>, slot: &Endpoint) -> PingResult {
        let known_term = slot.cluster_id().map_or(0, |cluster_id| self.endpoints.term(cluster_id));
        let is_in_touch = if slot.claim() == Claim::Etcd {
            self.status_of(slot).await.map(|status| status.leader != 0 && status.raft_term >= known_term)
        } else {
            self.description_of(slot).await.map(|description| {
                description
                    .is_none_or(|it| !it.is_out_of_touch && it.header.unwrap_or_default().raft_term >= known_term)
            })
        };
        match is_in_touch {
            Ok(true) => PingResult::InTouch,
            Ok(false) => PingResult::OutOfTouch,
            // etcd may demand a login, and a gateway may allow only some methods. Then only a freeze is found.
            Err(status) if retry::classify(&status) == FailureKind::Rejected || retry::is_overload(&status) => {
                PingResult::InTouch
            }
            Err(_) => PingResult::Unanswered,
        }
    }
}

/// Returns when nothing has arrived from `slot` for as long as a ping may take.
async fn wait_until_quiet(slot: &Endpoint) {
    loop {
        let frames = slot.frame_count();
        rt::sleep(slot.late_after()).await;
        if slot.frame_count() == frames {
            return;
        }
    }
}

/// Ends with the client, or when `slot` has no waiter and is not silent.
async fn ping_on_demand(core: Weak<ClientCore>, slot: Arc<Endpoint>) {
    let mut interval = PING_INTERVAL;
    loop {
        slot.pings.wait_until_urgent(interval).await;
        let Some(core) = core.upgrade() else { return };
        let has_choice = !slot.is_excluded() && !core.endpoints.alternatives(&slot).is_empty();
        if !has_choice {
            core.endpoints.set_silent(&slot, false);
        }
        let is_missed = slot.is_silent() && core.endpoints.is_listed(&slot);
        let is_urgent = {
            let mut demand = slot.pings.state.lock();
            demand.is_task_running = demand.is_urgent || demand.waiters > 0 || is_missed;
            if !demand.is_task_running {
                return;
            }
            std::mem::take(&mut demand.is_urgent)
        };
        let next_urgent_at = rt::Instant::now() + slot.late_after();
        if has_choice {
            core.check_silence(&slot, is_urgent).await;
        }
        drop(core);
        interval = if slot.is_silent() { (interval * 2).min(SILENT_PING_INTERVAL_MAX) } else { PING_INTERVAL };
        // Many late calls share one ping.
        if is_urgent {
            rt::sleep_until(next_urgent_at).await;
        }
    }
}
