//! Limits the memory of responses that wait for their clients, over all connections of a kind of port.
//!
//! The HTTP library buffers a frame or two for each stream, and a client may open any number of streams without reading
//! them. The server cannot take such a frame back, so at the limit it closes connections. It begins with the largest
//! product of bytes and waiting time, so that stalled clients go before one that is reading a large response.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use holdfast_base::rt;

use super::{Call, Connection, Table};

/// What each frame counts besides its data: the state and the task of its stream.
const FRAME_BYTES: usize = 2048;
/// One frame counts for at most 1/n of the limit, so that a watch response of any size can be sent.
const FRAME_SHARE: usize = 4;

/// Sums over the frames of one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unsent {
    bytes: usize,
    /// Each frame's bytes, multiplied by the time when it was queued.
    queued_byte_ms: u128,
}

impl Unsent {
    fn waited_byte_ms(self, now_ms: u64) -> u128 {
        // Rounded up, so that size decides between new frames.
        (self.bytes as u128 * u128::from(now_ms + 1)).saturating_sub(self.queued_byte_ms)
    }
}

struct UnsentFrame {
    data: Bytes,
    counted: Unsent,
    connection: Arc<Connection>,
}

impl Call {
    /// Counts the data of a response until the HTTP library drops the result.
    pub fn count_until_sent(&self, data: Bytes, total_bytes_max: usize) -> Bytes {
        let (table, bytes) = (&self.connection.table, (data.len() + FRAME_BYTES).min(total_bytes_max / FRAME_SHARE));
        let counted = Unsent { bytes, queued_byte_ms: bytes as u128 * u128::from(table.now_ms()) };
        if let Some(unsent) = &mut *self.connection.unsent.lock() {
            unsent.bytes += bytes;
            unsent.queued_byte_ms += counted.queued_byte_ms;
            table.unsent_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        if table.unsent_bytes.load(Ordering::Relaxed) > total_bytes_max {
            table.close_slowest(total_bytes_max);
        }
        Bytes::from_owner(UnsentFrame { data, counted, connection: Arc::clone(&self.connection) })
    }
}

impl AsRef<[u8]> for UnsentFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for UnsentFrame {
    fn drop(&mut self) {
        if let Some(unsent) = &mut *self.connection.unsent.lock() {
            unsent.bytes -= self.counted.bytes;
            unsent.queued_byte_ms -= self.counted.queued_byte_ms;
            self.connection.table.unsent_bytes.fetch_sub(self.counted.bytes, Ordering::Relaxed);
        }
    }
}

impl Connection {
    /// For a connection that ends, so that no other one is closed for its frames. Returns their bytes.
    pub(super) fn stop_counting_unsent(&self) -> usize {
        let bytes = self.unsent.lock().take().map_or(0, |unsent| unsent.bytes);
        self.table.unsent_bytes.fetch_sub(bytes, Ordering::Relaxed);
        bytes
    }
}

impl Table {
    /// Closes connections until the others are within the limit.
    fn close_slowest(&self, total_bytes_max: usize) {
        // Locked throughout, so that two threads do not close connections for the same bytes.
        let (open, now_ms) = (self.open.lock(), self.now_ms());
        let waited = |connection: &Connection| connection.unsent.lock().map_or(0, |all| all.waited_byte_ms(now_ms));
        let mut waiting = open.sorted_by(waited);
        while self.unsent_bytes.load(Ordering::Relaxed) > total_bytes_max
            && let Some(slowest) = waiting.pop()
        {
            let unsent_bytes = slowest.stop_counting_unsent();
            self.metrics.closed_unread.inc();
            slowest.close();
            if let Some(suppressed) = self.unsent_log.admit(rt::now()) {
                let (remote_addr, doc) = (slowest.remote, "docs/operate/overload.md#memory");
                tracing::warn!(%remote_addr, unsent_bytes, suppressed, doc, "slow client disconnected");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use holdfast_base::metrics::ConnectionMetrics;

    use super::*;
    use crate::net::limits::connections::Connections;

    #[tokio::test]
    async fn small_stalled_clients_are_closed_before_a_reader_of_a_huge_response() {
        const BYTES_MAX: usize = 80_000;
        let connections = Connections::new(100, usize::MAX, ConnectionMetrics::new().of_port("client"));
        let respond = async |bytes: usize| {
            let slot = connections.admit(([127, 0, 0, 1], 1).into()).await.unwrap();
            (Call::new(Arc::clone(slot.connection()), 0).count_until_sent(vec![0; bytes].into(), BYTES_MAX), slot)
        };
        let stalled = futures::future::join_all((0..8).map(|_| respond(BYTES_MAX / 8 - FRAME_BYTES))).await;
        rt::sleep(Duration::from_millis(500)).await;
        let (_frame, reader) = respond(2 * BYTES_MAX).await;
        assert!(!reader.connection().must_close.load(Ordering::Acquire));
        assert_eq!(connections.metrics().closed_unread.get(), 2);

        drop((stalled, reader));
        assert_eq!(connections.table.unsent_bytes.load(Ordering::Relaxed), 0);
    }
}
