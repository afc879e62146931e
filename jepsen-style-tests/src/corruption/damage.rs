//! Damage to the files of members, determined by a seed.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _};
use serde::{Deserialize, Serialize};

const BLOCK_BYTES: usize = 4096;
/// Smaller table files have too few blocks for three ranges.
const TABLE_BYTES_MIN: u64 = 16 * 1024;
const TABLE_DAMAGE_PERCENT: u64 = 10;
const CHUNK_BYTES: [usize; 3] = [4096, 64 * 1024, 1024 * 1024];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scenario {
    /// One bit, on one member
    Bit,
    /// One 4 KiB block, on one member
    Block,
    /// One 4 KiB block of a running member
    RunningBlock,
    /// Another block on each of two members
    TwoBlocks,
    /// Another block on each of three members
    ThreeBlocks,
    /// One 4 KiB block of one member, while a member lacks the entries of the last two terms
    LaggingBlock,
    /// One 4 KiB block of the leader's checkpoint, which a member needs
    CheckpointBlock,
    /// A file that is gone, on one member
    MissingFile,
    /// A file cut to half its length, on one member
    ShortFile,
    /// Copies of the last four log entries, each of which is whole on one member
    EntryCopies,
    /// Copies of the last four log entries, one of them on all members
    LostEntry,
    /// Every third chunk of the log files, others on each member
    LogChunks,
    /// Blocks of the state's table files, in another third on each member; the log is purged
    StateRanges,
    /// Every third 4 KiB chunk of all files, others on each member
    AllChunks,
}

impl Scenario {
    pub const ALL: [Self; 14] = [
        Self::Bit,
        Self::Block,
        Self::RunningBlock,
        Self::TwoBlocks,
        Self::ThreeBlocks,
        Self::LaggingBlock,
        Self::CheckpointBlock,
        Self::MissingFile,
        Self::ShortFile,
        Self::EntryCopies,
        Self::LostEntry,
        Self::LogChunks,
        Self::StateRanges,
        Self::AllChunks,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Self::Bit => "one bit, one member",
            Self::Block => "one 4 KiB block, one member",
            Self::RunningBlock => "one 4 KiB block, a running member",
            Self::TwoBlocks => "another block on each of two members",
            Self::ThreeBlocks => "another block on each of three members",
            Self::LaggingBlock => "one 4 KiB block, while a member lags by two terms",
            Self::CheckpointBlock => "one 4 KiB block of the checkpoint that a member needs",
            Self::MissingFile => "a file is gone, one member",
            Self::ShortFile => "a file is cut in half, one member",
            Self::EntryCopies => "copies of the last four log entries, each whole on one member",
            Self::LostEntry => "the same, but all copies of one entry: the cluster must wait",
            Self::LogChunks => "each third chunk of the log files, others on each member",
            Self::StateRanges => "another key range of the state on each member, log purged",
            Self::AllChunks => "each third 4 KiB chunk of all files, others on each member",
        }
    }

    /// Whether the members run meanwhile.
    pub fn hits_running_members(self) -> bool {
        matches!(self, Self::RunningBlock | Self::CheckpointBlock)
    }

    /// Whether one member misses the last writes.
    pub fn needs_lagging_member(self) -> bool {
        matches!(self, Self::LaggingBlock | Self::CheckpointBlock)
    }

    /// Whether the logs of all members must be equal, byte for byte, as those of a new cluster are. Only then does each
    /// entry survive on one of them.
    pub fn needs_new_cluster(self) -> bool {
        self == Self::LogChunks
    }

    /// Whether the log must not have the damaged data.
    pub fn needs_purged_log(self) -> bool {
        matches!(self, Self::StateRanges | Self::CheckpointBlock)
    }

    /// Whether single log entries are damaged, which all members must have, and none in its state.
    pub fn hits_last_entries(self) -> bool {
        matches!(self, Self::EntryCopies | Self::LostEntry)
    }

    /// Damages the data directories. The last log entries have these values. Returns what was done.
    pub fn inflict(self, data_dirs: &[PathBuf], last: &[String], random: &mut StdRng) -> io::Result<Vec<String>> {
        let first = random.random_range(0..data_dirs.len());
        let member = |offset: usize| data_dirs[(first + offset) % data_dirs.len()].as_path();
        match self {
            Self::Bit => Ok(vec![flip_bit(member(0), random)?]),
            Self::Block | Self::RunningBlock | Self::LaggingBlock => Ok(vec![damage_block(member(0), random)?]),
            Self::CheckpointBlock => Ok(vec![damage_block(&member(0).join("snapshots"), random)?]),
            Self::TwoBlocks => (0..2).map(|offset| damage_block(member(offset), random)).collect(),
            Self::ThreeBlocks => (0..3).map(|offset| damage_block(member(offset), random)).collect(),
            Self::MissingFile => {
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
            Self::EntryCopies | Self::LostEntry => {
                let pattern = draw_pattern(data_dirs.len(), last.len(), self == Self::LostEntry, random);
                for (dir, entries) in data_dirs.iter().zip(&pattern) {
                    for (value, _) in last.iter().zip(entries).filter(|(_, is_corrupt)| **is_corrupt) {
                        corrupt_value(dir, value)?;
                    }
                }
                let mark = |is_corrupt: &bool| if *is_corrupt { 'x' } else { '-' };
                Ok(pattern.iter().map(|entries| entries.iter().map(mark).collect()).collect())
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

/// Flips a bit of the value in the member's log.
fn corrupt_value(dir: &Path, value: &str) -> io::Result<()> {
    for path in files_of(dir)?.into_iter().filter(|path| path.extension().is_some_and(|ending| ending == "seg")) {
        let content = fs::read(&path)?;
        if let Some(at) = content.windows(value.len()).position(|found| found == value.as_bytes()) {
            return File::options().write(true).open(&path)?.write_all_at(&[content[at] ^ 1], at as u64);
        }
    }
    Err(io::Error::other(format!("{} has no log entry with {value}", dir.display())))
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
    use rand::SeedableRng as _;

    use super::*;

    fn data_dirs(root: &Path) -> Vec<PathBuf> {
        let dirs: Vec<PathBuf> = (1..4).map(|member| root.join(format!("n{member}"))).collect();
        for dir in &dirs {
            fs::create_dir_all(dir.join("wal")).unwrap();
            fs::write(dir.join("wal/0.seg"), [vec![7; 3 * BLOCK_BYTES - 8], b"v0v1v2v3".to_vec()].concat()).unwrap();
            fs::create_dir_all(dir.join("state")).unwrap();
            fs::write(dir.join("state/1.sst"), [7; TABLE_BYTES_MIN as usize]).unwrap();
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

    #[test]
    fn entry_is_lost_only_if_the_scenario_allows_it() {
        for (scenario, is_one_lost) in [(Scenario::EntryCopies, false), (Scenario::LostEntry, true)] {
            for seed in 0..20 {
                let folder = tempfile::tempdir().unwrap();
                let dirs = data_dirs(folder.path());
                scenario.inflict(&dirs, &last(), &mut StdRng::seed_from_u64(seed)).unwrap();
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
        for scenario in Scenario::ALL.into_iter().filter(|scenario| !scenario.hits_last_entries()) {
            let folder = tempfile::tempdir().unwrap();
            let dirs = data_dirs(folder.path());
            let before = contents(&dirs);
            scenario.inflict(&dirs, &last(), &mut StdRng::seed_from_u64(3)).unwrap();
            let changed = contents(&dirs).iter().zip(&before).filter(|(after, before)| after != before).count();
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
