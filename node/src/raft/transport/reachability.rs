//! Logs unreachable members: at first failure, then at most once a minute. Also members that reject entries because
//! their disk is almost full.
//!
//! Entries show most failures. But a member that hangs while there are none to send is only noticed by its heartbeats.
//! An answered heartbeat does not end an outage that only entries have: they may be too large for the link.
//!
//! Shared by all connections, because openraft opens new ones at every change of leader or members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::MemberId;
use parking_lot::Mutex;

use crate::raft::PeerError;

/// After this time without a rejection, the next one is logged again.
const REJECTION_GAP: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Silence {
    /// Too short for an outage so far.
    Since(rt::Instant),
    Logged,
}

/// The members last logged as unreachable or short of space. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct PeerReachability {
    unreachable: rt::KeyedLogLimit<u64>,
    /// Members that have answered nothing since a failed heartbeat. Locked while an outage begins or ends and is
    /// logged, because the lines of two tasks could otherwise swap, and the journal would show an outage without an
    /// end.
    silent: Arc<Mutex<BTreeMap<u64, Silence>>>,
    /// The end of each member's last outage.
    returned: Arc<Mutex<BTreeMap<u64, rt::Instant>>>,
    /// The last rejection by each member. Such a member answers heartbeats, so it is not unreachable.
    rejected: Arc<Mutex<BTreeMap<u64, rt::Instant>>>,
    started_snapshots: rt::KeyedLogLimit<u64>,
    failed_snapshots: rt::KeyedLogLimit<u64>,
    /// Of this member's last candidacy or pre-vote.
    term: Arc<AtomicU64>,
}

impl PeerReachability {
    /// Logs the next failure of each member at once: a follower may have missed the end of an outage.
    pub fn begin_term(&self, term: u64) {
        self.term.store(term, Ordering::Relaxed);
        self.silent.lock().retain(|_, silence| *silence == Silence::Logged);
    }

    /// Records that a member answered a call with entries, or a follower's probe.
    pub fn answered(&self, member: u64, peer_name: impl FnOnce() -> String) {
        let mut silent = self.silent.lock();
        silent.remove(&member);
        self.log_answer(member, peer_name);
    }

    /// Records that a member answered a heartbeat.
    pub fn heartbeat_answered(&self, member: u64, peer_name: impl FnOnce() -> String) {
        let mut silent = self.silent.lock();
        if silent.remove(&member) == Some(Silence::Logged) {
            self.log_answer(member, peer_name);
        }
    }

    /// Records a failed heartbeat. Logs the member once it has answered neither heartbeats nor entries for `limit`.
    pub fn heartbeat_failed(&self, member: u64, peer_name: &str, urls: &[String], limit: Duration) {
        let mut silent = self.silent.lock();
        let silence = silent.entry(member).or_insert_with(|| Silence::Since(rt::now()));
        if matches!(*silence, Silence::Since(first) if rt::elapsed_since(first) < limit) {
            return;
        }
        *silence = Silence::Logged;
        self.log_failure(member, peer_name, urls, "heartbeats unanswered");
    }

    /// Whether an outage has ended since then. A call from before its end may still time out, which is no new outage.
    pub fn has_returned_since(&self, member: u64, since: rt::Instant) -> bool {
        self.returned.lock().get(&member).is_some_and(|at| *at > since)
    }

    /// Records that a call with entries failed.
    pub fn failed(&self, member: u64, peer_name: &str, urls: &[String], why: &str) {
        let _in_order = self.silent.lock();
        self.log_failure(member, peer_name, urls, why);
    }

    fn log_answer(&self, member: u64, peer_name: impl FnOnce() -> String) {
        if self.ends_outage(member) {
            self.returned.lock().insert(member, rt::now());
            let peer_name = peer_name();
            tracing::info!(event = "network", peer_id = %MemberId(member), peer_name, "peer reachable");
        }
    }

    fn log_failure(&self, member: u64, peer_name: &str, urls: &[String], why: &str) {
        if self.is_first_failure(member, rt::now()) {
            tracing::warn!(
                event = "network",
                peer_id = %MemberId(member),
                peer_name,
                urls = urls.join(","),
                error = why,
                doc = "docs/runbooks/network.md#peer-unreachable",
                "peer unreachable"
            );
        }
    }

    /// Logs retries at most once a minute, because they would displace all other events of the journal.
    pub fn snapshot_started(&self, peer_id: MemberId, peer_name: &str, transfer_id: &str, bytes: u64) {
        if self.started_snapshots.admit(peer_id.0, "", rt::now()).is_some() {
            tracing::info!(event = "repair", %peer_id, peer_name, bytes, transfer_id, "snapshot transfer started");
        }
    }

    pub fn snapshot_finished(&self, peer_id: MemberId, peer_name: &str, transfer_id: &str, took: Duration) {
        self.started_snapshots.clear(&peer_id.0);
        let took_ms = took.as_millis();
        tracing::info!(event = "repair", %peer_id, peer_name, transfer_id, took_ms, "snapshot transfer finished");
    }

    /// Records that a member rejected a snapshot, or that its transfer broke off.
    pub fn snapshot_failed(&self, member: u64, peer_name: &str, status: &tonic::Status) {
        if self.is_first_snapshot_failure(member, status) {
            tracing::warn!(
                event = "repair",
                peer_id = %MemberId(member),
                peer_name,
                error = status.message(),
                doc = "docs/runbooks/member-lagging.md",
                "snapshot transfer failed, retrying"
            );
        }
    }

    /// Records that a member rejected entries because its disk is almost full.
    pub fn rejected_for_space(&self, member: u64, peer_name: &str) {
        if self.is_first_rejection(member, rt::now()) {
            let peer_id = MemberId(member);
            tracing::warn!(
                %peer_id,
                peer_name,
                reason = "disk almost full",
                doc = "docs/runbooks/disk-full.md",
                "peer rejects entries"
            );
        }
    }

    fn ends_outage(&self, member: u64) -> bool {
        self.unreachable.clear(&member)
    }

    fn is_first_failure(&self, member: u64, now: rt::Instant) -> bool {
        self.rejected.lock().remove(&member);
        // One limit for all errors, because they differ between attempts.
        self.unreachable.admit(member, &self.term.load(Ordering::Relaxed).to_string(), now).is_some()
    }

    /// Not for a member that starts or stops: its heartbeats fail too, so it is logged as unreachable.
    fn is_first_snapshot_failure(&self, member: u64, status: &tonic::Status) -> bool {
        // By code, because the messages contain sizes that change.
        PeerError::of(status) != Some(PeerError::NotRunning)
            && self.failed_snapshots.admit(member, status.code().description(), rt::now()).is_some()
    }

    /// False while rejections continue: the leader causes one whenever it has entries to send.
    fn is_first_rejection(&self, member: u64, now: rt::Instant) -> bool {
        self.unreachable.clear(&member);
        let last = self.rejected.lock().insert(member, now);
        last.is_none_or(|last| now - last >= REJECTION_GAP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_without_space_is_not_unreachable() {
        let reach = PeerReachability::default();
        let start = rt::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(reach.is_first_rejection(2, at(0)));
        for second in 1..200 {
            assert!(!reach.ends_outage(2), "it answers heartbeats all the time");
            assert!(!reach.is_first_rejection(2, at(second)));
        }
        assert!(reach.is_first_rejection(2, at(300)), "it had space in between");
        assert!(reach.is_first_failure(2, at(301)) && reach.ends_outage(2), "it was down for a moment");
        assert!(reach.is_first_rejection(2, at(302)), "it still has no space");
        assert!(reach.is_first_failure(2, at(303)) && !reach.is_first_failure(2, at(304)));
    }

    #[test]
    fn answered_heartbeat_ends_only_an_outage_of_heartbeats() {
        let reach = PeerReachability::default();
        let is_down = || !reach.is_first_failure(2, rt::now());
        let answer_heartbeat = || reach.heartbeat_answered(2, String::new);
        reach.heartbeat_failed(2, "n2", &[], Duration::ZERO);
        assert!(is_down());
        answer_heartbeat();
        reach.failed(2, "n2", &[], "append timeout");
        answer_heartbeat();
        assert!(is_down(), "entries still fail: they may be too large for the link");
        reach.heartbeat_failed(2, "n2", &[], Duration::ZERO);
        answer_heartbeat();
        assert!(!is_down(), "it was down as a whole, and is back");
    }

    #[test]
    fn restarting_member_does_not_hide_a_failed_snapshot() {
        let reach = PeerReachability::default();
        let is_logged = |message: &str| reach.is_first_snapshot_failure(2, &tonic::Status::unavailable(message));
        assert!(!reach.is_first_snapshot_failure(2, &crate::raft::transport::service::stopped("halted")));
        assert!(is_logged("connection reset") && !is_logged("connection reset"));
    }

    #[test]
    fn outage_is_logged_again_in_a_new_term() {
        let (reachability, now) = (PeerReachability::default(), rt::now());
        assert!(reachability.is_first_failure(2, now));
        reachability.begin_term(3);
        assert!(reachability.is_first_failure(2, now));
        assert!(!reachability.is_first_failure(2, now));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the race needs a second thread")]
    fn next_outage_waits_until_the_end_of_the_last_is_logged() {
        let reachability = PeerReachability::default();
        let fail = || reachability.heartbeat_failed(2, "n2", &[], Duration::ZERO);
        fail();
        std::thread::scope(|scope| {
            reachability.answered(2, || {
                let failing = scope.spawn(fail);
                std::thread::sleep(Duration::from_millis(50));
                assert!(!failing.is_finished());
                "n2".to_owned()
            });
        });
        assert!(reachability.ends_outage(2));
    }
}
