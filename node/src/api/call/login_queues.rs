//! Shares the threads for passwords between addresses and user names, so that neither guessing nor a client in a crash
//! loop locks others out.
//!
//! ```text
//!   queue of the name at the address --> queue of the address --> queue of the name --> pool
//! ```
//!
//! Each queue lets two logins through at a time. So a flood waits in the first one, where it competes only with itself.
//! Names are hashed to a fixed number of buckets, as in stochastic fairness queueing (McKenney, 1990). The user `root`
//! has one of its own.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_store::auth;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const SHARED_BUCKETS: u32 = 31;
/// Logins that have passed one queue at a time. One client can keep all threads of the pool busy.
const RUNNING_MAX: usize = 2;
const WAITING_MAX: usize = 1024;
/// The part of a login's time that it may wait. The rest is for the hash.
const WAIT_SHARE: f64 = 0.9;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum QueueId {
    NameAtAddress(u32, Option<IpAddr>),
    Address(Option<IpAddr>),
    Name(u32),
}

/// A queue exists while it has logins.
#[derive(Default)]
pub struct LoginQueues(Mutex<BTreeMap<QueueId, Queue>>);

struct Queue {
    /// Waiting or running.
    logins: usize,
    running: Arc<Semaphore>,
}

/// A login in one queue, which it leaves when this is dropped.
pub struct QueueSlot {
    queues: Arc<LoginQueues>,
    id: QueueId,
    permit: Option<OwnedSemaphorePermit>,
}

impl LoginQueues {
    /// `None` if a queue is full, or if the turn does not come early enough.
    pub async fn wait_for_turn(
        self: &Arc<Self>,
        client: Option<IpAddr>,
        name: &str,
        time_left: Duration,
    ) -> Option<[QueueSlot; 3]> {
        let bucket =
            if name == auth::ROOT { SHARED_BUCKETS } else { crc32fast::hash(name.as_bytes()) % SHARED_BUCKETS };
        let pass_all = async {
            Some([
                self.pass(QueueId::NameAtAddress(bucket, client)).await?,
                self.pass(QueueId::Address(client)).await?,
                self.pass(QueueId::Name(bucket)).await?,
            ])
        };
        rt::timeout(time_left.mul_f64(WAIT_SHARE), Box::pin(pass_all)).await.ok()?
    }

    async fn pass(self: &Arc<Self>, id: QueueId) -> Option<QueueSlot> {
        let running = self.join(id)?;
        let mut slot = QueueSlot { queues: Arc::clone(self), id, permit: None };
        slot.permit = Some(running.acquire_owned().await.ok()?);
        Some(slot)
    }

    fn join(&self, id: QueueId) -> Option<Arc<Semaphore>> {
        let mut queues = self.0.lock();
        let new_queue = || Queue { logins: 0, running: Arc::new(Semaphore::new(RUNNING_MAX)) };
        let queue = queues.entry(id).or_insert_with(new_queue);
        (queue.logins < RUNNING_MAX + WAITING_MAX).then(|| {
            queue.logins += 1;
            Arc::clone(&queue.running)
        })
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        drop(self.permit.take());
        let mut queues = self.queues.0.lock();
        let queue = queues.get_mut(&self.id).expect("it has this login");
        queue.logins -= 1;
        if queue.logins == 0 {
            queues.remove(&self.id);
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use futures::StreamExt as _;
    use futures::stream::FuturesUnordered;

    use super::*;

    /// How many logins of the flood have their turn before the other login, which comes last.
    async fn turns_before(flood: impl Iterator<Item = (u8, String)>, other: (u8, &str)) -> usize {
        let (queues, other) = (&Arc::new(LoginQueues::default()), (other.0, other.1.to_owned()));
        let log_in = async |login: (u8, String)| {
            let turn = queues.wait_for_turn(Some([10, 0, 0, login.0].into()), &login.1, Duration::from_secs(60)).await;
            rt::sleep(Duration::from_millis(5)).await;
            turn.map(|_| login)
        };
        let mut logins: FuturesUnordered<_> = flood.chain([other.clone()]).map(log_in).collect();
        let mut before = 0;
        while logins.next().await.flatten().expect("no login is rejected") != other {
            before += 1;
        }
        drop(logins);
        assert!(queues.0.lock().is_empty());
        before
    }

    #[tokio::test]
    async fn flood_of_logins_delays_others_by_few_turns() {
        let same_name = || (0..60).map(|_| (1, "root".to_owned()));
        assert!(turns_before(same_name(), (2, "root")).await <= 8);
        assert!(turns_before(same_name(), (1, "app")).await <= 8);
        assert!(turns_before((0..60).map(|number| (1, number.to_string())), (2, "app")).await <= 8);
        assert!(turns_before((2..60).map(|address| (address, "app".to_owned())), (1, "root")).await <= 8);
    }
}
