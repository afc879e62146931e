//! CPU time and memory of processes, from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::iter::Sum;
use std::ops::{Add, Sub};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// `getconf CLK_TCK`, the same on every architecture that Rust's standard library supports on Linux.
const TICKS_PER_SECOND: u64 = 100;

/// User and system time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cpu {
    ticks: u64,
}

impl Cpu {
    pub fn duration(self) -> Duration {
        Duration::from_millis(self.ticks * 1000 / TICKS_PER_SECOND)
    }
}

impl Add for Cpu {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self { ticks: self.ticks + other.ticks }
    }
}

impl Sub for Cpu {
    type Output = Self;
    fn sub(self, earlier: Self) -> Self {
        Self { ticks: self.ticks.saturating_sub(earlier.ticks) }
    }
}

impl Sum for Cpu {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Self::add)
    }
}

/// CPU time of each thread in nanoseconds, for loads that are too light for the 10 ms of a tick of [`Cpu`].
pub struct ThreadTimes {
    pub at: Instant,
    nanos: BTreeMap<PathBuf, u64>,
}

impl ThreadTimes {
    pub fn sample(pids: &[u32]) -> Self {
        let threads = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok()).flatten().flatten();
        let read = |thread: PathBuf| {
            let nanos = fs::read_to_string(thread.join("schedstat")).ok()?.split(' ').next()?.parse().ok()?;
            Some((thread, nanos))
        };
        Self { at: Instant::now(), nanos: threads.filter_map(|thread| read(thread.path())).collect() }
    }

    /// Leaves out threads that have exited in between.
    pub fn since(&self, earlier: &Self) -> Duration {
        let before = |thread| earlier.nanos.get(thread).copied().unwrap_or(0);
        Duration::from_nanos(self.nanos.iter().map(|(thread, nanos)| nanos.saturating_sub(before(thread))).sum())
    }
}

/// Finds the end of background work, from a sample of the CPU counters every [`Self::INTERVAL`].
pub struct IdleDetector {
    last: Cpu,
    idle_from: Cpu,
    idle_samples: u32,
}

impl IdleDetector {
    pub const INTERVAL: Duration = Duration::from_millis(500);
    /// In one interval. Heartbeats need less.
    const IDLE_CPU_MAX: Duration = Duration::from_millis(100);
    /// Holdfast checks once a second whether GC is due, and the same for the rewrite that follows it.
    const IDLE_SAMPLES_MIN: u32 = 5;

    pub fn new(now: Cpu) -> Self {
        Self { last: now, idle_from: now, idle_samples: 0 }
    }

    /// Once the processes have been idle for long enough, returns their counters from the start of that time.
    pub fn sample(&mut self, now: Cpu) -> Option<Cpu> {
        if (now - self.last).duration() > Self::IDLE_CPU_MAX {
            *self = Self::new(now);
        } else {
            (self.last, self.idle_samples) = (now, self.idle_samples + 1);
        }
        (self.idle_samples >= Self::IDLE_SAMPLES_MIN).then_some(self.idle_from)
    }
}

/// Processes that have exited count as zero.
pub fn cpu(pids: &[u32]) -> Cpu {
    pids.iter().filter_map(|pid| parse_stat(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)).sum()
}

pub fn cpu_of_this_thread() -> Cpu {
    fs::read_to_string("/proc/thread-self/stat").ok().as_deref().and_then(parse_stat).unwrap_or_default()
}

pub fn resident_bytes(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|pid| read_size(&format!("/proc/{pid}/status"), "VmRSS:")).sum()
}

/// Resident memory without mapped files, such as etcd's database, whose pages the kernel can drop.
pub fn anonymous_bytes(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|pid| read_size(&format!("/proc/{pid}/status"), "RssAnon:")).sum()
}

/// Memory of the machine that is free, or that the kernel can reclaim.
pub fn available_bytes() -> Option<u64> {
    read_size("/proc/meminfo", "MemAvailable:")
}

/// Includes interrupts and hypervisor steal.
pub fn machine_busy() -> Cpu {
    fs::read_to_string("/proc/stat").ok().as_deref().and_then(parse_busy).unwrap_or_default()
}

/// First line of /proc/stat: user, nice, system, idle, iowait, irq, softirq, steal, and parts of these.
fn parse_busy(stat: &str) -> Option<Cpu> {
    let fields: Vec<u64> = stat.lines().next()?.split_whitespace().skip(1).map_while(|n| n.parse().ok()).collect();
    let ticks = [0, 1, 2, 5, 6, 7].iter().filter_map(|at| fields.get(*at)).sum();
    Some(Cpu { ticks })
}

/// Fields 14 and 15 (proc(5)), counted from the end of the name, which may contain spaces and parentheses.
fn parse_stat(line: &str) -> Option<Cpu> {
    let (_, rest) = line.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(Cpu { ticks: user + system })
}

fn read_size(path: &str, field: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_line_parses_with_any_process_name() {
        let line =
            "42 (a) S 9 (b)) R 1 42 42 0 -1 4194304 100 0 0 0 250 150 7 9 20 0 4 0 1234 5000 60 18446744073709551615";
        assert_eq!(parse_stat(line).map(Cpu::duration), Some(Duration::from_secs(4)));
        assert_eq!(parse_stat("42 (a"), None);
    }

    #[test]
    fn pause_between_gc_and_rewrite_is_not_the_end_of_the_work() {
        let mut detector = IdleDetector::new(Cpu::default());
        for ticks in [50, 54, 58, 62, 66, 160, 164, 168, 172, 176] {
            assert_eq!(detector.sample(Cpu { ticks }), None, "{ticks}");
        }
        assert_eq!(detector.sample(Cpu { ticks: 180 }), Some(Cpu { ticks: 160 }));
    }

    #[test]
    fn idle_time_is_not_busy_time() {
        let stat = "cpu  10 20 30 1000 2000 1 2 7 5 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        assert_eq!(parse_busy(stat), Some(Cpu { ticks: 70 }));
    }

    #[test]
    fn cpu_time_increases_with_work() {
        let own_pid = [std::process::id()];
        let before = cpu(&own_pid);
        let begun = std::time::Instant::now();
        let mut sum = 0u64;
        while (cpu(&own_pid) - before).duration() < Duration::from_millis(20)
            && begun.elapsed() < Duration::from_secs(30)
        {
            sum = std::hint::black_box(sum.wrapping_mul(31).wrapping_add(1));
        }
        assert!((cpu(&own_pid) - before).duration() >= Duration::from_millis(20));
        assert!(resident_bytes(&own_pid) > 100_000);
    }
}
