//! Writes the result of recovery to disk.
//!
//! Each write leads to the same decisions again, so recovery can resume after a crash. Only discarding entries does
//! not, so the meta record announces it first, like a truncation.

use std::path::Path;
use std::sync::Arc;

use holdfast_base::env::Disk;
use holdfast_base::types::LogId;

use super::recover::{EntryRecovery, RecoveredEntry, RecoveredLog, RecoveryInput};
use super::rules::{FileSizeState, HeaderState};
use super::scan::SegmentScan;
use super::segment_image::is_medium_error;
use crate::wal::WalOpenError;
use crate::wal::index_record::{INDEX_RECORD_BYTES, IndexRecord, IndexSlot};
use crate::wal::log::SegmentIndex;
use crate::wal::meta::Meta;
use crate::wal::segment::{Geometry, PrecedingEntry, SLOTS_PER_SECTOR, Segment, SegmentHeader, whole_sectors};
use crate::wal::write::{create_segment, end_mark};

/// A segment as it was found.
#[derive(Debug)]
pub(super) struct FoundSegment {
    pub segment: Segment,
    pub head: HeaderState,
    pub file: FileSizeState,
    /// One past the last unreadable byte in the data area, or 0.
    pub unreadable_end: u64,
}

pub(super) struct Repair<'a> {
    pub disk: &'a dyn Disk,
    pub dir: &'a Path,
    pub meta: &'a Meta,
    /// The log's first index.
    pub start: u64,
    pub recovered_log: &'a RecoveredLog,
}

impl Repair<'_> {
    fn entry(&self, index: u64) -> Option<&RecoveredEntry> {
        self.recovered_log.entries.get(usize::try_from(index.checked_sub(self.start)?).ok()?)
    }

    fn end(&self) -> u64 {
        self.start + self.recovered_log.entries.len() as u64
    }

    fn before(&self, first: u64) -> Option<PrecedingEntry> {
        let index = first.checked_sub(1)?;
        let kept = self.entry(index).map(|kept| (kept.record.head.log_id, kept.record.chain_crc));
        let purged = self.meta.purged.filter(|purged| purged.index == index).map(|purged: LogId| (purged, 0));
        kept.or(purged).map(|(log_id, crc)| PrecedingEntry { log_id, crc })
    }

    /// Replaces a missing segment by one of corrupt entries.
    pub fn recreate(&self, input: &RecoveryInput) -> Result<SegmentIndex, WalOpenError> {
        let slots: Vec<IndexRecord> = (input.first..input.first + input.scan.slot_states.len() as u64)
            .filter_map(|index| self.entry(index))
            .map(|kept| kept.record)
            .collect();
        let header = SegmentHeader {
            identity: self.meta.identity,
            first: input.first,
            // Frames are restored into the repair area.
            geometry: Geometry { slots: whole_sectors(slots.len() as u32), data_bytes: 0 },
            meta_version: self.meta.version,
            previous: self.before(input.first),
        };
        let segment = create_segment(self.disk, self.dir, header, &slots).map_err(WalOpenError::io(&input.path))?;
        let chain = slots.last().map_or(0, |record| record.chain_crc);
        Ok(SegmentIndex { segment: Arc::new(segment), base: input.first, entries: slots, cursor: 0, chain })
    }

    /// Repairs a segment, and rewrites entries that may not be durable.
    pub fn repair_segment(&self, found: FoundSegment, scan: &SegmentScan) -> Result<SegmentIndex, WalOpenError> {
        let mut header = found.segment.header;
        let first = header.first;
        if found.head == HeaderState::Proven {
            header.meta_version = self.meta.version;
            header.previous = self.before(first);
        }
        let segment = Arc::new(Segment { header, ..found.segment });
        let base = first.max(self.start);
        let slots = scan.slot_states.len() as u64;
        let kept_end = self.end().clamp(base, (first + slots).max(base));
        let entries: Vec<IndexRecord> =
            (base..kept_end).filter_map(|index| self.entry(index)).map(|kept| kept.record).collect();

        let data_bytes = header.geometry.data_bytes;
        let purged = scan.slot_states.iter().take((base - first) as usize).filter_map(|slot| slot.record);
        let in_data_area = purged
            .clone()
            .chain(entries.iter().copied())
            .filter(|record| record.offset.is_some_and(|offset| offset < data_bytes));
        let written = in_data_area.filter_map(|record| record.end()).max().unwrap_or(0);
        // An unreadable sector cannot be partly overwritten, so continue after it.
        let cursor = written.max(found.unreadable_end.min(data_bytes));
        let last = entries.last().copied().or_else(|| purged.max_by_key(|record| record.head.log_id.index));
        let chain = match (last, header.previous) {
            (Some(record), _) => record.chain_crc,
            (None, Some(previous)) => previous.crc,
            (None, None) => 0,
        };
        let index = SegmentIndex { segment, base, entries, cursor, chain };
        self.repair_file(&index, scan, found.head, found.file).map_err(WalOpenError::io(&index.segment.path))?;
        Ok(index)
    }

    fn repair_file(
        &self,
        index: &SegmentIndex,
        scan: &SegmentScan,
        head: HeaderState,
        file: FileSizeState,
    ) -> std::io::Result<()> {
        let mut changed = self.repair_header_and_length(index, head, file)?;
        changed |= self.rewrite_tail(index)?;
        if changed {
            index.segment.file.sync()?;
        }
        // After the sync, because an index record proves that its entry is on disk.
        if self.repair_index_records(index, scan)? { index.segment.file.sync() } else { Ok(()) }
    }

    fn repair_header_and_length(
        &self,
        index: &SegmentIndex,
        head: HeaderState,
        file: FileSizeState,
    ) -> std::io::Result<bool> {
        if file == FileSizeState::Short {
            index.segment.file.set_len(index.segment.header.geometry.file_bytes())?;
        }
        if head == HeaderState::Proven {
            index.segment.file.write_all_at(&index.segment.header.encode(), 0)?;
        }
        Ok(file == FileSizeState::Short || head == HeaderState::Proven)
    }

    /// Index records from here on may not be on disk, whatever the page cache shows. Only the next batch's sync, or one
    /// after an idle moment, would have made those of the last synced batch durable.
    fn unsynced_index_from(&self) -> u64 {
        let durable_before = self.recovered_log.durable_before;
        let last_synced = durable_before.checked_sub(1).and_then(|index| self.entry(index));
        last_synced.map_or(durable_before, |kept| kept.record.head.durable_before.min(durable_before))
    }

    /// Rewrites wrong index records in whole sectors, which also repairs unreadable ones. Those that may not be on disk
    /// are rewritten too; they are in the last segment with entries.
    fn repair_index_records(&self, index: &SegmentIndex, scan: &SegmentScan) -> std::io::Result<bool> {
        let segment = &index.segment;
        let wanted = |slot: usize| {
            let at = segment.first() + slot as u64;
            match scan.stored.get(slot) {
                Some(IndexSlot::Good(record)) if at < self.start => IndexSlot::Good(*record),
                _ if at < self.start => IndexSlot::Blank,
                _ => self
                    .entry(at)
                    .filter(|_| at < index.end())
                    .map_or(IndexSlot::Blank, |kept| IndexSlot::Good(kept.record)),
            }
        };
        let unsynced_from = if index.end() == self.end() { self.unsynced_index_from() } else { index.end() };
        let is_unsynced = |slot: usize| (unsynced_from..index.end()).contains(&(segment.first() + slot as u64));
        let mut changed = false;
        for sector in (0..scan.stored.len()).step_by(SLOTS_PER_SECTOR as usize) {
            let slots = sector..sector + SLOTS_PER_SECTOR as usize;
            let is_correct = |slot: usize| scan.stored.get(slot).is_none_or(|stored| *stored == wanted(slot));
            if slots.clone().all(|slot| is_correct(slot) && !is_unsynced(slot)) {
                continue;
            }
            let mut bytes = Vec::new();
            for slot in slots {
                match wanted(slot) {
                    IndexSlot::Good(record) => bytes.extend_from_slice(&record.encode()),
                    IndexSlot::Blank | IndexSlot::Bad => bytes.extend_from_slice(&[0; INDEX_RECORD_BYTES as usize]),
                }
            }
            segment.file.write_all_at(&bytes, segment.slot_at(segment.first() + sector as u64))?;
            changed = true;
        }
        Ok(changed)
    }

    /// Rewrites the frames above D and the end mark: after a failed fsync, cached data may not be on disk.
    fn rewrite_tail(&self, index: &SegmentIndex) -> std::io::Result<bool> {
        let segment = &index.segment;
        if index.end() < self.end()
            || self.end() <= self.recovered_log.durable_before && self.recovered_log.discard_from.is_none()
        {
            return Ok(false);
        }
        let unproven = self.recovered_log.durable_before.max(index.base)..index.end();
        for record in unproven.filter_map(|at| self.entry(at)) {
            let Some(offset) = record.record.offset else { continue };
            let mut bytes = vec![0; record.record.head.frame_bytes() as usize];
            match segment.file.read_exact_at(&mut bytes, segment.data_at(offset)) {
                Ok(()) => segment.file.write_all_at(&bytes, segment.data_at(offset))?,
                Err(error) if record.recovery == EntryRecovery::Corrupt && is_unreadable(&error) => {}
                Err(error) => return Err(error),
            }
        }
        segment.file.write_all_at(end_mark(segment.header.geometry, index.cursor), segment.data_at(index.cursor))?;
        Ok(true)
    }
}

/// Whether the data is lost: the medium failed there, or the file is too short.
pub(super) fn is_unreadable(error: &std::io::Error) -> bool {
    is_medium_error(error) || error.kind() == std::io::ErrorKind::UnexpectedEof
}
