//! Renews Raft's checkpoint when it keeps too many files that compactions have replaced. Otherwise each compaction
//! would take space instead of freeing it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Condition;
use holdfast_store::storage::{FLUSH_FREE_BYTES_MIN, is_no_space};

use super::{DOC, RECLAIM_DOC, RECLAIM_RETRY_INTERVAL};
use crate::control::Space;
use crate::health::ENOUGH_BYTES;

/// The checkpoint may keep this part of the free space while compactions run.
const FREE_SPACE_DIVISOR: u64 = 16;
/// It may keep this much once they have ended.
const SETTLED_BYTES_MAX: u64 = 32 * 1024 * 1024;
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// RocksDB resumes within this time after a full disk.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The interval has a millisecond for each free MiB, within these limits, so that compactions cannot fill the disk.
const CHECK_INTERVAL_MS: (u64, u64) = (100, 5000);

#[derive(Debug, PartialEq, Eq)]
enum Action {
    Keep,
    Renew,
    Release,
}

fn choose(pinned_bytes: u64, unchanged_for: Duration, free_bytes: u64) -> Action {
    if free_bytes < FLUSH_FREE_BYTES_MIN {
        // Only if the next checkpoint then fits, because a follower may need one.
        return if free_bytes + pinned_bytes >= FLUSH_FREE_BYTES_MIN { Action::Release } else { Action::Keep };
    }
    let is_settled = pinned_bytes > SETTLED_BYTES_MAX && unchanged_for >= SETTLE_TIME;
    if is_settled || pinned_bytes > free_bytes / FREE_SPACE_DIVISOR { Action::Renew } else { Action::Keep }
}

pub async fn run(space: Arc<Space>) {
    let (mut changed_at, mut retry_at) = (rt::now(), rt::now());
    loop {
        let interval_ms = (space.health.space().free_bytes >> 20).clamp(CHECK_INTERVAL_MS.0, CHECK_INTERVAL_MS.1);
        rt::sleep(Duration::from_millis(interval_ms)).await;
        let may_renew = rt::now() >= retry_at;
        match check(&space, &mut changed_at, may_renew).await {
            // A failure during the pause after another one is not logged.
            Err(error) if may_renew => {
                let pause = if is_no_space(&error) { SPACE_RETRY_INTERVAL } else { RECLAIM_RETRY_INTERVAL };
                tracing::warn!(%error, retry_s = pause.as_secs(), doc = RECLAIM_DOC, "checkpoint renewal failed");
                retry_at = rt::now() + pause;
            }
            Ok(()) | Err(_) => {}
        }
    }
}

async fn check(space: &Space, changed_at: &mut rt::Instant, may_renew: bool) -> io::Result<()> {
    let replica = space.member.replica();
    let pinned = match replica.prune_checkpoints().await {
        // A checkpoint was removed meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        pinned => pinned?,
    };
    space.health.update_space(|status| status.pinned_bytes = pinned.by_others_bytes.unwrap_or(0));
    if std::mem::replace(&mut *space.pinned.lock(), pinned) != pinned {
        *changed_at = rt::now();
    }
    let (pinned_bytes, free_bytes) = (pinned.by_newest_bytes, space.free_bytes_for_state().await.unwrap_or(u64::MAX));
    // An interrupted transfer continues with the same files.
    let is_sent = replica.has_snapshot_receivers() && free_bytes >= ENOUGH_BYTES;
    // They may be the only ones without damage.
    let is_last_copy = space.health.has(Condition::StateCorrupt) && free_bytes >= FLUSH_FREE_BYTES_MIN;
    let action = if replica.is_checkpoint_released() && free_bytes >= FLUSH_FREE_BYTES_MIN {
        Action::Renew
    } else if is_sent || is_last_copy {
        Action::Keep
    } else {
        choose(pinned_bytes, rt::elapsed_since(*changed_at), free_bytes)
    };
    match action {
        Action::Renew if may_renew => replica.renew_checkpoint().await,
        Action::Renew | Action::Keep => Ok(()),
        Action::Release => {
            tracing::warn!(event = "disk", pinned_bytes, free_bytes, doc = DOC, "checkpoint removed to free space");
            replica.release_checkpoint().await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_keeps_less_as_the_disk_fills() {
        let at = |pinned: u64, seconds, free: u64| choose(pinned << 20, Duration::from_secs(seconds), free << 20);
        assert_eq!([at(1000, 9, 16_000), at(1001, 0, 16_000)], [Action::Keep, Action::Renew]);
        assert_eq!([at(32, 999, 16_000), at(33, 10, 16_000)], [Action::Keep, Action::Renew]);
        assert_eq!([at(7, 0, 96), at(7, 0, 95), at(7, 999, 88)], [Action::Renew, Action::Release, Action::Keep]);
    }
}
