//! Small files that are stored twice, because a member cannot do without them: `NAME` and `NAME.copy`.
//!
//! The copy's content begins at 1 MiB, behind a hole. So the same damage to each file, such as a lost first block, does
//! not take both. The content has its own checksum, which decides whether a file is valid.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use super::atomic_file::replace_file;
use crate::env::{Disk, OpenMode, read_file_if_exists, sometimes};

const COPY_SUFFIX: &str = ".copy";
const COPY_OFFSET: u64 = 1024 * 1024;

/// Durably replaces the file and its copy. The copy comes first, so that after a crash it is never the older one.
pub fn replace_twice(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
    replace_copy(disk, path, content)?;
    replace_file(disk, path, |file| file.write_all_at(content, 0))
}

/// Whether the file or its copy exists.
pub fn exists_either(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    Ok(disk.exists(path)? || disk.exists(&copy_of(path))?)
}

/// Reads the file, or its copy if `decode` rejects the file or it is missing, and then restores the other one. `None`
/// if neither exists. If neither is valid, returns the file's error.
///
/// It writes, so the caller must hold the lock of the directory. [`peek_either`] needs none.
pub fn read_either<T, E>(
    disk: &dyn Disk,
    path: &Path,
    bytes_max: u64,
    decode: impl Fn(&[u8]) -> Result<T, E>,
) -> io::Result<Option<Result<T, E>>> {
    let file = read_file_if_exists(disk, path, bytes_max);
    let copy = read_copy(disk, path, bytes_max);
    match file {
        Ok(Some(bytes)) => match (decode(&bytes), copy) {
            (Ok(content), copy) => {
                // Missing if an earlier version wrote the file.
                if copy.ok().flatten().as_ref() != Some(&bytes) {
                    log_restored(&copy_of(path), replace_copy(disk, path, &bytes));
                }
                Ok(Some(Ok(content)))
            }
            (Err(error), copy) => Ok(Some(restore_from(disk, path, copy, &decode).unwrap_or(Err(error)))),
        },
        Ok(None) => Ok(restore_from(disk, path, copy, &decode)),
        Err(error) => restore_from(disk, path, copy, &decode).map(Some).ok_or(error),
    }
}

/// Reads the file or its copy, and restores neither. `None` if neither is readable and valid.
///
/// For the directory of another process, where one of the two is also missing while they are created or removed.
pub fn peek_either<T>(disk: &dyn Disk, path: &Path, bytes_max: u64, decode: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
    let valid = |read: io::Result<Option<Vec<u8>>>| decode(&read.ok()??);
    valid(read_file_if_exists(disk, path, bytes_max)).or_else(|| valid(read_copy(disk, path, bytes_max)))
}

/// `None` if there is no valid copy.
fn restore_from<T, E>(
    disk: &dyn Disk,
    path: &Path,
    copy: io::Result<Option<Vec<u8>>>,
    decode: &impl Fn(&[u8]) -> Result<T, E>,
) -> Option<Result<T, E>> {
    let bytes = copy.ok().flatten()?;
    let content = decode(&bytes).ok()?;
    sometimes!(FileRestoredFromCopy);
    log_restored(path, replace_file(disk, path, |file| file.write_all_at(&bytes, 0)));
    Some(Ok(content))
}

/// A file that could not be restored, for example on a full disk, is restored at the next start.
fn log_restored(path: &Path, restored: io::Result<()>) {
    match restored {
        Ok(()) => tracing::warn!(event = "repair", path = %path.display(), "file restored from its copy"),
        Err(error) => tracing::warn!(path = %path.display(), %error, "file restore failed"),
    }
}

/// The path of the copy.
pub fn copy_of(path: &Path) -> PathBuf {
    let mut name: OsString = path.as_os_str().to_owned();
    name.push(COPY_SUFFIX);
    PathBuf::from(name)
}

fn replace_copy(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
    replace_file(disk, &copy_of(path), |file| file.write_all_at(content, COPY_OFFSET))
}

fn read_copy(disk: &dyn Disk, path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let copy = copy_of(path);
    if !disk.exists(&copy)? {
        return Ok(None);
    }
    let file = disk.open(&copy, OpenMode::Read)?;
    let length = file.len()?.saturating_sub(COPY_OFFSET).min(bytes_max);
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
    file.read_exact_at(&mut bytes, COPY_OFFSET)?;
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::FaultyDisk;

    const BYTES_MAX: u64 = 100;

    fn disk() -> (FaultyDisk, PathBuf) {
        let disk = FaultyDisk::new(1);
        disk.create_dir_all(Path::new("/data")).unwrap();
        (disk, PathBuf::from("/data/NAME"))
    }

    /// Valid content begins with `v`.
    fn read(disk: &FaultyDisk, path: &Path) -> Option<Result<String, String>> {
        let decode = |bytes: &[u8]| {
            let text = String::from_utf8_lossy(bytes).into_owned();
            if text.starts_with('v') { Ok(text) } else { Err(text) }
        };
        read_either(disk, path, BYTES_MAX, decode).unwrap()
    }

    #[test]
    fn either_file_is_enough_and_restores_the_other() {
        for damage_copy in [false, true] {
            for removes in [false, true] {
                let (disk, path) = disk();
                assert_eq!(read(&disk, &path), None);
                replace_twice(&disk, &path, b"v1").unwrap();
                let (damaged, other, at) = if damage_copy {
                    (copy_of(&path), path.clone(), COPY_OFFSET)
                } else {
                    (path.clone(), copy_of(&path), 0)
                };
                if removes {
                    disk.remove_file(&damaged).unwrap();
                } else {
                    disk.flip_bit(&damaged, at, 0);
                }
                assert!(exists_either(&disk, &path).unwrap());
                assert_eq!(read(&disk, &path), Some(Ok("v1".to_owned())));
                disk.remove_file(&other).unwrap();
                assert_eq!(read(&disk, &path), Some(Ok("v1".to_owned())), "copy {damage_copy}, removed {removes}");
            }
        }
    }

    #[test]
    fn damage_to_both_is_reported_as_that_of_the_file() {
        let (disk, path) = disk();
        replace_twice(&disk, &path, b"v1").unwrap();
        disk.flip_bit(&path, 0, 0);
        disk.flip_bit(&copy_of(&path), COPY_OFFSET, 1);
        assert_eq!(read(&disk, &path), Some(Err("w1".to_owned())));
    }

    #[test]
    fn copy_of_an_outdated_content_is_replaced() {
        let (disk, path) = disk();
        replace_twice(&disk, &path, b"v1").unwrap();
        replace_file(&disk, &path, |file| file.write_all_at(b"v2", 0)).unwrap();
        assert_eq!(read(&disk, &path), Some(Ok("v2".to_owned())));
        disk.flip_bit(&path, 0, 0);
        assert_eq!(read(&disk, &path), Some(Ok("v2".to_owned())));
    }
}
