//! Finds the members that serve this member's clients while it cannot. `api/proxy/` passes the calls on.
//!
//! A member is *degraded* while its state is damaged, lacks entries that are committed, or does not answer reads. Then
//! it polls the other voters. Those that are healthy and have a leader are its *upstreams*. Without one it serves what
//! it can.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::{Condition, Conditions, MemberId};
use tokio::sync::Notify;

use crate::health::Health;
use crate::member::Deadline;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Then a member is no upstream.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The upstreams, oldest first, so that clients stay with one. `None` until a poll has a result.
type KnownUpstreams = Option<Vec<MemberId>>;

pub(crate) struct Upstreams {
    known: rt::watch::Sender<KnownUpstreams>,
    changes: rt::watch::Receiver<KnownUpstreams>,
    /// Starts the first poll at once.
    needed: Notify,
}

impl Upstreams {
    pub fn new() -> Self {
        let (known, changes) = rt::watch::channel(None);
        Self { known, changes, needed: Notify::new() }
    }

    /// Wakes the waiting calls only if `change` has an effect.
    fn update(&self, change: impl FnOnce(&mut KnownUpstreams)) {
        self.known.send_if_modified(|known| {
            let before = known.clone();
            change(known);
            *known != before
        });
    }

    async fn wait_for<T>(&self, find: impl Fn(&KnownUpstreams) -> Option<T>) -> T {
        let mut changes = self.changes.clone();
        loop {
            if let Some(found) = find(&changes.borrow_and_update()) {
                return found;
            }
            // Fails only without a sender, which `self` has.
            let _changed = changes.changed().await;
        }
    }
}

impl Health {
    /// The members to pass calls to, best first. Empty if this member must serve them.
    pub async fn upstreams(&self) -> Vec<MemberId> {
        if !self.is_degraded() {
            return Vec::new();
        }
        let upstreams = &self.upstreams;
        if upstreams.known.borrow_watched().is_none() {
            upstreams.needed.notify_one();
        }
        rt::timeout(STATUS_TIMEOUT, upstreams.wait_for(Clone::clone)).await.unwrap_or_default()
    }

    pub fn has_upstream(&self) -> bool {
        self.upstreams.known.borrow_watched().as_ref().is_some_and(|known| !known.is_empty())
    }

    /// Resolves when this member has an upstream.
    pub async fn wait_for_upstream(&self) {
        self.upstreams.wait_for(|known| known.as_ref()?.first().map(drop)).await;
    }

    /// Resolves when this member is seconds behind or its reads hang, and another one is healthy. For waits that cannot
    /// move to an upstream.
    pub async fn wait_until_stalled(&self) {
        loop {
            self.wait_for_upstream().await;
            if self.apply_lag.is_stalled() || self.read_monitor.is_hung() {
                return;
            }
            rt::sleep(STATUS_TIMEOUT).await;
        }
    }

    /// Resolves when `member` is no upstream: it has failed, or this member has recovered.
    pub async fn wait_until_no_upstream(&self, member: MemberId) {
        self.upstreams.wait_for(|known| known.iter().flatten().all(|id| *id != member).then_some(())).await;
    }

    /// Publishes each answer as it arrives, so that a silent member delays no call.
    async fn poll_upstreams(&self) {
        let upstreams = &self.upstreams;
        // An upstream would answer what these members must reject.
        let is_learner = !self.member.replica().has_member(self.member.member_id()) || self.has(Condition::Learner);
        let voters = if is_learner || self.has(Condition::Removed) { Vec::new() } else { self.member.other_voters() };
        let deadline = Deadline::after(STATUS_TIMEOUT);
        let query = |id| async move { (id, self.query_status(id, deadline).await) };
        let mut answers: FuturesUnordered<_> = voters.iter().copied().map(query).collect();
        while let Some((id, answer)) = answers.next().await {
            if let Some(answer) = &answer {
                self.member.clocks().record_upstream(id, answer.clock_ms, &voters);
            }
            let healthy = answer.filter(|answer| {
                answer.leader != 0
                    && !answer.unreachable.contains(&answer.leader)
                    && Conditions::from_state_name(&answer.state).can_lead()
                    && self.member.peers().acknowledged().check_history(answer.history_id).is_ok()
            });
            let shares_lag = healthy.as_ref().is_some_and(|answer| self.shares_lag(answer.applied_index));
            upstreams.update(|known| match healthy {
                Some(_) if shares_lag || known.iter().flatten().any(|other| *other == id) => {}
                Some(_) => known.get_or_insert_default().push(id),
                None => known.iter_mut().for_each(|ids| ids.retain(|other| *other != id)),
            });
        }
        upstreams.update(|known| known.get_or_insert_default().retain(|id| voters.contains(id)));
    }
}

pub async fn run(health: Arc<Health>) {
    let upstreams = &health.upstreams;
    let mut logged = None;
    loop {
        let _elapsed = rt::timeout(POLL_INTERVAL, upstreams.needed.notified()).await;
        if health.is_degraded() {
            health.poll_upstreams().await;
        } else {
            upstreams.update(|known| *known = None);
        }
        let first = upstreams.known.borrow_watched().iter().flatten().next().copied();
        if std::mem::replace(&mut logged, first) == first {
            continue;
        }
        let state = health.conditions().state_name();
        match first {
            Some(peer_id) => {
                let (peer_name, doc) = (health.member.peers().name_of(peer_id), "docs/runbooks/member-lagging.md");
                tracing::warn!(%peer_id, peer_name, state, doc, "proxying client requests");
            }
            None => tracing::info!(state, "serving client requests locally"),
        }
    }
}

impl Health {
    /// Whether a call that needs the leader can reach one, directly or through an upstream.
    pub fn can_reach_leader(&self) -> bool {
        (self.member.replica().live_leader().is_some() && !self.member.is_cut_off_from_leader()) || self.has_upstream()
    }
}
