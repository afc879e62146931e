//! The processor time of a thread, as other threads see it.

use std::time::Duration;

/// Stands still while its thread waits, for example for a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ThreadClock(libc::clockid_t);

impl ThreadClock {
    /// Of all threads together.
    pub const PROCESS: Self = Self(libc::CLOCK_PROCESS_CPUTIME_ID);

    /// The clock of this thread.
    #[cfg(target_os = "linux")]
    #[allow(unsafe_code)]
    pub fn current() -> Option<Self> {
        let mut id = 0;
        // SAFETY: the calling thread is alive, and `id` is valid for the write.
        let error = unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &raw mut id) };
        (error == 0).then_some(Self(id))
    }

    /// Other systems have none.
    #[cfg(not(target_os = "linux"))]
    pub fn current() -> Option<Self> {
        None
    }

    /// `None` if the thread has ended.
    #[allow(unsafe_code)]
    pub fn cpu_time(self) -> Option<Duration> {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is valid for the write, and the kernel rejects an unknown clock.
        if unsafe { libc::clock_gettime(self.0, &raw mut time) } != 0 {
            return None;
        }
        Some(Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec.try_into().ok()?))
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn clock_of_a_running_thread_advances() {
        let clock = ThreadClock::current().unwrap();
        let before = clock.cpu_time().unwrap();
        // It is coarse in some virtual machines.
        assert!((0..10_000_000).any(|_| clock.cpu_time() > Some(before)));
    }
}
