//! Reads an encrypted snapshot file in place, so that no plain copy is written. The format is in
//! `holdfast_backup::encryption`.

use std::io;
use std::path::Path;
use std::sync::Arc;

use holdfast_backup::encryption::{BLOCK_BYTES, FILE_HEADER_BYTES, FILE_MAGIC, FileDecryptor, Key, TAG_BYTES};
use holdfast_base::env::{Disk, DiskFile, read_file};

const STORED_BLOCK_BYTES: u64 = (BLOCK_BYTES + TAG_BYTES) as u64;

/// Also false if the file cannot be read.
pub fn is_encrypted(disk: &dyn Disk, path: &Path) -> bool {
    read_file(disk, path, FILE_MAGIC.len() as u64).is_ok_and(|start| start == FILE_MAGIC)
}

#[derive(Debug)]
pub(super) struct DecryptedFile {
    file: Arc<dyn DiskFile>,
    decryptor: FileDecryptor,
    /// Without the header.
    stored_bytes: u64,
}

impl DecryptedFile {
    /// Authenticates the last block, and so the length.
    pub fn open(file: Arc<dyn DiskFile>, keys: &[Key]) -> io::Result<Self> {
        let mut header = [0; FILE_HEADER_BYTES];
        file.read_exact_at(&mut header, 0)?;
        let decryptor = FileDecryptor::new(&header, keys)
            .map_err(|id| io::Error::other(format!("wrong key: the snapshot is encrypted with the key {id}")))?;
        let opened = Self { stored_bytes: file.len()? - FILE_HEADER_BYTES as u64, file, decryptor };
        opened.block(opened.blocks() - 1)?;
        Ok(opened)
    }

    fn blocks(&self) -> u64 {
        self.stored_bytes.div_ceil(STORED_BLOCK_BYTES).max(1)
    }

    fn block(&self, number: u64) -> io::Result<Vec<u8>> {
        let start = number * STORED_BLOCK_BYTES;
        let mut stored = vec![0; (self.stored_bytes - start).min(STORED_BLOCK_BYTES) as usize];
        self.file.read_exact_at(&mut stored, FILE_HEADER_BYTES as u64 + start)?;
        let plain = self.decryptor.open(number, number + 1 == self.blocks(), stored);
        plain.ok_or_else(|| io::Error::other("authentication failed: the snapshot was changed or cut off"))
    }
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}

impl DiskFile for DecryptedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.stored_bytes - self.blocks() * TAG_BYTES as u64)
    }

    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        if offset.saturating_add(buffer.len() as u64) > self.len()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        while !buffer.is_empty() {
            let block = self.block(offset / BLOCK_BYTES as u64)?;
            let copied = io::Write::write(&mut buffer, &block[(offset % BLOCK_BYTES as u64) as usize..])?;
            offset += copied as u64;
        }
        Ok(())
    }

    fn write_all_at(&self, _data: &[u8], _offset: u64) -> io::Result<()> {
        read_only()
    }

    fn set_len(&self, _length: u64) -> io::Result<()> {
        read_only()
    }

    fn allocate(&self, _length: u64) -> io::Result<()> {
        read_only()
    }

    fn sync(&self) -> io::Result<()> {
        read_only()
    }
}

#[cfg(test)]
mod tests {
    use holdfast_backup::encryption::FileEncryptor;
    use holdfast_base::env::{FaultyDisk, OpenMode};

    use super::*;

    fn read(stored: &[u8], key: &Key, offset: usize) -> io::Result<Vec<u8>> {
        let file = FaultyDisk::new(1).open(Path::new("/snapshot"), OpenMode::CreateNew)?;
        file.write_all_at(stored, 0)?;
        let file = DecryptedFile::open(file, std::slice::from_ref(key))?;
        let mut plain = vec![0; file.len()? as usize - offset];
        file.read_exact_at(&mut plain, offset as u64).map(|()| plain)
    }

    #[test]
    fn blocks_cannot_be_changed_swapped_or_cut_off() {
        let (key, block) = (Key::random(), STORED_BLOCK_BYTES as usize);
        for length in [0, 1, BLOCK_BYTES, 3 * BLOCK_BYTES, 3 * BLOCK_BYTES + 1] {
            let (plain, mut encryptor) =
                ((0..length).map(|at| (at % 251) as u8).collect::<Vec<_>>(), FileEncryptor::new(&key));
            let mut stored: Vec<u8> = plain.chunks(5000).flat_map(|piece| encryptor.push(piece)).collect();
            stored.extend(encryptor.finish());
            assert_eq!(read(&stored, &key, length / 2).unwrap(), plain[length / 2..]);
            assert!(read(&stored, &Key::random(), 0).unwrap_err().to_string().contains("wrong key"));
            for end in (FILE_HEADER_BYTES..stored.len()).step_by(block).chain([stored.len() - 1]) {
                assert!(read(&stored[..end], &key, 0).is_err(), "{end} of {length}");
            }
            if length > 2 * BLOCK_BYTES {
                stored[FILE_HEADER_BYTES..][..2 * block].rotate_left(block);
                assert!(read(&stored, &key, 0).is_err());
            }
        }
    }
}
