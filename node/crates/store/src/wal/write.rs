//! Changes to the log: append, sync, truncate, purge, vote.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use holdfast_base::env::safety_events::{self, SafetyEvent};
use holdfast_base::env::{Disk, OpenMode, mutant_active, sometimes};
use holdfast_base::types::{LogId, Vote};

use super::RawEntry;
use super::entry_cache::{FOLLOWER_ENTRIES, LEADER_ENTRIES};
use super::error::WalError;
use super::frame::{self, FRAME_HEAD_BYTES, FrameHead};
use super::index_record::{INDEX_RECORD_BYTES, IndexRecord};
use super::index_sync::sync_segment;
use super::log::{PAYLOAD_BYTES_MAX, SegmentIndex, Wal, WalState, WalWriter};
use super::reclaim::PurgedSegment;
use super::segment::{Geometry, NEW_SUFFIX, PrecedingEntry, Segment, SegmentHeader, file_name};

/// Buffer capacity kept for the next batch.
const BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Zeros after the last frame, as many as a frame header or as fit, so that the end of the log does not look like a
/// corrupt frame.
pub(super) fn end_mark(geometry: Geometry, cursor: u64) -> &'static [u8] {
    const ZEROS: [u8; FRAME_HEAD_BYTES as usize] = [0; FRAME_HEAD_BYTES as usize];
    let free_bytes = geometry.data_bytes.saturating_sub(cursor).min(FRAME_HEAD_BYTES);
    &ZEROS[..free_bytes as usize]
}

impl Wal {
    /// Appends entries in memory, where they can be read at once. [`Wal::sync`] makes them durable.
    pub fn append(&self, entries: &[RawEntry]) -> Result<(), WalError> {
        self.check_poison()?;
        let mut shared = self.shared.write();
        let mut expected = shared.next_index();
        let mut last = shared.last().or(shared.purged);
        let mut bytes = shared.pending_bytes;
        for entry in entries {
            let offered = entry.log_id;
            if let Some(expected) = expected.filter(|expected| *expected != offered.index) {
                return Err(WalError::Gap { expected, offered });
            }
            if let Some(last) = last.filter(|last| last.term > offered.term) {
                return Err(WalError::TermDecreased { last, offered });
            }
            if entry.payload.len() > PAYLOAD_BYTES_MAX {
                let bytes = entry.payload.len();
                return Err(WalError::EntryTooLarge { log_id: offered, bytes, max: PAYLOAD_BYTES_MAX });
            }
            bytes += entry.payload.len();
            expected = Some(offered.index + 1);
            last = Some(offered);
        }
        // A single entry is accepted whatever its size.
        if bytes > self.options.pending_bytes_max && !shared.pending.is_empty() {
            return Err(WalError::PendingFull { bytes, max: self.options.pending_bytes_max });
        }
        if shared.next_index().is_none() {
            shared.start = entries.first().map(|entry| entry.log_id.index);
        }
        shared.pending_bytes = bytes;
        shared.pending.extend(entries.iter().cloned());
        Ok(())
    }

    /// Writes and syncs all entries appended before the call, with one fdatasync plus a few per new segment. Returns
    /// the last durable entry.
    pub fn sync(&self) -> Result<Option<LogId>, WalError> {
        let mut writer = self.writer.lock();
        self.run_write(|| {
            self.flush(&mut writer)?;
            Ok(self.shared.read().last_record().map(|record| record.head.log_id))
        })
    }

    /// Leaves entries that arrive during its last sync to the next call. Otherwise a steady stream of them would delay
    /// the acknowledgement of those that are durable.
    fn flush(&self, writer: &mut WalWriter) -> Result<(), WalError> {
        let Some(last) = self.shared.read().pending.back().map(|entry| entry.log_id.index) else { return Ok(()) };
        loop {
            let (batch, free_bytes) = self.next_batch();
            match (batch.first().filter(|first| first.log_id.index <= last), free_bytes) {
                (None, _) => return Ok(()),
                (Some(_), Some(segment)) => self.write_batch(writer, &segment, &batch)?,
                (Some(first), None) => self.rotate(writer, first)?,
            }
        }
    }

    /// The next entries to write, and their segment; none if the first does not fit.
    fn next_batch(&self) -> (Vec<RawEntry>, Option<SegmentIndex>) {
        let shared = self.shared.read();
        let Some(active) = shared.segments.last() else {
            return (shared.pending.iter().take(1).cloned().collect(), None);
        };
        let geometry = active.segment.header.geometry;
        let (mut cursor, mut index) = (active.cursor, active.end());
        let fits = |entry: &&RawEntry| {
            cursor += FRAME_HEAD_BYTES + entry.payload.len() as u64;
            index += 1;
            cursor <= geometry.data_bytes && index <= active.segment.slots_end()
        };
        let batch: Vec<RawEntry> = shared.pending.iter().take_while(fits).cloned().collect();
        if batch.is_empty() {
            return (shared.pending.iter().take(1).cloned().collect(), None);
        }
        let bare = SegmentIndex { segment: Arc::clone(&active.segment), entries: Vec::new(), ..*active };
        (batch, Some(SegmentIndex { base: active.end(), ..bare }))
    }

    /// Writes the frames, syncs them, and then writes their index records, which prove the sync. `active.base` is the
    /// first index to write.
    fn write_batch(&self, writer: &mut WalWriter, active: &SegmentIndex, batch: &[RawEntry]) -> Result<(), WalError> {
        let segment = &active.segment;
        let mut chain = active.chain;
        let WalWriter { meta, frames, slots, .. } = writer;
        frames.clear();
        frames.shrink_to(BUFFER_BYTES_MAX);
        slots.clear();
        let mut records = Vec::with_capacity(batch.len());
        let mut term_run = self.last_term_run();
        for (index, entry) in (active.base..).zip(batch) {
            assert_eq!(entry.log_id.index, index, "an entry goes into the slot of its index");
            let head = FrameHead {
                log_id: entry.log_id,
                kind: entry.kind,
                length: entry.payload.len() as u32,
                durable_before: active.base,
                meta_version: meta.version,
                prev_crc: chain,
                term_run: term_run.next(entry.log_id.term),
            };
            let offset = active.cursor + frames.len() as u64;
            chain = frame::encode(&head, &entry.payload, frames);
            let record = IndexRecord { head, crc: chain, chain_crc: chain, offset: Some(offset) };
            slots.extend_from_slice(&record.encode());
            records.push(record);
        }
        let cursor = active.cursor + frames.len() as u64;
        frames.extend_from_slice(end_mark(segment.header.geometry, cursor));
        let failed = WalError::io(&segment.path, "entry write");
        let write_index = || segment.file.write_all_at(slots, segment.slot_at(active.base)).map_err(&failed);
        segment.file.write_all_at(frames, segment.data_at(active.cursor)).map_err(&failed)?;
        if mutant_active!(IndexBeforeSync) {
            write_index()?;
        }
        sync_segment(segment, segment.file.as_ref())?;
        write_index()?;
        for entry in batch {
            let appended = || SafetyEvent::Appended {
                log_id: entry.log_id,
                checksum: safety_events::checksum(entry.kind, &entry.payload),
            };
            safety_events::emit(self.member, appended);
        }

        let mut shared = self.shared.write();
        let shared = &mut *shared;
        for (entry, synced) in shared.pending.drain(..batch.len()).zip(batch) {
            assert_eq!(entry.log_id, synced.log_id, "only an entry that was synced stops being pending");
            shared.pending_bytes -= entry.payload.len();
            shared.cache.push(entry);
        }
        let is_follower = shared.vote.is_some_and(|vote| vote.node != self.member.0);
        shared.cache.shrink(if is_follower { FOLLOWER_ENTRIES } else { LEADER_ENTRIES });
        if let Some(active) = shared.segments.last_mut() {
            active.entries.extend(records);
            active.cursor = cursor;
            active.chain = chain;
        }
        // The sync covered the index records of all earlier batches.
        shared.all_indexed();
        shared.batches.written += 1;
        Ok(())
    }

    /// Starts a segment for `first`, with all earlier entries durable.
    fn rotate(&self, writer: &mut WalWriter, first: &RawEntry) -> Result<(), WalError> {
        self.seal_newest_segment()?;
        let (previous, start) = {
            let shared = self.shared.read();
            let last = shared.last_record().map(|record| record.head.log_id).or(shared.purged);
            let crc = shared.segments.last().map_or(0, |segment| segment.chain);
            (last.map(|log_id| PrecedingEntry { log_id, crc }), shared.start)
        };
        let standard = Geometry::of(&self.options);
        let needed = FRAME_HEAD_BYTES + first.payload.len() as u64;
        let header = SegmentHeader {
            identity: writer.meta.identity,
            first: first.log_id.index,
            geometry: Geometry { data_bytes: standard.data_bytes.max(needed), ..standard },
            meta_version: writer.meta.version,
            previous,
        };
        let segment = Arc::new(self.create_segment(header)?);
        writer.meta.start = start;
        writer.meta.newest = Some(segment.first());
        writer.meta.slots = header.geometry.slots;
        writer.meta.durable_before = writer.meta.durable_before.max(segment.first());
        self.save_meta(writer)?;
        let base = segment.first();
        let chain = previous.map_or(0, |previous| previous.crc);
        self.shared.write().segments.push(SegmentIndex { segment, base, entries: Vec::new(), cursor: 0, chain });
        Ok(())
    }

    fn create_segment(&self, header: SegmentHeader) -> Result<Segment, WalError> {
        if let Some(segment) = self.rename_to_segment(&header)? {
            sometimes!(SpareBecameSegment);
            return Ok(segment);
        }
        sometimes!(SegmentWithoutSpare);
        create_segment(self.disk.as_ref(), &self.dir, header, &[]).map_err(|error| {
            let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
            let is_named = self.disk.exists(&Segment::path_in(&self.dir, header.first)).unwrap_or(true);
            if is_full && !is_named {
                // The next attempt removes it too, but until then it takes up space.
                let new = self.dir.join(format!("{}{NEW_SUFFIX}", file_name(header.first)));
                let _removed_later = self.disk.remove_file(&new);
                return WalError::NoSpace { dir: self.dir.clone(), bytes: header.geometry.file_bytes() };
            }
            WalError::io(&self.dir, "segment creation")(error)
        })
    }

    pub(super) fn save_meta(&self, writer: &mut WalWriter) -> Result<(), WalError> {
        let path = writer.files.path();
        writer.files.save(&mut writer.meta).map_err(WalError::io(&path, "vote save"))
    }

    /// Makes term and vote durable in both copies. `committed` is only saved with the next change: Raft persists
    /// `currentTerm` and `votedFor`, not the leader (figure 2). This halves the consecutive syncs of an election.
    pub fn save_vote(&self, vote: Vote) -> Result<(), WalError> {
        let mut writer = self.writer.lock();
        self.run_write(|| {
            if let Some(saved) = writer.meta.vote.filter(|saved| saved.term > vote.term) {
                return Err(WalError::VoteDecreased { saved, offered: vote });
            }
            if let Some(saved) = writer.meta.vote.filter(|saved| is_second_vote(*saved, vote)) {
                return Err(WalError::VotedTwice { saved, offered: vote });
            }
            let is_kept = writer.meta.vote.is_some_and(|saved| (saved.term, saved.node) == (vote.term, vote.node));
            writer.meta.vote = Some(vote);
            if !is_kept && !mutant_active!(VoteNotSynced) {
                self.raise_durable(&mut writer);
                self.save_meta(&mut writer)?;
            }
            self.shared.write().vote = Some(vote);
            safety_events::emit(self.member, || SafetyEvent::Voted { vote });
            Ok(())
        })
    }

    /// Updates `durable_before` whenever the meta record is saved.
    fn raise_durable(&self, writer: &mut WalWriter) {
        let shared = self.shared.read();
        writer.meta.durable_before = shared.disk_end().unwrap_or(0).max(writer.meta.durable_before);
    }

    /// Durably removes all entries after `last`, or all if that is none.
    pub fn truncate_after(&self, last: Option<LogId>) -> Result<(), WalError> {
        let mut writer = self.writer.lock();
        self.run_write(|| {
            safety_events::emit(self.member, || SafetyEvent::Truncated { after: last });
            let Some((truncated_from, segment)) = self.truncate_memory(last)? else { return Ok(()) };
            sometimes!(SyncedEntryTruncated);
            let is_truncated = || safety_events::emit(self.member, || SafetyEvent::TruncationSynced { after: last });
            if mutant_active!(TruncationNotDurable) {
                is_truncated();
                return Ok(());
            }
            writer.meta.record_truncation(truncated_from);
            writer.meta.durable_before = truncated_from;
            writer.meta.newest = segment.as_ref().map(|cut| cut.segment.first());
            // Save meta first: after a crash, it marks the remaining records as truncated.
            self.save_meta(&mut writer)?;
            if let Some(segment) = segment {
                erase_truncated(&segment, truncated_from)?;
                // Its sync covered the remaining ones.
                self.shared.write().all_indexed();
            }
            self.remove_segments_from(truncated_from)?;
            is_truncated();
            Ok(())
        })
    }

    /// Truncates the log in memory. Returns where to truncate the disk, if necessary, and the segment as it was.
    fn truncate_memory(&self, last: Option<LogId>) -> Result<Option<(u64, Option<TruncatedSegment>)>, WalError> {
        let mut shared = self.shared.write();
        let Some(start) = shared.start else { return Ok(None) };
        let truncated_from = match last {
            None => start,
            Some(last) if shared.next_index().is_some_and(|next| last.index >= next) => return Ok(None),
            Some(last) => {
                check_truncation(&shared, last)?;
                last.index + 1
            }
        };
        let keep = truncated_from.saturating_sub(shared.disk_end().unwrap_or(start)) as usize;
        let keep = keep.min(shared.pending.len());
        for entry in shared.pending.split_off(keep) {
            shared.pending_bytes -= entry.payload.len();
        }
        if shared.disk_end().is_none_or(|end| truncated_from >= end) {
            return Ok(None);
        }
        shared.truncations += 1;
        shared.cache.retain(0..truncated_from);
        shared.corrupt_entries.retain(|index, _| *index < truncated_from);
        // Remove whole segments that begin here or later.
        let kept = shared.segments.partition_point(|segment| segment.segment.first() < truncated_from);
        shared.segments.truncate(kept);
        Ok(Some((truncated_from, shared.segments.last_mut().map(|segment| segment.truncate(truncated_from)))))
    }

    fn remove_segments_from(&self, truncated_from: u64) -> Result<(), WalError> {
        let failed = WalError::io(&self.dir, "removal of truncated segments");
        for name in self.disk.list(&self.dir).map_err(&failed)? {
            if super::segment::first_of(&name).is_some_and(|first| first >= truncated_from) {
                self.disk.remove_file(&self.dir.join(name)).map_err(&failed)?;
            }
        }
        self.disk.sync_dir(&self.dir).map_err(&failed)
    }

    /// Removes entries up to `upto`, which a snapshot covers and which may be past the end of the log.
    pub fn purge(&self, upto: LogId) -> Result<(), WalError> {
        self.purge_entries(upto)?;
        self.run_write(|| self.reclaim_all())
    }

    /// Like [`Wal::purge`], but leaves the files to [`Wal::reclaim_step`]: removing one takes up to 50 ms.
    pub fn purge_entries(&self, upto: LogId) -> Result<(), WalError> {
        let mut writer = self.writer.lock();
        self.run_write(|| {
            {
                let shared = self.shared.read();
                // A log that began behind a snapshot has a start, but no purged entry yet.
                let is_first_purge = shared.purged.is_none() && shared.start == Some(upto.index + 1);
                if shared.start.is_some_and(|start| upto.index < start) && !is_first_purge {
                    return Ok(());
                }
            }
            self.flush_before_purge(&mut writer, upto)?;
            sometimes!(LogPurged);
            let removed = self.purge_memory(upto);
            self.raise_durable(&mut writer);
            let newest = self.shared.read().segments.last().map(|segment| segment.segment.first());
            writer.meta.purged = Some(upto);
            writer.meta.start = Some(upto.index + 1);
            writer.meta.newest = newest;
            self.save_meta(&mut writer)?;
            self.purged_segments.lock().extend(removed.into_iter().map(|index| PurgedSegment::of(&index.segment)));
            Ok(())
        })
    }

    /// A purge must not wait for the space that it frees. Entries without space stay in memory, or are dropped if the
    /// snapshot covers them all.
    fn flush_before_purge(&self, writer: &mut WalWriter, upto: LogId) -> Result<(), WalError> {
        let error = match self.flush(writer) {
            Err(error @ WalError::NoSpace { .. }) => error,
            done => return done,
        };
        let mut shared = self.shared.write();
        if shared.disk_end().is_some_and(|end| upto.index < end) {
            return Ok(());
        }
        if shared.last().is_some_and(|last| last.index > upto.index) {
            return Err(error);
        }
        shared.pending.clear();
        shared.pending_bytes = 0;
        Ok(())
    }

    /// Returns the segments that are no longer needed.
    fn purge_memory(&self, upto: LogId) -> Vec<SegmentIndex> {
        let mut shared = self.shared.write();
        let start = upto.index + 1;
        // Keep the newest segment while it can still be used.
        let emptied = if shared.disk_end().is_none_or(|end| start > end) {
            shared.segments.len()
        } else {
            let needless = shared.segments.windows(2).take_while(|pair| pair[1].base <= start);
            needless.count()
        };
        let removed = shared.segments.drain(..emptied).collect();
        if let Some(first) = shared.segments.first_mut()
            && first.base < start
        {
            first.entries.drain(..(start - first.base) as usize);
            first.base = start;
        }
        shared.corrupt_entries.retain(|index, _| *index >= start);
        shared.cache.retain(start..u64::MAX);
        shared.purged = Some(upto);
        shared.start = Some(start);
        removed
    }
}

/// A member votes once per term, but may learn that another candidate was elected.
fn is_second_vote(saved: Vote, vote: Vote) -> bool {
    let changes = saved.term == vote.term && (saved.node, saved.committed) != (vote.node, vote.committed);
    changes && (saved.committed || !vote.committed)
}

fn check_truncation(shared: &WalState, last: LogId) -> Result<(), WalError> {
    let reason = match shared.log_id_at(last.index) {
        Some(found) if found == last => return Ok(()),
        Some(here) => format!("found {here}"),
        None => "before log start".to_owned(),
    };
    Err(WalError::CannotTruncate { requested: last, reason })
}

/// The truncated segment.
#[derive(Debug)]
struct TruncatedSegment {
    segment: Arc<Segment>,
    /// One past the last index record before the truncation.
    end: u64,
    /// Where the next frame goes after the truncation.
    cursor: u64,
}

impl SegmentIndex {
    fn truncate(&mut self, truncated_from: u64) -> TruncatedSegment {
        let end = self.end();
        let position = (truncated_from - self.base.min(truncated_from)) as usize;
        let data_bytes = self.segment.header.geometry.data_bytes;
        // Without an offset, keep the old cursor: this wastes some bytes, but overwrites none.
        if let Some(offset) = self.entries.get(position).and_then(|record| record.offset).filter(|at| *at < data_bytes)
        {
            self.cursor = self.cursor.min(offset);
        }
        if let Some(first_truncated) = self.entries.get(position) {
            self.chain = first_truncated.head.prev_crc;
        }
        self.entries.truncate(position);
        TruncatedSegment { segment: Arc::clone(&self.segment), end, cursor: self.cursor }
    }
}

fn erase_truncated(truncated_segment: &TruncatedSegment, truncated_from: u64) -> Result<(), WalError> {
    let segment = &truncated_segment.segment;
    let failed = WalError::io(&segment.path, "truncated entry erase");
    if truncated_segment.end > truncated_from {
        let blank = vec![0; ((truncated_segment.end - truncated_from) * INDEX_RECORD_BYTES) as usize];
        segment.file.write_all_at(&blank, segment.slot_at(truncated_from)).map_err(&failed)?;
    }
    let mark = end_mark(segment.header.geometry, truncated_segment.cursor);
    segment.file.write_all_at(mark, segment.data_at(truncated_segment.cursor)).map_err(&failed)?;
    segment.file.sync().map_err(&failed)
}

/// Creates a segment file with these index records.
pub(super) fn create_segment(
    disk: &dyn Disk,
    dir: &Path,
    header: SegmentHeader,
    slots: &[IndexRecord],
) -> std::io::Result<Segment> {
    let path = Segment::path_in(dir, header.first);
    let new = dir.join(format!("{}{NEW_SUFFIX}", file_name(header.first)));
    if disk.exists(&new)? {
        disk.remove_file(&new)?;
    }
    let file = disk.open(&new, OpenMode::CreateNew)?;
    file.allocate(header.geometry.file_bytes())?;
    let mut bytes = header.encode();
    slots.iter().for_each(|slot| bytes.extend_from_slice(&slot.encode()));
    file.write_all_at(&bytes, 0)?;
    file.sync()?;
    disk.rename(&new, &path)?;
    if !mutant_active!(SegmentNameNotSynced) {
        disk.sync_dir(dir)?;
    }
    Ok(Segment { path, file, header })
}
