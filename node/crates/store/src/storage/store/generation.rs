//! Generations: complete states. A pointer file names the current one.
//!
//! ```text
//! CURRENT-GENERATION = "HFSTATEG" (8) | version u32 = 1 | generation u64 | crc u32     24 bytes
//! ```
//!
//! Integers are little-endian. `crc` is crc32 (IEEE) over the 20 bytes before it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_base::codec::checksum::{append_checksum, strip_checksum};
use holdfast_base::env::Disk;
use holdfast_base::env::atomic_file::remove_file_if_exists;
use holdfast_base::env::stored_twice::{read_either, replace_twice};

use super::damage::{CheckedView, Damage};
use crate::storage::{Batch, Checkpoint, Column, Engine, EngineError, ReclaimOptions, RewriteStatus, Usage, View};

pub(super) const POINTER: &str = "CURRENT-GENERATION";

const MAGIC: &[u8; 8] = b"HFSTATEG";
const VERSION: u32 = 1;
const POINTER_BYTES: usize = 24;
/// Extension of a generation's damage marker.
const DAMAGED: &str = "damaged";

/// The name of a generation's directory.
pub(super) fn directory_name(generation: u64) -> String {
    format!("{generation:020}")
}

/// The file beside a generation that shows that it is damaged.
pub(super) fn damage_marker(path: &Path) -> PathBuf {
    path.with_extension(DAMAGED)
}

/// `None` if this is neither a generation's directory nor its damage marker.
pub(super) fn generation_of(name: &str) -> Option<u64> {
    let number = name.strip_suffix(DAMAGED).and_then(|name| name.strip_suffix('.')).unwrap_or(name);
    number.parse().ok().filter(|&generation| directory_name(generation) == number)
}

/// Makes `generation` the current one, durably.
pub(super) fn write_pointer(disk: &dyn Disk, state: &Path, generation: u64) -> Result<(), EngineError> {
    let mut bytes = Vec::with_capacity(POINTER_BYTES);
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&generation.to_le_bytes());
    append_checksum(&mut bytes);
    replace_twice(disk, &state.join(POINTER), &bytes).map_err(|error| EngineError::from_io(error, state))
}

pub(super) fn read_pointer(disk: &dyn Disk, state: &Path) -> Result<u64, EngineError> {
    let path = state.join(POINTER);
    // One byte more, so that a longer file is rejected.
    read_either(disk, &path, POINTER_BYTES as u64 + 1, |bytes| decode_pointer(&path, bytes))?
        .unwrap_or_else(|| Err(EngineError::Corrupt { detail: format!("{} is missing", path.display()) }))
}

fn decode_pointer(path: &Path, bytes: &[u8]) -> Result<u64, EngineError> {
    let corrupt = |what: &str| EngineError::Corrupt { detail: format!("{} {what}", path.display()) };
    if bytes.len() != POINTER_BYTES {
        return Err(corrupt("has the wrong length"));
    }
    let covered = strip_checksum(bytes).filter(|covered| covered.starts_with(MAGIC));
    let covered = covered.ok_or_else(|| corrupt("fails its checksum"))?;
    let version = u32::from_le_bytes(covered[8..12].try_into().expect("four bytes"));
    if version != VERSION {
        return Err(EngineError::Format { path: path.to_owned(), found: version, known: VERSION });
    }
    Ok(u64::from_le_bytes(covered[12..].try_into().expect("eight bytes")))
}

/// Its directory is removed once it is retired *and* no longer referenced, because RocksDB uses it until then.
#[derive(Debug)]
pub(crate) struct Generation {
    /// Dropped before `directory`, which may then be removed.
    engine: Arc<dyn Engine>,
    damage: Damage,
    directory: Directory,
}

#[derive(Debug)]
struct Directory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    retired: AtomicBool,
}

impl Generation {
    pub fn new(engine: Arc<dyn Engine>, disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        assert_eq!(Arc::strong_count(&engine), 1, "no other owner may keep the engine open");
        let damage = Damage::load(Arc::clone(&disk), damage_marker(&path));
        Self { engine, damage, directory: Directory { disk, path, retired: AtomicBool::new(false) } }
    }

    pub fn path(&self) -> &Path {
        &self.directory.path
    }

    pub(crate) fn damage(&self) -> &Damage {
        &self.damage
    }

    /// Called once the pointer durably names another generation.
    pub(super) fn retire(&self) {
        self.directory.retired.store(true, Ordering::Release);
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if !self.retired.load(Ordering::Acquire) {
            return;
        }
        if let Err(error) = self.disk.remove_dir_all(&self.path) {
            // The next start removes it.
            tracing::warn!(dir = %self.path.display(), %error, "state directory removal failed");
        }
        // Also left to the next start if that fails.
        let _left = remove_file_if_exists(self.disk.as_ref(), &damage_marker(&self.path));
    }
}

// A default method would hide that of the engine.
#[deny(clippy::missing_trait_methods)]
impl Engine for Generation {
    fn view(&self) -> Box<dyn View + '_> {
        Box::new(CheckedView { view: self.engine.view(), damage: &self.damage })
    }

    fn write(&self, batch: Batch) -> Result<(), EngineError> {
        self.damage.check(self.engine.write(batch))
    }

    fn write_low_priority(&self, batch: Batch) -> Result<(), EngineError> {
        self.damage.check(self.engine.write_low_priority(batch))
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.damage.check(self.engine.flush())
    }

    fn has_many_rows(&self) -> bool {
        self.engine.has_many_rows()
    }

    fn read_ahead(&self, column: Column) {
        self.engine.read_ahead(column);
    }

    fn checkpoint(&self, dir: &Path) -> Result<Checkpoint, EngineError> {
        self.damage.check(self.engine.checkpoint(dir))
    }

    fn usage(&self) -> Result<Usage, EngineError> {
        self.engine.usage()
    }

    fn unflushed_deletions(&self) -> Result<u64, EngineError> {
        self.engine.unflushed_deletions()
    }

    fn reclaim_space(&self, options: ReclaimOptions) -> Result<RewriteStatus, EngineError> {
        self.damage.check(self.engine.reclaim_space(options))
    }

    fn defragment(&self) -> Result<(), EngineError> {
        self.damage.check(self.engine.defragment())
    }

    fn erase_old_rows(&self, column: Column) -> Result<(), EngineError> {
        self.damage.check(self.engine.erase_old_rows(column))
    }

    fn verify(&self) -> Result<(), EngineError> {
        self.damage.check(self.engine.verify())
    }

    fn check_files(&self) -> Result<(), EngineError> {
        self.damage.check(self.engine.check_files())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_names_round_trip_and_sort_numerically() {
        assert_eq!(generation_of(&directory_name(7)), Some(7));
        assert_eq!(generation_of(&format!("{}.damaged", directory_name(7))), Some(7));
        assert!(directory_name(9) < directory_name(10));
        for name in ["7", "", "x", "CURRENT-GENERATION", "0000000000000000007x"] {
            assert_eq!(generation_of(name), None, "{name}");
        }
    }
}
