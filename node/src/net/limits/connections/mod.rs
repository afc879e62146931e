//! Limits the connections of one kind of port, and selects those to close.
//!
//! ```text
//!   accepted ---> new: no request yet ----first request----> known: active, or idle between requests
//!                  |                                          |
//!                  | more than a quarter of all:              | otherwise:
//!                  | the oldest one is closed                 | the one that has been idle longest is closed
//! ```
//!
//! - Connections without any request (port scans, incomplete handshakes) replace one another, not working clients.
//! - If all connections have active calls or streams, the oldest of the [`RESERVE_MAX`] newest ones is closed. Older
//!   streams continue, and an operator's request is served even if streams use all slots. Connections leave this
//!   reserve when older ones end.
//! - A call is not cut off in its first second, because its client would not know whether it was executed. If this
//!   leaves no connection to close, the new one is rejected.
//! - A connection counts until its descriptor is closed.

mod memory;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Duration;

use futures::task::AtomicWaker;
use holdfast_base::memory::{MemoryShare, Reservation};
use holdfast_base::metrics::PortMetrics;
use holdfast_base::rt;
use holdfast_base::rt::log_limit::LogLimit;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::memory::{ConnectionAccount, MemoryUse};
use crate::net::PortMemory;

/// New connections may use 1/n of the slots before they replace one another.
const NEW_SHARE: usize = 4;
/// The newest connections, which are closed for others even if in use. At most 1/[`NEW_SHARE`] of all.
const RESERVE_MAX: usize = 16;
/// After this time without data, a call is waiting for a lock or a quorum, and may be cut off.
const WAITING_AFTER: Duration = Duration::from_secs(1);
/// Connections selected by one scan.
const CANDIDATES_MAX: usize = 32;
/// Time for a closed connection to release its descriptor.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Idle time before checking that the client is reachable.
const IDLE_CHECK_AFTER: Duration = Duration::from_secs(20);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Approximate memory of a call without its request, and what a stream needs in addition.
const CALL_BYTES: usize = 8 * 1024;
const STREAM_BYTES: usize = 12 * 1024;

/// One limit for all listeners of a kind. Cheap to clone.
#[derive(Clone)]
pub struct Connections {
    table: Arc<Table>,
}

struct Table {
    connections_max: usize,
    metrics: PortMetrics,
    open: Mutex<OpenConnections>,
    /// Notified when a descriptor was released.
    closed: Notify,
    log: LogLimit,
    memory: Option<PortMemory>,
    /// By [`MemoryUse`]: what closed connections have not freed yet. It counts for no share.
    closed_bytes: [AtomicUsize; 2],
    /// Until then, calls wait for that memory.
    yield_until_ms: AtomicU64,
    memory_log: LogLimit,
    created: rt::Instant,
}

#[derive(Default)]
struct OpenConnections {
    next_id: u64,
    by_id: BTreeMap<u64, Arc<Connection>>,
    /// Selected by one scan, so that a flood does not cause one per connection.
    candidates: VecDeque<Candidate>,
}

/// If its last use has not changed, it is still the longest idle one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    used_ms: u64,
    id: u64,
}

/// What a connection must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionCommand {
    /// Continue normally.
    Continue,
    /// Check whether the client is still reachable.
    Check,
    Close,
}

/// The usage of one connection.
pub struct Connection {
    id: u64,
    remote: SocketAddr,
    table: Arc<Table>,
    /// By [`MemoryUse`].
    accounts: Option<[Arc<ConnectionAccount>; 2]>,
    calls_open: AtomicUsize,
    /// Active calls whose response has begun and waits for more data.
    streams_open: AtomicUsize,
    has_called: AtomicBool,
    /// Reads of the socket that returned data.
    reads: AtomicU64,
    /// Last received data or ended call, or when a new connection was accepted, in milliseconds since the table was
    /// created.
    used_ms: AtomicU64,
    must_check: AtomicBool,
    must_close: AtomicBool,
    /// Woken for each order.
    task: AtomicWaker,
    drain: Notify,
}

impl Connections {
    /// Without `memory`, the memory of the connections is not limited.
    pub fn new(connections_max: usize, memory: Option<PortMemory>, metrics: PortMetrics) -> Self {
        metrics.set_limit(connections_max);
        let table = Table {
            connections_max: connections_max.max(1),
            metrics,
            open: Mutex::default(),
            closed: Notify::new(),
            log: LogLimit::new(LOG_INTERVAL),
            memory,
            closed_bytes: Default::default(),
            yield_until_ms: AtomicU64::new(0),
            memory_log: LogLimit::new(LOG_INTERVAL),
            created: rt::now(),
        };
        Self { table: Arc::new(table) }
    }

    pub fn metrics(&self) -> &PortMetrics {
        &self.table.metrics
    }

    /// Reserves a slot, closing another connection if necessary. `None` if none may be closed.
    pub async fn admit(&self, from: SocketAddr) -> Option<ConnectionSlot> {
        loop {
            let (idle, in_use) = {
                let mut open = self.table.open.lock();
                if open.by_id.len() < self.table.connections_max {
                    return Some(self.insert(&mut open, from));
                }
                let idle = open.longest_idle(self.table.connections_max);
                let in_use = if idle.is_none() { open.oldest_in_reserve(&self.table) } else { None };
                (idle, in_use)
            };
            let metrics = &self.table.metrics;
            if let Some(idle) = idle {
                idle.close();
                metrics.closed_idle.inc();
                self.log_limit_reached(from, "closed the longest idle connection");
            } else if let Some(in_use) = in_use {
                in_use.close();
                metrics.closed_in_use.inc();
                self.log_limit_reached(from, "closed a recent connection in use");
            } else {
                metrics.rejected.inc();
                self.log_limit_reached(from, "rejected the new connection");
                return None;
            }
            // Otherwise close the next one.
            let _closed_or_not = rt::timeout(CLOSE_TIMEOUT, self.wait_below_max()).await;
        }
    }

    fn insert(&self, open: &mut OpenConnections, remote: SocketAddr) -> ConnectionSlot {
        let id = open.next_id;
        open.next_id += 1;
        let connection = Arc::new(Connection {
            id,
            remote,
            table: Arc::clone(&self.table),
            accounts: memory::new_accounts(&self.table),
            calls_open: AtomicUsize::new(0),
            streams_open: AtomicUsize::new(0),
            has_called: AtomicBool::new(false),
            reads: AtomicU64::new(0),
            used_ms: AtomicU64::new(self.table.now_ms()),
            must_check: AtomicBool::new(false),
            must_close: AtomicBool::new(false),
            task: AtomicWaker::new(),
            drain: Notify::new(),
        });
        open.by_id.insert(id, Arc::clone(&connection));
        self.table.metrics.open.inc();
        ConnectionSlot { connection }
    }

    async fn wait_below_max(&self) {
        loop {
            self.table.closed.notified().await;
            if self.table.open.lock().by_id.len() < self.table.connections_max {
                return;
            }
        }
    }

    /// For when the system has no descriptors left below the limit.
    pub fn close_longest_idle(&self) {
        let idle = self.table.open.lock().longest_idle(self.table.connections_max);
        if let Some(idle) = idle {
            idle.close();
            self.table.metrics.closed_idle.inc();
        }
    }

    /// Lets quiet connections check that their clients are reachable.
    pub fn check_idle(&self) {
        let Some(quiet_since) = self.table.now_ms().checked_sub(millis(IDLE_CHECK_AFTER)) else { return };
        let is_quiet = |connection: &&Arc<Connection>| connection.used_ms() <= quiet_since;
        let quiet: Vec<_> = self.table.open.lock().by_id.values().filter(is_quiet).cloned().collect();
        for connection in quiet {
            connection.must_check.store(true, Ordering::Release);
            connection.task.wake();
        }
    }

    fn log_limit_reached(&self, from: SocketAddr, action: &'static str) {
        if let Some(suppressed) = self.table.log.admit(rt::now()) {
            let (port, connections_max) = (self.table.metrics.port, self.table.connections_max);
            tracing::warn!(
                port,
                connections_max,
                remote_addr = %from,
                action,
                suppressed,
                doc = "docs/runbooks/machine.md#connection-limit",
                "connection limit reached"
            );
        }
    }
}

impl fmt::Debug for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connections").field("max", &self.table.connections_max).finish_non_exhaustive()
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Table {
    fn now_ms(&self) -> u64 {
        millis(rt::elapsed_since(self.created))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl OpenConnections {
    fn longest_idle(&mut self, connections_max: usize) -> Option<Arc<Connection>> {
        // Scan again if all candidates are in use by now.
        for _ in 0..2 {
            while let Some(found) = self.candidates.pop_front() {
                let connection = self.by_id.get(&found.id);
                let still_idle =
                    |connection: &&Arc<Connection>| connection.is_idle() && connection.used_ms() == found.used_ms;
                if let Some(connection) = connection.filter(still_idle) {
                    return Some(Arc::clone(connection));
                }
            }
            self.candidates = self.find_candidates(connections_max);
        }
        None
    }

    /// Among the newest connections, the oldest that may be closed although it is in use.
    fn oldest_in_reserve(&self, table: &Table) -> Option<Arc<Connection>> {
        let reserve = (table.connections_max / NEW_SHARE).min(RESERVE_MAX);
        // None in the first second of the table: then no call can have waited that long.
        let waiting_since = table.now_ms().checked_sub(millis(WAITING_AFTER));
        let newest = self.by_id.values().rev().take(reserve);
        newest.filter(|connection| connection.can_be_closed_in_use(waiting_since)).reduce(|_, older| older).cloned()
    }

    fn find_candidates(&self, connections_max: usize) -> VecDeque<Candidate> {
        let (mut known, mut new) = (Vec::new(), Vec::new());
        for connection in self.by_id.values().filter(|connection| connection.is_idle()) {
            let group = if connection.has_called() { &mut known } else { &mut new };
            group.push(Candidate { used_ms: connection.used_ms(), id: connection.id });
        }
        let surplus = new.len().saturating_sub(connections_max / NEW_SHARE);
        let (mut found, most) = match surplus {
            0 if !known.is_empty() => (known, CANDIDATES_MAX),
            0 => (new, 1),
            surplus => (new, surplus.min(CANDIDATES_MAX)),
        };
        found.sort_unstable();
        found.truncate(most);
        found.into()
    }
}

impl Connection {
    fn is_idle(&self) -> bool {
        self.calls_open.load(Ordering::Acquire) == 0 && !self.must_close.load(Ordering::Acquire)
    }

    /// Whether all active calls are streams, or have waited since `waiting_since`.
    fn can_be_closed_in_use(&self, waiting_since: Option<u64>) -> bool {
        let only_streams = self.streams_open.load(Ordering::Acquire) >= self.calls_open.load(Ordering::Acquire);
        (only_streams || waiting_since.is_some_and(|since| self.used_ms() <= since))
            && !self.must_close.load(Ordering::Acquire)
    }

    fn close(&self) {
        self.must_close.store(true, Ordering::Release);
        self.task.wake();
    }

    fn used_ms(&self) -> u64 {
        self.used_ms.load(Ordering::Relaxed)
    }

    pub fn has_called(&self) -> bool {
        self.has_called.load(Ordering::Relaxed)
    }

    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    pub fn record_read(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.record_activity();
    }

    /// Records activity, but not on new connections: an incomplete request does not protect them.
    fn record_activity(&self) {
        if self.has_called() {
            self.used_ms.store(self.table.now_ms(), Ordering::Relaxed);
        }
    }

    /// Also registers `task` for the next order.
    pub fn next_command(&self, task: &Waker) -> ConnectionCommand {
        self.task.register(task);
        if self.must_close.load(Ordering::Acquire) {
            ConnectionCommand::Close
        } else if self.must_check.load(Ordering::Acquire) {
            self.must_check.store(false, Ordering::Relaxed);
            ConnectionCommand::Check
        } else {
            ConnectionCommand::Continue
        }
    }

    /// Resolves after [`Call::drain_connection`].
    pub async fn drain_requested(&self) {
        self.drain.notified().await;
    }

    pub fn close_unreachable(&self) {
        self.must_close.store(true, Ordering::Release);
        self.table.metrics.closed_unreachable.inc();
    }
}

/// A connection's slot, dropped with its descriptor.
#[derive(Debug)]
pub struct ConnectionSlot {
    connection: Arc<Connection>,
}

impl ConnectionSlot {
    pub fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let table = &self.connection.table;
        self.connection.stop_counting();
        table.open.lock().by_id.remove(&self.connection.id);
        table.metrics.open.dec();
        table.closed.notify_one();
    }
}

/// A call or stream. Active from its complete request or first response until dropped, so incomplete requests do not
/// keep connections open.
#[derive(Debug)]
pub struct Call {
    connection: Arc<Connection>,
    is_under_way: AtomicBool,
    is_stream: AtomicBool,
    pub memory: Reservation,
}

impl Call {
    pub fn new(connection: Arc<Connection>, head_bytes: usize) -> Self {
        let memory = connection.reserve(MemoryUse::Calls, CALL_BYTES + head_bytes);
        Self { connection, is_under_way: AtomicBool::new(false), is_stream: AtomicBool::new(false), memory }
    }

    /// For memory that its handler holds.
    pub fn further_memory(&self) -> Reservation {
        self.connection.reserve(MemoryUse::Calls, 0)
    }

    /// For its messages that have not arrived completely. `None` if they are not limited.
    pub fn partial_memory(&self) -> Option<&Arc<MemoryShare>> {
        self.connection.table.memory.as_ref().map(|memory| memory.budget.share(memory.partial))
    }

    /// Makes the client send further calls over a new connection. Those that have begun go on.
    pub fn drain_connection(&self) {
        self.connection.drain.notify_one();
    }

    pub fn is_under_way(&self) -> bool {
        self.is_under_way.load(Ordering::Relaxed)
    }

    pub fn set_under_way(&self) {
        if !self.is_under_way.swap(true, Ordering::Relaxed) {
            self.connection.calls_open.fetch_add(1, Ordering::AcqRel);
            self.connection.has_called.store(true, Ordering::Relaxed);
            // The request's own data did not count if it is the connection's first.
            self.connection.record_activity();
        }
    }

    /// Marks the call as a stream: its response has begun and waits for more data.
    pub fn set_stream(&self) {
        if !self.is_stream.load(Ordering::Relaxed) && !self.is_stream.swap(true, Ordering::Relaxed) {
            self.connection.streams_open.fetch_add(1, Ordering::AcqRel);
            self.memory.add(STREAM_BYTES);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if *self.is_stream.get_mut() {
            self.connection.streams_open.fetch_sub(1, Ordering::AcqRel);
        }
        if *self.is_under_way.get_mut() {
            self.connection.record_activity();
            self.connection.calls_open.fetch_sub(1, Ordering::AcqRel);
        }
    }
}
