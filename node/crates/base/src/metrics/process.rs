//! The `process_*` metrics of Linux, which every Prometheus client library has.
//!
//! Reads `/proc` directly, not through `env::Disk`, because these files are neither durable nor simulated. Without
//! `/proc` the metrics are missing.

use std::fmt::Write;
use std::path::Path;

use rustix::fs::{Mode, OFlags, RawDir};

/// Unit of times in `/proc/*/stat`: always 100 per second in user space.
const TICKS_PER_SECOND: f64 = 100.0;
/// Larger than any file read here.
const FILE_BYTES_MAX: usize = 16 * 1024;

/// What this process uses.
#[derive(Clone, Copy, Debug)]
pub struct ProcessUsage {
    /// Of all threads since the start, in steps of 10 ms.
    pub cpu_seconds: f64,
    pub resident_bytes: u64,
}

impl ProcessUsage {
    /// `None` without `/proc`, or without a free file descriptor.
    pub fn read() -> Option<Self> {
        Some(Self { cpu_seconds: cpu_seconds()?, resident_bytes: memory_bytes("VmRSS")? as u64 })
    }
}

/// Appends the available metrics in Prometheus' text format.
pub fn append(text: &mut String) {
    let values = [
        ("process_cpu_seconds_total", "counter", "CPU time spent, in seconds.", cpu_seconds()),
        ("process_resident_memory_bytes", "gauge", "Resident memory in bytes.", memory_bytes("VmRSS")),
        ("process_virtual_memory_bytes", "gauge", "Virtual memory in bytes.", memory_bytes("VmSize")),
        ("process_open_fds", "gauge", "Open file descriptors.", open_files()),
        ("process_max_fds", "gauge", "Maximum number of open file descriptors.", open_files_max()),
        ("os_fd_used", "gauge", "Open file descriptors, by etcd's name.", open_files()),
        ("os_fd_limit", "gauge", "Maximum number of open file descriptors, by etcd's name.", open_files_max()),
        ("process_start_time_seconds", "gauge", "Start time of the process in Unix seconds.", started_at()),
    ];
    for (name, kind, help, value) in values {
        if let Some(value) = value {
            // Writing to a string cannot fail.
            let _infallible = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
        }
    }
}

/// The memory of the machine, or a lower limit of this process's control groups. `None` without `/proc`.
pub fn memory_limit_bytes() -> Option<u64> {
    memory_limit_in(read)
}

fn memory_limit_in(read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let mut bytes = size_in(&read("/proc/meminfo")?, "MemTotal")?;
    for line in read("/proc/self/cgroup").unwrap_or_default().lines() {
        let (root, group, files) = match line.split_once(':').and_then(|(_number, rest)| rest.split_once(':')) {
            // Above `memory.high`, the kernel slows the process down until it misses heartbeats.
            Some(("", group)) => ("/sys/fs/cgroup", group, &["memory.max", "memory.high"][..]),
            Some(("memory", group)) => ("/sys/fs/cgroup/memory", group, &["memory.limit_in_bytes"][..]),
            _ => continue,
        };
        let paths = Path::new(group).ancestors().flat_map(|group| files.iter().map(move |file| group.join(file)));
        let limits = paths.filter_map(|path| read(&format!("{root}{}", path.display()))?.trim().parse::<u64>().ok());
        bytes = limits.fold(bytes, u64::min);
    }
    Some(bytes)
}

fn read(path: &str) -> Option<String> {
    let file = rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let mut bytes = vec![0; FILE_BYTES_MAX];
    let mut length = 0;
    // The kernel may return a file of /proc in several reads.
    while length < bytes.len() {
        match rustix::io::read(&file, &mut bytes[length..]).ok()? {
            0 => break,
            read => length += read,
        }
    }
    bytes.truncate(length);
    String::from_utf8(bytes).ok()
}

/// The fields of `/proc/self/stat` after the program's name, which may contain spaces. The first is field 3 of proc(5).
fn stat() -> Option<Vec<f64>> {
    let stat = read("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(')')?;
    Some(fields.split_whitespace().map(|field| field.parse().unwrap_or(0.0)).collect())
}

fn cpu_seconds() -> Option<f64> {
    Some(crate::rt::ThreadClock::PROCESS.cpu_time()?.as_secs_f64())
}

fn started_at() -> Option<f64> {
    let after_boot = stat()?.get(19)? / TICKS_PER_SECOND;
    let machine = read("/proc/stat")?;
    let boot: f64 = machine.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()?;
    Some(boot + after_boot)
}

/// Not from `statm`, which counts pages, whose size differs between kernels.
fn memory_bytes(name: &str) -> Option<f64> {
    Some(size_in(&read("/proc/self/status")?, name)? as f64)
}

/// The bytes in a line like `VmRSS:   12 kB`.
fn size_in(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    Some(value.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

fn open_files() -> Option<f64> {
    let dir = rustix::fs::open("/proc/self/fd", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    let dir = dir.ok()?;
    let mut buffer = Vec::with_capacity(8 * 1024);
    let mut entries = RawDir::new(&dir, buffer.spare_capacity_mut());
    let mut count = 0_u32;
    while let Some(entry) = entries.next() {
        let name = entry.ok()?;
        if !name.file_name().to_bytes().starts_with(b".") {
            count += 1;
        }
    }
    // One descriptor was opened for this count.
    Some(f64::from(count.saturating_sub(1)))
}

fn open_files_max() -> Option<f64> {
    let limits = read("/proc/self/limits")?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    line.split_whitespace().next()?.parse().ok()
}

/// All bytes that this process has read from files and sockets. `None` without `/proc`.
#[allow(clippy::disallowed_methods, reason = "not a file of the node")]
pub fn process_read_bytes() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn process_metrics_are_reported() {
        let mut text = String::new();
        append(&mut text);
        let value = |name: &str| -> f64 {
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line.unwrap_or_else(|| panic!("{name} is missing in\n{text}")).parse().unwrap()
        };
        assert!(value("process_resident_memory_bytes") > 1024.0 * 1024.0);
        assert!(value("process_virtual_memory_bytes") >= value("process_resident_memory_bytes"));
        assert!((1.0..100_000.0).contains(&value("process_open_fds")));
        assert!(value("process_max_fds") >= value("process_open_fds"));
        assert!(value("process_start_time_seconds") > 1.6e9);
        assert!(value("process_cpu_seconds_total") >= 0.0);
    }

    #[test]
    fn memory_limit_is_the_lowest_of_the_machine_and_the_control_groups() {
        let limit = |groups: &str| {
            memory_limit_in(|path| {
                Some(String::from(match path {
                    "/proc/meminfo" => "MemTotal:       8 kB\nMemFree: 1 kB\n",
                    "/proc/self/cgroup" => groups,
                    "/sys/fs/cgroup/pod/member/memory.max" => "max\n",
                    "/sys/fs/cgroup/pod/memory.max" => "2000\n",
                    "/sys/fs/cgroup/pod/throttled/memory.high" => "1000\n",
                    "/sys/fs/cgroup/memory/memory.limit_in_bytes" => "3000\n",
                    _ => return None,
                }))
            })
        };
        assert_eq!(
            ["0::/", "0::/pod/member", "0::/pod/throttled", "5:cpu:/pod\n4:memory:/docker/1"].map(limit),
            [8192, 2000, 1000, 3000].map(Some)
        );
        assert!(memory_limit_bytes().is_some());
    }
}
