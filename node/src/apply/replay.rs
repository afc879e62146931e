//! Applies the log into an empty or merged state, which then replaces a damaged one.

use std::io;

use holdfast_store::state;
use holdfast_store::storage::Engine;
use holdfast_store::wal::Wal;

use super::worker::{BYTES_MAX, ENTRIES_MAX};
use super::{Applier, entry};

impl Applier {
    /// Whether the log has every entry, so that the state can be rebuilt from it alone.
    pub fn can_replay(&self, log: &Wal) -> bool {
        // The log also knows of corrupt entries that are applied already.
        let is_whole = self.corrupt_entries.is_empty() && log.corrupt_entries().is_empty();
        is_whole && log.purged().is_none() && log.first().is_some_and(|first| first.index == 0)
    }

    /// Applies the entries that `engine` lacks, up to the last one that this member has applied. Publishes nothing.
    pub fn replay(&self, log: &Wal, engine: &dyn Engine) -> io::Result<()> {
        let end = self.next_index_after_applied();
        loop {
            let view = engine.view();
            let applied = state::applied(view.as_ref()).map_err(io::Error::other)?;
            let next = applied.map_or(0, |applied| applied.index + 1);
            if next >= end {
                return Ok(());
            }
            let raw = log.read(next..end.min(next + ENTRIES_MAX), BYTES_MAX).map_err(io::Error::other)?;
            if raw.is_empty() {
                return Err(io::Error::other(format!("log entry {next} missing: a snapshot has replaced the state")));
            }
            let entries = raw.into_iter().map(entry::decode).collect::<io::Result<Vec<_>>>()?;
            let effects =
                self.state_machine.apply_first(view.as_ref(), &entries, &|_| false).map_err(io::Error::other)?;
            drop(view);
            engine.write(effects.batch).map_err(io::Error::other)?;
        }
    }
}
