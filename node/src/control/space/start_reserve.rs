//! A small file whose space a start on a full disk may use: RocksDB creates a few files when it opens a state. A member
//! that cannot start does not vote.

use std::io;
use std::path::Path;

use holdfast_base::env::{Disk, OpenMode};
use holdfast_base::rt;

const NAME: &str = "START-RESERVE";
const BYTES: u64 = 4 * 1024 * 1024;
const WRITE_BYTES: usize = 64 * 1024;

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
    let file = disk.open(&data_dir.join(NAME), OpenMode::CreateNew)?;
    if !disk.is_copy_on_write(data_dir) {
        return file.allocate(BYTES);
    }
    // ZFS allocates nothing ahead, and compresses zeros away.
    for offset in (0..BYTES).step_by(WRITE_BYTES) {
        let noise: Vec<u8> = (0..WRITE_BYTES / 8).flat_map(|_| rt::random_u64().to_le_bytes()).collect();
        file.write_all_at(&noise, offset)?;
    }
    file.sync()
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::{FaultyDisk, read_file};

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

    #[test]
    fn reserve_cannot_be_compressed_on_a_copy_on_write_file_system() {
        let (disk, dir) = (FaultyDisk::new(1), Path::new("/data"));
        disk.create_dir_all(dir).unwrap();
        disk.report_copy_on_write();
        create(&disk, dir).unwrap();
        let content = read_file(&disk, &dir.join(NAME), BYTES).unwrap();
        let blocks: std::collections::BTreeSet<&[u8]> = content.chunks(512).collect();
        assert_eq!(blocks.len() as u64, BYTES / 512);
    }
}
