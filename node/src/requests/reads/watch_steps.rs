//! Chooses the thread for each step of a watch stream.
//!
//! ```text
//!   queued events, with previous values that are cached    the caller's
//!   previous values that are not cached                    rt::lookups
//!   history                                                rt::reads
//! ```

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Priority;
use holdfast_store::watch::{CachedState, Step, WatchError, WatchStream};
use tokio::sync::Semaphore;

use super::Reads;
use crate::member::RequestError;

/// Streams that read history concurrently. After an outage hundreds of clients resume at once, and Raft needs the CPU
/// more.
const HISTORY_READERS_MAX: usize = 2;
/// The same for previous values. A step may read thousands, so most threads stay free for gets.
const VALUE_READERS_MAX: usize = rt::LOOKUP_THREADS / 4;

/// Streams wait for them in FIFO order.
pub(crate) struct WatchPermits {
    history: Arc<Semaphore>,
    values: Arc<Semaphore>,
}

impl Default for WatchPermits {
    fn default() -> Self {
        Self { history: Semaphore::new(HISTORY_READERS_MAX).into(), values: Semaphore::new(VALUE_READERS_MAX).into() }
    }
}

impl Reads {
    /// Runs [`WatchStream::next`] on this thread. `None` if it needs another one.
    pub fn try_step_watchers(
        &self,
        stream: &mut WatchStream,
        now: impl Fn() -> Duration,
    ) -> Option<Result<Step, RequestError>> {
        let is_cheap = !stream.has_unsynced() && !stream.needs_disk();
        is_cheap.then(|| Ok(stream.next(&CachedState(&self.member.store().engine()), now())?))
    }

    /// Runs [`WatchStream::next`]. P0 waits behind no other stream. Not cancel-safe: `slot` is empty while another
    /// thread has the stream, and stays so if that thread fails.
    pub async fn step_watchers(
        &self,
        slot: &mut Option<WatchStream>,
        priority: Priority,
        now: impl Fn() -> Duration,
    ) -> Result<Step, RequestError> {
        if let Some(step) = slot.as_mut().and_then(|stream| self.try_step_watchers(stream, &now)) {
            return step;
        }
        let mut stream = slot.take().ok_or_else(|| RequestError::Stopped("the watchers are gone".to_owned()))?;
        // The semaphores are never closed.
        let WatchPermits { history, values } = &self.watch_permits;
        let (pool, permit) = if priority == Priority::P0 {
            (rt::essential_reads(), None)
        } else if stream.has_unsynced() {
            (rt::reads(), Arc::clone(history).acquire_owned().await.ok())
        } else {
            (rt::lookups(), Arc::clone(values).acquire_owned().await.ok())
        };
        let (store, now) = (Arc::clone(self.member.store()), now());
        // The thread keeps the permit, because the client may close the stream while the disk hangs.
        let (step, stream, _permit) =
            pool.run_step(move || (stream.next(&store.engine(), now), stream, permit)).await?;
        *slot = Some(stream);
        Ok(step?)
    }
}

impl From<WatchError> for RequestError {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::State(error) => RequestError::Read(error),
        }
    }
}
