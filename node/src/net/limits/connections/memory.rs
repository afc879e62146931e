//! Counts the memory of each connection, and closes connections when a share is exceeded.
//!
//! A client that never ends its streams, or never reads its responses, would otherwise exhaust the memory. If the
//! server rejected new calls instead, that client would keep all others out. And it cannot take back a frame that the
//! HTTP library has buffered.
//!
//! | share | closed first |
//! |---|---|
//! | calls | the connection with the most bytes |
//! | unsent | the one with the largest product of bytes and waiting time, so stalled clients go before slow ones |
//!
//! A closed connection frees its memory only when its tasks run, and thousands of other calls may respond before that.
//! So while such memory is more than a quarter of its share, all calls wait, for a second at most.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use holdfast_base::memory::{Account, MemoryShare, Reservation, Share};
use holdfast_base::rt;
use parking_lot::Mutex;
use tonic::Status;

use super::{Call, Connection, Table};

/// At least 1/n of a share is freed at once, so that many small connections do not cause a scan for each call.
const FREED_DIVISOR: usize = 64;
/// Calls wait while closed connections hold more than 1/n of a share.
const CLOSED_DIVISOR: usize = 4;
/// How long calls wait after a disconnection. Memory that is held longer may never be freed, as with a hung disk.
const YIELD_MS_MAX: u64 = 1000;
/// What each frame counts besides its data: the state and the task of its stream.
const FRAME_BYTES: usize = 2048;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemoryUse {
    Calls,
    Unsent,
}

/// One connection's part of a share.
pub(super) struct ConnectionAccount {
    table: Arc<Table>,
    used_for: MemoryUse,
    name: Share,
    share: Arc<MemoryShare>,
    /// `None` once the connection ends, so that no other one is closed for its memory.
    held: Mutex<Option<Held>>,
}

#[derive(Clone, Copy, Default)]
struct Held {
    bytes: usize,
    /// When these bytes were added, on average. Only for unsent frames.
    since_ms: f64,
}

/// By [`MemoryUse`]. `None` on a port whose memory is not limited.
pub(super) fn new_accounts(table: &Arc<Table>) -> Option<[Arc<ConnectionAccount>; 2]> {
    let memory = table.memory.as_ref()?;
    Some([(MemoryUse::Calls, memory.calls), (MemoryUse::Unsent, memory.unsent)].map(|(used_for, name)| {
        let (share, held) = (Arc::clone(memory.budget.share(name)), Mutex::new(Some(Held::default())));
        Arc::new(ConnectionAccount { table: Arc::clone(table), used_for, name, share, held })
    }))
}

impl Account for ConnectionAccount {
    fn share(&self) -> &MemoryShare {
        &self.share
    }

    fn add(&self, bytes: usize) {
        if let Some(held) = &mut *self.held.lock() {
            held.bytes += bytes;
            if self.used_for == MemoryUse::Unsent {
                held.since_ms += (self.table.now_ms() as f64 - held.since_ms) * bytes as f64 / held.bytes as f64;
            }
            self.share.add(bytes);
        } else {
            self.closed_bytes().fetch_add(bytes, Ordering::Relaxed);
        }
        if self.share.is_exceeded() {
            self.evict();
        }
    }

    fn subtract(&self, bytes: usize) {
        if let Some(held) = &mut *self.held.lock() {
            held.bytes -= bytes;
            self.share.subtract(bytes);
        } else {
            self.closed_bytes().fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

impl ConnectionAccount {
    fn closed_bytes(&self) -> &AtomicUsize {
        &self.table.closed_bytes[self.used_for as usize]
    }

    /// Closes connections of this port until the share has free space.
    fn evict(&self) {
        // Locked throughout, so that two threads do not close connections for the same bytes.
        let (open, limit_bytes) = (self.table.open.lock(), self.share.bytes_max());
        if !self.share.is_exceeded() {
            return;
        }
        let now_ms = self.table.now_ms() as f64;
        let weigh = |connection: &Connection| {
            let held = (*connection.account(self.used_for)?.held.lock()).filter(|held| held.bytes > 0)?;
            // Rounded up, so that size decides between new frames. For calls, it is the same on all connections.
            Some((held.bytes as f64 * ((now_ms - held.since_ms).max(0.0) + 1.0)) as u128)
        };
        let mut holders: Vec<_> = open.by_id.values().filter_map(|it| Some((weigh(it)?, it))).collect();
        holders.sort_by_key(|(weight, _)| *weight);
        while self.share.used_bytes() > limit_bytes - limit_bytes / FREED_DIVISOR
            && let Some((_, heaviest)) = holders.pop()
        {
            self.disconnect(heaviest);
        }
    }

    fn disconnect(&self, connection: &Connection) {
        let held_bytes = connection.stop_counting()[self.used_for as usize];
        connection.close();
        self.table.yield_until_ms.store(self.table.now_ms() + YIELD_MS_MAX, Ordering::Relaxed);
        match self.used_for {
            MemoryUse::Calls => self.table.metrics.closed_for_memory.inc(),
            MemoryUse::Unsent => self.table.metrics.closed_unread.inc(),
        }
        if let Some(suppressed) = self.table.memory_log.admit(rt::now()) {
            tracing::warn!(
                event = "overload",
                share = self.name.name(),
                remote_addr = %connection.remote,
                held_bytes,
                streams = connection.streams_open.load(Ordering::Relaxed),
                limit_bytes = self.share.bytes_max(),
                suppressed,
                doc = "docs/operate/memory.md#disconnected-clients",
                "memory full, client disconnected"
            );
        }
    }
}

impl fmt::Debug for ConnectionAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

impl Connection {
    fn account(&self, used_for: MemoryUse) -> Option<&Arc<ConnectionAccount>> {
        Some(&self.accounts.as_ref()?[used_for as usize])
    }

    pub(super) fn reserve(&self, used_for: MemoryUse, bytes: usize) -> Reservation {
        let reserve = |account| Reservation::new(Arc::<ConnectionAccount>::clone(account), bytes);
        self.account(used_for).map(reserve).unwrap_or_default()
    }

    /// For a connection that ends. Returns the bytes that it held, by [`MemoryUse`].
    pub(super) fn stop_counting(&self) -> [usize; 2] {
        let stop = |account: &Arc<ConnectionAccount>| {
            let mut held = account.held.lock();
            let bytes = held.take().map_or(0, |held| held.bytes);
            account.share.subtract(bytes);
            account.closed_bytes().fetch_add(bytes, Ordering::Relaxed);
            bytes
        };
        self.accounts.as_ref().map_or([0; 2], |accounts| accounts.each_ref().map(stop))
    }
}

impl Call {
    /// Whether a call must wait before it produces more, so that closed connections can free their memory first.
    pub fn must_yield(&self) -> bool {
        let (table, mut accounts) = (&self.connection.table, self.connection.accounts.iter().flatten());
        accounts.any(|it| it.closed_bytes().load(Ordering::Relaxed) > it.share.bytes_max() / CLOSED_DIVISOR)
            && table.now_ms() < table.yield_until_ms.load(Ordering::Relaxed)
    }

    pub fn is_closed(&self) -> bool {
        self.connection.must_close.load(Ordering::Relaxed)
    }

    /// Counts the data of a response until the HTTP library drops the result. Fails on a closed connection.
    pub fn count_until_sent(&self, data: Bytes) -> Result<Bytes, Status> {
        if self.connection.accounts.is_none() {
            return Ok(data);
        }
        if self.is_closed() {
            return Err(Status::unavailable("holdfast: connection closed"));
        }
        let memory = self.connection.reserve(MemoryUse::Unsent, 0);
        memory.raise_to(data.len() + FRAME_BYTES);
        Ok(Bytes::from_owner(UnsentFrame { data, _memory: memory }))
    }
}

struct UnsentFrame {
    data: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for UnsentFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use holdfast_base::memory::MemoryBudget;
    use holdfast_base::metrics::ConnectionMetrics;

    use super::*;
    use crate::net::{Connections, PortMemory};

    fn connections(share: Share, bytes_max: usize) -> (Connections, Arc<MemoryShare>) {
        let budget = MemoryBudget::default().with_share(share, bytes_max);
        let (memory, metrics) = (PortMemory::of_clients(&budget), ConnectionMetrics::new().of_port("client"));
        (Connections::new(100, Some(memory), metrics), Arc::clone(budget.share(share)))
    }

    #[tokio::test]
    async fn largest_connection_is_closed_when_another_passes_the_limit() {
        let (connections, share) = connections(Share::Calls, 1000);
        let hold = async |bytes| {
            let slot = connections.admit(([127, 0, 0, 1], 1).into()).await.unwrap();
            let memory = slot.connection().reserve(MemoryUse::Calls, bytes);
            (slot, memory)
        };
        let all = [hold(100).await, hold(600).await, hold(300).await];
        let closed = || all.each_ref().map(|(slot, _)| slot.connection().must_close.load(Ordering::Acquire));
        let [small, large, medium] = all.each_ref().map(|(_, memory)| memory);
        // One buffer counts for less than this holds already.
        medium.raise_to(2000);
        assert_eq!((closed(), share.used_bytes()), ([false; 3], 1000));

        small.add(1);
        // The calls of a closed connection end a little later.
        large.add(5000);
        assert_eq!((closed(), share.used_bytes()), ([false, true, false], 401));
        drop(all);
        assert_eq!(share.used_bytes(), 0);
    }

    #[tokio::test]
    async fn small_stalled_clients_are_closed_before_a_reader_of_a_huge_response() {
        const BYTES_MAX: usize = 80_000;
        let (connections, share) = connections(Share::Unsent, BYTES_MAX);
        let respond = async |bytes: usize| {
            let slot = connections.admit(([127, 0, 0, 1], 1).into()).await.unwrap();
            (Call::new(Arc::clone(slot.connection()), 0).count_until_sent(vec![0; bytes].into()).unwrap(), slot)
        };
        let stalled = futures::future::join_all((0..8).map(|_| respond(BYTES_MAX / 8 - FRAME_BYTES))).await;
        rt::sleep(Duration::from_millis(500)).await;
        let (frame, reader) = respond(2 * BYTES_MAX).await;
        assert!(!reader.connection().must_close.load(Ordering::Acquire));
        // Two for the frame, and one for free space.
        assert_eq!(connections.metrics().closed_unread.get(), 3);

        drop((stalled, frame));
        assert_eq!(share.used_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn responses_wait_until_closed_connections_have_freed_their_frames() {
        let (connections, _share) = connections(Share::Unsent, 100_000);
        let connect = async || {
            let slot = connections.admit(([127, 0, 0, 1], 1).into()).await.unwrap();
            (Call::new(Arc::clone(slot.connection()), 0), slot)
        };
        let ((stalled, _stalled_slot), (healthy, _healthy_slot)) = (connect().await, connect().await);
        let respond = |call: &Call| call.count_until_sent(vec![0; 20_000].into()).ok();
        let mut frames: Vec<_> = (0..100).filter_map(|_| respond(&stalled)).collect();
        assert_eq!((frames.len(), stalled.is_closed(), healthy.must_yield()), (5, true, true));
        assert!(respond(&healthy).is_some() && !healthy.is_closed());
        frames.truncate(1);
        assert!(!healthy.must_yield());

        let _never_freed = stalled.connection.reserve(MemoryUse::Unsent, 100_000);
        assert!(healthy.must_yield());
        rt::sleep(Duration::from_millis(YIELD_MS_MAX)).await;
        assert!(!healthy.must_yield());
    }
}
