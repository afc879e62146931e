//! Small limits for simulated members, so that rare paths are common.

use std::time::Duration;

use holdfast_base::types::{Limits, ScrubLimits};

/// Memtables are flushed during a campaign.
pub const MEMTABLE_BYTES_MAX: usize = 64 * 1024;

pub fn limits() -> Limits {
    Limits {
        // About one event, so that a watcher's queue rarely empties in one step.
        watch_step_bytes_max: 128,
        // Writes wait for their turn with a few clients.
        writes_running_max: 4,
        // Members are compared often, which finds bugs.
        scrub: ScrubLimits {
            first_delay: Duration::from_secs(3),
            interval: Duration::from_secs(3),
            chunk_bytes: 2 * 1024,
            step_rows: 8,
        },
        ..Limits::default()
    }
}
