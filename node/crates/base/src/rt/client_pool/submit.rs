//! The caller's side of a job: it waits for the result, or for the deadline of the start.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft_rt::Instant as _;
use tokio::sync::oneshot;

use super::scheduler::{Job, JobCaller};
use super::{NotRun, ReadAttempt, ReadInfo};
use crate::rt::{self, Panicked, catch_unwind};

/// Passes `work` to `push` as a job for this queue. `push` returns false if the job is rejected.
pub async fn submit<T, F>(
    pool: &str,
    queue: usize,
    read: Option<ReadInfo>,
    work: F,
    push: impl FnOnce(Job) -> Result<bool, NotRun>,
) -> Result<T, NotRun>
where
    F: FnMut(&ReadAttempt<'_>) -> T + Send + 'static,
    T: Send + 'static,
{
    let (sender, mut answer) = oneshot::channel();
    let (mut sender, mut work) = (Some(sender), CaughtDrop(Some(work)));
    let run_attempt = move |attempt: &ReadAttempt<'_>| {
        let result = CaughtDrop(Some(catch_unwind(|| work.get()(attempt))));
        if attempt.is_stopped() {
            return false;
        }
        if let Some(sender) = sender.take() {
            // The caller may be gone.
            let _unread = sender.send(result);
        }
        true
    };
    let caller = Arc::new(JobCaller::default());
    let gone = GoneOnDrop(Arc::clone(&caller));
    let busy = || NotRun::Busy(gone.0.priority(read));
    let job = Job { queue, read, caller, queued_at: rt::now(), is_spared: false, attempt: Box::new(run_attempt) };
    if !push(job)? {
        return Err(busy());
    }
    let answered = match read {
        Some(info) => match rt::timeout(info.start_by.saturating_duration_since(rt::now()), &mut answer).await {
            Err(_elapsed) if !gone.0.is_served.load(Ordering::Relaxed) => return Err(busy()),
            Err(_elapsed) => answer.await,
            Ok(answered) => answered,
        },
        None => answer.await,
    };
    match answered {
        Ok(result) => result.into_inner().map_err(|panicked: Panicked| {
            NotRun::Failed(io::Error::other(format!("{pool} thread panicked: {panicked}")))
        }),
        // Rejected in the queue, or stopped after its deadline.
        Err(_dropped) => Err(busy()),
    }
}

/// Catches a panic of the value's destructor, which would end a thread of the pool. The panic hook logs it.
struct CaughtDrop<T>(Option<T>);

impl<T> CaughtDrop<T> {
    fn get(&mut self) -> &mut T {
        self.0.as_mut().expect("it is taken only at the end")
    }

    fn into_inner(mut self) -> T {
        self.0.take().expect("it is taken only at the end")
    }
}

impl<T> Drop for CaughtDrop<T> {
    fn drop(&mut self) {
        let _logged = catch_unwind(|| drop(self.0.take()));
    }
}

/// Marks a caller as gone.
struct GoneOnDrop(Arc<JobCaller>);

impl Drop for GoneOnDrop {
    fn drop(&mut self) {
        self.0.is_gone.store(true, Ordering::Relaxed);
    }
}
