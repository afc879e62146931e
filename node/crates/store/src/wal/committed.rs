//! The stored commit index: without a quorum, a restarted member applies its entries up to here.
//!
//! `committed` in the log's directory is a record with magic "HFWALCMT" and the payload term u64 | index u64. It is
//! overwritten in place and never synced: with an older value, or none, the member applies less until it has a leader.

use std::path::Path;
use std::sync::Arc;

use holdfast_base::codec::record::RecordFormat;
use holdfast_base::env::{Disk, DiskFile, OpenMode};
use holdfast_base::types::LogId;
use parking_lot::Mutex;

use super::Wal;

pub(super) const COMMITTED_NAME: &str = "committed";
const KIND: RecordFormat = RecordFormat { magic: *b"HFWALCMT", version: 1 };
const PAYLOAD_BYTES: usize = 16;

#[derive(Debug)]
pub(super) struct Committed {
    /// None if it could not be opened, as on a full disk.
    file: Option<Arc<dyn DiskFile>>,
    known: Mutex<Option<LogId>>,
}

impl Committed {
    pub fn open(disk: &dyn Disk, dir: &Path) -> Self {
        let path = dir.join(COMMITTED_NAME);
        let open = || -> std::io::Result<(Arc<dyn DiskFile>, Option<LogId>)> {
            if disk.exists(&path)? {
                let file = disk.open(&path, OpenMode::ReadWrite)?;
                let mut bytes = encode(LogId::default());
                let found = file.read_exact_at(&mut bytes, 0).ok().and_then(|()| decode(&bytes));
                return Ok((file, found));
            }
            let file = disk.open(&path, OpenMode::CreateNew)?;
            // Allocates its block, so that writes also succeed on a full disk.
            file.write_all_at(&vec![0; encode(LogId::default()).len()], 0)?;
            Ok((file, None))
        };
        match open() {
            Ok((file, known)) => Self { file: Some(file), known: Mutex::new(known) },
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "commit index file unavailable");
                Self { file: None, known: Mutex::new(None) }
            }
        }
    }
}

fn encode(log_id: LogId) -> Vec<u8> {
    let mut payload = Vec::with_capacity(PAYLOAD_BYTES);
    payload.extend_from_slice(&log_id.term.to_le_bytes());
    payload.extend_from_slice(&log_id.index.to_le_bytes());
    KIND.encode(&payload)
}

fn decode(bytes: &[u8]) -> Option<LogId> {
    let (term, rest) = KIND.decode(bytes).ok()?.split_first_chunk::<8>()?;
    let (index, _) = rest.split_first_chunk::<8>()?;
    Some(LogId { term: u64::from_le_bytes(*term), index: u64::from_le_bytes(*index) })
}

impl Wal {
    /// All entries up to here are committed. [`Wal::write_committed`] stores it.
    pub fn set_committed(&self, log_id: LogId) {
        *self.committed.known.lock() = Some(log_id);
    }

    /// The last entry known to be committed, if it is in this log.
    pub fn committed(&self) -> Option<LogId> {
        let known = *self.committed.known.lock();
        known.filter(|known| self.log_id_at(known.index) == Some(*known))
    }

    /// Whether the stored commit index is after the last entry. Only meaningful directly after the log was opened.
    pub fn ends_before_committed(&self) -> bool {
        let known = *self.committed.known.lock();
        known.is_some_and(|known| self.last().or(self.purged()).is_none_or(|last| last.index < known.index))
    }

    /// Stores the commit index, without a sync. Errors are ignored, because only the next start reads it.
    pub fn write_committed(&self) {
        let known = *self.committed.known.lock();
        if let (Some(file), Some(log_id)) = (&self.committed.file, known)
            && let Err(error) = file.write_all_at(&encode(log_id), 0)
        {
            tracing::debug!(%error, "commit index write failed");
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_base::env::{CrashPolicy, FaultyDisk};
    use holdfast_base::types::{ClusterId, MemberId, Vote};

    use super::*;
    use crate::wal::{RawEntry, WalIdentity, WalOptions};

    fn open(disk: &FaultyDisk) -> Wal {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        Wal::open(Arc::new(disk.clone()), Path::new("/log"), WalOptions::default(), identity).unwrap().0
    }

    fn at(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    fn append(log: &Wal, index: u64) {
        log.append(&[RawEntry { log_id: at(index), kind: 1, payload: Bytes::new() }]).unwrap();
    }

    #[test]
    fn commit_index_survives_the_process_and_never_leads_the_log() {
        let disk = FaultyDisk::new(1);
        let log = open(&disk);
        assert_eq!(log.committed(), None);
        log.save_vote(Vote { term: 1, node: 1, committed: true }).unwrap();
        (0..3).for_each(|index| append(&log, index));
        log.sync().unwrap();
        log.set_committed(at(1));
        log.write_committed();
        drop(log);
        assert_eq!(open(&disk).committed(), Some(at(1)));

        let log = open(&disk);
        append(&log, 3);
        log.set_committed(at(3));
        log.write_committed();
        drop(log);
        assert_eq!(open(&disk).committed(), None, "the entry was never synced");

        disk.flip_bit(&Path::new("/log").join(COMMITTED_NAME), 20, 1);
        assert_eq!(open(&disk).committed(), None, "corrupt");
        disk.crash(CrashPolicy::LoseUnsynced);
        assert_eq!(open(&disk).last(), Some(at(2)));
    }
}
