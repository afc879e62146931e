//! The marker file of a data directory that a restore or `init` has written. It describes the new cluster until the
//! member has started once.
//!
//! `RESTORE` in the data directory, integers little-endian:
//!
//! ```text
//! offset  size  content
//!      0     8  "HFRESTO1"; the last character is the format version
//!      8     4  number of strings, u32
//!     12     -  each string: its length in bytes, u32, and its bytes, UTF-8
//!            4  crc32 (IEEE) of everything before
//! ```
//!
//! The strings are the member's name, the cluster token, then the name and a peer URL of each member, in pairs. The
//! token is the operator's, with the digest of the snapshot appended. So the IDs depend on the restored state, and
//! members restored from different files, or not restored at all, do not form a cluster.
//!
//! After a restore, `ORIGIN` beside it has an encoded [`RestoreOrigin`] and a crc32. With it, the first start finds
//! the cluster that it replaces. `init` has done that already, and leaves the file out.
//!
//! The state in the directory is at [`BOOTSTRAP_LOG_ID`], where every cluster begins. The log begins after it, so
//! members that join later receive the state as a snapshot.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use holdfast_base::codec::checksum::{append_checksum, strip_checksum};
use holdfast_base::env::{Disk, read_file_if_exists};
use holdfast_base::types::LogId;
use holdfast_proto::peer::BackupOrigin;
use prost::Message as _;

use super::data_dir::create_synced;
use super::newest::DeferredChecks;
use crate::node::StartError;
use crate::node::data_dir::identity::NodeIdentity;
use crate::node::settings::{ClusterState, Settings};

pub const FILE: &str = "RESTORE";
pub const ORIGIN_FILE: &str = "ORIGIN";
/// The log position of the entry that bootstraps a cluster.
pub const BOOTSTRAP_LOG_ID: LogId = LogId { term: 0, index: 0 };

const MAGIC: &[u8; 8] = b"HFRESTO1";
const FILE_BYTES_MAX: u64 = 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreMarker {
    pub name: String,
    pub token: String,
    /// Names and peer URLs of all members.
    pub members: BTreeMap<String, Vec<String>>,
}

impl RestoreMarker {
    pub fn encode(&self) -> Vec<u8> {
        let mut texts = vec![self.name.as_str(), self.token.as_str()];
        for (name, urls) in &self.members {
            urls.iter().for_each(|url| texts.extend([name.as_str(), url.as_str()]));
        }
        let length = |length: usize| u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes();
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&length(texts.len()));
        for text in texts {
            bytes.extend_from_slice(&length(text.len()));
            bytes.extend_from_slice(text.as_bytes());
        }
        append_checksum(&mut bytes);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (count, mut rest) = strip_checksum(bytes)?.strip_prefix(MAGIC)?.split_first_chunk::<4>()?;
        let mut texts = Vec::new();
        for _ in 0..u32::from_le_bytes(*count) {
            let (length, behind) = rest.split_first_chunk::<4>()?;
            let (text, behind) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            texts.push(String::from_utf8(text.to_vec()).ok()?);
            rest = behind;
        }
        let [name, token, pairs @ ..] = texts.as_slice() else { return None };
        let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for pair in pairs.chunks(2) {
            let [name, url] = pair else { return None };
            members.entry(name.clone()).or_default().push(url.clone());
        }
        rest.is_empty().then(|| Self { name: name.clone(), token: token.clone(), members })
    }

    pub fn read(disk: &dyn Disk, data_dir: &Path) -> io::Result<Option<Self>> {
        let path = data_dir.join(FILE);
        let Some(bytes) = read_file_if_exists(disk, &path, FILE_BYTES_MAX)? else { return Ok(None) };
        Self::decode(&bytes).map(Some).ok_or_else(|| unreadable(&path))
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RestoreOrigin {
    #[prost(message, required, tag = "1")]
    pub backup: BackupOrigin,
    #[prost(message, optional, tag = "2")]
    pub checks: Option<DeferredChecks>,
}

fn unreadable(path: &Path) -> io::Error {
    let what = format!("restore record unreadable: {}; corrupt, or written by a newer version", path.display());
    io::Error::new(io::ErrorKind::InvalidData, what)
}

pub(super) fn write(
    disk: &dyn Disk,
    data_dir: &Path,
    marker: &RestoreMarker,
    origin: Option<&RestoreOrigin>,
) -> io::Result<()> {
    if let Some(origin) = origin {
        let mut bytes = origin.encode_to_vec();
        append_checksum(&mut bytes);
        create_synced(disk, &data_dir.join(ORIGIN_FILE), &bytes)?;
    }
    create_synced(disk, &data_dir.join(FILE), &marker.encode())
}

/// The cluster from whose backup the directory was restored, unless `init` has restored it.
pub fn read_origin(disk: &dyn Disk, data_dir: &Path) -> io::Result<Option<RestoreOrigin>> {
    let path = data_dir.join(ORIGIN_FILE);
    let Some(bytes) = read_file_if_exists(disk, &path, FILE_BYTES_MAX)? else { return Ok(None) };
    let origin = strip_checksum(&bytes).and_then(|encoded| RestoreOrigin::decode(encoded).ok());
    origin.map(Some).ok_or_else(|| unreadable(&path))
}

/// Whether the state in the directory was restored from a snapshot file.
pub fn is_restored(disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
    disk.exists(&data_dir.join(FILE))
}

/// Applies the marker to the settings when a member first starts from a restored directory. As in etcd, the options of
/// the restore override `--initial-cluster` and related settings.
pub fn apply_marker(settings: Settings, disk: &dyn Disk) -> Result<Settings, StartError> {
    let data_dir = settings.data_dir.clone();
    let failed = |source| StartError::Directory { path: data_dir.clone(), source };
    if NodeIdentity::exists(disk, &data_dir).map_err(failed)? {
        return Ok(settings);
    }
    let Some(restored) = RestoreMarker::read(disk, &data_dir).map_err(failed)? else { return Ok(settings) };
    if restored.name != settings.name {
        return Err(StartError::RestoredAs { dir: data_dir, name: restored.name, given: settings.name });
    }
    if settings.join_urls.is_empty() {
        tracing::info!(event = "restore", members = ?restored.members, "bootstrapping from restored snapshot");
    }
    let own = restored.members.get(&restored.name).cloned().unwrap_or_default();
    Ok(Settings {
        advertise_peer_urls: own,
        initial_cluster: restored.members,
        initial_cluster_token: restored.token,
        initial_cluster_state: ClusterState::New,
        ..settings
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> RestoreMarker {
        let member = |number: u8| (format!("m{number}"), vec![format!("http://10.0.0.{number}:2380")]);
        let mut members: BTreeMap<_, _> = (1..4).map(member).collect();
        members.get_mut("m1").unwrap().push("https://m1.example:2380".to_owned());
        RestoreMarker { name: "m2".to_owned(), token: "t@00".to_owned(), members }
    }

    #[test]
    fn marker_round_trips_and_bit_flips_are_detected() {
        let good = three().encode();
        assert_eq!(RestoreMarker::decode(&good), Some(three()));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(RestoreMarker::decode(&bad), None, "bit {bit}");
        }
    }
}
