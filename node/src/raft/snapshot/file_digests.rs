//! SHA-256 digests of the files that all checkpoints of one state share, each computed once.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_base::env::Disk;
use holdfast_store::storage::CheckpointFile;
use parking_lot::Mutex;

use super::digest_file;

/// For one state: another one may use the same names for other files. Cheap to clone; clones share the digests.
#[derive(Clone, Debug, Default)]
pub struct FileDigests {
    /// By name and length.
    known: Arc<Mutex<BTreeMap<(String, u64), Bytes>>>,
}

impl FileDigests {
    /// The digests of an installed state's files.
    pub fn of_installed(files: &[CheckpointFile], digests: Vec<Bytes>) -> Self {
        let known = files.iter().map(|file| (file.name.clone(), file.length)).zip(digests).collect();
        Self { known: Arc::new(Mutex::new(known)) }
    }

    /// The digest of a checkpoint's file, read only if it is not known.
    pub fn digest(&self, disk: &dyn Disk, dir: &Path, file: &CheckpointFile) -> io::Result<Bytes> {
        let path = dir.join(&file.name);
        if !file.is_shared {
            return digest_file(disk, &path);
        }
        let key = (file.name.clone(), file.length);
        if let Some(known) = self.known.lock().get(&key) {
            return Ok(known.clone());
        }
        let fresh = digest_file(disk, &path)?;
        self.known.lock().insert(key, fresh.clone());
        Ok(fresh)
    }

    /// Forgets the files that the newest checkpoint no longer has.
    pub fn retain(&self, newest: &[CheckpointFile]) {
        let is_live = |name: &String| newest.binary_search_by(|file| file.name.cmp(name)).is_ok();
        self.known.lock().retain(|(name, _), _| is_live(name));
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::{FaultyDisk, OpenMode};

    use super::*;

    fn file(name: &str, is_shared: bool) -> CheckpointFile {
        CheckpointFile { name: name.to_owned(), length: 4, is_shared }
    }

    #[test]
    fn only_files_that_never_change_are_read_once() {
        let (disk, dir) = (FaultyDisk::new(1), Path::new("/checkpoint"));
        disk.create_dir_all(dir).unwrap();
        let write = |name: &str, data: &[u8]| {
            let _missing = disk.remove_file(&dir.join(name));
            disk.open(&dir.join(name), OpenMode::CreateNew).unwrap().write_all_at(data, 0).unwrap();
        };
        let (table, manifest) = (file("1.sst", true), file("MANIFEST", false));
        let digests = FileDigests::default();
        let read = |file: &CheckpointFile| digests.digest(&disk, dir, file).unwrap();
        write("1.sst", b"old.");
        write("MANIFEST", b"old.");
        let before = (read(&table), read(&manifest));
        write("1.sst", b"new.");
        write("MANIFEST", b"new.");
        assert_eq!(read(&table), before.0, "known by name and length");
        assert_ne!(read(&manifest), before.1);

        digests.retain(std::slice::from_ref(&manifest));
        assert_ne!(read(&table), before.0, "forgotten, and read again");
    }
}
