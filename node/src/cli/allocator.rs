//! The program's memory allocator, and when it returns freed pages to the system.
//!
//! A page that was returned costs a page fault at its next use. A busy member frees and allocates the buffers of a
//! flush every second, so it keeps its pages. mimalloc's own timer ignores the load, and it does not
//! run in a process that allocates nothing. So a thread decides, like the background thread of jemalloc.
//!
//! Each thread also keeps pages for each size, which only it can release. When the load has ended, the threads
//! that [`rt::broadcast()`] reaches do that. Those of RocksDB and of the pools keep theirs.
//!
//! `.cargo/config.toml` has the build options of mimalloc.

use std::ffi::c_long;
use std::time::Duration;

use holdfast_base::memory::MemoryBudget;
use holdfast_base::metrics::ProcessUsage;
use holdfast_base::rt;
use mimalloc::sys;

/// A server allocates on every request and thread; mimalloc takes a third of the time of the C library's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// mimalloc's own timer. It expires only if the thread does not run.
const FALLBACK_PURGE_DELAY_MS: c_long = 30_000;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A process is busy if it uses this share of a core. Below it, the page faults delay nothing.
const BUSY_CORES_MIN: f64 = 0.25;
/// A busy process purges every ten seconds.
const BUSY_CHECKS_PER_PURGE: u32 = 40;
/// It purges earlier after this growth, because large buffers may not fit into the pages that it keeps.
const GROWTH_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Threads release their pages after half a second without load, so not during a short stall of the disk.
const IDLE_CHECKS_BEFORE_RELEASE: u64 = 2;
/// They then do so every minute.
const IDLE_CHECKS_PER_RELEASE: u64 = 240;

/// Starts the thread that returns freed pages, unless `MIMALLOC_PURGE_DELAY` is set. Call it before other threads
/// start.
pub fn start_purging() {
    // By default, mimalloc would quadruple the delay, and return blocks of 8 MiB without any.
    mimalloc::option_set(sys::mi_option_arena_purge_mult, 1);
    mimalloc::option_set(sys::mi_option_arena_purge_immediate_size, (GROWTH_BYTES_MAX / 1024) as c_long);
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_some() {
        return;
    }
    mimalloc::option_set(sys::mi_option_purge_delay, FALLBACK_PURGE_DELAY_MS);
    let _has_fallback = rt::spawn_thread("memory-purge", async {
        let mut schedule = PurgeSchedule::default();
        loop {
            rt::sleep_blocking(CHECK_INTERVAL).await;
            if ProcessUsage::read().is_none_or(|usage| schedule.is_due(usage)) {
                // Also purges the pages that other threads have released. Those that they still own stay.
                mimalloc::collect(true);
                // After the purge, which would otherwise delay the first of these threads.
                if schedule.is_release_due() {
                    rt::broadcast(|| mimalloc::collect(true));
                }
                schedule.record_purge(ProcessUsage::read().map_or(0, |usage| usage.resident_bytes));
            }
        }
    });
}

#[derive(Default)]
struct PurgeSchedule {
    /// At the last check.
    cpu_seconds: f64,
    checks_since_purge: u32,
    /// Since the process was last busy.
    idle_checks: u64,
    resident_bytes_after_purge: u64,
}

impl PurgeSchedule {
    /// Call it once in each [`CHECK_INTERVAL`], and purge if it returns `true`.
    fn is_due(&mut self, ProcessUsage { cpu_seconds, resident_bytes }: ProcessUsage) -> bool {
        let cores = (cpu_seconds - self.cpu_seconds) / CHECK_INTERVAL.as_secs_f64();
        self.cpu_seconds = cpu_seconds;
        self.checks_since_purge += 1;
        self.idle_checks = if cores < BUSY_CORES_MIN { self.idle_checks + 1 } else { 0 };
        let budget = MemoryBudget::of_process();
        // Freed pages would then take the reserve, which a flood may need.
        let exceeds_shares = resident_bytes > (budget.limit_bytes() - budget.reserve_bytes()) as u64;
        self.idle_checks > 0
            || self.checks_since_purge >= BUSY_CHECKS_PER_PURGE
            || resident_bytes >= self.resident_bytes_after_purge + GROWTH_BYTES_MAX
            || exceeds_shares
    }

    /// Whether the other threads should release their pages at this check.
    fn is_release_due(&self) -> bool {
        self.idle_checks % IDLE_CHECKS_PER_RELEASE == IDLE_CHECKS_BEFORE_RELEASE
    }

    fn record_purge(&mut self, resident_bytes: u64) {
        (self.checks_since_purge, self.resident_bytes_after_purge) = (0, resident_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    /// The checks that purge, from 0. Each sample has the cores in use and the resident MiB. A purge leaves 50.
    fn purges(samples: &[(f64, u64)]) -> Vec<usize> {
        let (mut schedule, mut cpu_seconds) = (PurgeSchedule::default(), 0.0);
        let is_due = |check: &usize| {
            let (cores, mib) = samples[*check];
            cpu_seconds += cores * CHECK_INTERVAL.as_secs_f64();
            let is_due = schedule.is_due(ProcessUsage { cpu_seconds, resident_bytes: mib * MIB });
            if is_due {
                schedule.record_purge(50 * MIB);
            }
            is_due
        };
        (0..samples.len()).filter(is_due).collect()
    }

    #[test]
    fn busy_process_purges_rarely_and_when_its_load_ends() {
        assert_eq!(purges(&[(0.5, 100); 100]), [39, 79]);
        assert_eq!(purges(&[(0.5, 100), (0.5, 100), (0.1, 100), (0.0, 50), (0.5, 100)]), [2, 3]);
    }

    #[test]
    fn process_that_uses_its_reserve_purges_at_every_check() {
        for (resident_mib, is_due) in [(2000, false), (3000, true)] {
            let resident_bytes = resident_mib * MIB;
            let mut schedule = PurgeSchedule { resident_bytes_after_purge: resident_bytes, ..Default::default() };
            assert_eq!(schedule.is_due(ProcessUsage { cpu_seconds: 1.0, resident_bytes }), is_due, "of 4 GiB");
        }
    }

    #[test]
    fn busy_process_purges_after_it_has_grown() {
        assert_eq!(purges(&[1000, 1000, 100, 300, 310, 300].map(|mib| (1.0, mib))), [0, 1, 4]);
    }

    #[test]
    fn threads_release_their_pages_when_the_load_ends_and_then_rarely() {
        let (mut schedule, mut cpu_seconds) = (PurgeSchedule::default(), 0.0);
        let is_due = |check: &u32| {
            cpu_seconds += if (100..400).contains(check) || *check == 405 || *check > 410 { 0.0 } else { 1.0 };
            schedule.is_due(ProcessUsage { cpu_seconds, resident_bytes: 0 }) && schedule.is_release_due()
        };
        assert_eq!((0..500).filter(is_due).collect::<Vec<_>>(), [101, 341, 412]);
    }

    /// mimalloc documents the call only for the pages of its own thread.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn purge_returns_the_pages_of_other_threads() {
        let resident_bytes = || ProcessUsage::read().unwrap().resident_bytes;
        let allocate = move || {
            let _buffers = std::hint::black_box(vec![vec![1_u8; MIB as usize]; 128]);
            resident_bytes()
        };
        let peak = rt::spawn_blocking(allocate).await.unwrap();
        // A call does nothing while another thread purges.
        let purged = rt::timeout(Duration::from_secs(30), async {
            while resident_bytes() >= peak - 64 * MIB {
                mimalloc::collect(true);
                rt::sleep(Duration::from_millis(10)).await;
            }
        });
        assert!(purged.await.is_ok(), "{} of {peak} bytes are left", resident_bytes());
    }
}
