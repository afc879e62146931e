//! The disk of one node of a [`crate::testbed::process::ProcessTestbed`], under all active faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use super::disk::{DiskError, SmallDisk};

const BETWEEN_STALLS: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DiskCondition {
    pub hangs: bool,
    /// Maximum duration of a stall.
    pub slow: Option<Duration>,
    pub is_full: bool,
    pub fails: bool,
}

pub(crate) struct NodeDisk {
    disk: Arc<Mutex<SmallDisk>>,
    condition: DiskCondition,
    stalls: Option<Stalls>,
}

/// Freezes the disk repeatedly.
struct Stalls {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl NodeDisk {
    pub(crate) fn new(disk: SmallDisk) -> Self {
        Self { disk: Arc::new(Mutex::new(disk)), condition: DiskCondition::default(), stalls: None }
    }

    pub(crate) fn data_dir(&self) -> std::path::PathBuf {
        self.disk.lock().root().join("data")
    }

    /// Then the file system must be mounted again.
    pub(super) fn fails(&self) -> bool {
        self.condition.fails
    }

    /// A failed disk stays failed until [`Self::replace`].
    pub(super) fn apply(&mut self, wanted: DiskCondition) -> Result<(), DiskError> {
        if self.condition.fails {
            return Ok(());
        }
        if wanted.fails {
            self.unblock()?;
            self.disk.lock().fail()?;
            self.condition = DiskCondition { fails: true, ..self.condition };
            return Ok(());
        }
        if self.condition.is_full != wanted.is_full {
            // A frozen disk can be neither filled nor emptied.
            self.unblock()?;
            let disk = self.disk.lock();
            if wanted.is_full {
                disk.fill(0);
            } else {
                disk.clear();
            }
            self.condition.is_full = wanted.is_full;
        }
        let slow = wanted.slow.filter(|_| !wanted.hangs);
        if (self.condition.hangs, self.condition.slow) != (wanted.hangs, slow) {
            self.unblock()?;
            if wanted.hangs {
                self.disk.lock().freeze()?;
            }
            self.stalls = slow.map(|longest| Stalls::begin(Arc::clone(&self.disk), longest));
            (self.condition.hangs, self.condition.slow) = (wanted.hangs, slow);
        }
        Ok(())
    }

    /// Must precede a kill: a process blocked on a frozen disk cannot be killed.
    pub(super) fn unblock(&mut self) -> Result<(), DiskError> {
        if let Some(stalls) = self.stalls.take() {
            stalls.end();
        }
        self.condition.slow = None;
        if std::mem::take(&mut self.condition.hangs) {
            self.disk.lock().thaw()?;
        }
        Ok(())
    }

    /// The node must be killed at once, and [`Self::replace`] be called before its next start.
    pub(super) fn lose_power(&mut self) -> Result<(), DiskError> {
        self.unblock()?;
        self.disk.lock().lose_power()?;
        self.condition.fails = true;
        Ok(())
    }

    /// Keeps the data. The node must not run.
    pub(crate) fn replace(&mut self) -> Result<(), DiskError> {
        if std::mem::take(&mut self.condition.fails) {
            let mut disk = self.disk.lock();
            disk.mount_again()?;
            // The power loss may have restored the file that filled it.
            disk.clear();
            self.condition.is_full = false;
        }
        Ok(())
    }
}

impl Drop for NodeDisk {
    fn drop(&mut self) {
        // Otherwise the child process that holds the mount does it at its end.
        let _gone = self.unblock();
    }
}

impl Stalls {
    fn begin(disk: Arc<Mutex<SmallDisk>>, longest: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                let stall = longest.mul_f64(rand::random_range(0.0..=1.0));
                if disk.lock().freeze().is_ok() {
                    std::thread::sleep(stall);
                    // Otherwise the child process that holds the mount does it at its end.
                    let _thawed = disk.lock().thaw();
                }
                std::thread::sleep(BETWEEN_STALLS);
            }
        });
        Self { stop, thread }
    }

    /// Returns when the disk is unfrozen.
    fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        // After a panic, the next command to the disk fails.
        let _ended = self.thread.join();
    }
}
