//! A restarted member serves no data until it has applied its log again.
//!
//! After a crash, the state is that of its last flush, which may be hours old. Reads would go back in time, new watches
//! would get old events, and revoked permissions would be valid again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{Condition, LogId};

use super::HOLD_TIME;
use crate::health::Health;

/// The wait of requests after [`HOLD_TIME`]. A late leader may commit the last entries at any time.
const HOLD_TIME_MIN: Duration = Duration::from_millis(500);
/// For this long after the start, background work waits for the replay.
const YIELD_TIME_MAX: Duration = Duration::from_secs(60);

pub struct LogReplay {
    /// The end of the log at the start.
    last: LogId,
    started_at: rt::Instant,
    has_ended: AtomicBool,
}

impl LogReplay {
    pub fn new(last: Option<LogId>) -> Self {
        Self { last: last.unwrap_or_default(), started_at: rt::now(), has_ended: false.into() }
    }
}

impl Health {
    /// Whether the state may lack entries that it had before this member's start, and will soon have them.
    pub(in crate::health) fn is_replaying(&self) -> bool {
        let replay = &self.log_replay;
        if replay.has_ended.load(Ordering::Acquire) {
            return false;
        }
        if self.member.replica().applied() >= replay.last {
            replay.has_ended.store(true, Ordering::Release);
            return false;
        }
        // The stored commit index may be too low. A leader corrects it, but the survivor of a lost quorum gets none.
        let awaits_leader = rt::elapsed_since(replay.started_at) < self.member.timing().leader_timeout();
        let status = self.member.status();
        // Operators need a member whose apply has stopped, to free space or to save its data.
        (awaits_leader || status.applied_index < status.committed_index) && !self.member.may_apply_block()
    }

    /// Delays a request until the replay ends, by `hold_max` at most. One that `may_be_proxied` waits only until there
    /// is an upstream.
    pub async fn hold_while_replaying(&self, may_be_proxied: bool, hold_max: Duration) {
        if !self.is_replaying() {
            return;
        }
        let left = HOLD_TIME.saturating_sub(rt::elapsed_since(self.log_replay.started_at));
        let hold = async {
            tokio::select! {
                biased;
                () = self.wait_for_end(Condition::Replaying) => {}
                () = self.wait_for_upstream(), if may_be_proxied => {}
            }
        };
        // Boxed, because the future of every call contains this one.
        let _still_replaying = Box::pin(rt::timeout(left.max(HOLD_TIME_MIN).min(hold_max), hold)).await;
    }

    /// Resolves when the replay has ended, or when damage or a full disk has stopped it.
    pub async fn wait_for_replay(&self) {
        if self.is_replaying() {
            let (applied_index, last_index) = (self.member.replica().applied().index, self.log_replay.last.index);
            tracing::info!(applied_index, last_index, "waiting for log replay");
        }
        self.wait_for_end(Condition::Replaying).await;
    }

    /// Delays background work that would slow the replay, until a minute after the start at most.
    pub async fn yield_to_replay(&self) {
        let left = YIELD_TIME_MAX.saturating_sub(rt::elapsed_since(self.log_replay.started_at));
        let _still_replaying = rt::timeout(left, self.wait_for_end(Condition::Replaying)).await;
    }
}
