//! Reads entries from memory, or from the files with every checksum verified.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_base::types::LogId;

use super::error::WalReadError;
use super::index_record::IndexRecord;
use super::log::{RepairTarget, Wal, WalState};
use super::recovery::segment_image::is_medium_error;
use super::segment::Segment;
use super::{RawEntry, frame};

enum Source {
    Memory(RawEntry),
    File(DiskEntry),
}

struct DiskEntry {
    segment: Arc<Segment>,
    record: IndexRecord,
    offset: u64,
}

impl DiskEntry {
    /// Returns what it has logged.
    fn log_corruption(&self) -> (LogId, PathBuf, u64) {
        let (log_id, offset) = (self.record.head.log_id, self.segment.data_at(self.offset));
        let (file, doc) = (self.segment.path.clone(), "docs/runbooks/corruption.md#raft-log");
        tracing::warn!(%log_id, file = %file.display(), offset, doc, "log entry corrupt");
        (log_id, file, offset)
    }
}

/// The result of reading one frame.
enum FetchResult {
    Entry(RawEntry),
    Corrupt(RepairTarget),
}

impl WalState {
    fn in_memory(&self, index: u64) -> Option<&RawEntry> {
        let pending = || self.pending.get(usize::try_from(index.checked_sub(self.disk_end()?)?).ok()?);
        self.cache.get(index).or_else(pending)
    }
}

impl Wal {
    /// Reads up to `max_bytes` of payload, but at least one entry. Ends early before a corrupt entry; an error concerns
    /// the first entry of the range.
    pub fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<RawEntry>, WalReadError> {
        loop {
            let (plan, truncations) = self.plan(range.clone(), max_bytes)?;
            let mut entries = Vec::with_capacity(plan.len());
            let mut corrupt = None;
            for source in plan {
                match source {
                    Source::Memory(entry) => entries.push(entry),
                    Source::File(location) => match fetch(&location)? {
                        FetchResult::Entry(entry) => entries.push(entry),
                        FetchResult::Corrupt(corrupt_entry) => {
                            corrupt = Some((location, corrupt_entry));
                            break;
                        }
                    },
                }
            }
            let Some((entry_location, unreadable)) = corrupt else { return Ok(entries) };
            if !self.mark_corrupt(&entry_location.record, unreadable, truncations) {
                continue;
            }
            let (log_id, file, offset) = entry_location.log_corruption();
            return if entries.is_empty() {
                Err(WalReadError::NewlyCorrupt { log_id, file, offset })
            } else {
                Ok(entries)
            };
        }
    }

    /// Like [`Wal::read`], but `None` if that would access the disk.
    pub fn read_cached(&self, range: Range<u64>, max_bytes: usize) -> Option<Vec<RawEntry>> {
        let shared = self.shared.read();
        let end = range.end.min(shared.next_index().unwrap_or(0));
        let mut bytes = 0;
        let mut entries = Vec::new();
        for index in range.start..end {
            let entry = shared.in_memory(index)?;
            bytes += entry.payload.len();
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Some(entries)
    }

    fn plan(&self, range: Range<u64>, max_bytes: usize) -> Result<(Vec<Source>, u64), WalReadError> {
        let shared = self.shared.read();
        let first = shared.start.unwrap_or(0);
        let end = range.end.min(shared.next_index().unwrap_or(0));
        if range.start < first && range.start < range.end {
            return Err(WalReadError::Purged { index: range.start, first });
        }
        let mut plan = Vec::new();
        let mut bytes = 0;
        for index in range.start..end {
            let source = if let Some(entry) = shared.in_memory(index) {
                bytes += entry.payload.len();
                Source::Memory(entry.clone())
            } else {
                let Some((segment, record)) = shared.segment_of(index).zip(shared.record(index)) else { break };
                let Some(offset) = record.offset.filter(|_| !shared.corrupt_entries.contains_key(&index)) else {
                    if plan.is_empty() {
                        return Err(WalReadError::CorruptEntry { log_id: record.head.log_id });
                    }
                    break;
                };
                bytes += record.head.length as usize;
                Source::File(DiskEntry { segment: Arc::clone(&segment.segment), record, offset })
            };
            if bytes > max_bytes && !plan.is_empty() {
                break;
            }
            plan.push(source);
        }
        Ok((plan, shared.truncations))
    }

    /// Reads a frame from its file, even if the entry is cached. False if it is corrupt, which is recorded.
    pub(super) fn verify_frame(&self, segment: &Arc<Segment>, record: &IndexRecord, truncations: u64) -> bool {
        let index = record.head.log_id.index;
        let is_known = |index| self.shared.read().corrupt_entries.contains_key(&index);
        let Some(offset) = record.offset.filter(|_| !is_known(index)) else { return false };
        let location = DiskEntry { segment: Arc::clone(segment), record: *record, offset };
        // Other errors are not those of the medium.
        let Ok(FetchResult::Corrupt(target)) = fetch(&location) else { return true };
        // Logs only the first of adjacent entries, because one damaged file can have thousands.
        let is_first = !index.checked_sub(1).is_some_and(is_known);
        if self.mark_corrupt(record, target, truncations) && is_known(index) && is_first {
            location.log_corruption();
        }
        false
    }

    /// Records a corrupt entry. False if a truncation has made the read invalid.
    fn mark_corrupt(&self, record: &IndexRecord, target: RepairTarget, truncations: u64) -> bool {
        let mut shared = self.shared.write();
        if shared.truncations != truncations {
            return false;
        }
        let index = record.head.log_id.index;
        if shared.record(index).as_ref() == Some(record) {
            shared.corrupt_entries.insert(index, target);
        }
        true
    }
}

fn fetch(location: &DiskEntry) -> Result<FetchResult, WalReadError> {
    let mut bytes = vec![0; location.record.head.frame_bytes() as usize];
    match location.segment.file.read_exact_at(&mut bytes, location.segment.data_at(location.offset)) {
        Ok(()) => {}
        Err(error) if is_medium_error(&error) || error.kind() == std::io::ErrorKind::UnexpectedEof => {
            return Ok(FetchResult::Corrupt(RepairTarget::RepairArea));
        }
        Err(source) => return Err(WalReadError::Io { path: location.segment.path.clone(), source }),
    }
    let whole = frame::parse(&bytes).is_some_and(|frame| location.record.agrees(&frame));
    if !whole {
        return Ok(FetchResult::Corrupt(RepairTarget::InPlace));
    }
    let payload = Bytes::from(bytes).slice(frame::FRAME_HEAD_BYTES as usize..);
    Ok(FetchResult::Entry(RawEntry { log_id: location.record.head.log_id, kind: location.record.head.kind, payload }))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use holdfast_base::env::FaultyDisk;
    use holdfast_base::types::{ClusterId, MemberId, Vote};

    use super::*;
    use crate::wal::{WalIdentity, WalOptions};

    /// The log of member 1.
    fn open(leader: u64, cache_bytes_max: usize) -> Wal {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let options = WalOptions { slots: 8, data_bytes: 640, cache_bytes_max, ..WalOptions::default() };
        let (log, _) = Wal::open(Arc::new(FaultyDisk::new(1)), Path::new("/log"), options, identity).unwrap();
        log.save_vote(Vote { term: 1, node: leader, committed: true }).unwrap();
        log
    }

    fn entry(index: u64) -> RawEntry {
        RawEntry { log_id: LogId { term: 1, index }, kind: 0, payload: Bytes::from_static(b"x") }
    }

    #[test]
    fn leader_caches_its_pipeline_and_a_follower_an_eighth_of_the_limit() {
        for (leader, expected) in [(1, 128), (2, 20)] {
            let log = open(leader, 160);
            log.append(&(0..200).map(entry).collect::<Vec<_>>()).unwrap();
            log.sync().unwrap();
            assert_eq!((0..200).filter_map(|index| log.read_cached(index..index + 1, 1)).count(), expected);
        }
    }

    #[test]
    fn entry_truncated_during_a_read_is_not_corrupt() {
        let log = open(1, 0);
        log.append(&[entry(0), entry(1)]).unwrap();
        log.sync().unwrap();

        // Entry 1 is looked up, then truncated and replaced before it is read.
        let (plan, truncations) = log.plan(1..2, 100).unwrap();
        let [Source::File(location)] = plan.as_slice() else { panic!("nothing is cached here") };
        log.truncate_after(Some(LogId { term: 1, index: 0 })).unwrap();
        log.save_vote(Vote { term: 2, node: 1, committed: true }).unwrap();
        log.append(&[RawEntry { log_id: LogId { term: 2, index: 1 }, ..entry(1) }]).unwrap();
        log.sync().unwrap();
        let FetchResult::Corrupt(corrupt_entry) = fetch(location).unwrap() else { panic!("the old entry is gone") };
        assert!(!log.mark_corrupt(&location.record, corrupt_entry, truncations), "the read has to start again");
        assert_eq!(log.corrupt_entries(), []);
        assert_eq!(log.read(1..2, 100).unwrap()[0].log_id, LogId { term: 2, index: 1 });
    }
}
