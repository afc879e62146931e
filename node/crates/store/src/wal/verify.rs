//! Compares the files of an open log with what it has in memory, so that damage is found before the next start needs
//! them.
//!
//! Votes, headers and index records are written again from memory. A corrupt entry is written again if it is cached,
//! and otherwise added to [`Wal::corrupt_entries`].

use std::io;
use std::path::Path;
use std::sync::Arc;

use holdfast_base::env::{OpenMode, read_file, sometimes};

use super::error::WalError;
use super::index_record::{INDEX_RECORD_BYTES, IndexRecord};
use super::log::{Wal, WalWriter};
use super::meta::{META_NAMES, META_OFFSETS, Meta, MetaFiles};
use super::segment::{HEADER_BYTES, NEW_SUFFIX, Segment, SegmentHeader, file_name};

/// Read in one step.
const STEP_ENTRIES_MAX: usize = 1024;
const STEP_BYTES_MAX: u64 = 1024 * 1024;
const SLOTS_PER_PAGE: u64 = 4096 / INDEX_RECORD_BYTES;
/// More than a meta record takes.
const META_BYTES_MAX: u64 = 64 * 1024;

fn log_rewritten(path: &Path, part: &str) {
    sometimes!(LogFileRewritten);
    let doc = "docs/runbooks/corruption.md#raft-log";
    tracing::warn!(event = "repair", path = %path.display(), part, doc, "raft log file rewritten");
}

impl Wal {
    /// Whether the files that writes go to still have their names. Without them, a restart would lose these writes.
    pub fn has_files(&self) -> bool {
        let newest = self.shared.read().segments.last().map(|index| index.segment.path.clone());
        let mut paths = META_NAMES.iter().map(|name| self.dir.join(name)).chain(newest);
        paths.all(|path| self.disk.exists(&path).unwrap_or(true))
    }

    /// Verifies both copies of the vote, and that each segment exists and has its header. Writes wait meanwhile.
    pub fn verify_files(&self) -> Result<(), WalError> {
        let mut writer = self.writer.lock();
        self.check_poison()?;
        if !self.disk.exists(&self.dir).unwrap_or(true) {
            self.disk.create_dir_all(&self.dir).map_err(WalError::io(&self.dir, "directory creation"))?;
        }
        self.verify_meta(&mut writer)?;
        let segments: Vec<_> = self.shared.read().segments.iter().map(|index| Arc::clone(&index.segment)).collect();
        segments.into_iter().try_for_each(|segment| self.verify_segment(segment))
    }

    fn verify_meta(&self, writer: &mut WalWriter) -> Result<(), WalError> {
        for (name, offset) in META_NAMES.into_iter().zip(META_OFFSETS) {
            let path = self.dir.join(name);
            let content = read_file(self.disk.as_ref(), &path, offset + META_BYTES_MAX).unwrap_or_default();
            let saved = content.get(offset as usize..).and_then(|record| Meta::decode(record).ok());
            if saved.is_some_and(|saved| saved.version == writer.meta.version) {
                continue;
            }
            writer.files = self.reopen_meta().map_err(WalError::io(&path, "vote rewrite"))?;
            self.run_write(|| self.save_meta(writer))?;
            log_rewritten(&path, "vote");
        }
        Ok(())
    }

    /// A save through the old handle of a removed file would be lost. So after an error the files stay missing, and
    /// [`Wal::has_files`] has the caller try again.
    fn reopen_meta(&self) -> io::Result<MetaFiles> {
        let mut created = Vec::new();
        let mut reopen = || {
            for path in META_NAMES.map(|name| self.dir.join(name)) {
                if !self.disk.exists(&path)? {
                    self.disk.open(&path, OpenMode::CreateNew)?;
                    created.push(path);
                }
            }
            self.disk.sync_dir(&self.dir)?;
            MetaFiles::open(self.disk.as_ref(), &self.dir)
        };
        reopen().inspect_err(|_| created.iter().for_each(|path| drop(self.disk.remove_file(path))))
    }

    /// The caller holds the writer.
    fn verify_segment(&self, mut segment: Arc<Segment>) -> Result<(), WalError> {
        let path = segment.path.clone();
        let failed = WalError::io(&path, "segment rewrite");
        if !self.disk.exists(&path).map_err(&failed)? {
            segment = Arc::new(self.copy_back(&segment).map_err(&failed)?);
            let mut shared = self.shared.write();
            let index = shared.segments.iter_mut().find(|index| index.segment.first() == segment.first());
            index.into_iter().for_each(|index| index.segment = Arc::clone(&segment));
            drop(shared);
            log_rewritten(&path, "removed segment");
        }
        let mut header = vec![0; HEADER_BYTES as usize];
        if segment.file.read_exact_at(&mut header, 0).is_ok() && SegmentHeader::decode(&header) == Ok(segment.header) {
            return Ok(());
        }
        self.rewrite(&segment, &segment.header.encode(), 0, "header")
    }

    /// A removed file can still be read through its open handle.
    fn copy_back(&self, segment: &Segment) -> io::Result<Segment> {
        let new = self.dir.join(format!("{}{NEW_SUFFIX}", file_name(segment.first())));
        if self.disk.exists(&new)? {
            self.disk.remove_file(&new)?;
        }
        let (file, length) = (self.disk.open(&new, OpenMode::CreateNew)?, segment.file.len()?);
        for offset in (0..length).step_by(STEP_BYTES_MAX as usize) {
            let mut chunk = vec![0; (length - offset).min(STEP_BYTES_MAX) as usize];
            segment.file.read_exact_at(&mut chunk, offset)?;
            file.write_all_at(&chunk, offset)?;
        }
        file.sync()?;
        self.disk.rename(&new, &segment.path)?;
        // The name now belongs to the copy, so the log must not go on with the old handle.
        let named =
            self.run_write(|| self.disk.sync_dir(&self.dir).map_err(WalError::io(&self.dir, "segment rewrite")));
        named.map_err(io::Error::other)?;
        Ok(Segment { path: segment.path.clone(), file, header: segment.header })
    }

    /// The caller holds the writer.
    fn rewrite(&self, segment: &Segment, bytes: &[u8], offset: u64, part: &str) -> Result<(), WalError> {
        self.run_write(|| {
            let written = segment.file.write_all_at(bytes, offset).and_then(|()| segment.file.sync());
            written.map_err(WalError::io(&segment.path, "segment rewrite"))
        })?;
        log_rewritten(&segment.path, part);
        Ok(())
    }

    /// Recovery has verified the entries from this index on. Earlier ones are left to [`Wal::verify_entries`].
    pub fn unverified_end(&self) -> u64 {
        self.unverified_end
    }

    /// Verifies some entries from `from` on, and their index records. Returns the index to continue at, or `None` at
    /// the end of the log.
    pub fn verify_entries(&self, from: u64) -> Result<Option<u64>, WalError> {
        let Some((segment, records, truncations)) = self.records_from(from) else { return Ok(None) };
        if !has_records(&segment, &records) {
            let _writer = self.writer.lock();
            // Again, because a truncation or a restored entry changes them.
            if let Some((segment, records, _)) = self.records_from(from).filter(|now| !has_records(&now.0, &now.1)) {
                let (offset, pages) = self.index_pages(&segment, &records);
                self.rewrite(&segment, &pages, offset, "index")?;
            }
        }
        for record in &records {
            let is_whole = self.verify_frame(&segment, record, truncations);
            let cached = || self.shared.read().cache.get(record.head.log_id.index).cloned();
            if !is_whole && cached().is_some_and(|entry| self.restore_entry(&entry).is_ok()) {
                log_rewritten(&segment.path, "entry");
            }
        }
        Ok(records.last().map(|last| last.head.log_id.index + 1))
    }

    /// The offset and content of the whole pages that have these records, because a disk accepts no partial write to
    /// an unreadable sector. The caller holds the writer.
    fn index_pages(&self, segment: &Segment, records: &[IndexRecord]) -> (u64, Vec<u8>) {
        let slot = records[0].head.log_id.index - segment.first();
        let from = segment.first() + slot / SLOTS_PER_PAGE * SLOTS_PER_PAGE;
        let end = segment.first() + (slot + records.len() as u64).next_multiple_of(SLOTS_PER_PAGE);
        let slot_content = |index: u64| {
            let shared = self.shared.read();
            let known = shared
                .record(index)
                .filter(|_| shared.segment_of(index).is_some_and(|holder| holder.segment.first() == segment.first()));
            drop(shared);
            // Other slots keep their content, or become blank if it is unreadable.
            let mut stored = [0; INDEX_RECORD_BYTES as usize];
            match known {
                Some(record) => record.encode(),
                None if segment.file.read_exact_at(&mut stored, segment.slot_at(index)).is_ok() => stored,
                None => [0; INDEX_RECORD_BYTES as usize],
            }
        };
        (segment.slot_at(from), (from..end.min(segment.slots_end())).flat_map(slot_content).collect())
    }

    /// At least one record, all of one segment, and the number of truncations at that time.
    fn records_from(&self, from: u64) -> Option<(Arc<Segment>, Vec<IndexRecord>, u64)> {
        let shared = self.shared.read();
        let index = shared.segments.iter().find(|index| !index.entries.is_empty() && index.end() > from)?;
        let rest = &index.entries[from.saturating_sub(index.base) as usize..];
        let mut bytes = 0;
        let fits = |record: &&IndexRecord| {
            let before = bytes;
            bytes += record.head.frame_bytes();
            before < STEP_BYTES_MAX
        };
        let records = rest.iter().take(STEP_ENTRIES_MAX).take_while(fits).copied().collect();
        Some((Arc::clone(&index.segment), records, shared.truncations))
    }
}

fn encode(records: &[IndexRecord]) -> Vec<u8> {
    records.iter().flat_map(IndexRecord::encode).collect()
}

fn has_records(segment: &Segment, records: &[IndexRecord]) -> bool {
    let mut stored = vec![0; records.len() * INDEX_RECORD_BYTES as usize];
    let read = segment.file.read_exact_at(&mut stored, segment.slot_at(records[0].head.log_id.index));
    read.is_ok() && stored == encode(records)
}
