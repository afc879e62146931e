//! The pool of a simulated node: work runs inline, after a simulated delay. Reads are stopped early, so that the
//! simulator covers repeated ones. After `nemesis::set_row_read_time`, reads wait in queues (`tasks.rs`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use madsim::task::NodeId;

use super::tasks::TaskPool;
use super::{NotRun, ReadAttempt, ReadInfo, ReadPlace, ResponseKind};
use crate::memory::MemoryShare;
use crate::rt::{self, spawn_blocking};

const ROWS_MAX: [u64; 3] = [16, 256, u64::MAX];

thread_local! {
    /// The responses own their memory, so that it is free after a crash of their node.
    static MEMORY: RefCell<BTreeMap<(NodeId, ResponseKind), Weak<MemoryShare>>> = RefCell::default();
}

pub struct ClientPool {
    name: &'static str,
}

pub fn response_memory(kind: ResponseKind) -> Arc<MemoryShare> {
    if let (ResponseKind::LongRead, Some(pool)) = (kind, TaskPool::current(reads().name)) {
        return Arc::clone(&pool.memory);
    }
    MEMORY.with_borrow_mut(|all| {
        let known = all.entry((madsim::plugin::node(), kind)).or_default();
        let memory = known.upgrade().unwrap_or_else(|| MemoryShare::new(rt::sim::response_bytes_max()));
        *known = Arc::downgrade(&memory);
        memory
    })
}

pub fn reads() -> &'static ClientPool {
    &ClientPool { name: "reads" }
}

pub fn essential_reads() -> &'static ClientPool {
    &ClientPool { name: "reads-p0" }
}

pub fn lookups() -> &'static ClientPool {
    &ClientPool { name: "lookups" }
}

pub fn passwords() -> &'static ClientPool {
    &ClientPool { name: "passwords" }
}

pub fn conversions() -> &'static ClientPool {
    &ClientPool { name: "conversions" }
}

pub fn long_conversions() -> &'static ClientPool {
    &ClientPool { name: "json-long" }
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

    pub fn has_idle_threads(&self) -> bool {
        TaskPool::current(self.name).is_none()
    }

    pub fn busy_threads(&self) -> Vec<rt::ThreadClock> {
        Vec::new()
    }

    pub fn may_send_slowly(&self) -> bool {
        TaskPool::current(self.name).is_some_and(|pool| {
            pool.memory.used_bytes() < pool.memory.bytes_max() / 2 && pool.queues.lock().is_congested()
        })
    }
}

/// `None` if it was stopped.
fn try_read<T>(rows_max: u64, read: impl Fn(&ReadAttempt<'_>) -> T) -> Option<T> {
    let attempt = ReadAttempt::new(rows_max, &|_| true);
    let result = read(&attempt);
    (!attempt.is_stopped()).then_some(result)
}
