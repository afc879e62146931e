//! A small file whose space a start on a full disk may use: RocksDB creates a few files when it opens a state. A member
//! that cannot start does not vote.

use std::io;
use std::path::Path;

use holdfast_base::env::{Disk, OpenMode};

const NAME: &str = "START-RESERVE";
const BYTES: u64 = 4 * 1024 * 1024;

/// Frees the space for this start.
pub fn release(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    let path = data_dir.join(NAME);
    if disk.exists(&path)? {
        disk.remove_file(&path)?;
        // Until then the blocks are in use.
        disk.sync_dir(data_dir)?;
    }
    Ok(())
}

/// Reserves it for the next start.
pub fn create(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    release(disk, data_dir)?;
    disk.open(&data_dir.join(NAME), OpenMode::CreateNew)?.allocate(BYTES)
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::FaultyDisk;

    use super::*;

    #[test]
    fn start_on_a_full_disk_has_space() {
        let (disk, dir) = (FaultyDisk::new(1), Path::new("/data"));
        disk.create_dir_all(dir).unwrap();
        disk.set_capacity_bytes(BYTES);
        create(&disk, dir).unwrap();
        assert_eq!(disk.free_bytes(dir).unwrap(), 0);
        release(&disk, dir).unwrap();
        assert_eq!(disk.free_bytes(dir).unwrap(), BYTES);
        release(&disk, dir).unwrap();
    }
}
