//! The identity of a node: determined once, stored, and checked at every start.
//!
//! `IDENTITY` in the data directory:
//!
//! ```text
//! offset  size  content
//!      0     8  "HFIDENT1"; the last character is the format version
//!      8     8  cluster id, u64 LE
//!     16     8  member id, u64 LE
//!     24     4  length of the name in bytes, u32 LE
//!     28     n  name, UTF-8
//!   28+n     4  crc32 (IEEE) of everything before
//! ```
//!
//! Written before the node votes for the first time, and never changed. There is a copy (`env/stored_twice.rs`). A
//! node that lost both may have voted, so it does not start as a voter again: it must be removed from the cluster and
//! added as a new member.

use std::io;
use std::path::{Path, PathBuf};

use holdfast_base::codec::checksum::{CHECKSUM_BYTES, append_checksum, strip_checksum};
use holdfast_base::env::{Disk, OpenMode, exists_either, peek_either, read_either, replace_twice};
use holdfast_base::types::{ClusterId, MemberId};

const FILE: &str = "IDENTITY";
/// An empty file beside it: the node has created a Raft log.
const LOG_CREATED_FILE: &str = "WAL-CREATED";
const MAGIC: &[u8; 8] = b"HFIDENT1";
/// Offset of the format version.
const VERSION_AT: usize = MAGIC.len() - 1;
const HEAD_BYTES: usize = 28;
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The contents of `IDENTITY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    pub cluster: ClusterId,
    pub member: MemberId,
    pub name: String,
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("identity file corrupt: {path}; replace the member")]
    Corrupt { path: PathBuf },
    #[error("unsupported format version: {path}, version {version}; run the version that wrote it")]
    UnsupportedVersion { path: PathBuf, version: char },
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

#[derive(Debug, PartialEq, Eq)]
enum Decoded {
    Identity(NodeIdentity),
    Corrupt,
    /// An unknown, newer format version.
    UnsupportedVersion(char),
}

impl NodeIdentity {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEAD_BYTES + self.name.len() + CHECKSUM_BYTES);
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&self.cluster.0.to_le_bytes());
        bytes.extend_from_slice(&self.member.0.to_le_bytes());
        bytes.extend_from_slice(&u32::try_from(self.name.len()).unwrap_or(u32::MAX).to_le_bytes());
        bytes.extend_from_slice(self.name.as_bytes());
        append_checksum(&mut bytes);
        bytes
    }

    fn decode(bytes: &[u8]) -> Decoded {
        if let Some(identity) = Self::decode_known(bytes) {
            return Decoded::Identity(identity);
        }
        let mut as_known = bytes.to_vec();
        match as_known.get_mut(VERSION_AT) {
            Some(version) if bytes.starts_with(&MAGIC[..VERSION_AT]) && version.is_ascii_graphic() => {
                let found_version = char::from(std::mem::replace(version, MAGIC[VERSION_AT]));
                // If everything else is valid in the current format, only the version byte is corrupt.
                let is_newer = found_version > char::from(MAGIC[VERSION_AT]) && Self::decode_known(&as_known).is_none();
                if is_newer { Decoded::UnsupportedVersion(found_version) } else { Decoded::Corrupt }
            }
            _ => Decoded::Corrupt,
        }
    }

    fn decode_known(bytes: &[u8]) -> Option<Self> {
        let body = strip_checksum(bytes).filter(|body| body.starts_with(MAGIC))?;
        let number = |at: usize| Some(u64::from_le_bytes(body.get(at..at + 8)?.try_into().ok()?));
        Some(Self {
            cluster: ClusterId(number(8)?),
            member: MemberId(number(16)?),
            name: String::from_utf8(body.get(HEAD_BYTES..)?.to_vec()).ok()?,
        })
    }

    /// Whether the identity has been determined.
    pub fn exists(disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
        exists_either(disk, &data_dir.join(FILE))
    }

    /// Reads the identity of a directory that this process has not locked. `None` if it has no valid one.
    pub fn peek(disk: &dyn Disk, data_dir: &Path) -> Option<Self> {
        peek_either(disk, &data_dir.join(FILE), FILE_BYTES_MAX, Self::decode_known)
    }

    /// Reads the identity, if it has been determined. Restores a damaged file from its copy.
    pub fn load(disk: &dyn Disk, data_dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = data_dir.join(FILE);
        let decode = |bytes: &[u8]| match Self::decode(bytes) {
            Decoded::Identity(identity) => Ok(identity),
            Decoded::Corrupt => Err(IdentityError::Corrupt { path: path.clone() }),
            Decoded::UnsupportedVersion(version) => {
                Err(IdentityError::UnsupportedVersion { path: path.clone(), version })
            }
        };
        read_either(disk, &path, FILE_BYTES_MAX, decode)
            .map_err(|source| IdentityError::Io { path: path.clone(), source })?
            .transpose()
    }

    /// Records that this node has a Raft log. From then on an empty log directory means that the log, and with it the
    /// vote, is lost. The state alone would not show this, because it may not have been flushed yet.
    pub fn mark_log_created(disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
        let path = data_dir.join(LOG_CREATED_FILE);
        let write = || -> io::Result<()> {
            if !disk.exists(&path)? {
                disk.open(&path, OpenMode::CreateNew)?.sync()?;
            }
            disk.sync_dir(data_dir)
        };
        write().map_err(|source| IdentityError::Io { path: path.clone(), source })
    }

    pub fn has_created_log(disk: &dyn Disk, data_dir: &Path) -> Result<bool, IdentityError> {
        let path = data_dir.join(LOG_CREATED_FILE);
        disk.exists(&path).map_err(|source| IdentityError::Io { path: path.clone(), source })
    }

    /// Stores the identity durably.
    pub fn store(&self, disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
        let path = data_dir.join(FILE);
        replace_twice(disk, &path, &self.encode()).map_err(|source| IdentityError::Io { path: path.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::FaultyDisk;

    use super::*;

    fn test_identity() -> NodeIdentity {
        NodeIdentity { cluster: ClusterId(7), member: MemberId(9), name: "north".to_owned() }
    }

    #[test]
    fn identity_round_trips() {
        assert_eq!(NodeIdentity::decode(&test_identity().encode()), Decoded::Identity(test_identity()));
    }

    #[test]
    fn bit_flips_are_detected() {
        let good = test_identity().encode();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(NodeIdentity::decode(&bad), Decoded::Corrupt, "bit {bit}");
        }
    }

    #[test]
    fn newer_format_is_unsupported_not_corrupt() {
        let disk = FaultyDisk::new(1);
        let dir = Path::new("/data");
        disk.create_dir_all(dir).unwrap();
        let file = disk.open(&dir.join(FILE), OpenMode::CreateNew).unwrap();
        file.write_all_at(b"HFIDENT2 and whatever that version stores", 0).unwrap();
        let error = NodeIdentity::load(&disk, dir).unwrap_err();
        assert!(error.to_string().contains("unsupported format version"), "{error}");
        assert_eq!(NodeIdentity::decode(b"HFIDENT0 and more"), Decoded::Corrupt);
        assert_eq!(NodeIdentity::decode(b"HFIDEN"), Decoded::Corrupt);
    }
}
