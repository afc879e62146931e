//! Stops a node in order, with a timeout for each step.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::rt::watch::WatchSender as _;

use super::Node;
use crate::archive::Archiver;
use crate::member::Deadline;

/// Timeout for the leadership transfer at shutdown.
const TRANSFER_TIMEOUT_MS: u64 = 2_000;
/// Timeout for requests in progress at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The same on the peer port, once Raft has stopped. Short, because a frozen peer never closes its connections.
const PEER_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the shutdown of Raft, which may be waiting for a stalled disk.
const RAFT_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the last upload to the archive. The other members upload the rest.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the last save of what the other members have acknowledged.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the state flush at shutdown. The log has all data, and supervisors usually kill after 30 s in all.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    /// Transfers leadership, drains requests, and flushes the state.
    pub async fn stop(&self) {
        self.member().halt().announce_shutdown();
        self.member().replica().disable_elections();
        let transfer = self.components.leadership.transfer_before_stop(Deadline::after_ms(TRANSFER_TIMEOUT_MS));
        if let Some(Err(error)) = in_time("leadership transfer", RAFT_STOP_TIMEOUT, transfer).await {
            tracing::warn!(%error, "leadership transfer failed");
        }
        // Ends open streams first, because the servers would wait for them.
        let _no_receiver = self.stopping.send(true);
        let proxied = rt::timeout(DRAIN_TIMEOUT, self.inbound_calls.drain());
        let (is_drained, proxied) = futures::future::join(self.clients.stop(DRAIN_TIMEOUT), proxied).await;
        if !is_drained || proxied.is_err() {
            tracing::info!(waited_ms = DRAIN_TIMEOUT.as_millis() as u64, "client connections still open at shutdown");
        }
        if let Some(archiver) = &self.archiver
            && !rt::timeout(ARCHIVE_TIMEOUT, Box::pin(archive_last_writes(archiver))).await.unwrap_or(false)
        {
            tracing::warn!(doc = "docs/runbooks/archive.md#lag", "last writes not archived before the stop");
        }
        // The leader's stream to this member ends with Raft, so the peer port is closed last.
        let _stopped = in_time("raft shutdown", RAFT_STOP_TIMEOUT, self.member().replica().shutdown()).await;
        let _is_drained = self.peers.stop(PEER_DRAIN_TIMEOUT).await;
        let store = Arc::clone(self.member().store());
        let flushing = rt::spawn_blocking(move || store.engine().flush());
        let flushing = in_time("state flush", FLUSH_TIMEOUT, flushing);
        let saving = in_time("acknowledged positions", SAVE_TIMEOUT, self.ack_saver.finish());
        let (flushed, _saved) = futures::future::join(flushing, saving).await;
        match flushed {
            Some(Ok(Ok(()))) => tracing::info!(event = "member", "node stopped"),
            Some(Ok(Err(error))) => tracing::error!(
                %error,
                doc = "docs/runbooks/bad-disk.md#failed-writes",
                "state flush failed"
            ),
            Some(Err(error)) => tracing::error!(
                %error,
                doc = "docs/runbooks/bad-disk.md#failed-writes",
                "state flush failed"
            ),
            None => {}
        }
    }
}

/// Returns whether that has succeeded.
async fn archive_last_writes(archiver: &Archiver) -> bool {
    archiver.flush().await.is_ok() && archiver.record_log_end().await.is_ok()
}

/// Runs one step of the shutdown. A step that hangs is abandoned: the process exits anyway, and the log has all data.
async fn in_time<T>(step: &'static str, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let done = rt::timeout(limit, work).await.ok();
    if done.is_none() {
        tracing::error!(
            step,
            timeout_s = limit.as_secs(),
            doc = "docs/operate/upgrades.md#restarts-and-upgrades",
            "shutdown step timed out"
        );
    }
    done
}
