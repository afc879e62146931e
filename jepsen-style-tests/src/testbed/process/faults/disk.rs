//! A small file system for one node that can fill up, freeze and lose power: an image file, mounted as a loop device.
//! Needs root.
//!
//! It is in the mount namespace of a child process, and accessed through `/proc/<child>/root`. The child reads commands
//! from its standard input. When that closes, however the test ended, it unfreezes the file system and exits, and the
//! kernel unmounts it. So nothing is left on the machine.
//!
//! The child ignores signals to the process group, such as from Ctrl-C and `timeout`: if it died, the file system would
//! stay frozen for ever, with every process that accesses it.
//!
//! - *Frozen*: the kernel's `fsfreeze` blocks writes and syncs.
//! - *Power loss*: ext4's shutdown without flushing the journal. Unsynced data is lost, every further write fails with
//!   EIO, and the next mount recovers from the journal.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::testbed::process::run::run;

const LIMIT: Duration = Duration::from_secs(30);
const BLOCK: usize = 16 * 1024 * 1024;
const FILLING: &str = "filling";
/// Script of the child process. The shutdown is EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_DEFAULT (0) or _NOLOGFLUSH (2),
/// from the kernel's uapi/linux/ext4.h.
const HOLDER: &str = r#"
trap "" HUP INT TERM
mount -o loop "$0" "$1" && echo mounted || exit 1
shut_down='$how = pack("L", $ARGV[1]); open(F, "<", $ARGV[0]) && defined(ioctl(F, 0x8004587d, $how)) || exit 1'
while read -r word; do
    case $word in
        freeze) fsfreeze --freeze "$1" ;;
        thaw) fsfreeze --unfreeze "$1" ;;
        fail) perl -e "$shut_down" "$1" 0 ;;
        lose-power) perl -e "$shut_down" "$1" 2 ;;
        mount-again) umount "$1" && mount -o loop "$0" "$1" ;;
        *) false ;;
    esac && echo done || echo failed
done
fsfreeze --unfreeze "$1" 2>/dev/null
"#;

#[derive(Debug, thiserror::Error)]
#[error("no disk faults on this machine: {word} missing (needs fsfreeze of util-linux, perl, and ext4)")]
pub struct DiskError {
    word: &'static str,
}

pub struct SmallDisk {
    holder: Child,
    answers: BufReader<ChildStdout>,
    root: PathBuf,
    folder: TempDir,
}

impl SmallDisk {
    /// Like [`Self::mount`], and reports the test as skipped if this machine does not support it.
    pub fn mount_or_skip(megabytes: u64) -> Option<Self> {
        Self::mount(megabytes)
            .map_err(|why| crate::testbed::process::skip(format!("no loop device can be mounted: {why}")))
            .ok()
    }

    /// `Err` describes why this machine does not support it.
    pub fn mount(megabytes: u64) -> Result<Self, String> {
        let folder = tempfile::Builder::new().prefix("holdfast-disk-").tempdir().expect("a temporary folder");
        let (image, mount) = (folder.path().join("image"), folder.path().join("mount"));
        std::fs::create_dir(&mount).expect("a folder");
        let file = std::fs::File::create(&image).expect("a file");
        file.set_len(megabytes * 1024 * 1024).expect("a sparse file");
        let made = Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image).output();
        if !made.as_ref().is_ok_and(|made| made.status.success()) {
            return Err(format!("mkfs.ext4: {made:?}"));
        }
        let holder = Command::new("unshare")
            .args(["--mount", "sh", "-c", HOLDER])
            .args([&image, &mount])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut holder = holder.map_err(|error| format!("unshare: {error}"))?;
        let mut printed = String::new();
        let mut answers = BufReader::new(holder.stdout.take().expect("it is piped"));
        answers.read_line(&mut printed).expect("a line or its end");
        if printed.trim() != "mounted" {
            let ended = holder.wait_with_output().expect("it ends without its pipe");
            return Err(format!("mount -o loop: {}", String::from_utf8_lossy(&ended.stderr).trim()));
        }
        let inside = mount.strip_prefix("/").expect("temporary folders have absolute paths");
        let root = Path::new("/proc").join(holder.id().to_string()).join("root").join(inside);
        Ok(Self { holder, answers, root, folder })
    }

    /// Path from outside the namespace.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The file that is the device. Changes to it bypass the page cache of the file system.
    pub fn image(&self) -> PathBuf {
        self.folder.path().join("image")
    }

    pub fn free_bytes(&self) -> u64 {
        let args = ["-f", "-c", "%a %S", &self.root.display().to_string()].map(str::to_owned);
        let ran = run(Path::new("stat"), &args, "", LIMIT);
        let numbers: Vec<u64> = ran.out().split_whitespace().map(|word| word.parse().expect("a number")).collect();
        numbers[0] * numbers[1]
    }

    /// Leaves at most `left` bytes free.
    pub fn fill(&self, left: u64) {
        let path = self.root.join(FILLING);
        // Most of it without writing, if the file system supports that.
        let most = self.free_bytes().saturating_sub(left + BLOCK as u64).to_string();
        let args = ["-l", &most, &path.display().to_string()].map(str::to_owned);
        let _taken = run(Path::new("fallocate"), &args, "", LIMIT);
        let mut file = std::fs::OpenOptions::new().create(true).append(true).open(path).expect("a file");
        while let Some(free_space) = self.free_bytes().checked_sub(left + 1) {
            let piece = vec![0x5a; usize::try_from(free_space + 1).unwrap_or(usize::MAX).min(BLOCK)];
            // The file system reserves some space.
            if file.write_all(&piece).is_err() {
                break;
            }
        }
        let _full = file.sync_all();
    }

    /// Undoes [`Self::fill`].
    pub fn clear(&self) {
        // It may be missing after a power loss.
        let _gone = std::fs::remove_file(self.root.join(FILLING));
    }

    /// Blocks all writes and syncs.
    pub fn freeze(&mut self) -> Result<(), DiskError> {
        self.order("freeze")
    }

    pub fn thaw(&mut self) -> Result<(), DiskError> {
        self.order("thaw")
    }

    /// Discards unsynced data; further writes fail.
    pub fn lose_power(&mut self) -> Result<(), DiskError> {
        self.order("lose-power")
    }

    /// Keeps the data; further writes fail.
    pub fn fail(&mut self) -> Result<(), DiskError> {
        self.order("fail")
    }

    /// After a power loss or failure. No process may have a file on it open.
    pub fn mount_again(&mut self) -> Result<(), DiskError> {
        self.order("mount-again")
    }

    fn order(&mut self, word: &'static str) -> Result<(), DiskError> {
        let mut answer = String::new();
        let mut query = || {
            let input = self.holder.stdin.as_mut()?;
            writeln!(input, "{word}").and_then(|()| input.flush()).ok()?;
            self.answers.read_line(&mut answer).ok()
        };
        let response = query();
        if response.is_some() && answer.trim() == "done" { Ok(()) } else { Err(DiskError { word }) }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        let _ended = self.holder.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_can_freeze_and_lose_unsynced_data() {
        let Some(mut disk) = SmallDisk::mount_or_skip(16) else { return };
        let write = |name: &str| std::fs::write(disk.root().join(name), name);
        write("synced").expect("written");
        let synced = std::fs::File::open(disk.root().join("synced")).and_then(|file| file.sync_all());
        let folder = std::fs::File::open(disk.root()).and_then(|folder| folder.sync_all());
        synced.and(folder).expect("synced");
        write("unsynced").expect("written");
        disk.lose_power().expect("ext4 can");
        std::fs::write(disk.root().join("late"), "late").expect_err("a disk without power takes nothing");
        disk.mount_again().expect("it is not in use");
        let is_there = |name: &str| disk.root().join(name).exists();
        assert_eq!([is_there("synced"), is_there("unsynced"), is_there("late")], [true, false, false]);

        disk.freeze().expect("ext4 can");
        let path = disk.root().join("waiting");
        let (sender, hears) = std::sync::mpsc::channel();
        let writer = std::thread::spawn(move || {
            let written = std::fs::write(path, "at last");
            // The receiver may have given up.
            let _sent = sender.send(());
            written
        });
        hears.recv_timeout(Duration::from_millis(300)).expect_err("a frozen disk takes nothing");
        disk.thaw().expect("it is frozen");
        hears.recv_timeout(LIMIT).expect("a thawed disk goes on");
        writer.join().expect("no panic").expect("written");
    }
}
