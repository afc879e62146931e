//! The files of the audit log: a chain of hashes over their lines, rotation, and retention.
//!
//! ```text
//!   FILE.2 <--- FILE.1 <--- FILE         each line ends with  ,"prev":"<hash of the line before>","hash":"<its own>"}
//!   oldest                  written      hash = SHA-256 of the line's bytes before  ,"hash"
//! ```
//!
//! The chain goes on through rotations and restarts. It has no key: an attacker who can write the files can compute it
//! again, but then no hash that was noted elsewhere after the changed line is in it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::codec::hex;
use holdfast_base::env::{Disk, DiskFile, OpenMode};
use holdfast_base::types::Rfc3339;
use sha2::{Digest as _, Sha256};

pub const ADMIN_SUFFIX: &str = ".admin";
/// Far more than the longest line, whose texts are shortened.
const LINE_BYTES_MAX: u64 = 64 * 1024;
const HASH_CHARS: usize = 64;
/// Before the first line of a chain.
const NO_HASH: &str = "0000000000000000000000000000000000000000000000000000000000000000";
/// A file is rotated after this part of the age, so that its first line does not outlive its last one by much.
const AGE_DIVISOR: u32 = 4;

/// An old file is deleted as soon as one limit is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditRetention {
    /// Of one file.
    pub bytes_max: u64,
    /// Rotated ones, at least 1.
    pub files_max: u64,
    /// Of the last line of a file.
    pub age_max: Option<Duration>,
}

impl Default for AuditRetention {
    /// With enough files for a whole `age_max`.
    fn default() -> Self {
        Self { bytes_max: 64 * 1024 * 1024, files_max: u64::from(AGE_DIVISOR) + 1, age_max: None }
    }
}

pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn numbered(path: &Path, number: u64) -> PathBuf {
    with_suffix(path, &format!(".{number}"))
}

fn dir_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The hashes at the end of a line.
struct Link<'l> {
    prev: &'l str,
    hash: &'l str,
    /// Whether `hash` is that of the line.
    is_whole: bool,
}

impl<'l> Link<'l> {
    fn of(line: &'l [u8]) -> Option<Self> {
        let split_hash = |text: &'l str| text.split_at_checked(text.len().checked_sub(HASH_CHARS)?);
        let (rest, hash) = split_hash(str::from_utf8(line).ok()?.strip_suffix("\"}")?)?;
        let hashed = rest.strip_suffix(",\"hash\":\"")?;
        let (_, prev) = split_hash(hashed.strip_suffix('"')?)?;
        Some(Self { prev, hash, is_whole: hex(&Sha256::digest(hashed)) == hash })
    }
}

/// Whether a line was written before that time. Times of this format sort as texts.
fn is_before(line: &[u8], unix_ms: u64) -> bool {
    time_of(line).is_some_and(|time| time < Rfc3339 { unix_ms }.to_string())
}

fn time_of(line: &[u8]) -> Option<String> {
    Some(serde_json::from_slice::<serde_json::Value>(line).ok()?["ts"].as_str()?.to_owned())
}

/// The end of the last whole line, and that line.
fn last_line(file: &dyn DiskFile) -> io::Result<(u64, Vec<u8>)> {
    let length = file.len()?;
    let start = length.saturating_sub(2 * LINE_BYTES_MAX);
    let mut tail = vec![0; (length - start) as usize];
    file.read_exact_at(&mut tail, start)?;
    // So much without a line's end is no torn line of this log.
    let Some(end) = tail.iter().rposition(|byte| *byte == b'\n') else {
        return Ok((if start == 0 { 0 } else { length }, Vec::new()));
    };
    let line = tail[..end].rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    Ok((start + end as u64 + 1, line.to_vec()))
}

struct OpenFile {
    file: Arc<dyn DiskFile>,
    length: u64,
    first_line: Vec<u8>,
}

/// One file and its rotated ones.
pub struct ChainedFiles {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    retention: AuditRetention,
    open: Option<OpenFile>,
    /// Of the last line. `None` until it was read from the files.
    head: Option<String>,
}

impl ChainedFiles {
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf, retention: AuditRetention) -> Self {
        Self { disk, path, retention, open: None, head: None }
    }

    /// Appends and syncs lines with one JSON object each. Also without any, it rotates and deletes files by age.
    pub fn append(&mut self, lines: &str, now_unix_ms: u64) -> io::Result<()> {
        if lines.is_empty() && (self.retention.age_max.is_none() || !self.disk.exists(&self.path)?) {
            return Ok(());
        }
        let mut open = self.open.take().map_or_else(|| self.open_file(), Ok)?;
        let (mut head, mut text) = (self.head.clone().unwrap_or_else(|| NO_HASH.to_owned()), String::new());
        for line in lines.lines() {
            let hashed = format!("{},\"prev\":\"{head}\"", line.strip_suffix('}').unwrap_or(line));
            head = hex(&Sha256::digest(&hashed));
            text += &format!("{hashed},\"hash\":\"{head}\"}}\n");
        }
        let before = |age: Duration| now_unix_ms.saturating_sub(age.as_millis() as u64);
        let is_old = self.retention.age_max.is_some_and(|age| is_before(&open.first_line, before(age / AGE_DIVISOR)));
        if is_old || (open.length > 0 && open.length + text.len() as u64 > self.retention.bytes_max) {
            drop(open);
            self.rotate()?;
            open = self.open_file()?;
        }
        if !text.is_empty() {
            if let Err(error) = open.file.write_all_at(text.as_bytes(), open.length).and_then(|()| open.file.sync()) {
                // If that fails too, the next opening continues after the last whole line.
                self.head = open.file.set_len(open.length).ok().and(self.head.take());
                return Err(error);
            }
            if open.length == 0 {
                open.first_line = text.lines().next().unwrap_or_default().into();
            }
            (open.length, self.head) = (open.length + text.len() as u64, Some(head));
        }
        self.open = Some(open);
        // Lines are written, so an error here must not count them as lost.
        if let Some(Err(error)) = self.retention.age_max.map(|age| self.delete_before(before(age))) {
            tracing::warn!(%error, doc = "docs/operate/users.md#audit-log", "audit log deletion failed");
        }
        Ok(())
    }

    /// Continues the chain in the file that has the path now, which another program may have renamed or emptied.
    pub fn reopen(&mut self) -> io::Result<()> {
        if self.open.take().is_some() {
            self.open = Some(self.open_file()?);
        }
        Ok(())
    }

    /// Removes a torn last line, and finds the end of the chain.
    fn open_file(&mut self) -> io::Result<OpenFile> {
        let mode = if self.disk.exists(&self.path)? { OpenMode::ReadWrite } else { OpenMode::CreateNew };
        let file = self.disk.open(&self.path, mode)?;
        let (length, mut last) = last_line(&*file)?;
        if length < file.len()? {
            // Synced, because the file may be rotated before its next line.
            file.set_len(length).and_then(|()| file.sync())?;
        }
        // Also for an empty file that exists, because an earlier run may have been killed before this sync. The member
        // may have no permission to read the directory, and its lines must be written even then.
        if length == 0
            && let Err(error) = self.disk.sync_dir(dir_of(&self.path))
        {
            tracing::warn!(%error, doc = "docs/operate/users.md#audit-log", "audit log directory sync failed");
        }
        if self.head.is_none() {
            if length == 0 && self.disk.exists(&numbered(&self.path, 1))? {
                last = last_line(&*self.disk.open(&numbered(&self.path, 1), OpenMode::Read)?)?.1;
            }
            self.head = Link::of(&last).map(|link| link.hash.to_owned());
        }
        let mut first_line = vec![0; length.min(LINE_BYTES_MAX) as usize];
        file.read_exact_at(&mut first_line, 0)?;
        first_line.truncate(first_line.iter().position(|byte| *byte == b'\n').unwrap_or(0));
        Ok(OpenFile { file, length, first_line })
    }

    /// The number of rotated files up to the first missing one.
    fn rotated_count(&self) -> io::Result<u64> {
        let mut count = 0;
        while self.disk.exists(&numbered(&self.path, count + 1))? {
            count += 1;
        }
        Ok(count)
    }

    /// After an interruption, a number is missing. The next rotation fills it.
    fn rotate(&self) -> io::Result<()> {
        for number in (1..=self.rotated_count()?).rev() {
            match number >= self.retention.files_max {
                true => self.disk.remove_file(&numbered(&self.path, number))?,
                false => self.disk.rename(&numbered(&self.path, number), &numbered(&self.path, number + 1))?,
            }
        }
        self.disk.rename(&self.path, &numbered(&self.path, 1))
    }

    fn delete_before(&self, unix_ms: u64) -> io::Result<()> {
        for path in (1..=self.rotated_count()?).rev().map(|number| numbered(&self.path, number)) {
            if !is_before(&last_line(&*self.disk.open(&path, OpenMode::Read)?)?.1, unix_ms) {
                break;
            }
            self.disk.remove_file(&path)?;
        }
        Ok(())
    }
}

/// The result of [`verify_audit_log`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AuditChain {
    pub files: usize,
    pub lines: u64,
    /// The time of the first line. Earlier ones may have expired, or been removed.
    pub start: String,
    /// Of the last line.
    pub head: String,
    /// Whether a line has the expected hash, or follows it: the line with that hash may have expired.
    pub has_expected: bool,
    /// Lines that do not continue the chain.
    pub break_count: u64,
    /// The first ones, for people.
    pub breaks: Vec<String>,
}

impl AuditChain {
    const BREAKS_MAX: usize = 20;

    fn add(&mut self, line: &[u8], expected: &str, (path, number): (&Path, u64)) {
        let link = Link::of(line);
        let problem = match &link {
            None => Some("has no hash"),
            Some(link) if !link.is_whole => Some("was changed"),
            Some(link) if self.head.is_empty() || link.prev == self.head => None,
            Some(_) => Some("does not follow the line before: lines were removed, added or moved"),
        };
        if let Some(problem) = problem {
            self.break_count += 1;
            let text = format!("{}: line {number} {problem}", path.display());
            self.breaks.extend((self.breaks.len() < Self::BREAKS_MAX).then_some(text));
        }
        self.has_expected |=
            link.as_ref().is_some_and(|link| link.is_whole && [link.hash, link.prev].contains(&expected));
        self.head = link.map(|link| link.hash.to_owned()).unwrap_or_default();
        if self.lines == 0 {
            self.start = time_of(line).unwrap_or_default();
        }
        self.lines += 1;
    }
}

/// Checks a file and its rotated ones, oldest first. A member may be writing it, so it may end inside a line.
pub fn verify_audit_log(disk: &dyn Disk, path: &Path, expected: &str) -> io::Result<AuditChain> {
    let prefix = format!("{}.", path.file_name().unwrap_or_default().to_string_lossy());
    let names = disk.list(dir_of(path))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| name.strip_prefix(&prefix)?.parse().ok()).collect();
    numbers.sort_unstable();
    let paths = numbers.iter().rev().map(|number| numbered(path, *number)).chain([path.to_owned()]);
    // All at once, because a rotation renames them.
    let files = paths.map(|path| Ok((disk.open(&path, OpenMode::Read)?, path))).collect::<io::Result<Vec<_>>>()?;
    let mut chain = AuditChain { files: files.len(), ..AuditChain::default() };
    for (file, name) in files {
        let (length, mut offset, mut number, mut rest) = (file.len()?, 0, 0, Vec::new());
        while offset < length {
            let (kept, more) = (rest.len(), (length - offset).min(LINE_BYTES_MAX));
            rest.resize(kept + more as usize, 0);
            file.read_exact_at(&mut rest[kept..], offset)?;
            offset += more;
            let is_torn_allowed = (offset < length || name == path) && kept < LINE_BYTES_MAX as usize;
            let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            let end = if is_torn_allowed { whole } else { rest.len() };
            for line in rest[..end].split_inclusive(|byte| *byte == b'\n') {
                number += 1;
                chain.add(line.strip_suffix(b"\n").unwrap_or(line), expected, (&name, number));
            }
            rest.drain(..end);
        }
    }
    Ok(chain)
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::FaultyDisk;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    /// Two lines in each file.
    const SMALL: AuditRetention = AuditRetention { bytes_max: 400, files_max: 2, age_max: None };

    fn files(disk: &Arc<FaultyDisk>, retention: AuditRetention) -> ChainedFiles {
        ChainedFiles::new(Arc::clone(disk) as Arc<dyn Disk>, "/audit".into(), retention)
    }

    fn write(files: &mut ChainedFiles, hour: u64) {
        files.append(&format!("{{\"ts\":\"{}\"}}\n", Rfc3339 { unix_ms: hour * HOUR_MS }), hour * HOUR_MS).unwrap();
    }

    fn verify(disk: &FaultyDisk, expected: &str) -> AuditChain {
        verify_audit_log(disk, Path::new("/audit"), expected).unwrap()
    }

    #[test]
    fn chain_survives_rotation_power_cuts_and_torn_lines() {
        let disk = Arc::new(FaultyDisk::new(1));
        disk.open(Path::new("/audit"), OpenMode::CreateNew).unwrap();
        for hour in 0..9 {
            let earlier = verify(&disk, "").head;
            write(&mut files(&disk, SMALL), hour);
            disk.crash_keeping(0);
            let torn = [disk.contents(Path::new("/audit")).unwrap(), b"{\"ts".to_vec()].concat();
            disk.write_durable(Path::new("/audit"), &torn);
            let chain = verify(&disk, &earlier);
            assert_eq!((chain.breaks, chain.lines), (vec![], (hour + 1).min(5 + hour % 2)), "hour {hour}");
            assert_eq!(chain.has_expected, hour > 0);
        }
    }

    #[test]
    fn each_change_of_a_line_is_found() {
        let disk = Arc::new(FaultyDisk::new(1));
        let mut log = files(&disk, AuditRetention::default());
        (0..4).for_each(|hour| write(&mut log, hour));
        let (head, text) =
            (verify(&disk, "").head, String::from_utf8(disk.contents(Path::new("/audit")).unwrap()).unwrap());
        let line: Vec<&str> = text.split_inclusive('\n').collect();
        assert!(line.iter().all(|line| serde_json::from_str::<serde_json::Value>(line).is_ok()));
        let changed = line[1].replace("T01", "T05");
        for (lines, problem) in [
            ([line[0], &changed, line[2], line[3]], "line 2 was changed"),
            ([line[0], line[2], line[3], ""], "line 2 does not follow"),
            ([line[0], line[2], line[1], line[3]], "line 2 does not follow"),
            ([line[0], line[1], "{}\n", line[3]], "line 3 has no hash"),
        ] {
            disk.write_durable(Path::new("/audit"), lines.concat().as_bytes());
            assert!(verify(&disk, &head).breaks[0].contains(problem), "{problem}");
        }
        disk.write_durable(Path::new("/audit"), line[0].as_bytes());
        let first = verify(&disk, "").head;
        for (kept, has_expected) in [(1.., true), (2.., false)] {
            disk.write_durable(Path::new("/audit"), line[kept].concat().as_bytes());
            assert_eq!(verify(&disk, &first).has_expected, has_expected, "after the first lines have expired");
        }
        disk.write_durable(Path::new("/audit"), line[..3].concat().as_bytes());
        let shortened = verify(&disk, &head);
        assert_eq!((shortened.break_count, shortened.has_expected), (0, false), "only a noted hash shows it");
    }

    #[test]
    fn lines_are_kept_for_their_age_and_then_deleted_without_a_write() {
        let disk = Arc::new(FaultyDisk::new(1));
        let age_max = Some(Duration::from_millis(40 * HOUR_MS));
        let mut log = files(&disk, AuditRetention { age_max, ..AuditRetention::default() });
        for hour in 0..200 {
            write(&mut log, hour);
            let chain = verify(&disk, "");
            assert!(((hour + 1).min(41)..=52).contains(&chain.lines) && chain.break_count == 0, "{hour}: {chain:?}");
        }
        log.append("", 241 * HOUR_MS).unwrap();
        assert_eq!(verify(&disk, "").lines, 0);
    }
}
