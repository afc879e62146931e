//! Damage to the files of members, determined by a seed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _};

use super::scenario::Scenario;

const BLOCK_BYTES: usize = 4096;
/// Smaller table files have too few blocks for three ranges.
const TABLE_BYTES_MIN: u64 = 16 * 1024;
const TABLE_DAMAGE_PERCENT: u64 = 10;
const CHUNK_BYTES: [usize; 3] = [4096, 64 * 1024, 1024 * 1024];

/// See docs/internals/formats.md, "Raft log".
const FRAME_HEADER_BYTES: usize = 48;
/// From the start of an entry with one put to its value, and from there to its end.
const ENVELOPE_BYTES_MAX: usize = 256;

/// What the members had before the damage.
#[derive(Default)]
pub struct Before {
    /// The values of the last log entries.
    pub last_values: Vec<String>,
    /// The files of one member that change in place, as they were some writes ago.
    pub files: BTreeMap<PathBuf, Vec<u8>>,
}

/// For [`Before::files`].
pub fn read_mutable_files(dir: &Path) -> io::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let is_table = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "sst" || ending == "blob");
    // A running member may remove a file meanwhile.
    let read = |path: PathBuf| fs::read(&path).ok().map(|content| (path, content));
    Ok(files_of(dir)?.into_iter().filter(|path| !is_table(path)).filter_map(read).collect())
}

impl Scenario {
    /// Damages the data directories. Returns what was done.
    pub fn inflict(self, data_dirs: &[PathBuf], before: &Before, random: &mut StdRng) -> io::Result<Vec<String>> {
        let first = random.random_range(0..data_dirs.len());
        let member = |offset: usize| data_dirs[(first + offset) % data_dirs.len()].as_path();
        match self {
            Self::Bit => Ok(vec![flip_bit(member(0), random)?]),
            Self::Block | Self::RunningBlock | Self::LaggingBlock => Ok(vec![damage_block(member(0), random)?]),
            Self::CheckpointBlock => Ok(vec![damage_block(&member(0).join("snapshots"), random)?]),
            Self::TwoBlocks => (0..2).map(|offset| damage_block(member(offset), random)).collect(),
            Self::ThreeBlocks => (0..3).map(|offset| damage_block(member(offset), random)).collect(),
            Self::MisdirectedWrite => Ok(vec![misdirect_block(member(0), random)?]),
            Self::LostWrite => Ok(vec![revert_block(&before.files, random)?]),
            Self::LongFile => {
                let file = pick(&files_of(member(0))?, random);
                let mut junk = vec![0; random.random_range(1..=BLOCK_BYTES)];
                random.fill_bytes(&mut junk);
                File::options().write(true).open(&file)?.write_all_at(&junk, fs::metadata(&file)?.len())?;
                Ok(vec![format!("{} grown by {} bytes", show(&file), junk.len())])
            }
            Self::MissingFile | Self::RunningMissingFile => {
                let file = pick(&files_of(member(0))?, random);
                fs::remove_file(&file)?;
                Ok(vec![format!("{} removed", show(&file))])
            }
            Self::ShortFile => {
                let file = pick(&files_of(member(0))?, random);
                let length = fs::metadata(&file)?.len();
                File::options().write(true).open(&file)?.set_len(length / 2)?;
                Ok(vec![format!("{} cut from {length} bytes to half", show(&file))])
            }
            Self::EntryCopies | Self::EntryHeaders | Self::LostEntry | Self::LostEntryHeader => {
                self.damage_entries(data_dirs, &before.last_values, random)
            }
            Self::DiskFailure | Self::DiskFull | Self::PowerLoss => {
                Err(io::Error::other("a fault of disks, not files"))
            }
            Self::LogChunks => {
                let chunk = CHUNK_BYTES[random.random_range(0..CHUNK_BYTES.len())];
                for (index, dir) in data_dirs.iter().enumerate() {
                    let segments = files_of(dir)?;
                    for file in segments.iter().filter(|file| file.extension().is_some_and(|ending| ending == "seg")) {
                        lose_chunks(file, chunk, index, data_dirs.len())?;
                    }
                }
                Ok(vec![format!("chunks of {chunk} bytes")])
            }
            Self::StateRanges => (0..3).map(|third| damage_tables(member(third), third, random)).collect(),
            Self::AllChunks => {
                for (index, dir) in data_dirs.iter().enumerate() {
                    for file in files_of(dir)? {
                        lose_chunks(&file, BLOCK_BYTES, index, data_dirs.len())?;
                    }
                }
                Ok(Vec::new())
            }
        }
    }

    fn damage_entries(self, data_dirs: &[PathBuf], last: &[String], random: &mut StdRng) -> io::Result<Vec<String>> {
        let pattern = draw_pattern(data_dirs.len(), last.len(), !self.is_survivable(), random);
        let hits_header = matches!(self, Self::EntryHeaders | Self::LostEntryHeader);
        for (dir, entries) in data_dirs.iter().zip(&pattern) {
            for (value, _) in last.iter().zip(entries).filter(|(_, is_corrupt)| **is_corrupt) {
                corrupt_entry(dir, value, hits_header.then(|| random.random_range(0..FRAME_HEADER_BYTES)))?;
            }
        }
        let mark = |is_corrupt: &bool| if *is_corrupt { 'x' } else { '-' };
        Ok(pattern.iter().map(|entries| entries.iter().map(mark).collect()).collect())
    }
}

/// Which of its entries are corrupt, for each member: any pattern in which one entry is corrupt on all members, or none
/// is.
fn draw_pattern(members: usize, entries: usize, is_one_lost: bool, random: &mut StdRng) -> Vec<Vec<bool>> {
    loop {
        let pattern: Vec<Vec<bool>> =
            (0..members).map(|_| (0..entries).map(|_| random.random_bool(0.5)).collect()).collect();
        let is_lost = |entry: usize| pattern.iter().all(|member| member[entry]);
        if (0..entries).any(is_lost) == is_one_lost && pattern.iter().flatten().any(|is_corrupt| *is_corrupt) {
            return pattern;
        }
    }
}

/// Flips a bit of the log entry that has the value: in this byte of its header, or else in the value.
fn corrupt_entry(dir: &Path, value: &str, header_byte: Option<usize>) -> io::Result<()> {
    for path in files_of(dir)?.into_iter().filter(|path| path.extension().is_some_and(|ending| ending == "seg")) {
        let content = fs::read(&path)?;
        let Some(start) = content.windows(value.len()).position(|found| found == value.as_bytes()) else { continue };
        let at = match header_byte {
            Some(byte) => find_header(&content, start..start + value.len())? + byte,
            None => start,
        };
        return File::options().write(true).open(&path)?.write_all_at(&[content[at] ^ 1], at as u64);
    }
    Err(io::Error::other(format!("{} has no log entry with {value}", dir.display())))
}

/// A header begins with the length of its payload, which ends shortly after the value.
fn find_header(segment: &[u8], value: std::ops::Range<usize>) -> io::Result<usize> {
    let is_header = |at: &usize| {
        let length = segment[*at..].first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes) as usize);
        (value.end..value.end + ENVELOPE_BYTES_MAX).contains(&(at + FRAME_HEADER_BYTES + length))
    };
    let mut candidates = value.start.saturating_sub(ENVELOPE_BYTES_MAX)..value.start.saturating_sub(FRAME_HEADER_BYTES);
    candidates.rfind(is_header).ok_or_else(|| io::Error::other("no header before the value"))
}

/// Member and file.
fn show(file: &Path) -> String {
    let parts: Vec<_> = file.iter().map(|part| part.to_string_lossy()).collect();
    let from = parts.iter().rposition(|part| part.starts_with('n') && part.len() == 2).unwrap_or(0);
    parts[from..].join("/")
}

fn pick(files: &[PathBuf], random: &mut StdRng) -> PathBuf {
    files[random.random_range(0..files.len())].clone()
}

/// All files with content, sorted.
fn files_of(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut left = vec![dir.to_owned()];
    while let Some(dir) = left.pop() {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            let about = fs::metadata(&path)?;
            if about.is_dir() {
                left.push(path);
            } else if about.len() > 0 {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

/// Blocks that are not all zeros.
fn written_blocks(file: &File) -> io::Result<Vec<u64>> {
    let (mut blocks, mut block) = (Vec::new(), [0; BLOCK_BYTES]);
    let mut reader = io::BufReader::with_capacity(1 << 20, file);
    for index in 0.. {
        let mut filled = 0;
        while filled < BLOCK_BYTES {
            match reader.read(&mut block[filled..])? {
                0 => break,
                read => filled += read,
            }
        }
        if filled == 0 {
            break;
        }
        if block[..filled].iter().any(|byte| *byte != 0) {
            blocks.push(index);
        }
    }
    Ok(blocks)
}

/// A random written block of a random file.
fn pick_block(dir: &Path, random: &mut StdRng) -> io::Result<(PathBuf, File, u64)> {
    let files = files_of(dir)?;
    loop {
        let path = pick(&files, random);
        let file = File::options().read(true).write(true).open(&path)?;
        let blocks = written_blocks(&file)?;
        if !blocks.is_empty() {
            let block = blocks[random.random_range(0..blocks.len())];
            return Ok((path, file, block * BLOCK_BYTES as u64));
        }
    }
}

fn flip_bit(dir: &Path, random: &mut StdRng) -> io::Result<String> {
    let (path, file, start) = pick_block(dir, random)?;
    let length = (file.metadata()?.len() - start).min(BLOCK_BYTES as u64);
    let mut block = vec![0; usize::try_from(length).unwrap_or(BLOCK_BYTES)];
    file.read_exact_at(&mut block, start)?;
    let written: Vec<usize> = (0..block.len()).filter(|index| block[*index] != 0).collect();
    let at = written[random.random_range(0..written.len())];
    let bit = random.random_range(0..8);
    file.write_all_at(&[block[at] ^ (1 << bit)], start + at as u64)?;
    Ok(format!("{}: bit {bit} at byte {}", show(&path), start + at as u64))
}

/// Random bytes, or zeros.
fn damage_block(dir: &Path, random: &mut StdRng) -> io::Result<String> {
    let (path, file, start) = pick_block(dir, random)?;
    let length = (file.metadata()?.len() - start).min(BLOCK_BYTES as u64);
    let mut junk = vec![0; usize::try_from(length).unwrap_or(BLOCK_BYTES)];
    let is_random = random.random_bool(0.5);
    if is_random {
        random.fill_bytes(&mut junk);
    }
    file.write_all_at(&junk, start)?;
    Ok(format!("{}: {} at byte {start}", show(&path), if is_random { "junk" } else { "zeros" }))
}

/// Copies one written block over another, if possible within a file, where it looks most plausible.
fn misdirect_block(dir: &Path, random: &mut StdRng) -> io::Result<String> {
    let (path, file, start) = pick_block(dir, random)?;
    let others: Vec<u64> = written_blocks(&file)?.into_iter().map(|block| block * BLOCK_BYTES as u64).collect();
    let others: Vec<u64> = others.into_iter().filter(|other| *other != start).collect();
    let (source_path, source, from) = match others.len() {
        0 => pick_block(dir, random)?,
        count => (path.clone(), file.try_clone()?, others[random.random_range(0..count)]),
    };
    let length = (file.metadata()?.len() - start).min(BLOCK_BYTES as u64);
    let mut block = vec![0; usize::try_from(length).unwrap_or(BLOCK_BYTES)];
    // The source may be shorter.
    let _read = source.read_at(&mut block, from)?;
    file.write_all_at(&block, start)?;
    Ok(format!("{}: at byte {start} the block of {} at {from}", show(&path), show(&source_path)))
}

/// Undoes the writes to one block that has changed.
fn revert_block(earlier: &BTreeMap<PathBuf, Vec<u8>>, random: &mut StdRng) -> io::Result<String> {
    let mut changed = Vec::new();
    for (path, old) in earlier {
        let Ok(new) = fs::read(path) else { continue };
        let blocks = old.chunks(BLOCK_BYTES).zip(new.chunks(BLOCK_BYTES)).enumerate();
        let blocks: Vec<_> = blocks.filter(|(_, (old, new))| old != new).map(|(at, (old, _))| (at, old)).collect();
        if !blocks.is_empty() {
            changed.push((path, blocks));
        }
    }
    if changed.is_empty() {
        return Err(io::Error::other("no block has changed"));
    }
    let (path, blocks) = &changed[random.random_range(0..changed.len())];
    let (at, old) = blocks[random.random_range(0..blocks.len())];
    File::options().write(true).open(path)?.write_all_at(old, (at * BLOCK_BYTES) as u64)?;
    Ok(format!("{}: earlier content at byte {}", show(path), at * BLOCK_BYTES))
}

/// Zeros a part of each large table file, within one third of its data blocks. After a defragmentation each column is
/// one file, so that equal thirds have about equal keys on all members.
pub fn damage_tables(dir: &Path, third: usize, random: &mut StdRng) -> io::Result<String> {
    // The last fifth of a file may be its index. The gaps between the thirds are larger than a block.
    let from_percent = 30 * third as u64 + random.random_range(0..5);
    let mut damaged = 0;
    for path in files_of(&dir.join("state"))? {
        let percent_bytes = fs::metadata(&path)?.len() / 100;
        if path.extension().is_some_and(|ending| ending == "sst") && percent_bytes >= TABLE_BYTES_MIN / 100 {
            let zeros = vec![0; (TABLE_DAMAGE_PERCENT * percent_bytes) as usize];
            File::options().write(true).open(&path)?.write_all_at(&zeros, from_percent * percent_bytes)?;
            damaged += 1;
        }
    }
    if damaged == 0 {
        return Err(io::Error::other(format!("{} has no large table file", dir.display())));
    }
    Ok(format!("{}: {damaged} table files from {from_percent} %", show(dir)))
}

/// Zeros chunks `index`, `index + members`, ...
fn lose_chunks(path: &Path, bytes: usize, index: usize, members: usize) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let length = file.metadata()?.len();
    let zeros = vec![0; bytes];
    for chunk in (index as u64..).step_by(members) {
        let start = chunk * bytes as u64;
        if start >= length {
            break;
        }
        let lost = usize::try_from(length - start).unwrap_or(bytes).min(bytes);
        file.write_all_at(&zeros[..lost], start)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;
    use rand::SeedableRng as _;

    use super::*;
    use crate::corruption::scenario::Setup;

    /// All different, and without zeros.
    fn blocks(count: u8) -> Vec<u8> {
        (1..=count).flat_map(|block| [block; BLOCK_BYTES]).collect()
    }

    fn data_dirs(root: &Path) -> Vec<PathBuf> {
        let dirs: Vec<PathBuf> = (1..4).map(|member| root.join(format!("n{member}"))).collect();
        for dir in &dirs {
            fs::create_dir_all(dir.join("wal")).unwrap();
            fs::write(dir.join("wal/0.seg"), [&blocks(3)[8..], b"v0v1v2v3"].concat()).unwrap();
            fs::create_dir_all(dir.join("state")).unwrap();
            fs::write(dir.join("state/1.sst"), blocks(4)).unwrap();
            fs::create_dir_all(dir.join("snapshots")).unwrap();
            fs::write(dir.join("snapshots/1.sst"), [7; BLOCK_BYTES]).unwrap();
            fs::write(dir.join("IDENTITY"), b"small").unwrap();
            fs::write(dir.join("LOCK"), b"").unwrap();
        }
        dirs
    }

    fn contents(dirs: &[PathBuf]) -> Vec<Vec<Vec<u8>>> {
        let read = |dir: &PathBuf| files_of(dir).unwrap().iter().map(|file| fs::read(file).unwrap()).collect();
        dirs.iter().map(read).collect()
    }

    fn last() -> Vec<String> {
        (0..4).map(|entry| format!("v{entry}")).collect()
    }

    fn before(dirs: &[PathBuf]) -> Before {
        Before { last_values: last(), files: BTreeMap::from([(dirs[0].join("IDENTITY"), b"older".to_vec())]) }
    }

    #[test]
    fn header_is_found_before_its_value() {
        let frame = |value: u8| [&110_u32.to_le_bytes()[..], &[0xff; 44], &[0x0a; 10], &[value; 100]].concat();
        assert_eq!(find_header(&[frame(b'a'), frame(b'b')].concat(), 216..316).unwrap(), 158);
    }

    #[test]
    fn entry_is_lost_only_if_the_scenario_allows_it() {
        for (scenario, is_one_lost) in [(Scenario::EntryCopies, false), (Scenario::LostEntry, true)] {
            for seed in 0..20 {
                let folder = tempfile::tempdir().unwrap();
                let dirs = data_dirs(folder.path());
                scenario.inflict(&dirs, &before(&dirs), &mut StdRng::seed_from_u64(seed)).unwrap();
                let logs: Vec<String> = dirs
                    .iter()
                    .map(|dir| String::from_utf8_lossy(&fs::read(dir.join("wal/0.seg")).unwrap()).into_owned())
                    .collect();
                let is_lost = |value: &String| logs.iter().all(|log| !log.contains(value));
                assert_eq!(last().iter().any(is_lost), is_one_lost, "{scenario:?}, seed {seed}");
            }
        }
    }

    #[test]
    fn each_scenario_changes_its_number_of_members() {
        let hits_files = |scenario: &&Scenario| !scenario.hits_last_entries() && scenario.setup() != Setup::OwnDisks;
        for &scenario in Scenario::value_variants().iter().filter(hits_files) {
            let folder = tempfile::tempdir().unwrap();
            let dirs = data_dirs(folder.path());
            let earlier = contents(&dirs);
            scenario.inflict(&dirs, &before(&dirs), &mut StdRng::seed_from_u64(3)).unwrap();
            let changed = contents(&dirs).iter().zip(&earlier).filter(|(after, before)| after != before).count();
            let expected = match scenario {
                Scenario::TwoBlocks => 2,
                Scenario::ThreeBlocks | Scenario::LogChunks | Scenario::StateRanges | Scenario::AllChunks => 3,
                _ => 1,
            };
            assert_eq!(changed, expected, "{scenario:?}");
        }
    }

    #[test]
    fn each_chunk_of_the_log_survives_on_two_of_three_members() {
        let folder = tempfile::tempdir().unwrap();
        let dirs = data_dirs(folder.path());
        for (index, dir) in dirs.iter().enumerate() {
            lose_chunks(&dir.join("wal/0.seg"), BLOCK_BYTES, index, 3).unwrap();
            let left = fs::read(dir.join("wal/0.seg")).unwrap();
            let lost: Vec<usize> = (0..3).filter(|chunk| left[chunk * BLOCK_BYTES] == 0).collect();
            assert_eq!((left.len(), lost), (3 * BLOCK_BYTES, vec![index]));
        }
    }
}
