//! Flips bits of values on disk: in a Raft log, and in the data file of a real etcd.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use holdfast_admin::prelude::*;

use crate::testbed::NodeIndex;
use crate::testbed::process::cluster::ProcessCluster;
use crate::testbed::process::cluster_spec::ProcessClusterSpec;

/// The part of a log segment that has entries: they directly follow 1 MiB of index records, and the rest is zeros.
const WRITTEN_BYTES_MAX: u64 = 2 << 20;
/// Compared on each side of the flipped bit.
const COMPARED_BYTES: usize = 64;

/// A corrupt entry in the Raft log of a follower.
#[derive(Clone, Debug)]
pub struct CorruptLog {
    pub node: NodeIndex,
    segment: PathBuf,
    /// Where the bytes below are in the segment.
    offset: u64,
    /// Around the flipped bit.
    bytes: Vec<u8>,
}

impl CorruptLog {
    /// Whether the log still has the entry as it was corrupted.
    pub fn is_unchanged(&self) -> bool {
        let mut bytes = vec![0; self.bytes.len()];
        let file = File::open(&self.segment).expect("a segment");
        file.read_exact_at(&mut bytes, self.offset).expect("the segment is as long as before");
        bytes == self.bytes
    }
}

impl ProcessCluster {
    /// Starts three nodes, writes `key/00` to `key/19` with the values `value-00` to `value-19`, and flips a bit of
    /// `value-10` in the log of a follower while that is down. It then runs again, and has reported the corruption.
    pub async fn start_with_corrupt_log() -> (Self, CorruptLog) {
        let mut cluster = Self::start(&ProcessClusterSpec::holdfast(3)).await;
        let client = cluster.client();
        for number in 0..20 {
            client.put(format!("key/{number:02}"), format!("value-{number:02}")).await.expect("a write");
        }
        cluster.wait_equal_hashes().await;
        let node = (cluster.wait_leader(None).await + 1) % 3;
        cluster.kill9(node);
        let corrupt = cluster.flip_logged_value(node, b"value-10");
        cluster.spawn(node);
        cluster.wait_for_log(node, "raft log corrupt").await;
        (cluster, corrupt)
    }

    /// Writes all data of each member into its table files, and compacts them.
    pub async fn defragment_all(&mut self) {
        self.wait_equal_hashes().await;
        for endpoint in self.endpoints() {
            self.client().defragment(&endpoint).await.expect("a healthy member");
        }
    }

    /// Flips a bit of a value in the log of a node that does not run.
    pub fn flip_logged_value(&self, node: NodeIndex, value: &[u8]) -> CorruptLog {
        flip_logged_value(node, &self.data_dir(node).join("wal"), value)
    }
}

fn flip_logged_value(node: NodeIndex, wal: &Path, value: &[u8]) -> CorruptLog {
    for entry in std::fs::read_dir(wal).expect("a log directory").flatten() {
        let file = File::options().read(true).write(true).open(entry.path()).expect("a file of the log");
        let mut bytes = Vec::new();
        (&file).take(WRITTEN_BYTES_MAX).read_to_end(&mut bytes).expect("the file can be read");
        if let Some(at) = bytes.windows(value.len()).position(|window| window == value) {
            bytes[at] ^= 1;
            file.write_all_at(&bytes[at..=at], at as u64).expect("the file can be written");
            let around = at - COMPARED_BYTES..at + COMPARED_BYTES;
            let (offset, bytes) = (around.start as u64, bytes[around].to_vec());
            return CorruptLog { node, segment: entry.path(), offset, bytes };
        }
    }
    panic!("the value is in no file of the log");
}

/// Flips a bit of all current and old values in a data file of etcd (bbolt), and returns their number. Only the file's
/// meta pages have checksums, so etcd returns the corrupt values to clients.
pub(super) fn flip_values(db: &Path, prefix: &[u8]) -> io::Result<usize> {
    let mut bytes = std::fs::read(db)?;
    let positions: Vec<usize> =
        (0..bytes.len()).filter_map(|at| value_end(&bytes[at..], prefix).map(|end| at + end)).collect();
    for last in &positions {
        // Changes a number by one.
        bytes[*last] ^= 1;
    }
    std::fs::write(db, &bytes)?;
    Ok(positions.len())
}

/// Offset of the last byte of the value, if an `mvccpb.KeyValue` begins here: key (field 1), create revision,
/// modification revision, version, value (field 5).
fn value_end(bytes: &[u8], prefix: &[u8]) -> Option<usize> {
    let mut at = 0;
    let key_length = length(bytes, &mut at, 0x0a)?;
    let key = bytes.get(at..at + key_length)?;
    if !key.starts_with(prefix) {
        return None;
    }
    at += key_length;
    for tag in [0x10, 0x18, 0x20] {
        length(bytes, &mut at, tag)?;
    }
    let value_length = length(bytes, &mut at, 0x2a)?;
    let end = (at + value_length).checked_sub(1).filter(|end| *end >= at)?;
    (end < bytes.len()).then_some(end)
}

/// Advances `at` past the number.
fn length(bytes: &[u8], at: &mut usize, tag: u8) -> Option<usize> {
    if *bytes.get(*at)? != tag {
        return None;
    }
    let mut number = 0usize;
    for (step, byte) in bytes.get(*at + 1..)?.iter().take(5).enumerate() {
        number |= usize::from(byte & 0x7f) << (7 * step);
        if byte & 0x80 == 0 {
            *at += step + 2;
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use holdfast_client::proto::mvccpb::KeyValue;
    use prost::Message;

    use super::*;

    #[test]
    fn flip_values_changes_one_bit_of_matching_values() {
        let kv = |key: &str, value: &str| {
            let (key, value) = (key.to_owned().into(), value.to_owned().into());
            KeyValue { key, value, create_revision: 300, mod_revision: 70_000, version: 2, ..KeyValue::default() }
        };
        let all = [kv("register/1", "1000004"), kv("other", "7"), kv("register/2", "8"), kv("register/3", "")];
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("db");
        let page: Vec<u8> = all.iter().flat_map(|kv| [vec![0; 3], kv.encode_to_vec()].concat()).collect();
        std::fs::write(&path, &page).expect("written");
        assert_eq!(flip_values(&path, b"register/").expect("flipped"), 2);
        let flipped = std::fs::read(&path).expect("read");
        let expected = [kv("register/1", "1000005"), kv("other", "7"), kv("register/2", "9"), kv("register/3", "")];
        let expected: Vec<u8> = expected.iter().flat_map(|kv| [vec![0; 3], kv.encode_to_vec()].concat()).collect();
        assert_eq!(flipped, expected);
    }
}
