//! The pool of a simulated node: work runs inline, after a simulated delay. Reads are stopped early, so that the
//! simulator covers repeated ones. After `nemesis::set_row_read_time`, reads wait in queues (`tasks.rs`).

use super::tasks::TaskPool;
use super::{NotRun, ReadAttempt, ReadInfo, ReadPlace};
use crate::rt::spawn_blocking;

const ROWS_MAX: [u64; 3] = [16, 256, u64::MAX];

pub struct ClientPool {
    name: &'static str,
}

/// Memory is not limited.
pub struct HeldBytes;

pub fn reads() -> &'static ClientPool {
    &ClientPool { name: "reads" }
}

pub fn essential_reads() -> &'static ClientPool {
    &ClientPool { name: "reads-p0" }
}

pub fn passwords() -> &'static ClientPool {
    &ClientPool { name: "passwords" }
}

pub fn conversions() -> &'static ClientPool {
    &ClientPool { name: "conversions" }
}

impl ClientPool {
    pub fn reserve(&self, info: ReadInfo) -> Result<Option<ReadPlace>, NotRun> {
        TaskPool::current(self.name).map_or(Ok(None), |pool| pool.queues.lock().reserve(info))
    }

    pub async fn read<T, F>(&self, info: ReadInfo, read: F) -> Result<T, NotRun>
    where
        F: Fn(&ReadAttempt<'_>) -> T + Send + 'static,
        T: Send + 'static,
    {
        if let Some(pool) = TaskPool::current(self.name) {
            return pool.read(info, read).await;
        }
        for rows_max in ROWS_MAX {
            spawn_blocking(|| ()).await.map_err(NotRun::Failed)?;
            if let Some(result) = try_read(rows_max, &read) {
                return Ok(result);
            }
        }
        Err(NotRun::Busy(info.class.priority()))
    }

    pub async fn run_step<T, F>(&self, step: F) -> Result<T, NotRun>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        spawn_blocking(step).await.map_err(NotRun::Failed)
    }

    pub fn hold(&self, _bytes: usize) -> HeldBytes {
        HeldBytes
    }

    pub fn may_send_slowly(&self) -> bool {
        TaskPool::current(self.name).is_some_and(|pool| pool.queues.lock().is_congested())
    }

    pub fn is_memory_full(&self) -> bool {
        false
    }
}

/// `None` if it was stopped.
fn try_read<T>(rows_max: u64, read: impl Fn(&ReadAttempt<'_>) -> T) -> Option<T> {
    let attempt = ReadAttempt::new(rows_max, &|_| true);
    let result = read(&attempt);
    (!attempt.is_stopped()).then_some(result)
}
