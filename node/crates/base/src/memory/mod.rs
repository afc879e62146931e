//! One budget for all memory that load can fill.
//!
//! ```text
//!   limit of the machine, of the cgroup, or --max-memory-bytes
//!   +------------------- 5/8: shares (shares.rs) -------------------+------ 3/8: reserve ------+
//!   | block_cache | write_buffer | calls | unsent | ...             | not counted              |
//!   +---------------------------------------------------------------+--------------------------+
//! ```
//!
//! - A share counts bytes, usually through a [`Reservation`]. Its user decides what happens when it is full.
//! - Shares do not borrow from each other, so one flood cannot take the memory that other requests need.
//! - The reserve is for the program, for buffers of a fixed size, for work that runs on a thread, for the errors of
//!   estimates, and for freed pages that the allocator keeps.
//! - Nothing here reads the machine's limit, so simulated nodes behave alike on every machine.

mod reservation;
mod shares;

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

pub use reservation::{Account, Reservation};
pub use shares::Share;

static OF_PROCESS: OnceLock<MemoryBudget> = OnceLock::new();

/// Cheap to clone. Clones count together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    limit_bytes: usize,
    /// By [`Share`].
    shares: [Arc<MemoryShare>; Share::ALL.len()],
}

impl MemoryBudget {
    /// For a process that cannot find its limit.
    pub const DEFAULT_LIMIT_BYTES: usize = 4 * 1024 * 1024 * 1024;

    /// Each share holds a request of `request_bytes_max`, even if that leaves less of the reserve.
    pub fn new(limit_bytes: usize, request_bytes_max: usize) -> Self {
        Self { limit_bytes, shares: shares::divide(limit_bytes, request_bytes_max).map(MemoryShare::new) }
    }

    /// With another size for one share, for tests.
    pub fn with_share(mut self, share: Share, bytes_max: usize) -> Self {
        self.shares[share as usize] = MemoryShare::new(bytes_max);
        self
    }

    /// For what a process has only once: its thread pools, the caches of its engines, and its allocator.
    pub fn of_process() -> &'static Self {
        static DEFAULT: LazyLock<MemoryBudget> = LazyLock::new(MemoryBudget::default);
        OF_PROCESS.get().unwrap_or_else(|| &DEFAULT)
    }

    /// Sets [`Self::of_process`]. Call it once, before the node starts.
    pub fn set_for_process(&self) {
        OF_PROCESS.get_or_init(|| self.clone());
    }

    pub fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    /// What belongs to no share.
    pub fn reserve_bytes(&self) -> usize {
        self.limit_bytes.saturating_sub(self.shares.iter().map(|share| share.bytes_max).sum())
    }

    pub fn share(&self, share: Share) -> &Arc<MemoryShare> {
        &self.shares[share as usize]
    }

    pub fn shares(&self) -> impl Iterator<Item = (Share, &Arc<MemoryShare>)> {
        Share::ALL.into_iter().zip(&self.shares)
    }
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(Self::DEFAULT_LIMIT_BYTES, 0)
    }
}

/// The size of one share, and how much of it is used.
#[derive(Default)]
pub struct MemoryShare {
    bytes_max: usize,
    counted_bytes: AtomicUsize,
    on_free: OnceLock<Box<dyn Fn() + Send + Sync>>,
    measure: OnceLock<Box<dyn Fn() -> usize + Send + Sync>>,
}

impl MemoryShare {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, ..Self::default() })
    }

    /// `on_free` runs each time that the share is no longer full. Only the first call has an effect.
    pub fn set_on_free(&self, on_free: impl Fn() + Send + Sync + 'static) {
        self.on_free.get_or_init(|| Box::new(on_free));
    }

    /// For a library that keeps within the size by itself. Only the first call has an effect.
    pub fn set_measure(&self, used_bytes: impl Fn() -> usize + Send + Sync + 'static) {
        self.measure.get_or_init(|| Box::new(used_bytes));
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub fn used_bytes(&self) -> usize {
        self.measure.get().map_or_else(|| self.counted_bytes.load(Ordering::Relaxed), |measure| measure())
    }

    pub fn is_full(&self) -> bool {
        self.used_bytes() >= self.bytes_max
    }

    pub fn is_exceeded(&self) -> bool {
        self.used_bytes() > self.bytes_max
    }

    /// Always succeeds, because the memory is usually allocated already.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Reservation {
        Reservation::new(Arc::<Self>::clone(self), bytes)
    }
}

impl Account for MemoryShare {
    fn share(&self) -> &MemoryShare {
        self
    }

    fn add(&self, bytes: usize) {
        self.counted_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn subtract(&self, bytes: usize) {
        let before = self.counted_bytes.fetch_sub(bytes, Ordering::Relaxed);
        if before >= self.bytes_max
            && before - bytes < self.bytes_max
            && let Some(on_free) = self.on_free.get()
        {
            on_free();
        }
    }
}

/// Compares sizes, as part of the settings.
impl PartialEq for MemoryShare {
    fn eq(&self, other: &Self) -> bool {
        self.bytes_max == other.bytes_max
    }
}

impl Eq for MemoryShare {}

impl fmt::Debug for MemoryShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.used_bytes(), self.bytes_max)
    }
}
