//! A small durable queue on the application's disk, for writes that must not be lost while the cluster is away.
//!
//! ```no_run
//! use holdfast_client::outbox::{Outbox, OutboxOptions};
//! use holdfast_client::{Client, Put};
//!
//! # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//! let outbox = Outbox::open("outbox", &client, OutboxOptions::default()).await?;
//! outbox.enqueue(Put::new("orders/17", "paid")).await?; // on disk now, and sent in the background
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! - **Durable.** After [`Outbox::enqueue`] returns, the write survives a crash and a power loss.
//! - **Ordered by key.** A write waits for all earlier writes that touch one of its keys, including the keys that a
//!   transaction compares or reads. Other writes pass it.
//! - **Executed once.** All attempts of a write carry one idempotency key. Keys belong to a user, so do not change the
//!   login while writes are pending. Nothing is sent to a cluster without idempotency keys, such as etcd.
//! - **Never discarded.** A write that cannot be delivered becomes a [`DeadLetter`]. It holds up later writes of its
//!   keys until [`Outbox::retry`] or [`Outbox::drop`] is called.
//!
//! Responses are discarded: a transaction is delivered whichever branch was executed. Overload, limits, switches, a
//! full cluster and a failed login may pass, so the write stays pending.
//!
//! The cluster keeps each key for 24 hours, and has space for about 400,000 of one user. That is 4 writes a second all
//! day long. An application with more writes can send them directly while the outbox is empty, and enqueue those that
//! fail as [`NotExecuted`](crate::ExecutionStatus::NotExecuted). A direct write would pass pending ones. And the outbox
//! gives each write a new idempotency key, so one whose outcome is unknown could be executed twice.
//!
//! # Monitoring
//!
//! Add [`OutboxStats::prometheus_text`] to the application's metrics, and alert on it:
//!
//! ```yaml
//! - alert: HoldfastOutboxDeadLetters
//!   expr: holdfast_outbox_dead_letters > 0
//! - alert: HoldfastOutboxStuck
//!   expr: holdfast_outbox_oldest_age_seconds > 600
//! ```
//!
//! `holdfastctl outbox --dir DIR list` shows the writes and why each one waits, also while the application runs. Its
//! `retry ID` and `drop ID` need the application to be stopped.

mod entry;
mod queue;
mod sender;
mod store;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{Client, rt};
pub use entry::{DeadLetter, Entry, OutboxStats, Write};
use queue::Queue;
use store::{Record, Store};

/// Limits of an [`Outbox`].
#[derive(Clone, Copy, Debug)]
pub struct OutboxOptions {
    /// Pending writes and dead letters. Each is one file. Default: 10,000.
    pub writes_max: usize,
    /// Their total size. They are also kept in memory. Default: 64 MiB.
    pub bytes_max: u64,
    /// Writes that are sent at the same time. Default: 8.
    pub in_flight_max: usize,
}

impl Default for OutboxOptions {
    fn default() -> Self {
        Self { writes_max: 10_000, bytes_max: 64 << 20, in_flight_max: 8 }
    }
}

/// Why an operation on an [`Outbox`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OutboxError {
    /// The write would exceed a limit of [`OutboxOptions`], and was not enqueued.
    #[error(
        "outbox full: {writes} writes and {bytes} bytes with this one; wait for the cluster, resolve dead letters, or \
         raise writes_max and bytes_max"
    )]
    Full {
        /// Writes, including the new one.
        writes: usize,
        /// Their size.
        bytes: u64,
    },
    /// Another [`Outbox`] has this directory open.
    #[error("outbox in use: {}; stop the application that has it open, or use its retry and drop", .0.display())]
    InUse(PathBuf),
    /// No application has opened this directory as an outbox.
    #[error("not an outbox: {}; no writes and no file OUTBOX; use the directory of the application", .0.display())]
    NoOutbox(PathBuf),
    /// No write has this ID.
    #[error("write not found: {0}; it may have been delivered, so list the outbox again")]
    NotFound(u64),
    /// [`Outbox::retry`] of a write that is no dead letter.
    #[error("write is pending: {0}; it is retried automatically")]
    Pending(u64),
    /// [`Outbox::retry`] of a write whose file is corrupt.
    #[error("write corrupt: {0}; its content is lost, so drop it")]
    Corrupt(u64),
    /// A limit of [`OutboxOptions`] is zero.
    #[error("outbox limit is zero; set writes_max, bytes_max and in_flight_max to at least 1")]
    InvalidOptions,
    /// The disk failed.
    #[error("outbox I/O failed: {}: {error}; check the path, its permissions and the free space", .path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: std::io::Error,
    },
}

/// An open outbox; see the [module](self). Share it between tasks with an `Arc`. Dropping it stops the delivery, which
/// the next [`open`](Self::open) resumes.
pub struct Outbox {
    state: Arc<OutboxState>,
    sender: Option<rt::Task>,
}

/// What the handle and the sender share.
struct OutboxState {
    dir: PathBuf,
    options: OutboxOptions,
    /// Held for a whole change, so that disk and queue change in the same order. `None` after closing.
    store: Arc<tokio::sync::Mutex<Option<Store>>>,
    /// Never held during I/O.
    queue: Mutex<Queue>,
    changed: watch::Sender<()>,
}

impl std::fmt::Debug for Outbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox").field("dir", &self.state.dir).finish_non_exhaustive()
    }
}

impl Outbox {
    /// Opens or creates the outbox in `dir`, on a local disk, and delivers its writes through `client` in the
    /// background. The cluster need not be reachable.
    ///
    /// # Errors
    /// [`OutboxError::InUse`] if the directory is open already.
    pub async fn open(dir: impl AsRef<Path>, client: &Client, options: OutboxOptions) -> Result<Self, OutboxError> {
        if options.writes_max == 0 || options.bytes_max == 0 || options.in_flight_max == 0 {
            return Err(OutboxError::InvalidOptions);
        }
        on_disk(dir.as_ref(), store::create_dir).await?;
        let state = OutboxState::load(dir.as_ref(), options).await?;
        let sender = rt::spawn(sender::run(Arc::clone(&state), client.clone()));
        Ok(Self { state, sender: Some(sender) })
    }

    /// Opens an existing outbox without delivering anything, for repairs.
    ///
    /// # Errors
    /// [`OutboxError::InUse`] if the directory is open already, [`OutboxError::NoOutbox`].
    pub async fn open_offline(dir: impl AsRef<Path>) -> Result<Self, OutboxError> {
        on_disk(dir.as_ref(), store::require_outbox).await?;
        Ok(Self { state: OutboxState::load(dir.as_ref(), OutboxOptions::default()).await?, sender: None })
    }

    /// Lists the writes in `dir` without changing it. Another process may have it open.
    ///
    /// # Errors
    /// [`OutboxError::NoOutbox`].
    pub async fn inspect(dir: impl AsRef<Path>) -> Result<Vec<Entry>, OutboxError> {
        let inspect = |dir: &Path| {
            store::require_outbox(dir)?;
            let with_error = |entry: Entry| Entry { last_error: store::read_last_error(dir, entry.id), ..entry };
            Ok(Queue::new(store::read_records(dir)?).entries().into_iter().map(with_error).collect())
        };
        on_disk(dir.as_ref(), inspect).await
    }

    /// Adds a [`Put`](crate::Put), a [`Delete`](crate::Delete) or a [`Txn`](crate::Txn), and returns its ID once it is
    /// synced to disk. If the future is dropped, the write may still be added.
    ///
    /// # Errors
    /// [`OutboxError::Full`], [`OutboxError::Io`].
    pub async fn enqueue(&self, write: impl Into<Write>) -> Result<u64, OutboxError> {
        let write = write.into();
        let enqueue = move |state: &OutboxState, store: &Store| {
            let record = Record::new(state.queue.lock().next_id(), write);
            let (writes, bytes) = state.queue.lock().size_with(&record);
            if writes > state.options.writes_max || bytes > state.options.bytes_max {
                return Err(OutboxError::Full { writes, bytes });
            }
            let id = record.id;
            // The file may exist although its sync failed. It must not be delivered after an error was returned.
            store.write(&record).inspect_err(|_| drop(store.remove(id)))?;
            state.queue.lock().push(record);
            Ok(id)
        };
        self.state.change(enqueue).await
    }

    /// Pending writes and dead letters, oldest first.
    #[must_use]
    pub fn list(&self) -> Vec<Entry> {
        self.state.queue.lock().entries()
    }

    /// The numbers to monitor.
    #[must_use]
    pub fn stats(&self) -> OutboxStats {
        self.state.queue.lock().stats()
    }

    /// Makes a dead letter pending again. After [`DeadLetter::OutcomeUnknown`] this may execute it a second time, so
    /// read its keys first.
    ///
    /// # Errors
    /// [`OutboxError::NotFound`], [`OutboxError::Pending`], [`OutboxError::Corrupt`].
    pub async fn retry(&self, id: u64) -> Result<(), OutboxError> {
        let retry = move |state: &OutboxState, store: &Store| {
            let mut record = state.record(id)?;
            match record.dead_letter.take() {
                None => return Err(OutboxError::Pending(id)),
                Some(DeadLetter::Corrupt(_)) => return Err(OutboxError::Corrupt(id)),
                Some(DeadLetter::OutcomeUnknown) => record.sent_unix_ms = None,
                Some(DeadLetter::Rejected { .. }) => {}
            }
            state.rewrite(store, record)
        };
        self.state.change(retry).await
    }

    /// Deletes a dead letter or a pending write, and lets the writes behind it go on. An attempt that was already sent
    /// may still be executed, even after those writes.
    ///
    /// # Errors
    /// [`OutboxError::NotFound`].
    pub async fn drop(&self, id: u64) -> Result<(), OutboxError> {
        self.state.remove(id).await
    }

    /// Waits until the outbox is empty, only dead letters and the writes behind them are left, or `timeout` has passed.
    /// Returns what is left.
    pub async fn flush(&self, timeout: Duration) -> OutboxStats {
        let mut changes = self.state.changed.subscribe();
        let has_work = || self.state.queue.lock().has_deliverable();
        let delivered = async { while has_work() && changes.changed().await.is_ok() {} };
        let _timed_out = rt::timeout(timeout, delivered).await;
        self.stats()
    }

    /// Stops the delivery, and returns when the directory can be opened again. Pending writes stay on disk.
    pub async fn close(self) {
        drop(self.sender);
        self.state.store.lock().await.take();
    }
}

impl OutboxState {
    async fn load(dir: &Path, options: OutboxOptions) -> Result<Arc<Self>, OutboxError> {
        let load = move |dir: &Path| {
            let store = Arc::new(tokio::sync::Mutex::new(Some(Store::open(dir)?)));
            let queue = Mutex::new(Queue::new(store::read_records(dir)?));
            Ok(Arc::new(Self { dir: dir.to_owned(), options, store, queue, changed: watch::Sender::new(()) }))
        };
        on_disk(dir, load).await
    }

    /// Runs one change of disk and queue to its end, even if the caller stops waiting.
    async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&Self, &Store) -> Result<T, OutboxError> + Send + 'static,
    ) -> Result<T, OutboxError> {
        let (state, store) = (Arc::clone(self), Arc::clone(&self.store).lock_owned().await);
        let change = move |dir: &Path| {
            let result = change(&state, store.as_ref().ok_or_else(|| stopped(dir))?);
            state.changed.send_replace(());
            result
        };
        on_disk(&self.dir, change).await
    }

    fn record(&self, id: u64) -> Result<Record, OutboxError> {
        self.queue.lock().record(id).cloned().ok_or(OutboxError::NotFound(id))
    }

    fn rewrite(&self, store: &Store, record: Record) -> Result<(), OutboxError> {
        store.write(&record)?;
        store.set_last_error(record.id, None);
        self.queue.lock().replace(record);
        Ok(())
    }

    async fn remove(self: &Arc<Self>, id: u64) -> Result<(), OutboxError> {
        let remove = move |state: &Self, store: &Store| {
            state.record(id)?;
            store.remove(id)?;
            state.queue.lock().remove(id);
            Ok(())
        };
        self.change(remove).await
    }
}

/// Runs `work` on a thread that may block.
async fn on_disk<T: Send + 'static>(
    dir: &Path,
    work: impl FnOnce(&Path) -> Result<T, OutboxError> + Send + 'static,
) -> Result<T, OutboxError> {
    let owned = dir.to_owned();
    rt::spawn_blocking(move || work(&owned)).await.unwrap_or_else(|| Err(stopped(dir)))
}

fn stopped(dir: &Path) -> OutboxError {
    OutboxError::Io { path: dir.to_owned(), error: std::io::Error::other("outbox or runtime has stopped") }
}

/// The wall clock, because ages must survive a restart.
fn now_unix_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
