//! Finds the members that serve this member's clients while it cannot. `api/proxy/` passes the calls on.
//!
//! A member is *degraded* while its state is damaged, lacks entries that are committed, or does not answer reads. Then
//! it probes the other voters more often. Those that are healthy and have a leader are its *upstreams*. Without one it
//! serves what it can.

use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::{Condition, Conditions, MemberId};
use parking_lot::Mutex;

use crate::health::Health;
use crate::member::Deadline;

/// The upstreams, oldest first, so that clients stay with one. `None` until the probes have a result.
type KnownUpstreams = Option<Vec<MemberId>>;

pub(crate) struct Upstreams {
    known: rt::watch::Sender<KnownUpstreams>,
    changes: rt::watch::Receiver<KnownUpstreams>,
    /// Older reports do not count, because one cause may degrade several members at once.
    degraded_since: Mutex<Option<rt::Instant>>,
}

impl Upstreams {
    pub fn new() -> Self {
        let (known, changes) = rt::watch::channel(None);
        Self { known, changes, degraded_since: Mutex::default() }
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
            self.update_upstreams();
        }
        rt::timeout(self.member.timing().answer_timeout(), upstreams.wait_for(Clone::clone)).await.unwrap_or_default()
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
            tokio::select! {
                biased;
                () = self.wait_for(Condition::ApplyStalled) => {}
                () = self.wait_for(Condition::ReadHung) => {}
            }
            self.wait_for_upstream().await;
            if self.has(Condition::ApplyStalled) || self.has(Condition::ReadHung) {
                return;
            }
        }
    }

    /// Resolves when `member` is no upstream: it has failed, or this member has recovered.
    pub async fn wait_until_no_upstream(&self, member: MemberId) {
        self.upstreams.wait_for(|known| known.iter().flatten().all(|id| *id != member).then_some(())).await;
    }

    /// Converts a deadline to the clock of an upstream. `None` without a reading of it.
    pub fn to_upstream_ms(&self, upstream: MemberId, deadline: Deadline) -> Option<u64> {
        Some(self.view.clock(upstream)?.convert(deadline))
    }

    /// Called after each probe, so that a silent member delays no call, and after each tick of the detectors.
    pub(super) fn update_upstreams(&self) {
        let mut degraded_since = self.upstreams.degraded_since.lock();
        *degraded_since = self.is_degraded().then(|| degraded_since.unwrap_or_else(rt::now));
        self.view.set_urgent(degraded_since.is_some() && !self.is_outsider());
        let before = self.upstreams.known.borrow_watched().clone();
        let now = degraded_since.and_then(|since| self.choose_upstreams(before.clone(), since));
        if now == before {
            return;
        }
        let [first_before, first] = [&before, &now].map(|known| known.iter().flatten().next().copied());
        // Cannot fail, because `self` has a receiver.
        let _sent = self.upstreams.known.send(now);
        let state = self.conditions().state_name();
        match first {
            _ if first == first_before => {}
            Some(peer_id) => {
                let (peer_name, doc) = (self.member.peers().name_of(peer_id), "docs/runbooks/member-lagging.md");
                tracing::warn!(%peer_id, peer_name, state, doc, "proxying client requests");
            }
            None => tracing::info!(state, "serving client requests locally"),
        }
    }

    /// Such a member has no upstreams, which would answer the calls that it must reject.
    fn is_outsider(&self) -> bool {
        let is_member = self.member.replica().has_member(self.member.member_id());
        !is_member || self.has(Condition::Learner) || self.has(Condition::Removed)
    }

    fn choose_upstreams(&self, before: KnownUpstreams, degraded_since: rt::Instant) -> KnownUpstreams {
        let voters = if self.is_outsider() { Vec::new() } else { self.member.other_voters() };
        let is_probed = |id: &MemberId| self.view.has_probed_since(*id, degraded_since);
        let healthy_status = |id: &MemberId| {
            let status = self.view.report(*id).filter(|_| voters.contains(id) && is_probed(id))?.status;
            let is_healthy = status.leader != 0
                && !status.unreachable.contains(&status.leader)
                && Conditions::from_state_name(&status.state).can_lead()
                && self.member.peers().acknowledged().check_history(status.history_id).is_ok();
            is_healthy.then_some(status)
        };
        let mut upstreams: Vec<_> =
            before.iter().flatten().copied().filter(|id| healthy_status(id).is_some()).collect();
        for id in &voters {
            let is_ahead = healthy_status(id).is_some_and(|status| !self.shares_lag(status.applied_index));
            upstreams.extend((is_ahead && !upstreams.contains(id)).then_some(id));
        }
        let has_waited = rt::elapsed_since(degraded_since) >= self.member.timing().answer_timeout();
        (before.is_some() || !upstreams.is_empty() || voters.iter().all(is_probed) || has_waited).then_some(upstreams)
    }
}

impl Health {
    /// Whether a call that needs the leader can reach one, directly or through an upstream.
    pub fn can_reach_leader(&self) -> bool {
        (self.member.replica().live_leader().is_some() && !self.member.is_cut_off_from_leader()) || self.has_upstream()
    }
}
