//! Fairness, limits and cancellation of the pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::scheduler::{Group, Job, ROWS_MAX, SHORT, STEPS, Scheduler, WAITING_MAX, WHOLE};
use super::threads::ClientPool;
use super::{NotRun, ReadAttempt, ReadInfo};
use crate::memory::MemoryShare;
use crate::rt;
use crate::types::{Priority, RequestClass};

const RESPONSE_BYTES_MAX: usize = 1000;
const KIND: Option<u64> = Some(7);

fn pool() -> ClientPool {
    ClientPool::with_memory("test", 1, None, MemoryShare::new(RESPONSE_BYTES_MAX))
}

/// Returns when both threads have finished their earlier work.
async fn drain(pool: &ClientPool) {
    within_10_s(pool.run_step(|| ())).await.unwrap();
    let long = ReadInfo { class: RequestClass::Data(Priority::P2), ..info(None, Duration::from_secs(10)) };
    pool.read(long, |_attempt| ()).await.unwrap();
}

fn take(queues: &mut Scheduler) -> Option<Job> {
    [Group::Foreground, Group::Background].into_iter().find_map(|group| queues.take(group, None, false))
}

fn info(kind: Option<u64>, start_by: Duration) -> ReadInfo {
    ReadInfo { class: RequestClass::Data(Priority::P1), ..ReadInfo::essential(kind, rt::now() + start_by) }
}

async fn within_10_s<T>(work: impl Future<Output = T>) -> T {
    rt::timeout(Duration::from_secs(10), work).await.expect("it is waiting")
}

/// A read that ends only on a signal, and shows when it can no longer be moved to another queue.
#[derive(Clone, Default)]
struct EndlessRead {
    is_whole: Arc<AtomicBool>,
    is_ended: Arc<AtomicBool>,
    was_stopped: Arc<AtomicBool>,
}

impl EndlessRead {
    fn start(&self, pool: &Arc<ClientPool>) -> rt::JoinHandle<Result<(), NotRun>> {
        let (read, pool) = (self.clone(), Arc::clone(pool));
        rt::spawn(async move {
            let run = move |attempt: &ReadAttempt<'_>| {
                let mut rows = 0;
                while !read.is_ended.load(Ordering::Relaxed) {
                    if attempt.count_rows(1).is_err() {
                        read.was_stopped.store(read.is_whole.load(Ordering::Relaxed), Ordering::Relaxed);
                        return;
                    }
                    rows += 1;
                    read.is_whole.fetch_or(rows > 2 * ROWS_MAX[WHOLE - 1], Ordering::Relaxed);
                }
            };
            pool.read(info(KIND, Duration::from_secs(60)), run).await
        })
    }

    async fn until(flag: &AtomicBool) {
        within_10_s(async {
            while !flag.load(Ordering::Relaxed) {
                rt::sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
    }
}

#[tokio::test]
async fn short_read_does_not_wait_for_long_ones() {
    let (pool, endless) = (Arc::new(pool()), EndlessRead::default());
    let long: Vec<_> = (0..600).map(|_| endless.start(&pool)).collect();
    EndlessRead::until(&endless.is_whole).await;
    let short = pool.read(info(None, Duration::from_secs(5)), |attempt| attempt.count_rows(1000).is_ok());
    assert!(within_10_s(short).await.unwrap());
    assert_eq!(within_10_s(pool.run_step(|| 5)).await.unwrap(), 5);
    assert!(long.iter().all(|read| !read.is_finished()));
    endless.is_ended.store(true, Ordering::Relaxed);
    for read in long {
        within_10_s(read).await.unwrap().unwrap();
    }
}

#[cfg(target_os = "linux")]
#[expect(clippy::disallowed_methods, reason = "no file of the node")]
#[tokio::test]
async fn only_long_reads_of_clients_have_a_low_priority() {
    // Field 41 in proc_pid_stat(5).
    let policy = || {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(38).unwrap().parse::<i32>().unwrap()
    };
    let normal = policy();
    let cases =
        [(rt::reads(), 5000, libc::SCHED_BATCH), (rt::reads(), 10, normal), (rt::essential_reads(), 5000, normal)];
    for (pool, rows, expected) in cases {
        let read =
            pool.read(info(None, Duration::from_secs(60)), move |attempt| attempt.count_rows(rows).map(|()| policy()));
        assert_eq!(read.await.unwrap().unwrap(), expected, "{rows} rows");
    }
}

#[cfg(target_os = "linux")]
#[expect(clippy::disallowed_methods, reason = "no file of the node")]
#[tokio::test]
async fn long_reads_leave_a_core_only_while_they_are_overloaded() {
    let cores = || {
        let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed:")).unwrap();
        mask.chars().filter_map(|digit| digit.to_digit(16)).map(u32::count_ones).sum::<u32>()
    };
    let long = move |attempt: &ReadAttempt<'_>| attempt.count_rows(5000).map(|()| cores());
    let pool = super::threads::pool_of_reads();
    let its_cores = async || pool.read(info(None, Duration::from_secs(60)), long).await.unwrap().unwrap();
    assert_eq!(its_cores().await, cores());
    pool.overload(WHOLE);
    assert_eq!(its_cores().await, (cores() - 1).max(1));
    pool.end_overload();
    assert_eq!(its_cores().await, cores());
}

#[test]
fn short_reads_do_not_count_against_the_share_of_medium_ones() {
    let mut queues = Scheduler::default();
    queues.charge(SHORT, 1 << 30);
    assert!(queues.push(job(SHORT + 1)));
    assert!(queues.take(Group::Background, Some(WHOLE), false).is_some());
}

#[tokio::test]
async fn waiting_read_is_rejected_at_its_deadline() {
    let (pool, endless) = (Arc::new(pool()), EndlessRead::default());
    let running = endless.start(&pool);
    EndlessRead::until(&endless.is_whole).await;
    let has_run = Arc::new(AtomicBool::new(false));
    let runs = Arc::clone(&has_run);
    let late = pool.read(info(KIND, Duration::from_millis(20)), move |_attempt| runs.store(true, Ordering::Relaxed));
    assert!(matches!(within_10_s(late).await, Err(NotRun::Busy(_))));
    endless.is_ended.store(true, Ordering::Relaxed);
    // A running read has no deadline.
    within_10_s(running).await.unwrap().unwrap();
    drain(&pool).await;
    assert!(!has_run.load(Ordering::Relaxed));
}

#[tokio::test]
async fn read_stops_when_its_caller_is_gone() {
    let (pool, endless) = (Arc::new(pool()), EndlessRead::default());
    let caller = endless.start(&pool);
    EndlessRead::until(&endless.is_whole).await;
    caller.abort();
    EndlessRead::until(&endless.was_stopped).await;
}

#[tokio::test]
async fn repeated_reads_start_in_the_queue_of_their_kind() {
    let pool = pool();
    let attempts_for = async |rows: u64| {
        let attempts = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&attempts);
        let read = move |attempt: &ReadAttempt<'_>| {
            counted.fetch_add(1, Ordering::Relaxed);
            (0..rows).all(|_| attempt.count_rows(1).is_ok())
        };
        assert!(within_10_s(pool.read(info(KIND, Duration::from_secs(5)), read)).await.unwrap());
        // The thread remembers the kind after it has answered.
        drain(&pool).await;
        attempts.load(Ordering::Relaxed)
    };
    assert_eq!(attempts_for(20_000).await, 3, "short, medium, large");
    assert_eq!(attempts_for(20_000).await, 1);
    assert_eq!(attempts_for(10).await, 1);
    assert_eq!(attempts_for(20_000).await, 3, "the last one was short");
}

#[tokio::test]
async fn only_short_reads_start_while_responses_fill_the_memory() {
    let pool = pool();
    let held = pool.memory().reserve(RESPONSE_BYTES_MAX);
    let read = |rows: u64| {
        pool.read(info(None, Duration::from_secs(5)), move |attempt| (0..rows).all(|_| attempt.count_rows(1).is_ok()))
    };
    assert!(within_10_s(read(100)).await.unwrap());
    let mut medium = Box::pin(read(5000));
    rt::timeout(Duration::from_millis(50), &mut medium).await.unwrap_err();
    drop(held);
    assert!(within_10_s(medium).await.unwrap());
}

#[tokio::test]
async fn panic_ends_only_its_own_read() {
    let pool = pool();
    let broken = pool.read(info(None, Duration::from_secs(5)), |_attempt| assert_eq!(1, 2, "a row is broken"));
    let Err(NotRun::Failed(error)) = within_10_s(broken).await else { panic!("it panicked") };
    assert!(error.to_string().contains("a row is broken"), "{error}");
    assert_eq!(within_10_s(pool.run_step(|| 5)).await.unwrap(), 5);
}

#[tokio::test]
async fn reads_behind_an_endless_one_are_rejected_before_their_deadline() {
    let (pool, endless) = (Arc::new(pool()), EndlessRead::default());
    let running = endless.start(&pool);
    EndlessRead::until(&endless.is_whole).await;
    let read = |timeout_s| pool.read(info(KIND, Duration::from_secs(timeout_s)), |_attempt| ());
    let mut waiting: FuturesUnordered<_> = (0..21).map(|_| read(8)).collect();
    let rejected: Vec<_> = within_10_s(waiting.by_ref().take(20).collect()).await;
    assert!(rejected.iter().all(|result| matches!(result, Err(NotRun::Busy(Priority::P2)))));
    let on_arrival = [(); 2].map(|()| read(2).now_or_never());
    assert!(matches!(on_arrival, [None, Some(Err(NotRun::Busy(_)))]), "only two may wait now");
    endless.is_ended.store(true, Ordering::Relaxed);
    running.await.unwrap().unwrap();
    waiting.next().await.unwrap().expect("the first is served");
}

fn job(queue: usize) -> Job {
    Job {
        queue,
        read: None,
        caller: Arc::default(),
        queued_at: rt::now(),
        is_spared: false,
        attempt: Box::new(|_attempt| true),
    }
}

fn read_job(priority: Priority, is_member_overloaded: bool) -> Job {
    let read =
        ReadInfo { class: RequestClass::Data(priority), is_member_overloaded, ..info(None, Duration::from_secs(2)) };
    Job { read: Some(read), ..job(SHORT) }
}

#[test]
fn late_reads_are_rejected_a_few_at_a_time() {
    let mut queues = Scheduler::default();
    (0..1000).for_each(|_| assert!(queues.push(Job { queue: WHOLE, ..read_job(Priority::P1, false) })));
    queues.age(WHOLE, Duration::from_secs(60));
    queues.record_pause(WHOLE, 1);
    assert_eq!(queues.waiting(Group::Background), 996);
}

#[test]
fn p0_does_not_starve_p1() {
    let mut queues = Scheduler::default();
    assert!(queues.push(read_job(Priority::P1, false)));
    let mut take_after_p0 = || queues.push(read_job(Priority::P0, false)).then(|| take(&mut queues)).flatten();
    assert!((0..5).filter_map(|_| take_after_p0()).any(|job| job.caller.priority(job.read) == Priority::P1));
}

#[test]
fn p0_passes_waiting_reads_and_p2_yields_under_overload() {
    let mut queues = Scheduler::default();
    let priorities = [Priority::P1, Priority::P2, Priority::P2, Priority::P1, Priority::P0];
    assert_eq!(priorities.map(|priority| queues.push(read_job(priority, true))), [true, true, false, true, true]);
    let far = ReadInfo { is_member_overloaded: true, ..info(None, Duration::from_secs(60)) };
    assert!(queues.push(Job { read: Some(far), ..job(SHORT + 1) }));
    let taken = std::iter::from_fn(|| take(&mut queues)).map(|job| job.caller.priority(job.read));
    assert_eq!(taken.collect::<Vec<_>>(), [Priority::P0, Priority::P1, Priority::P1, Priority::P2, Priority::P2]);
}

#[test]
fn overloaded_queue_rejects_a_read_before_it_is_prepared() {
    let (mut queues, read) = (Scheduler::default(), info(None, Duration::from_secs(2)));
    assert!(matches!(queues.reserve(read), Ok(None)));
    queues.overload(SHORT, Duration::from_millis(100));
    let places: Vec<_> = std::iter::from_fn(|| queues.reserve(read).ok()?).take(10).collect();
    assert_eq!(places.len(), 10, "nothing waits in the queue");
    drop(places);
    assert!(queues.push(read_job(Priority::P1, false)));
    let places: Vec<_> = std::iter::from_fn(|| queues.reserve(read).ok()?).take(10).collect();
    assert_eq!(places.len(), 2, "the next would wait for 300 ms");
    assert!(matches!(queues.reserve(read), Err(NotRun::Busy(Priority::P1))));
    assert!(matches!(queues.reserve(ReadInfo { class: RequestClass::Data(Priority::P0), ..read }), Ok(None)));
    drop(places);
    assert!(matches!(queues.reserve(read), Ok(Some(_))));
}

#[test]
fn only_overloaded_long_reads_slow_the_sending_of_responses() {
    let pool = pool();
    pool.overload(SHORT);
    assert!(!pool.may_send_slowly());
    pool.overload(WHOLE);
    assert!(pool.may_send_slowly());
    let _unsent = pool.memory().reserve(RESPONSE_BYTES_MAX / 2);
    assert!(!pool.may_send_slowly(), "slow responses would use up the memory");
}

#[test]
fn each_queue_gets_half_the_share_of_the_one_before() {
    let mut queues = Scheduler::default();
    let mut taken = [0; 5];
    (0..1000).for_each(|number| assert!(queues.push(job(SHORT + 1 + number % 3))));
    for _ in 0..350 {
        let job = take(&mut queues).unwrap();
        taken[job.queue] += 1;
        queues.charge(job.queue, 100);
        queues.finish(job, 100, true);
    }
    assert_eq!(taken, [0, 0, 200, 100, 50]);
}

#[test]
fn waiting_reads_do_not_keep_out_more_urgent_work() {
    let mut queues = Scheduler::default();
    (0..WAITING_MAX).for_each(|number| assert!(queues.push(job(WHOLE - number % 3))));
    assert!(!queues.push(job(WHOLE)));
    (0..WAITING_MAX).for_each(|_| assert!(queues.push(job(SHORT))));
    assert!(!queues.push(job(SHORT)) && queues.push(job(STEPS)));
    let urgent = ReadInfo { class: RequestClass::Data(Priority::P0), ..info(None, Duration::from_secs(60)) };
    assert!(queues.push(Job { read: Some(urgent), ..job(SHORT) }));
}

#[test]
fn full_queue_frees_the_places_of_callers_that_have_left() {
    let mut queues = Scheduler::default();
    let gone = read_job(Priority::P0, false);
    gone.caller.is_gone.store(true, Ordering::Relaxed);
    assert!(queues.push(gone) && queues.push(read_job(Priority::P0, false)));
    (1..WAITING_MAX).for_each(|_| assert!(queues.push(job(SHORT))));
    assert_eq!(queues.take_ended().len(), 1);
    assert!(queues.push(read_job(Priority::P0, false)));
    let first = [(); 3].map(|()| take(&mut queues).map(|job| job.caller.priority(job.read)));
    assert_eq!(first, [Priority::P0, Priority::P0, Priority::P2].map(Some));
}

#[test]
fn four_reads_of_any_length_run_at_once() {
    let mut queues = Scheduler::default();
    (0..5).for_each(|_| assert!(queues.push(job(WHOLE))));
    let running: Vec<Job> = std::iter::from_fn(|| take(&mut queues)).collect();
    assert_eq!(running.len(), 4);
    running.into_iter().for_each(|job| queues.finish(job, 1, true));
    assert!(take(&mut queues).is_some());
}

#[tokio::test]
async fn thread_survives_destructors_that_panic_after_their_callers_have_left() {
    struct PanicOnDrop;
    impl Drop for PanicOnDrop {
        fn drop(&mut self) {
            panic!("dropped");
        }
    }
    let (pool, barrier) = (pool(), Arc::new(std::sync::Barrier::new(2)));
    let (in_step, queued) = (Arc::clone(&barrier), PanicOnDrop);
    let mut running = Box::pin(pool.run_step(move || (in_step.wait(), in_step.wait(), PanicOnDrop)));
    assert!(futures::poll!(&mut running).is_pending());
    barrier.wait();
    let read = move |_attempt: &ReadAttempt<'_>| size_of_val(&queued);
    assert!(pool.read(info(None, Duration::from_secs(5)), read).now_or_never().is_none());
    drop(running);
    barrier.wait();
    drain(&pool).await;
}

#[tokio::test]
async fn step_is_freed_with_its_caller() {
    let (pool, barrier, data) = (pool(), Arc::new(std::sync::Barrier::new(2)), Arc::new(()));
    let (in_step, queued) = (Arc::clone(&barrier), Arc::clone(&data));
    let mut running = Box::pin(pool.run_step(move || (in_step.wait(), in_step.wait())));
    assert!(futures::poll!(&mut running).is_pending());
    barrier.wait();
    assert!(pool.run_step(move || drop(queued)).now_or_never().is_none());
    let owners = Arc::strong_count(&data);
    barrier.wait();
    assert_eq!(owners, 1);
}

#[tokio::test]
async fn jobs_are_dropped_without_the_lock_of_their_pool() {
    /// Reports whether another thread can use the pool during the drop.
    struct Probe(Arc<ClientPool>, std::sync::mpsc::Sender<bool>);
    impl Drop for Probe {
        fn drop(&mut self) {
            self.1.send(self.0.is_unlocked_within(Duration::from_secs(5))).unwrap();
        }
    }
    let (pool, (report, reports)) = (Arc::new(pool()), std::sync::mpsc::channel());
    for start_by in [Duration::ZERO, Duration::from_secs(60)] {
        let probe = Probe(Arc::clone(&pool), report.clone());
        let read = pool.read(info(None, start_by), move |_attempt| size_of_val(&probe)).await;
        assert_eq!((read.is_err(), reports.recv()), (start_by.is_zero(), Ok(true)));
    }
}

/// The reads arrive while the first thread wakes, and each ends only when all have started.
#[tokio::test]
async fn reads_behind_hung_ones_get_threads_of_their_own() {
    const THREADS: usize = 8;
    let pool = ClientPool::new("test", THREADS);
    for priority in [Priority::P1, Priority::P2].repeat(50) {
        let info = ReadInfo { class: RequestClass::Data(priority), ..info(None, Duration::from_secs(60)) };
        let barriers = std::iter::repeat_n(Arc::new(std::sync::Barrier::new(THREADS)), THREADS);
        let reads = barriers.map(|barrier| pool.read(info, move |_attempt| barrier.wait()));
        within_10_s(futures::future::try_join_all(reads)).await.unwrap();
    }
}
