//! Members that receive a snapshot from this one, or catch up after it.
//!
//! Meanwhile this member keeps its checkpoint and its log, within the limits of `checkpoints/log_retention.rs`. So the
//! log has the entries that the receiver needs next, and an interrupted transfer goes on with the same files.
//!
//! ```text
//!   offered --answer--> receiving --end--> catching up --> forgotten, with the newest entries or without progress
//!      |                    ^
//!      +--no answer--> silent: keeps nothing until it answers an offer
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_base::rt;
use holdfast_proto::peer::SnapshotProgress;
use parking_lot::Mutex;

/// A member that acknowledges no further entry for this long is no longer waited for.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Cheap to clone; clones share the list.
#[derive(Clone, Debug, Default)]
pub struct Receivers {
    /// Has an entry for each member that was offered a snapshot and did not catch up.
    members: Arc<Mutex<BTreeMap<u64, ReceiverState>>>,
}

#[derive(Clone, Debug)]
enum ReceiverState {
    Offered,
    Receiving {
        total_bytes: u64,
        unsent_bytes: Arc<AtomicU64>,
    },
    Silent,
    /// The last acknowledged entry, and when it was first seen.
    CatchingUp {
        last: u64,
        since: rt::Instant,
    },
}

/// One attempt to send a snapshot. Ends when dropped.
#[derive(Debug)]
pub struct SnapshotTransfer {
    receivers: Receivers,
    member: u64,
}

impl Receivers {
    /// Call before a snapshot is offered to a member.
    pub fn begin(&self, member: u64) -> SnapshotTransfer {
        let mut members = self.members.lock();
        match members.get(&member) {
            // openraft offers snapshots to members that are down, too.
            Some(ReceiverState::Silent) => {}
            // Offers fail while a receiver restarts, and it needs the same files afterwards.
            Some(ReceiverState::CatchingUp { since, .. }) if rt::elapsed_since(*since) < PROGRESS_TIMEOUT => {}
            _ => {
                members.insert(member, ReceiverState::Offered);
            }
        }
        SnapshotTransfer { receivers: self.clone(), member }
    }

    /// Whether a member receives a snapshot, or may soon continue with the same files.
    pub fn is_any_active(&self) -> bool {
        self.members.lock().values().any(|state| match state {
            ReceiverState::Offered | ReceiverState::Receiving { .. } => true,
            ReceiverState::CatchingUp { since, .. } => rt::elapsed_since(*since) < PROGRESS_TIMEOUT,
            ReceiverState::Silent => false,
        })
    }

    pub fn progress(&self) -> Vec<SnapshotProgress> {
        let of_member = |(&member_id, state): (&u64, &ReceiverState)| {
            let ReceiverState::Receiving { total_bytes, unsent_bytes } = state else { return None };
            let unsent_bytes = unsent_bytes.load(Ordering::Relaxed);
            Some(SnapshotProgress { member_id, total_bytes: *total_bytes, unsent_bytes })
        };
        self.members.lock().iter().filter_map(of_member).collect()
    }

    /// Forgets members that were removed from the cluster, once their transfers have ended.
    pub fn forget_removed(&self, is_member: impl Fn(u64) -> bool) {
        let is_sent = |state: &ReceiverState| matches!(state, ReceiverState::Offered | ReceiverState::Receiving { .. });
        self.members.lock().retain(|member, state| is_sent(state) || is_member(*member));
    }

    /// Forgets members that have reached the entry `kept_from`, or make no progress. `acknowledged` returns the last
    /// entry that a member has.
    pub fn forget_finished(&self, kept_from: u64, acknowledged: impl Fn(u64) -> u64) {
        let now = rt::now();
        self.members.lock().retain(|member, state| {
            let ReceiverState::CatchingUp { last, since } = state else { return true };
            let acknowledged = acknowledged(*member);
            if acknowledged > *last {
                (*last, *since) = (acknowledged, now);
            }
            acknowledged < kept_from && now - *since < PROGRESS_TIMEOUT
        });
    }
}

impl SnapshotTransfer {
    /// The member has answered the offer. Returns the counter of unsent bytes, which the sender decreases.
    pub fn answered(&self, total_bytes: u64, missing_bytes: u64) -> Arc<AtomicU64> {
        let unsent_bytes = Arc::new(AtomicU64::new(missing_bytes));
        let state = ReceiverState::Receiving { total_bytes, unsent_bytes: Arc::clone(&unsent_bytes) };
        self.receivers.members.lock().insert(self.member, state);
        unsent_bytes
    }
}

impl Drop for SnapshotTransfer {
    fn drop(&mut self) {
        let mut members = self.receivers.members.lock();
        let next = match members.get(&self.member) {
            Some(ReceiverState::Offered) => ReceiverState::Silent,
            Some(ReceiverState::Receiving { .. }) => ReceiverState::CatchingUp { last: 0, since: rt::now() },
            Some(ReceiverState::Silent | ReceiverState::CatchingUp { .. }) | None => return,
        };
        members.insert(self.member, next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Receivers {
        fn need_log(&self, kept_from: u64, acknowledged: impl Fn(u64) -> u64) -> bool {
            self.forget_finished(kept_from, acknowledged);
            self.is_any_active()
        }
    }

    #[test]
    fn log_is_kept_until_the_receiver_has_caught_up() {
        let receivers = Receivers::default();
        assert!(!receivers.need_log(100, |_| 0));
        let transfer = receivers.begin(2);
        assert!(receivers.need_log(100, |_| 0), "its snapshot is being digested");
        transfer.answered(1, 1);
        assert!(receivers.need_log(100, |_| 0));
        drop(transfer);
        assert!(receivers.need_log(100, |_| 50), "it lacks entries that would be purged");
        assert!(receivers.need_log(200, |_| 150));
        assert!(!receivers.need_log(200, |_| 200));
        assert!(!receivers.need_log(300, |_| 200), "later it is a follower like any other");
    }

    #[test]
    fn log_is_not_kept_for_a_member_that_is_down() {
        let receivers = Receivers::default();
        drop(receivers.begin(2));
        assert!(!receivers.need_log(100, |_| 0));
        let transfer = receivers.begin(2);
        assert!(!receivers.need_log(100, |_| 0), "it did not answer the last offer");
        transfer.answered(1, 1);
        assert!(receivers.need_log(100, |_| 0));
    }

    #[test]
    fn log_is_kept_during_a_short_outage_of_the_receiver() {
        let receivers = Receivers::default();
        receivers.begin(2).answered(1, 1);
        drop(receivers.begin(2));
        assert!(receivers.need_log(100, |_| 0));
        receivers.members.lock().insert(2, ReceiverState::CatchingUp { last: 0, since: rt::now() - PROGRESS_TIMEOUT });
        drop(receivers.begin(2));
        assert!(!receivers.need_log(100, |_| 0));
    }

    #[test]
    fn log_is_not_kept_for_a_removed_member() {
        let receivers = Receivers::default();
        let transfer = receivers.begin(2);
        transfer.answered(1, 1);
        receivers.forget_removed(|_| false);
        assert!(receivers.is_any_active(), "its files are still being read");
        drop(transfer);
        receivers.forget_removed(|_| true);
        assert!(receivers.is_any_active());
        receivers.forget_removed(|_| false);
        assert!(!receivers.is_any_active());
    }

    #[test]
    fn log_is_not_kept_without_progress() {
        let receivers = Receivers::default();
        let transfer = receivers.begin(2);
        transfer.answered(1, 1);
        drop(transfer);
        assert!(receivers.need_log(100, |_| 50));
        let long_ago = ReceiverState::CatchingUp { last: 50, since: rt::now() - PROGRESS_TIMEOUT };
        receivers.members.lock().insert(2, long_ago.clone());
        assert!(receivers.need_log(100, |_| 51), "an entry is progress");
        receivers.members.lock().insert(2, long_ago);
        assert!(!receivers.need_log(100, |_| 50));
    }
}
