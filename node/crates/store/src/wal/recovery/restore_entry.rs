//! Restores corrupt entries from data sent by a peer.
//!
//! The index record has all fields of the lost frame's header, so the frame is rebuilt byte for byte, as its checksum
//! proves. If only index and term are known, the checksum is new, and the index record's chain crc keeps the old one
//! for the next entry. If the old location is unusable, the frame goes to the repair area.

use super::segment_image::SECTOR_BYTES;
use crate::wal::RawEntry;
use crate::wal::error::{RestoreEntryError, WalError};
use crate::wal::frame::{self, FrameHead};
use crate::wal::index_record::IndexRecord;
use crate::wal::log::{RepairTarget, Wal};

impl Wal {
    /// Restores a corrupt entry from a frame that a peer could not verify, if the entry's checksum is known here.
    pub fn restore_unlinked_entry(&self, entry: &RawEntry) -> Result<(), RestoreEntryError> {
        let record = self.shared.read().record(entry.log_id.index);
        if record.is_some_and(|record| record.offset.is_none()) {
            return Err(RestoreEntryError::Mismatch { offered: entry.log_id });
        }
        self.restore_entry(entry)
    }

    /// Restores a corrupt entry from a peer's data. Durable on return.
    pub fn restore_entry(&self, entry: &RawEntry) -> Result<(), RestoreEntryError> {
        let _writer = self.writer.lock();
        self.check_poison()?;
        let offered = entry.log_id;
        let found = {
            let shared = self.shared.read();
            let record = shared.record(offered.index).filter(|record| record.head.log_id == offered);
            let target = shared.corrupt_entries.get(&offered.index).copied();
            let segment = shared.segment_of(offered.index).map(|index| std::sync::Arc::clone(&index.segment));
            segment.zip(record.zip(target))
        };
        let Some((segment, (record, location))) = found else { return Err(RestoreEntryError::NotCorrupt { offered }) };
        let Some((bytes, refilled)) = rebuild(&record, entry) else {
            return Err(RestoreEntryError::Mismatch { offered });
        };

        let refilled = self.run_write(|| {
            let failed = WalError::io(&segment.path, "entry restore");
            let offset = match (location, record.offset) {
                (RepairTarget::InPlace, Some(offset)) => offset,
                (RepairTarget::InPlace | RepairTarget::RepairArea, _) => {
                    let data_start = segment.data_at(0);
                    let end = segment.file.len().map_err(&failed)?.max(segment.header.geometry.file_bytes());
                    end.next_multiple_of(SECTOR_BYTES) - data_start
                }
            };
            let refilled = IndexRecord { offset: Some(offset), ..refilled };
            segment.file.write_all_at(&bytes, segment.data_at(offset)).map_err(&failed)?;
            segment.file.write_all_at(&refilled.encode(), segment.slot_at(offered.index)).map_err(&failed)?;
            segment.file.sync().map_err(&failed)?;
            Ok(refilled)
        })?;
        let mut shared = self.shared.write();
        shared.corrupt_entries.remove(&offered.index);
        shared.set_record(refilled);
        Ok(())
    }
}

/// Builds the frame and its index record, without a new offset. None if this is not the lost entry.
fn rebuild(record: &IndexRecord, entry: &RawEntry) -> Option<(Vec<u8>, IndexRecord)> {
    let head = FrameHead { kind: entry.kind, length: u32::try_from(entry.payload.len()).ok()?, ..record.head };
    let mut bytes = Vec::new();
    let crc = frame::encode(&head, &entry.payload, &mut bytes);
    let is_the_lost_one = record.offset.is_none() || (head == record.head && crc == record.crc);
    is_the_lost_one.then_some((bytes, IndexRecord { head, crc, ..*record }))
}
