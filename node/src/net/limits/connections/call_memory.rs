//! Limits the memory of open calls, with their requests and watchers, over all connections of a kind of port.
//!
//! A client that never ends its streams or watchers would otherwise exhaust the memory. At the limit, the server closes
//! the connection that holds the most. If it rejected new calls instead, that client would keep all others out.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_base::rt;

use super::{Connection, Table};

/// At least 1/n of the limit is freed at once, so that many small connections do not cause a scan for each call.
const FREED_SHARE: usize = 64;
/// One buffer counts for at most 1/n of the limit, so that a watch response of any size can be sent.
const BUFFER_SHARE: usize = 4;

/// An estimate of memory that a call holds. It counts for the call's connection until this is dropped.
#[derive(Debug, Default)]
pub struct CallMemory {
    connection: Option<Arc<Connection>>,
    bytes: AtomicUsize,
}

impl CallMemory {
    pub(super) fn new(connection: &Arc<Connection>) -> Self {
        Self { connection: Some(Arc::clone(connection)), bytes: AtomicUsize::new(0) }
    }

    pub fn set(&self, bytes: usize) {
        self.count(self.bytes.swap(bytes, Ordering::Relaxed), bytes);
    }

    pub fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.count(0, bytes);
    }

    /// For a buffer of messages, which may not shrink. It counts for at most a share of the limit.
    pub fn raise_to(&self, bytes: usize) {
        let Some(connection) = &self.connection else { return };
        let bytes = bytes.min(connection.table.call_bytes_max / BUFFER_SHARE);
        let before = self.bytes.fetch_max(bytes, Ordering::Relaxed);
        self.count(before, before.max(bytes));
    }

    fn count(&self, before: usize, after: usize) {
        let change = after as i64 - before as i64;
        let Some(connection) = self.connection.as_ref().filter(|_| change != 0) else { return };
        let table = &connection.table;
        if let Some(call_bytes) = &mut *connection.call_bytes.lock() {
            *call_bytes += change;
            table.metrics.call_bytes.add(change);
        }
        if change > 0 && table.call_bytes() > table.call_bytes_max {
            table.close_largest();
        }
    }
}

impl Drop for CallMemory {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Connection {
    /// For a connection that ends, so that no other one is closed for its calls. Returns their bytes.
    pub(super) fn stop_counting_calls(&self) -> i64 {
        let mut counted = self.call_bytes.lock();
        let bytes = counted.take().unwrap_or(0);
        self.table.metrics.call_bytes.sub(bytes);
        bytes
    }
}

impl Table {
    fn call_bytes(&self) -> usize {
        usize::try_from(self.metrics.call_bytes.get()).unwrap_or(0)
    }

    fn close_largest(&self) {
        // Locked throughout, so that two threads do not close connections for the same bytes.
        let open = self.open.lock();
        if self.call_bytes() <= self.call_bytes_max {
            return;
        }
        let mut holders = open.sorted_by(|connection| connection.call_bytes.lock().unwrap_or(0));
        while self.call_bytes() > self.call_bytes_max - self.call_bytes_max / FREED_SHARE
            && let Some(largest) = holders.pop()
        {
            let (call_bytes, streams) = (largest.stop_counting_calls(), largest.streams_open.load(Ordering::Relaxed));
            self.metrics.closed_for_memory.inc();
            largest.close();
            if let Some(suppressed) = self.call_memory_log.admit(rt::now()) {
                tracing::warn!(
                    event = "overload",
                    remote_addr = %largest.remote,
                    call_bytes,
                    streams,
                    limit_bytes = self.call_bytes_max,
                    suppressed,
                    doc = "docs/operate/overload.md#open-calls-and-watchers",
                    "call memory limit reached, client disconnected"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::metrics::ConnectionMetrics;

    use super::*;
    use crate::net::limits::connections::Connections;

    #[tokio::test]
    async fn largest_connection_is_closed_when_another_passes_the_limit() {
        let connections = Connections::new(100, 1000, ConnectionMetrics::new().of_port("client"));
        let hold = async |bytes| {
            let slot = connections.admit(([127, 0, 0, 1], 1).into()).await.unwrap();
            let memory = CallMemory::new(slot.connection());
            memory.set(bytes);
            (slot, memory)
        };
        let all = [hold(100).await, hold(600).await, hold(300).await];
        let closed = || all.each_ref().map(|(slot, _)| slot.connection().must_close.load(Ordering::Acquire));
        let [small, large, medium] = all.each_ref().map(|(_, memory)| memory);
        // One buffer counts for less than this holds already.
        medium.raise_to(2000);
        assert_eq!((closed(), connections.table.call_bytes()), ([false; 3], 1000));

        small.add(1);
        // The calls of a closed connection end a little later.
        large.add(5000);
        assert_eq!((closed(), connections.table.call_bytes()), ([false, true, false], 401));
        drop(all);
        assert_eq!(connections.metrics().call_bytes.get(), 0);
    }
}
