//! Finds the largest prefixes while the quota is nearly used up, so that the warning and the alarm can name them.
//!
//! It has its own task, because the scan of a large state must not delay the loops that free space.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{ByteSize, RequestClass};
use holdfast_proto::v1::{KeyUsage, UsageRequest, UsageResponse};
use holdfast_store::auth::KeySet;
use holdfast_store::inspect;
use holdfast_store::storage::CountedView;

use super::Space;
use crate::health::is_nearly_full;
use crate::member::Deadline;
use crate::requests::{Reads, read_kind};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Scans take at most this part of a thread.
const TIME_DIVISOR: u32 = 10;
/// The state is scanned again when its size has changed by this part.
const CHANGE_DIVISOR: u64 = 20;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const PREFIXES_MAX: usize = 3;
const NAME_BYTES_MAX: usize = 100;

pub async fn run(space: Arc<Space>, reads: Arc<Reads>) {
    // Whether the alarm was raised at the last scan, and the size of the state then.
    let mut scanned: Option<(bool, u64)> = None;
    rt::every(POLL_INTERVAL, async move || {
        let (status, has_alarm) = (space.health.space(), space.member.has_space_alarm());
        if space.member.is_witness() || !(has_alarm || is_nearly_full(&status)) {
            (scanned, *space.largest_prefixes.lock()) = (None, None);
            return;
        }
        let is_new = scanned.is_none_or(|(had_alarm, _)| has_alarm && !had_alarm);
        if !is_new && scanned.is_some_and(|(_, bytes)| bytes.abs_diff(status.state_bytes) <= bytes / CHANGE_DIVISOR) {
            return;
        }
        let started = rt::now();
        if let Some(usage) = scan(&reads).await {
            let largest = describe(&usage);
            if let Some(largest) = largest.as_ref().filter(|_| is_new && space.member.replica().is_leader()) {
                let (used_bytes, quota_bytes) = (status.state_bytes, status.quota_bytes);
                let doc = "docs/runbooks/alarms.md#nospace";
                tracing::warn!(event = "alarm", largest, used_bytes, quota_bytes, doc, "largest prefixes");
            }
            (scanned, *space.largest_prefixes.lock()) = (Some((has_alarm, status.state_bytes)), largest);
        }
        rt::sleep(rt::elapsed_since(started) * (TIME_DIVISOR - 1)).await;
    })
    .await;
}

/// `None` after an error. The scrub reports damage.
async fn scan(reads: &Reads) -> Option<UsageResponse> {
    let request = UsageRequest { limit: PREFIXES_MAX as u32, ..UsageRequest::default() };
    let read = move |view: &CountedView<'_>| inspect::usage(view, &KeySet::all(), &request).ok();
    // Not rejected under overload, because a flood of writes is the usual cause.
    let (class, start_by) = (RequestClass::Continuation, Deadline::after(START_TIMEOUT));
    reads.read_unswitched(read_kind("largest prefixes"), class, start_by, read).await.ok().flatten()
}

/// For example: `"/registry/events/" 6.1 GB (76 %, last written by apiserver), "jobs/" 1.2 GB (15 %)`.
fn describe(usage: &UsageResponse) -> Option<String> {
    let size = |usage: &KeyUsage| usage.bytes + usage.history_bytes;
    let total = usage.total.as_ref().map(size).filter(|total| *total > 0)?;
    let largest = if usage.largest.is_empty() { &usage.children } else { &usage.largest };
    let texts = largest.iter().take(PREFIXES_MAX).map(|entry| {
        let name = entry.name[..entry.name.len().min(NAME_BYTES_MAX)].escape_ascii();
        let user = entry.last_author.as_ref().map(|author| &author.user).filter(|user| !user.is_empty());
        let user = user.map(|user| format!(", last written by {}", user.escape_debug())).unwrap_or_default();
        format!("\"{name}\" {} ({} %{user})", ByteSize(size(entry)), size(entry) * 100 / total)
    });
    Some(texts.collect::<Vec<_>>().join(", "))
}
