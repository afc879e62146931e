//! Corruption of the Raft log, the state or the vote: flips one bit.

use std::path::{Path, PathBuf};

use holdfast_base::env::{Disk, FaultyDisk};
use holdfast_base::rt;

use super::LOG_SLOTS;
use crate::nemesis::CorruptionTarget;

const LOG_DIR: &str = "/data/wal";
const SEGMENT_ENDING: &str = ".seg";
const VOTE_FILES: [&str; 2] = ["meta.a", "meta.b"];
/// The record at the end of each of them.
const VOTE_BYTES: usize = 512;
pub const STATE_DIR: &str = "/data/state";
/// After the header and the index records: see docs/internals/formats.md, "Raft log".
const ENTRIES_START: usize = 4096 + 64 * LOG_SLOTS as usize;

/// Returns a description, or `None` if nothing was written yet. No process may use the disk meanwhile.
pub(super) fn flip_bit(disk: &FaultyDisk, target: CorruptionTarget) -> Option<String> {
    let rng = rt::random_u64();
    let bit = u8::try_from(rng % 8).expect("a byte has eight");
    let choose = |bytes| usize::try_from(rng >> 8).unwrap_or(usize::MAX) % bytes;
    match target {
        CorruptionTarget::Log => flip(disk, bit, choose),
        CorruptionTarget::State => flip_in(disk, &state_image(disk)?, bit, choose),
        CorruptionTarget::Vote => flip_in(disk, &Path::new(LOG_DIR).join(VOTE_FILES[0]), bit, choose),
    }
}

/// No process may use the disk meanwhile.
pub fn corrupt_both_votes(disk: &FaultyDisk) {
    for file in VOTE_FILES {
        flip_in(disk, &Path::new(LOG_DIR).join(file), 0, |bytes| bytes - VOTE_BYTES).expect("the member has voted");
    }
}

/// The only file of a state.
fn state_image(disk: &FaultyDisk) -> Option<PathBuf> {
    let images = disk.list(Path::new(STATE_DIR)).ok()?.into_iter();
    images.map(|name| Path::new(STATE_DIR).join(name).join("IMAGE")).find(|image| disk.exists(image).unwrap_or(false))
}

fn flip_in(disk: &FaultyDisk, file: &Path, bit: u8, choose: impl FnOnce(usize) -> usize) -> Option<String> {
    let bytes = disk.contents(file).filter(|bytes| !bytes.is_empty())?.len();
    let offset = choose(bytes);
    disk.flip_bit(file, offset as u64, bit);
    Some(format!("bit {bit} of byte {offset} in {}", file.display()))
}

/// `choose` selects a byte, given their number.
pub fn flip(disk: &FaultyDisk, bit: u8, choose: impl FnOnce(usize) -> usize) -> Option<String> {
    let names = disk.list(Path::new(LOG_DIR)).ok()?;
    let segments = names.iter().filter(|name| name.ends_with(SEGMENT_ENDING)).map(|name| Path::new(LOG_DIR).join(name));
    let written = |path: PathBuf| {
        let bytes = disk.contents(&path)?;
        // Entries are contiguous and followed by zeros.
        let end = bytes.iter().rposition(|byte| *byte != 0)? + 1;
        (end > ENTRIES_START).then_some((path, end - ENTRIES_START))
    };
    let written: Vec<(PathBuf, usize)> = segments.filter_map(written).collect();
    let bytes: usize = written.iter().map(|(_, length)| length).sum();
    if bytes == 0 {
        return None;
    }
    let mut remaining = choose(bytes);
    for (path, length) in written {
        if remaining < length {
            let offset = ENTRIES_START + remaining;
            disk.flip_bit(&path, offset as u64, bit);
            return Some(format!("bit {bit} of byte {offset} in {}", path.display()));
        }
        remaining -= length;
    }
    None
}
