//! Finds the members that serve this member's clients while it cannot. `api/proxy/` passes the calls on.
//!
//! A member is *degraded* while its state is damaged, lacks entries that are committed, or does not answer reads. Then
//! it polls the other voters. Those that are healthy and have a leader are its *upstreams*. Without one it serves what
//! it can.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::MemberId;
use tokio::sync::Notify;

use super::leader_transfer::LEADER_CAPABLE_STATES;
use super::peer_clocks::PeerClocks;
use super::{Deadline, Ops};
use crate::raft::{GateMode, MemberEntry};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Then a member is no upstream.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The upstreams, oldest first, so that clients stay with one. `None` until a poll has a result.
type KnownUpstreams = Option<Vec<MemberId>>;

pub(super) struct Upstreams {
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

impl Ops {
    pub fn clocks(&self) -> &PeerClocks {
        &self.inner.clocks
    }

    /// Whether answers from this member's state may fail, be wrong or be late.
    pub fn is_degraded(&self) -> bool {
        self.inner.apply_lag.is_lagging()
            || self.inner.read_monitor.is_stalled()
            || self.replica().entry_gate().mode() == GateMode::Paused
            || !self.inner.corrupt_entries.is_empty()
            || self.store().damage().is_some()
    }

    /// The members to pass calls to, best first. Empty if this member must serve them.
    pub async fn upstreams(&self) -> Vec<MemberId> {
        if !self.is_degraded() {
            return Vec::new();
        }
        let upstreams = &self.inner.upstreams;
        if upstreams.known.borrow_watched().is_none() {
            upstreams.needed.notify_one();
        }
        rt::timeout(STATUS_TIMEOUT, upstreams.wait_for(Clone::clone)).await.unwrap_or_default()
    }

    pub(super) fn has_upstream(&self) -> bool {
        self.inner.upstreams.known.borrow_watched().as_ref().is_some_and(|known| !known.is_empty())
    }

    /// Resolves when this member has an upstream.
    pub async fn wait_for_upstream(&self) {
        self.inner.upstreams.wait_for(|known| known.as_ref()?.first().map(drop)).await;
    }

    /// Resolves when this member is seconds behind or its reads hang, and another one is healthy. For waits that cannot
    /// move to an upstream.
    pub async fn wait_until_stalled(&self) {
        loop {
            self.wait_for_upstream().await;
            if self.inner.apply_lag.is_stalled() || self.inner.read_monitor.is_hung() {
                return;
            }
            rt::sleep(STATUS_TIMEOUT).await;
        }
    }

    /// Resolves when `member` is no upstream: it has failed, or this member has recovered.
    pub async fn wait_until_no_upstream(&self, member: MemberId) {
        self.inner.upstreams.wait_for(|known| known.iter().flatten().all(|id| *id != member).then_some(())).await;
    }

    /// Publishes each answer as it arrives, so that a silent member delays no call.
    async fn poll_upstreams(&self) {
        let upstreams = &self.inner.upstreams;
        // An upstream would answer what these members must reject.
        let is_learner = self.members().get(self.member_id()).is_none_or(MemberEntry::is_plain_learner);
        let voters = if is_learner || self.is_removed() { Vec::new() } else { self.other_voters() };
        let deadline = Deadline::after(STATUS_TIMEOUT);
        let query = |id| async move { (id, self.query_status(id, deadline).await) };
        let mut answers: FuturesUnordered<_> = voters.iter().copied().map(query).collect();
        while let Some((id, answer)) = answers.next().await {
            if let Some(answer) = &answer {
                self.clocks().record_upstream(id, answer.clock_ms, &voters);
            }
            let healthy = answer.filter(|answer| {
                answer.leader != 0
                    && !answer.unreachable.contains(&answer.leader)
                    && LEADER_CAPABLE_STATES.contains(&answer.state.as_str())
                    && self.peers().acknowledged().check_history(answer.history_id).is_ok()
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

pub async fn run(ops: Ops) {
    let upstreams = &ops.inner.upstreams;
    let mut logged = None;
    loop {
        let _elapsed = rt::timeout(POLL_INTERVAL, upstreams.needed.notified()).await;
        if ops.is_degraded() {
            ops.poll_upstreams().await;
        } else {
            upstreams.update(|known| *known = None);
        }
        let first = upstreams.known.borrow_watched().iter().flatten().next().copied();
        if std::mem::replace(&mut logged, first) == first {
            continue;
        }
        let state = ops.node_state().name();
        match first {
            Some(peer_id) => {
                let (peer_name, doc) = (ops.peers().name_of(peer_id), "docs/runbooks/member-lagging.md");
                tracing::warn!(%peer_id, peer_name, state, doc, "proxying client requests");
            }
            None => tracing::info!(state, "serving client requests locally"),
        }
    }
}
