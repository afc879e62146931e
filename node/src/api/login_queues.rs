//! Shares the threads for passwords between user names, so that a client in a crash loop locks no other user out.
//!
//! Names are hashed to a fixed number of queues, as in stochastic fairness queueing (McKenney, 1990). The user `root`
//! has a queue of its own.

use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{auth, rt};

const SHARED_QUEUES: usize = 31;
/// Logins of one queue in the pool at a time. One name can keep all threads of the pool busy.
const RUNNING_MAX: usize = 2;
const WAITING_MAX: usize = 1024;
/// The part of a login's time that it may wait. The rest is for the hash.
const WAIT_SHARE: f64 = 0.9;

#[derive(Default)]
pub struct LoginQueues {
    root: Queue,
    shared: [Queue; SHARED_QUEUES],
}

struct Queue {
    waiting: Semaphore,
    running: Semaphore,
}

impl Default for Queue {
    fn default() -> Self {
        Self { waiting: Semaphore::new(WAITING_MAX), running: Semaphore::new(RUNNING_MAX) }
    }
}

impl LoginQueues {
    /// `None` if the queue is full, or if the turn does not come early enough.
    pub async fn wait_for_turn(&self, name: &str, time_left: Duration) -> Option<SemaphorePermit<'_>> {
        let shared = &self.shared[crc32fast::hash(name.as_bytes()) as usize % SHARED_QUEUES];
        let queue = if name == auth::ROOT { &self.root } else { shared };
        let _place = queue.waiting.try_acquire().ok()?;
        rt::timeout(time_left.mul_f64(WAIT_SHARE), queue.running.acquire()).await.ok()?.ok()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn logins_of_one_name_delay_no_other_name() {
        let queues = LoginQueues::default();
        let turn = |name| queues.wait_for_turn(name, Duration::from_millis(10));
        let running = [turn("app").await, turn("app").await];
        assert!(turn("app").await.is_none());
        assert!(turn("root").await.is_some() && turn("web").await.is_some());
        drop(running);
        assert!(turn("app").await.is_some());
    }
}
