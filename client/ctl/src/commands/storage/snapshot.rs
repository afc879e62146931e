//! `snapshot save`. The file gets its name only when it is complete, verified and synced.
//!
//! ```text
//!   FILE.part      the bytes so far
//!   FILE.part.id   which snapshot they belong to; Holdfast keeps that for ten minutes after an interruption
//! ```
//!
//! An encrypted file has no plain part at any time. Only the command that began it can resume it. Standard output, a
//! pipe or a device gets the bytes as they come, and only the exit code shows that they are complete.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use clap::Subcommand;
use holdfast_admin::SnapshotDownload;
use holdfast_admin::prelude::*;
use holdfast_backup::ProgressLine;
use holdfast_backup::encryption::{FileEncryptor, Key};
use holdfast_client::proto::v1::BackupProgress;
use holdfast_client::{Code, Error};
use tokio::io::AsyncWrite;

use super::backup::read_key_file;
use crate::failure::{Failure, warn};
use crate::output::{self, go};
use crate::session::Session;

/// Attempts in a row that bring no byte, before an interrupted download is left to the next command.
const IDLE_ATTEMPTS_MAX: u32 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Saves a snapshot of one member, which a quorum confirms, to a file and verifies it
    Save {
        /// A file, a named pipe, or - for standard output
        path: PathBuf,
        /// Encrypt the snapshot with the first key in this file, of 64 hex digits
        #[arg(long, value_name = "FILE")]
        encryption_key_file: Option<PathBuf>,
        /// After the loss of a quorum: save what this member has, with the rest of its log
        #[arg(long)]
        without_quorum: bool,
    },
}

pub(crate) async fn snapshot(session: &Session, command: SnapshotCommand) -> Result<(), Failure> {
    let SnapshotCommand::Save { path, encryption_key_file, without_quorum } = command;
    let key = encryption_key_file.map(|file| read_key_file(&file)).transpose()?.map(|mut keys| keys.remove(0));
    let [endpoint] = session.endpoints.as_slice() else {
        let message = "snapshot must be requested to one selected node, not multiple; give one --endpoints";
        return Err(Failure::args(format!("{message} {:?}", session.endpoints)));
    };
    let begun = Instant::now();
    let stream =
        open_stream(&path).map_err(|error| Failure::file(&format!("cannot write {}", path.display()), &error))?;
    if stream.as_ref().is_some_and(File::is_terminal) {
        return Err(Failure::args("output is a terminal; name a file, or redirect it"));
    }
    let mut part = match stream {
        Some(stream) => Part::new(None, stream, key, SnapshotDownload::new()),
        None => Part::open(&path, key)?,
    };
    let saved = part.download(session, endpoint, without_quorum).await;
    let size = go::size(part.download.bytes());
    if let Some(kept) =
        part.path.as_ref().filter(|_| saved.is_err() && part.download.is_resumable() && part.key.is_none())
    {
        warn(&format!("{size} are in {}; repeat the command to resume", kept.display()));
        return saved;
    }
    let cannot_finish = |error| Failure::file(&format!("cannot finish {}", path.display()), &error);
    let finished = saved.and_then(|()| part.finish(&path).map_err(cannot_finish));
    part.path.iter().for_each(|path| Part::remove(path));
    finished?;
    warn(&format!("fetched {size} from {endpoint} in {}; checksum verified", go::duration(begun.elapsed())));
    // A stream may be standard output.
    if part.path.is_some() { output::line(&format!("Snapshot saved at {}", path.display())) } else { Ok(()) }
}

/// `None` for a file that can be replaced. Waits for the reader of a named pipe.
fn open_stream(path: &Path) -> io::Result<Option<File>> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let own = stdout.metadata()?;
    match std::fs::metadata(path) {
        _ if path == Path::new("-") => Ok(Some(stdout)),
        // Such as /dev/stdout.
        Ok(found) if (found.dev(), found.ino()) == (own.dev(), own.ino()) => Ok(Some(stdout)),
        Ok(found) if !found.is_file() => OpenOptions::new().write(true).open(path).map(Some),
        _ => Ok(None),
    }
}

struct Part {
    /// `None` for a stream.
    path: Option<PathBuf>,
    key: Option<Key>,
    file: Output,
    download: SnapshotDownload,
}

/// Blocks in each write, because the command has nothing else to do.
struct Output {
    file: File,
    encryptor: Option<FileEncryptor>,
}

impl AsyncWrite for Output {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, plain: &[u8]) -> Poll<io::Result<usize>> {
        let Self { file, encryptor } = self.get_mut();
        let encrypted = encryptor.as_mut().map(|encryptor| encryptor.push(plain));
        Poll::Ready(file.write_all(encrypted.as_deref().unwrap_or(plain)).map(|()| plain.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

impl Part {
    fn new(path: Option<&Path>, file: File, key: Option<Key>, download: SnapshotDownload) -> Self {
        let file = Output { file, encryptor: key.as_ref().map(FileEncryptor::new) };
        Self { path: path.map(Path::to_owned), key, file, download }
    }

    fn open(target: &Path, key: Option<Key>) -> Result<Self, Failure> {
        let path = with_suffix(target, ".part");
        key.is_none().then(|| Self::reopen(&path)).flatten().map_or_else(|| Self::create(&path, key), Ok)
    }

    fn reopen(path: &Path) -> Option<Self> {
        let id = std::fs::read_to_string(with_suffix(path, ".id")).ok()?.parse().ok()?;
        let mut file = OpenOptions::new().read(true).append(true).open(path).ok()?;
        let (mut download, mut buffer) = (SnapshotDownload::with_id(id), vec![0; 1024 * 1024]);
        while let read @ 1.. = file.read(&mut buffer).ok()? {
            download.add_saved(&buffer[..read]);
        }
        (download.bytes() > 0).then(|| Self::new(Some(path), file, None, download))
    }

    fn create(path: &Path, key: Option<Key>) -> Result<Self, Failure> {
        let creating = |error| Failure::file(&format!("cannot create {}", path.display()), &error);
        // A leftover file may be readable by other users.
        Self::remove(path);
        let download = SnapshotDownload::new();
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(creating)?;
        if key.is_none() {
            // Without it, only the next command cannot resume.
            let _ = std::fs::write(with_suffix(path, ".id"), download.id().to_string());
        }
        Ok(Self::new(Some(path), file, key, download))
    }

    /// The files need not exist.
    fn remove(path: &Path) {
        let _ = (std::fs::remove_file(path), std::fs::remove_file(with_suffix(path, ".id")));
    }

    async fn download(&mut self, session: &Session, endpoint: &str, without_quorum: bool) -> Result<(), Failure> {
        let (mut line, mut idle_attempts, mut has_restarted) = (ProgressLine::new(), 0, false);
        loop {
            let (begun, before) = (Instant::now(), self.download.bytes());
            if before > 0 {
                warn(&format!("resuming after {}", go::size(before)));
            }
            if without_quorum {
                self.download.allow_without_quorum();
            }
            let on_progress = |bytes: u64, total: u64| {
                let (step, step_elapsed_ms) = ("saving".to_owned(), begun.elapsed().as_millis() as u64);
                line.show(&BackupProgress {
                    step,
                    done_bytes: bytes - before,
                    total_bytes: total.saturating_sub(before),
                    step_elapsed_ms,
                });
            };
            let saved =
                session.client.download_snapshot(endpoint, &mut self.download, &mut self.file, on_progress).await;
            line.clear();
            let Err(error) = saved else { return Ok(()) };
            idle_attempts = if self.download.bytes() > before { 0 } else { idle_attempts + 1 };
            if error.code() == Some(Code::NotFound) && !std::mem::replace(&mut has_restarted, true) {
                // A stream cannot take back what it has got.
                let Some(path) = self.path.clone() else { return Err(error.into()) };
                warn("the member no longer has that snapshot; starting again");
                *self = Self::create(&path, self.key.clone())?;
            } else if matches!(error, Error::Write(_)) {
                // Gives the download up, so that the part is removed: it may have filled the disk.
                self.download = SnapshotDownload::new();
                return Err(error.into());
            } else if self.download.is_resumable() && idle_attempts < IDLE_ATTEMPTS_MAX {
                warn(&format!("interrupted: {error}"));
                tokio::time::sleep(RETRY_INTERVAL).await;
            } else {
                return Err(error.into());
            }
        }
    }

    fn finish(&mut self, target: &Path) -> io::Result<()> {
        let Output { file, encryptor } = &mut self.file;
        file.write_all(&encryptor.take().map(FileEncryptor::finish).unwrap_or_default())?;
        let Some(path) = &self.path else { return Ok(()) };
        file.sync_all()?;
        std::fs::rename(path, target)?;
        let folder = target.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(folder)?.sync_all()
    }
}
