//! The fault of a game day, for the whole process. The simulator has its own faults, and never sets it.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// Connections to other members fail, and clients are rejected.
    Isolation,
    /// Of what is sent to other members.
    Latency(Duration),
    SlowDisk {
        /// Added to each sync of a file.
        sync: Duration,
        /// Added for every 100 keys of a scan, as if their blocks were not cached.
        scan: Duration,
    },
    /// Never ahead, because the time in the log cannot go back afterwards.
    ClockBehind(Duration),
}

/// With its end.
static FAULT: Mutex<Option<(InjectedFault, Instant)>> = Mutex::new(None);
/// Spares every request the lock.
static IS_SET: AtomicBool = AtomicBool::new(false);

/// Replaces the fault. It ends by itself, so that it cannot outlive the tool that has injected it.
pub fn inject_fault(fault: Option<InjectedFault>, duration: Duration) {
    let mut current = FAULT.lock();
    let ended = current.map(|(fault, _)| (fault, super::now()));
    *current = fault.map(|fault| (fault, super::now() + duration)).or(ended);
    IS_SET.store(current.is_some(), Ordering::Relaxed);
}

/// Returns each fault once, after its end.
pub fn take_ended_fault() -> Option<InjectedFault> {
    FAULT.lock().take_if(|(_, end)| *end <= super::now()).map(|(fault, _)| fault)
}

pub fn injected_fault() -> Option<InjectedFault> {
    if !IS_SET.load(Ordering::Relaxed) {
        return None;
    }
    let current = FAULT.lock();
    let active = current.filter(|(_, end)| super::now() < *end);
    IS_SET.store(active.is_some(), Ordering::Relaxed);
    active.map(|(fault, _)| fault)
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Isolation => f.write_str("cut off"),
            Self::Latency(delay) => write!(f, "network {} ms slower", delay.as_millis()),
            Self::SlowDisk { sync, scan } => match (sync.as_millis(), scan.as_millis()) {
                (sync, 0) => write!(f, "disk {sync} ms slower"),
                (0, scan) => write!(f, "scans {scan} ms slower for every 100 keys"),
                (sync, scan) => write!(f, "disk {sync} ms slower, scans {scan} ms slower for every 100 keys"),
            },
            Self::ClockBehind(offset) => write!(f, "clock {} ms behind", offset.as_millis()),
        }
    }
}

/// Blocks for the delay of a slow disk, if that is the fault.
pub fn wait_for_injected_disk() {
    if let Some(InjectedFault::SlowDisk { sync: delay, .. }) = injected_fault() {
        block_for(delay);
    }
}

/// The same for slow scans, at a scan's key with this number, from 1.
pub fn wait_for_injected_scan(key_number: u64) {
    if key_number.is_multiple_of(100)
        && let Some(InjectedFault::SlowDisk { scan: delay, .. }) = injected_fault()
    {
        block_for(delay);
    }
}

#[expect(clippy::disallowed_methods, reason = "the caller may block on the disk too")]
fn block_for(delay: Duration) {
    let end = super::now() + delay;
    // In steps, so that it ends with the fault.
    while super::now() < end && injected_fault().is_some() {
        std::thread::sleep((end - super::now().min(end)).min(Duration::from_millis(100)));
    }
}
