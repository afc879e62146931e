//! The manifest of a checkpoint: its files with digests, to verify copies.
//!
//! ```text
//! MANIFEST.holdfast = "HFCHKMAN" (8) | version u32 = 1 | files u32 | file* | crc u32
//! file              = name length u32 | name | length u64 | sha256 (32)
//! ```
//!
//! Integers are little-endian. `crc` is crc32 (IEEE) over all bytes before it. Files are sorted by name and unique,
//! without directories, and without the manifest.

use std::path::Path;
use std::{fmt, io};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_base::codec::checksum::strip_checksum;
use holdfast_base::env::atomic_file::write_new_file;
use holdfast_base::env::{Disk, OpenMode, read_file};
use sha2::{Digest, Sha256};

use crate::storage::{CheckpointFile, EngineError};

/// Distinct from RocksDB's own `MANIFEST-*`.
pub const MANIFEST: &str = "MANIFEST.holdfast";

const MAGIC: &[u8; 8] = b"HFCHKMAN";
const VERSION: u32 = 1;
/// Magic, version, count, crc.
const FIXED_BYTES: usize = 8 + 4 + 4 + 4;
/// Enough for about 500,000 files.
const MANIFEST_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Read size for digests.
const READ_BYTES: usize = 256 * 1024;

/// SHA-256 of a whole file.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct FileDigest(pub [u8; 32]);

impl FileDigest {
    /// Reads the file once, in bounded memory.
    pub fn of(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        let length = file.len()?;
        let mut hasher = Sha256::new();
        let mut buffer = vec![0; READ_BYTES];
        let mut offset = 0;
        while offset < length {
            let chunk = usize::try_from(length - offset).unwrap_or(READ_BYTES).min(READ_BYTES);
            file.read_exact_at(&mut buffer[..chunk], offset)?;
            hasher.update(&buffer[..chunk]);
            offset += chunk as u64;
        }
        Ok(Self(hasher.finalize().into()))
    }
}

impl fmt::Display for FileDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for FileDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// One file of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestFile {
    pub name: String,
    /// In bytes.
    pub length: u64,
    pub digest: FileDigest,
}

/// All files of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointManifest {
    files: Vec<ManifestFile>,
}

/// Why a manifest is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error("checkpoint manifest corrupt: checksum mismatch")]
    Corrupt,
    #[error("unsupported checkpoint manifest version: {found}, known {VERSION}")]
    Version { found: u32 },
    #[error("invalid checkpoint manifest: file names unsorted, repeated or not plain")]
    InvalidNames,
}

impl CheckpointManifest {
    /// Accepts files in any order.
    pub fn new(mut files: Vec<ManifestFile>) -> Result<Self, ManifestError> {
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Self::from_sorted(files)
    }

    fn from_sorted(files: Vec<ManifestFile>) -> Result<Self, ManifestError> {
        let ordered = files.windows(2).all(|pair| pair[0].name < pair[1].name);
        if !ordered || !files.iter().all(|file| is_plain(&file.name)) {
            return Err(ManifestError::InvalidNames);
        }
        Ok(Self { files })
    }

    /// Computes the digests of an engine's checkpoint.
    pub(super) fn from_checkpoint(disk: &dyn Disk, dir: &Path, files: &[CheckpointFile]) -> io::Result<Self> {
        let digested = files.iter().map(|file| {
            let digest = FileDigest::of(disk, &dir.join(&file.name))?;
            Ok(ManifestFile { name: file.name.clone(), length: file.length, digest })
        });
        Self::new(digested.collect::<io::Result<_>>()?)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// Sorted by name.
    pub fn files(&self) -> &[ManifestFile] {
        &self.files
    }

    /// The size of all files together.
    pub fn total_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.length).sum()
    }

    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_slice(MAGIC);
        bytes.put_u32_le(VERSION);
        bytes.put_u32_le(u32::try_from(self.files.len()).expect("a checkpoint has fewer than 2^32 files"));
        for file in &self.files {
            bytes.put_u32_le(u32::try_from(file.name.len()).expect("a file's name is shorter than 4 GiB"));
            bytes.put_slice(file.name.as_bytes());
            bytes.put_u64_le(file.length);
            bytes.put_slice(&file.digest.0);
        }
        bytes.put_u32_le(crc32fast::hash(&bytes));
        bytes.freeze()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, ManifestError> {
        if bytes.len() < FIXED_BYTES || bytes[..8] != *MAGIC {
            return Err(ManifestError::Corrupt);
        }
        let mut covered = strip_checksum(bytes).ok_or(ManifestError::Corrupt)?;
        covered.advance(MAGIC.len());
        let found = covered.get_u32_le();
        if found != VERSION {
            return Err(ManifestError::Version { found });
        }
        let count = covered.get_u32_le();
        // Grows with the decoded files, so that a wrong count cannot exhaust memory.
        let mut files = Vec::new();
        for _ in 0..count {
            files.push(decode_file(&mut covered).ok_or(ManifestError::Corrupt)?);
        }
        if !covered.is_empty() {
            return Err(ManifestError::Corrupt);
        }
        Self::from_sorted(files)
    }

    /// Requires exactly these files, bit for bit. RocksDB would use extra files.
    pub fn verify(&self, disk: &dyn Disk, dir: &Path) -> Result<(), EngineError> {
        let corrupt = |what: String| EngineError::Corrupt { detail: format!("checkpoint {}: {what}", dir.display()) };
        let present: Vec<_> = disk.list(dir)?.into_iter().filter(|name| name != MANIFEST).collect();
        if let Some(stray) = present.iter().find(|name| !self.files.iter().any(|file| &file.name == *name)) {
            return Err(corrupt(format!("unknown file {stray}")));
        }
        for file in &self.files {
            if !present.contains(&file.name) {
                return Err(corrupt(format!("{} is missing", file.name)));
            }
            let path = dir.join(&file.name);
            let length = disk.open(&path, OpenMode::Read)?.len()?;
            if length != file.length {
                return Err(corrupt(format!("{} has {length} bytes, not {}", file.name, file.length)));
            }
            let digest = FileDigest::of(disk, &path)?;
            if digest != file.digest {
                return Err(corrupt(format!("{} has SHA-256 {digest}, not {}", file.name, file.digest)));
            }
        }
        Ok(())
    }

    /// Its name is durable once `dir` is synced.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        write_new_file(disk, &dir.join(MANIFEST), |file| file.write_all_at(&self.encode(), 0))
    }

    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, EngineError> {
        let path = dir.join(MANIFEST);
        let corrupt = |what: &dyn fmt::Display| EngineError::Corrupt { detail: format!("{}: {what}", path.display()) };
        let bytes = read_file(disk, &path, MANIFEST_BYTES_MAX + 1)?;
        if bytes.len() as u64 > MANIFEST_BYTES_MAX {
            return Err(corrupt(&format_args!("manifest too large: more than {MANIFEST_BYTES_MAX} bytes")));
        }
        Self::decode(&bytes).map_err(|error| corrupt(&error))
    }
}

fn decode_file(bytes: &mut &[u8]) -> Option<ManifestFile> {
    let name_bytes = bytes.try_get_u32_le().ok()? as usize;
    let name = String::from_utf8(bytes.get(..name_bytes)?.to_vec()).ok()?;
    bytes.advance(name_bytes);
    let length = bytes.try_get_u64_le().ok()?;
    let mut digest = [0; 32];
    bytes.try_copy_to_slice(&mut digest).ok()?;
    Some(ManifestFile { name, length, digest: FileDigest(digest) })
}

/// Names from another machine must not lead out of the checkpoint's directory.
fn is_plain(name: &str) -> bool {
    !name.is_empty() && name != "." && name != ".." && !name.contains(['/', '\\', '\0'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str) -> ManifestFile {
        ManifestFile { name: name.to_owned(), length: 7, digest: FileDigest([3; 32]) }
    }

    #[test]
    fn manifest_round_trips() {
        let manifest = CheckpointManifest::new(vec![file("b"), file("a")]).unwrap();
        assert_eq!(manifest.files()[0].name, "a");
        assert_eq!(manifest.total_bytes(), 14);
        assert_eq!(CheckpointManifest::decode(&manifest.encode()), Ok(manifest));
    }

    #[test]
    fn bit_flips_and_truncations_are_detected() {
        let good = CheckpointManifest::new(vec![file("a"), file("b")]).unwrap().encode();
        for bit in 0..good.len() * 8 {
            let mut bad = good.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(CheckpointManifest::decode(&bad), Err(ManifestError::Corrupt), "bit {bit}");
        }
        for length in 0..good.len() {
            assert_eq!(CheckpointManifest::decode(&good[..length]), Err(ManifestError::Corrupt), "length {length}");
        }
    }

    #[test]
    fn names_outside_the_directory_are_rejected() {
        for name in ["", ".", "..", "../etc/passwd", "a/b", "/etc/passwd"] {
            assert_eq!(CheckpointManifest::new(vec![file(name)]), Err(ManifestError::InvalidNames), "{name}");
        }
        assert_eq!(CheckpointManifest::new(vec![file("a"), file("a")]), Err(ManifestError::InvalidNames));
    }
}
