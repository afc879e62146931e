//! Disk usage of a folder.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::bench::error::BenchError;

/// Unit of `st_blocks`, independent of the block size of the file system.
const BLOCK_BYTES: u64 = 512;

/// Allocated blocks of all files in the folder and its subfolders. Hard links count once. Files deleted in the meantime
/// are ignored.
pub fn allocated_bytes(folder: &Path) -> u64 {
    let mut folders: Vec<PathBuf> = vec![folder.to_owned()];
    let mut seen = BTreeSet::new();
    let mut bytes = 0;
    while let Some(folder) = folders.pop() {
        let Ok(entries) = fs::read_dir(&folder) else { continue };
        for entry in entries.flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() {
                folders.push(entry.path());
            } else if seen.insert((metadata.dev(), metadata.ino())) {
                bytes += metadata.blocks() * BLOCK_BYTES;
            }
        }
    }
    bytes
}

/// Of the file system that has the folder.
pub fn free_bytes(folder: &Path) -> Result<u64, BenchError> {
    let with_path = |source: rustix::io::Errno| BenchError::File { path: folder.to_owned(), source: source.into() };
    rustix::fs::statvfs(folder).map(|space| space.f_bavail * space.f_frsize).map_err(with_path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_links_count_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let below = folder.path().join("below");
        fs::create_dir(&below).expect("created");
        assert_eq!(allocated_bytes(folder.path()), 0);
        fs::write(below.join("one"), [7; 100_000]).expect("written");
        // Some file systems allocate blocks only when they write to the disk.
        fs::File::open(below.join("one")).and_then(|file| file.sync_all()).expect("synced");
        let one = allocated_bytes(folder.path());
        assert!((100_000..1_000_000).contains(&one), "{one}");
        fs::hard_link(below.join("one"), folder.path().join("two")).expect("linked");
        assert_eq!(allocated_bytes(folder.path()), one);
    }
}
