//! Opens a log: recovers it from the directory, or fails with advice for the operator.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::codec::record::RecordError;
use holdfast_base::env::safety_events::{self, SafetyEvent};
use holdfast_base::env::{Disk, LOST_AND_FOUND, OpenMode, sometimes};
use parking_lot::{Mutex, RwLock};

use super::recover::{self, EntryRecovery, RecoveredLog, RecoveryInput};
use super::repair::{FoundSegment, Repair, is_unreadable};
use super::rules::{self, FileSizeState, HeaderState, MetaAction, MetaCopy, SegmentAction, SegmentPosition, Segments};
use super::segment_image::SegmentImage;
use super::{index_only, layout, scan};
use crate::wal::committed::{COMMITTED_NAME, Committed};
use crate::wal::entry_cache::EntryCache;
use crate::wal::index_sync::IndexSyncProgress;
use crate::wal::log::{RepairTarget, SegmentIndex, Wal, WalState, WalWriter};
use crate::wal::meta::{META_BYTES, META_NAMES, META_OFFSETS, Meta, MetaFiles};
use crate::wal::preallocate::SPARE_NAME;
use crate::wal::segment::{Geometry, NEW_SUFFIX, SLOTS_MAX, Segment, file_name, first_of};
use crate::wal::{LOCK_NAME, Origin, WalIdentity, WalOpenError, WalOpenReport, WalOptions};

impl Wal {
    /// Whether `dir` has any part of a log. [`Wal::open`] would create one otherwise.
    pub fn exists(disk: &dyn Disk, dir: &Path) -> std::io::Result<bool> {
        let is_part = |name: &String| META_NAMES.contains(&name.as_str()) || first_of(name).is_some();
        Ok(disk.exists(dir)? && disk.list(dir)?.iter().any(is_part))
    }

    /// Opens the log in `dir`, or creates one if the directory is empty.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
        identity: WalIdentity,
    ) -> Result<(Wal, WalOpenReport), WalOpenError> {
        let mut opening = WalOpener {
            disk: disk.as_ref(),
            dir,
            identity,
            geometry: Geometry::of(&options),
            applied_index: options.applied_index,
            unverified_end: 0,
            repairs: Vec::new(),
            obsolete_files: Vec::new(),
        };
        let listing = opening.list()?;
        let (mut meta, origin) = opening.meta(&listing)?;
        let mut scanned = opening.scan_segments(&listing, &meta)?;
        let recovered_log = recover::recover(&scanned.inputs, scanned.start, &meta, &options.known_terms)?;
        opening.report(&scanned, &recovered_log);

        let files = MetaFiles::open(opening.disk, dir).map_err(WalOpenError::io(dir))?;
        let segments = opening.apply_recovery(&mut meta, &files, &mut scanned, &recovered_log)?;
        let corrupt_entries = repair_targets(&segments, &scanned, &recovered_log);
        let shared = WalState {
            segments,
            corrupt_entries,
            pending: Default::default(),
            pending_bytes: 0,
            cache: EntryCache::new(options.cache_bytes_max),
            start: meta.start,
            purged: meta.purged,
            vote: meta.vote,
            truncations: 0,
            batches: IndexSyncProgress::default(),
            poison: None,
        };
        let repaired = opening.repairs;
        let log = Wal {
            disk: Arc::clone(&disk),
            dir: dir.to_owned(),
            options,
            member: identity.member,
            writer: Mutex::new(WalWriter::new(meta, files)),
            shared: RwLock::new(shared),
            preallocated: Mutex::new(None),
            committed: Committed::open(disk.as_ref(), dir),
            covered: Mutex::new(None),
            unverified_end: opening.unverified_end,
            purged_segments: Mutex::default(),
            unlinked_files: Mutex::default(),
        };
        let (vote, purged, first, last) = (log.vote(), log.purged(), log.first(), log.last());
        let corrupt_entries = log.corrupt_entries();
        safety_events::emit(identity.member, || SafetyEvent::Opened {
            vote,
            last: last.or(purged),
            corrupt_entries: corrupt_entries.len(),
        });
        let opened = WalOpenReport { origin, vote, purged, first, last, corrupt_entries, repairs: repaired };
        Ok((log, opened))
    }
}

/// Corrupt entries are restored in place, unless the disk cannot read there.
fn repair_targets(
    segments: &[SegmentIndex],
    scanned: &ScannedSegments,
    recovered_log: &RecoveredLog,
) -> BTreeMap<u64, RepairTarget> {
    let mut targets = BTreeMap::new();
    for kept in recovered_log.entries.iter().filter(|kept| kept.recovery == EntryRecovery::Corrupt) {
        let index = kept.record.head.log_id.index;
        let segment = segments.iter().rev().find(|segment| segment.base <= index);
        let readable = kept.record.offset.zip(segment).is_some_and(|(offset, segment)| {
            scanned.readable_from.get(&segment.segment.first()).is_none_or(|from| offset >= *from)
        });
        targets.insert(index, if readable { RepairTarget::InPlace } else { RepairTarget::RepairArea });
    }
    targets
}

struct Listing {
    segments: Vec<u64>,
}

/// All segments, in order and without gaps.
struct ScannedSegments {
    start: u64,
    inputs: Vec<RecoveryInput>,
    /// By first index. A case without a file here is missing.
    found: BTreeMap<u64, FoundSegment>,
    /// By first index, for segments with unreadable sectors: the data area is readable from this offset on.
    readable_from: BTreeMap<u64, u64>,
}

struct WalOpener<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    identity: WalIdentity,
    geometry: Geometry,
    applied_index: u64,
    /// See [`Wal::unverified_end`].
    unverified_end: u64,
    repairs: Vec<String>,
    /// Files to remove once the directory is known to be ours.
    obsolete_files: Vec<PathBuf>,
}

impl WalOpener<'_> {
    fn list(&mut self) -> Result<Listing, WalOpenError> {
        let failed = WalOpenError::io(self.dir);
        self.disk.create_dir_all(self.dir).map_err(&failed)?;
        let mut segments = Vec::new();
        for name in self.disk.list(self.dir).map_err(&failed)? {
            if let Some(first) = first_of(&name) {
                segments.push(first);
            } else if name.ends_with(NEW_SUFFIX) {
                self.obsolete_files.push(self.dir.join(name));
            } else if !META_NAMES.contains(&name.as_str())
                && ![LOCK_NAME, LOST_AND_FOUND, COMMITTED_NAME, SPARE_NAME, crate::wal::SET_ASIDE_NAME]
                    .contains(&name.as_str())
            {
                tracing::warn!(dir = %self.dir.display(), name, "unknown file ignored");
            }
        }
        Ok(Listing { segments })
    }

    fn add_repair(&mut self, what: String) {
        tracing::warn!(dir = %self.dir.display(), action = what, "raft log recovery");
        self.repairs.push(what);
    }

    // ---- the vote ----

    fn meta(&mut self, listing: &Listing) -> Result<(Meta, Origin), WalOpenError> {
        let [first, second] = [self.meta_copy(0)?, self.meta_copy(1)?];
        let state = |copy: &Result<Meta, MetaCopy>| match copy {
            Ok(meta) => MetaCopy::Version(meta.version),
            Err(state) => *state,
        };
        let states = [state(&first), state(&second)];
        let segments = if listing.segments.is_empty() { Segments::None } else { Segments::Some };
        let (chosen, other) = match rules::meta(states[0], states[1], segments) {
            MetaAction::Agree => (first, None),
            MetaAction::UseFirst => (first, Some(1)),
            MetaAction::UseSecond => (second, Some(0)),
            MetaAction::Lost => return Err(WalOpenError::VoteLost { dir: self.dir.to_owned() }),
            MetaAction::Fresh => {
                let mut meta = Meta::fresh(self.identity, self.geometry.slots);
                meta.version = 1;
                MetaFiles::create(self.disk, self.dir, &meta).map_err(WalOpenError::io(self.dir))?;
                return Ok((meta, Origin::Created));
            }
        };
        let Ok(meta) = chosen else { return Err(WalOpenError::VoteLost { dir: self.dir.to_owned() }) };
        if let Some(other) = other {
            let name = META_NAMES[other];
            let how = match states[other] {
                MetaCopy::Version(version) => format!("version {version}, not {}", meta.version),
                MetaCopy::Corrupt => "corrupt".to_owned(),
                MetaCopy::Missing => "missing".to_owned(),
            };
            MetaFiles::create(self.disk, self.dir, &meta).map_err(WalOpenError::io(self.dir))?;
            sometimes!(VoteCopyRebuilt);
            self.add_repair(format!("vote copy rebuilt: {name}, {how}"));
        }
        Ok((meta, Origin::Found))
    }

    fn meta_copy(&self, copy: usize) -> Result<Result<Meta, MetaCopy>, WalOpenError> {
        let path = self.dir.join(META_NAMES[copy]);
        if !self.disk.exists(&path).map_err(WalOpenError::io(&path))? {
            return Ok(Err(MetaCopy::Missing));
        }
        let file = self.disk.open(&path, OpenMode::Read).map_err(WalOpenError::io(&path))?;
        let mut bytes = [0; META_BYTES];
        match file.read_exact_at(&mut bytes, META_OFFSETS[copy]) {
            Err(error) if is_unreadable(&error) => return Ok(Err(MetaCopy::Corrupt)),
            read => read.map_err(WalOpenError::io(&path))?,
        }
        match Meta::decode(&bytes) {
            Ok(meta) if meta.identity == self.identity => Ok(Ok(meta)),
            Ok(meta) => Err(WalOpenError::WrongOwner { path, found: meta.identity, expected: self.identity }),
            Err(RecordError::Corrupt) => Ok(Err(MetaCopy::Corrupt)),
            Err(RecordError::UnsupportedVersion { found, known }) => {
                Err(WalOpenError::UnsupportedVersion { path, found, known })
            }
        }
    }

    // ---- the segments ----

    fn scan_segments(&mut self, listing: &Listing, meta: &Meta) -> Result<ScannedSegments, WalOpenError> {
        let start = meta.start.unwrap_or(0);
        let mut scanned =
            ScannedSegments { start, inputs: Vec::new(), found: BTreeMap::new(), readable_from: BTreeMap::new() };
        let mut evidence = NewestSeen { term_max: 0, version_max: 0 };
        let mut inside = Vec::new();
        for (position, first) in listing.segments.iter().enumerate() {
            let next = listing.segments.get(position + 1);
            let superseded = meta.newest.is_none_or(|newest| *first < newest)
                && *first < start
                && (meta.newest.is_none() || next.is_some_and(|next| *next <= start));
            match meta.newest {
                _ if superseded => self.obsolete_files.push(Segment::path_in(self.dir, *first)),
                Some(newest) if *first <= newest => inside.push(*first),
                _ => self.check_newer_segment(*first, meta)?,
            }
        }
        if let Some(newest) = meta.newest
            && inside.last() != Some(&newest)
        {
            let action = rules::segment(SegmentPosition::Newest, FileSizeState::Missing, HeaderState::Lost);
            debug_assert_eq!(action, SegmentAction::RejectMissing);
            return Err(WalOpenError::SegmentMissing { path: Segment::path_in(self.dir, newest) });
        }
        for (location, first) in inside.iter().enumerate() {
            self.add_missing_segments(&mut scanned, *first);
            let next = inside.get(location + 1).copied();
            let location = if next.is_some() { SegmentPosition::Inside } else { SegmentPosition::Newest };
            let (input, found) = match next.and_then(|next| self.applied_segment(*first, next, meta)) {
                Some(unverified) => unverified,
                None => self.segment(*first, next.unwrap_or(u64::MAX), location, meta)?,
            };
            evidence.term_max = evidence.term_max.max(input.scan.term_max);
            let created = found.segment.header.meta_version;
            evidence.version_max = evidence.version_max.max(input.scan.meta_version_max).max(created);
            if found.unreadable_end > 0 {
                scanned.readable_from.insert(*first, found.unreadable_end);
            }
            scanned.inputs.push(input);
            scanned.found.insert(*first, found);
        }
        self.check_vote(meta, &evidence)?;
        Ok(scanned)
    }

    /// A segment that meta does not refer to: left over from a crash, or proof that meta is stale.
    fn check_newer_segment(&mut self, first: u64, meta: &Meta) -> Result<(), WalOpenError> {
        let (image, path) = self.image(first)?;
        let layout = layout::of(&image, first, meta, self.geometry);
        let position = match layout {
            Ok(layout) if layout.head != HeaderState::Lost => {
                let scan = scan::scan(&image, &layout.header, meta, layout.header.geometry.slots as usize);
                if scan.valid_end() == 0 { SegmentPosition::Superseded } else { SegmentPosition::BeyondMeta }
            }
            _ => SegmentPosition::BeyondMeta,
        };
        match rules::segment(position, FileSizeState::Whole, HeaderState::Good) {
            SegmentAction::Remove => self.obsolete_files.push(path),
            _ => {
                let evidence = format!("segment {} unknown to the vote", file_name(first));
                return Err(WalOpenError::VoteStale { dir: self.dir.to_owned(), evidence });
            }
        }
        Ok(())
    }

    /// Adds missing segments up to `first`.
    fn add_missing_segments(&mut self, scanned: &mut ScannedSegments, first: u64) {
        let mut from = match scanned.inputs.last() {
            Some(input) => input.first + input.scan.slot_states.len() as u64,
            None => scanned.start,
        };
        while from < first {
            let end = first.min(from + u64::from(SLOTS_MAX / 2));
            self.add_repair(format!("segment missing: {}, entries {from} to {} corrupt", file_name(from), end - 1));
            scanned.inputs.push(recover::missing_segment(Segment::path_in(self.dir, from), from, end));
            from = end;
        }
    }

    fn image(&self, first: u64) -> Result<(SegmentImage, PathBuf), WalOpenError> {
        let path = Segment::path_in(self.dir, first);
        let file = self.disk.open(&path, OpenMode::Read).map_err(WalOpenError::io(&path))?;
        let image = SegmentImage::read(file.as_ref()).map_err(WalOpenError::io(&path))?;
        Ok((image, path))
    }

    /// Reads only the index of an undamaged segment that the state covers.
    fn applied_segment(&mut self, first: u64, next: u64, meta: &Meta) -> Option<(RecoveryInput, FoundSegment)> {
        // A truncation keeps the entry `next`, so no append returns to this file, whose bad sectors are unknown.
        if next >= self.applied_index {
            return None;
        }
        let (segment, scan) = index_only::scan(self.disk, self.dir, first, next, meta)?;
        sometimes!(SegmentVerificationDeferred);
        self.unverified_end = next;
        let input = RecoveryInput { path: segment.path.clone(), first, previous: segment.header.previous, scan };
        Some((input, FoundSegment { segment, head: HeaderState::Good, file: FileSizeState::Whole, unreadable_end: 0 }))
    }

    fn segment(
        &mut self,
        first: u64,
        next: u64,
        position: SegmentPosition,
        meta: &Meta,
    ) -> Result<(RecoveryInput, FoundSegment), WalOpenError> {
        let (image, path) = self.image(first)?;
        let layout = match layout::of(&image, first, meta, self.geometry) {
            Ok(layout) => layout,
            Err(RecordError::UnsupportedVersion { found, known }) => {
                return Err(WalOpenError::UnsupportedVersion { path, found, known });
            }
            Err(RecordError::Corrupt) => return Err(WalOpenError::SegmentHeader { path }),
        };
        let header = layout.header;
        if header.identity != self.identity {
            return Err(WalOpenError::WrongOwner { path, found: header.identity, expected: self.identity });
        }
        match rules::segment(position, layout.file, layout.head) {
            SegmentAction::Keep => {}
            _ => return Err(WalOpenError::SegmentHeader { path }),
        }
        let slots = u64::from(header.geometry.slots).min(next - first) as usize;
        let scan = scan::scan(&image, &header, meta, slots);
        self.add_segment_repairs(&path, &image, &layout, &scan);
        let previous = header.previous.filter(|_| layout.head == HeaderState::Good);
        let file = self.disk.open(&path, OpenMode::ReadWrite).map_err(WalOpenError::io(&path))?;
        let found = FoundSegment {
            segment: Segment { path: path.clone(), file, header },
            head: layout.head,
            file: layout.file,
            unreadable_end: image.unreadable_end().saturating_sub(header.geometry.data_start()),
        };
        Ok((RecoveryInput { path, first, previous, scan }, found))
    }

    fn add_segment_repairs(
        &mut self,
        path: &Path,
        image: &SegmentImage,
        layout: &layout::SegmentLayout,
        scan: &scan::SegmentScan,
    ) {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let geometry = layout.header.geometry;
        if layout.head == HeaderState::Proven {
            self.add_repair(format!("segment header rebuilt: {name}"));
        }
        let ends = scan.slot_states.iter().filter_map(|slot| slot.record?.end());
        let used = geometry.data_start() + ends.max().unwrap_or(0);
        match layout.file {
            FileSizeState::Short => {
                self.add_repair(format!(
                    "segment extended: {name}, {} to {} bytes",
                    image.len(),
                    geometry.file_bytes()
                ));
            }
            FileSizeState::Long if image.len() > used.max(geometry.file_bytes()) => {
                let excess = image.len() - used.max(geometry.file_bytes());
                self.add_repair(format!("segment too long: {name}, {excess} bytes ignored"));
            }
            FileSizeState::Long | FileSizeState::Whole | FileSizeState::Missing => {}
        }
    }

    fn check_vote(&self, meta: &Meta, evidence: &NewestSeen) -> Result<(), WalOpenError> {
        let term = meta.vote.map_or(0, |vote| vote.term);
        let evidence = if evidence.term_max > term {
            format!("vote term {term}, entry term {}", evidence.term_max)
        } else if evidence.version_max > meta.version {
            format!("vote version {}, log version {}", meta.version, evidence.version_max)
        } else {
            return Ok(());
        };
        Err(WalOpenError::VoteStale { dir: self.dir.to_owned(), evidence })
    }

    // ---- repairing ----

    fn report(&mut self, scanned: &ScannedSegments, recovered_log: &RecoveredLog) {
        for run in recovered_log.entries.chunk_by(|one, next| one.recovery == next.recovery) {
            let (first, last) = (run[0].record.head.log_id, run[run.len() - 1].record.head.log_id);
            match run[0].recovery {
                EntryRecovery::Entry => {}
                EntryRecovery::NotIndexed => sometimes!(IndexRecordsNotSynced),
                EntryRecovery::Rebuilt => {
                    sometimes!(IndexRecordRebuilt);
                    let which = if first == last { first.to_string() } else { format!("{first} to {last}") };
                    self.add_repair(format!("index record rebuilt: {which}"));
                }
                EntryRecovery::Corrupt => {
                    sometimes!(CorruptEntryFound);
                    tracing::warn!(%first, %last, doc = "docs/runbooks/corruption.md#raft-log", "log entries corrupt");
                }
            }
        }
        if let Some(from) = recovered_log.discard_from {
            sometimes!(TornTailDiscarded);
            let last =
                scanned.inputs.iter().map(|input| input.first + input.scan.valid_end() as u64).max().unwrap_or(0);
            let last = last.saturating_sub(1).max(from);
            self.add_repair(format!("torn write discarded: entries {from} to {last}"));
        }
    }

    fn apply_recovery(
        &mut self,
        meta: &mut Meta,
        files: &MetaFiles,
        scanned: &mut ScannedSegments,
        recovered_log: &RecoveredLog,
    ) -> Result<Vec<SegmentIndex>, WalOpenError> {
        let failed = WalOpenError::io(self.dir);
        if let Some(from) = recovered_log.discard_from {
            meta.record_truncation(from);
            files.save(meta).map_err(&failed)?;
        }
        for path in self.obsolete_files.drain(..) {
            if self.disk.exists(&path).map_err(WalOpenError::io(&path))? {
                self.disk.remove_file(&path).map_err(WalOpenError::io(&path))?;
            }
        }
        let mut segments = Vec::with_capacity(scanned.inputs.len());
        let repair = Repair { disk: self.disk, dir: self.dir, meta, start: scanned.start, recovered_log };
        for input in &scanned.inputs {
            segments.push(match scanned.found.remove(&input.first) {
                Some(found) => repair.repair_segment(found, &input.scan)?,
                None => repair.recreate(input)?,
            });
        }
        self.disk.sync_dir(self.dir).map_err(&failed)?;
        // Even if nothing changed: a copy read from the page cache may not be on disk.
        meta.durable_before = scanned.start + recovered_log.entries.len() as u64;
        files.save(meta).map_err(&failed)?;
        Ok(segments)
    }
}

/// The highest term and meta version in the segments: a lower meta record is stale.
struct NewestSeen {
    term_max: u64,
    version_max: u64,
}
