//! A log on a faulty disk, whose parts can be corrupted.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use super::*;

/// A byte range of a log file.
#[derive(Clone, Debug)]
pub struct FileRange {
    pub path: PathBuf,
    pub range: Range<u64>,
}

/// How to corrupt a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corruption {
    Flip,
    Zero,
    Random,
    Unreadable,
}

/// An index record, a frame, or a part of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    IndexRecord,
    Head,
    Payload,
    Frame,
}

#[derive(Clone, Debug)]
struct EntryLocation {
    index_record: FileRange,
    frame: Option<FileRange>,
}

/// The log, and the location of its entries when last intact.
#[derive(Debug)]
pub struct WalFixture {
    pub disk: FaultyDisk,
    pub log: Option<Wal>,
    locations: BTreeMap<u64, EntryLocation>,
}

pub fn segment_path(first: u64) -> PathBuf {
    Path::new(DIR).join(format!("{first:020}.seg"))
}

impl WalFixture {
    pub fn new() -> Self {
        Self::on(FaultyDisk::new(7))
    }

    pub fn on(disk: FaultyDisk) -> Self {
        Self { disk, log: None, locations: BTreeMap::new() }
    }

    pub fn log(&self) -> &Wal {
        self.log.as_ref().expect("the log is open")
    }

    pub fn open(&mut self) -> Result<WalOpenReport, WalOpenError> {
        self.open_as(IDENTITY)
    }

    pub fn open_as(&mut self, identity: WalIdentity) -> Result<WalOpenReport, WalOpenError> {
        self.log = None;
        let (log, opened) = Wal::open(Arc::new(self.disk.clone()), Path::new(DIR), small(), identity)?;
        self.log = Some(log);
        Ok(opened)
    }

    /// Records all locations, then stops the process.
    pub fn close(&mut self) {
        self.locate_entries();
        self.log = None;
    }

    pub fn locate_entries(&mut self) {
        let Some(log) = &self.log else { return };
        let shared = log.shared.read();
        for index in &shared.segments {
            let segment = &index.segment;
            for record in &index.entries {
                let at = record.head.log_id.index;
                let piece = |from: u64, bytes: u64| FileRange { path: segment.path.clone(), range: from..from + bytes };
                let index_record = piece(segment.slot_at(at), 64);
                let frame = record.offset.map(|offset| piece(segment.data_at(offset), record.head.frame_bytes()));
                self.locations.insert(at, EntryLocation { index_record, frame });
            }
        }
    }

    pub fn location(&self, index: u64, part: Part) -> FileRange {
        let seen = &self.locations[&index];
        let frame = || seen.frame.clone().expect("the entry's position is known");
        match part {
            Part::IndexRecord => seen.index_record.clone(),
            Part::Frame => frame(),
            Part::Head => FileRange { range: frame().range.start..frame().range.start + 48, ..frame() },
            Part::Payload => FileRange { range: frame().range.start + 48..frame().range.end, ..frame() },
        }
    }

    pub fn corrupt(&self, corruption: Corruption, piece: &FileRange) {
        let (path, range) = (&piece.path, piece.range.clone());
        match corruption {
            Corruption::Flip => self.disk.flip_bit(path, (range.start + range.end) / 2, 3),
            Corruption::Zero => self.disk.zero(path, range),
            Corruption::Random => self.disk.fill_random(path, range),
            Corruption::Unreadable => self.disk.fail_reads(path, range),
        }
    }

    pub fn bytes(&self, piece: &FileRange) -> Vec<u8> {
        let file = self.disk.contents(&piece.path).expect("the file is there");
        file[piece.range.start as usize..piece.range.end as usize].to_vec()
    }
}
