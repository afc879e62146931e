//! Conformance tests for [`Disk`], run on both implementations.

use std::io::ErrorKind;
use std::path::Path;

use super::{Disk, FaultyDisk, OpenMode, RealDisk};

fn on_both_disks(test: fn(&dyn Disk, &Path)) {
    let temporary = tempfile::tempdir().unwrap();
    test(&RealDisk, temporary.path());
    let faulty = FaultyDisk::new(1);
    faulty.create_dir_all(Path::new("/data")).unwrap();
    test(&faulty, Path::new("/data"));
}

fn read(disk: &dyn Disk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, OpenMode::Read).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

#[test]
fn reads_return_the_written_bytes() {
    on_both_disks(|disk, dir| {
        let file = disk.open(&dir.join("f"), OpenMode::CreateNew).unwrap();
        assert!(file.is_empty().unwrap());
        file.write_all_at(b"world", 600).unwrap();
        file.write_all_at(b"hello", 0).unwrap();
        file.sync().unwrap();
        assert_eq!(file.len().unwrap(), 605);
        let bytes = read(disk, &dir.join("f"));
        assert_eq!((&bytes[..5], &bytes[5..600], &bytes[600..]), (&b"hello"[..], &[0; 595][..], &b"world"[..]));
        let past = file.read_exact_at(&mut [0; 6], 600).unwrap_err();
        assert_eq!(past.kind(), ErrorKind::UnexpectedEof);
    });
}

#[test]
fn set_len_truncates_and_extends() {
    on_both_disks(|disk, dir| {
        let file = disk.open(&dir.join("f"), OpenMode::CreateNew).unwrap();
        file.write_all_at(b"abcdef", 0).unwrap();
        file.set_len(3).unwrap();
        file.set_len(5).unwrap();
        assert_eq!(read(disk, &dir.join("f")), b"abc\0\0");
    });
}

#[test]
fn open_modes_are_enforced() {
    on_both_disks(|disk, dir| {
        let path = dir.join("f");
        assert_eq!(disk.open(&path, OpenMode::Read).unwrap_err().kind(), ErrorKind::NotFound);
        assert_eq!(disk.open(&path, OpenMode::ReadWrite).unwrap_err().kind(), ErrorKind::NotFound);
        disk.open(&path, OpenMode::CreateNew).unwrap();
        assert_eq!(disk.open(&path, OpenMode::CreateNew).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert!(disk.open(&path, OpenMode::Read).unwrap().write_all_at(b"x", 0).is_err());
        disk.open(&path, OpenMode::ReadWrite).unwrap().write_all_at(b"x", 0).unwrap();
        let nowhere = disk.open(&dir.join("no/f"), OpenMode::CreateNew).unwrap_err();
        assert_eq!(nowhere.kind(), ErrorKind::NotFound);
    });
}

#[test]
fn list_is_sorted_and_reflects_renames_and_removals() {
    on_both_disks(|disk, dir| {
        for name in ["b", "a", "c"] {
            disk.open(&dir.join(name), OpenMode::CreateNew).unwrap().write_all_at(name.as_bytes(), 0).unwrap();
        }
        disk.create_dir_all(&dir.join("d/e")).unwrap();
        disk.sync_dir(dir).unwrap();
        assert_eq!(disk.list(dir).unwrap(), ["a", "b", "c", "d"]);
        disk.rename(&dir.join("a"), &dir.join("b")).unwrap();
        disk.remove_file(&dir.join("c")).unwrap();
        assert_eq!(disk.list(dir).unwrap(), ["b", "d"]);
        assert_eq!(read(disk, &dir.join("b")), b"a");
        assert!(disk.exists(&dir.join("d/e")).unwrap() && !disk.exists(&dir.join("c")).unwrap());
        disk.open(&dir.join("d/e/f"), OpenMode::CreateNew).unwrap();
        disk.remove_dir_all(&dir.join("d")).unwrap();
        assert_eq!(disk.list(dir).unwrap(), ["b"]);
        assert_eq!(disk.remove_file(&dir.join("c")).unwrap_err().kind(), ErrorKind::NotFound);
        assert_eq!(disk.list(&dir.join("d")).unwrap_err().kind(), ErrorKind::NotFound);
    });
}

#[test]
fn directory_rename_keeps_its_contents() {
    on_both_disks(|disk, dir| {
        disk.create_dir_all(&dir.join("old/inner")).unwrap();
        disk.open(&dir.join("old/inner/f"), OpenMode::CreateNew).unwrap().write_all_at(b"moved", 0).unwrap();
        disk.rename(&dir.join("old"), &dir.join("new")).unwrap();
        assert_eq!(disk.list(dir).unwrap(), ["new"]);
        assert_eq!(read(disk, &dir.join("new/inner/f")), b"moved");
    });
}

#[test]
fn removed_file_stays_readable_through_open_handles() {
    on_both_disks(|disk, dir| {
        let file = disk.open(&dir.join("f"), OpenMode::CreateNew).unwrap();
        file.write_all_at(b"still here", 0).unwrap();
        assert!(file.has_name().unwrap());
        disk.remove_file(&dir.join("f")).unwrap();
        assert!(!file.has_name().unwrap());
        disk.sync_dir(dir).unwrap();
        let mut bytes = [0; 10];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert_eq!(&bytes, b"still here");
    });
}

#[test]
fn file_lock_is_exclusive() {
    on_both_disks(|disk, dir| {
        let path = dir.join("LOCK");
        let held = disk.lock(&path).unwrap();
        assert_eq!(disk.lock(&path).unwrap_err().kind(), ErrorKind::WouldBlock);
        disk.lock(&dir.join("OTHER")).unwrap();
        drop(held);
        disk.lock(&path).unwrap();
    });
}

#[test]
fn allocated_file_has_its_length_and_reads_as_zeros() {
    on_both_disks(|disk, dir| {
        let file = disk.open(&dir.join("f"), OpenMode::CreateNew).unwrap();
        file.write_all_at(b"x", 0).unwrap();
        file.allocate(10_000).unwrap();
        let mut bytes = vec![1; 10_000];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert!(file.len().unwrap() == 10_000 && bytes[0] == b'x' && bytes[1..].iter().all(|byte| *byte == 0));
    });
}

#[test]
fn free_space_is_reported() {
    on_both_disks(|disk, dir| assert!(disk.free_bytes(dir).unwrap() > 0));
}
