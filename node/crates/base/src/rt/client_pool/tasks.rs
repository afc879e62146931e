//! The pool of a simulated node whose reads take time: the real scheduler, with a task for each group of threads.
//!
//! An attempt runs at once. Its task then stays busy for the time of its rows, with the pauses of a real read.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use madsim::task::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::scheduler::{Group, Job, ROWS_MAX, SHORT, Scheduler};
use super::submit::submit;
use super::{NotRun, PAUSE_ROWS, ReadAttempt, ReadInfo};
use crate::memory::MemoryShare;
use crate::rt;

thread_local! {
    /// The tasks own a pool, so that it ends when its node crashes.
    static POOLS: RefCell<BTreeMap<(NodeId, &'static str), Weak<TaskPool>>> = RefCell::default();
}

pub struct TaskPool {
    name: &'static str,
    row_time: Duration,
    pub queues: Mutex<Scheduler>,
    pub memory: Arc<MemoryShare>,
    /// By [`Group`].
    changed: [Arc<Notify>; 2],
}

impl TaskPool {
    /// `None` unless the reads of the current node take time.
    pub fn current(name: &'static str) -> Option<Arc<Self>> {
        let (row_time, key) = (rt::sim::row_read_time()?, (madsim::plugin::node(), name));
        POOLS.with_borrow(|pools| pools.get(&key)?.upgrade()).or_else(|| {
            let changed: [Arc<Notify>; 2] = Default::default();
            let background = Arc::clone(&changed[Group::Background as usize]);
            let memory = MemoryShare::new(rt::sim::response_bytes_max());
            memory.set_on_free(move || background.notify_one());
            let pool = Arc::new(Self { name, row_time, queues: Mutex::default(), memory, changed });
            for group in [Group::Foreground, Group::Background] {
                rt::spawn(Arc::clone(&pool).run_group(group));
            }
            POOLS.with_borrow_mut(|pools| pools.insert(key, Arc::downgrade(&pool)));
            Some(pool)
        })
    }

    pub async fn read<T, F>(&self, info: ReadInfo, read: F) -> Result<T, NotRun>
    where
        F: Fn(&ReadAttempt<'_>) -> T + Send + 'static,
        T: Send + 'static,
    {
        let counted = move |attempt: &ReadAttempt<'_>| (read(attempt), attempt.rows.get());
        let push = |job| Ok(self.update(|queues| queues.push(job)));
        let (result, rows) = submit(self.name, SHORT, Some(info), counted, push).await?;
        self.wait_for_rows(rows).await;
        Ok(result)
    }

    /// Changes the queues, and wakes the tasks that have work.
    fn update<T>(&self, change: impl FnOnce(&mut Scheduler) -> T) -> T {
        let mut queues = self.queues.lock();
        let result = change(&mut queues);
        let _ended = queues.take_ended();
        for group in [Group::Foreground, Group::Background].into_iter().filter(|group| queues.waiting(*group) > 0) {
            self.changed[group as usize].notify_one();
        }
        drop(queues);
        result
    }

    fn take(&self, group: Group, paused: Option<usize>) -> Option<Job> {
        let job = self.queues.lock().take(group, paused, self.memory.is_full());
        let _ended = self.queues.lock().take_ended();
        if group == Group::Foreground {
            // A read that waited may have moved to a longer queue.
            self.changed[Group::Background as usize].notify_one();
        }
        job
    }

    async fn wait_for_rows(&self, rows: u64) {
        rt::sleep(self.row_time.mul_f64(rows as f64)).await;
    }

    async fn run_group(self: Arc<Self>, group: Group) {
        loop {
            match self.take(group, None) {
                Some(job) => self.run(job).await,
                None => self.changed[group as usize].notified().await,
            }
        }
    }

    async fn run(&self, mut job: Job) {
        let (queue, is_done, rows) = {
            let attempt = ReadAttempt::new(ROWS_MAX[job.queue], &|_| true);
            (job.queue, (job.attempt)(&attempt), attempt.rows.get())
        };
        for _ in 0..rows / PAUSE_ROWS {
            self.wait_for_rows(PAUSE_ROWS).await;
            self.update(|queues| queues.record_pause(queue, PAUSE_ROWS));
            while let Some(shorter) = self.take(Group::of(queue), Some(queue)) {
                Box::pin(self.run(shorter)).await;
            }
        }
        self.update(|queues| queues.finish(job, rows, is_done));
    }
}
