//! The directory of an outbox: one file `<id>.write` for each write. All functions block.
//!
//! ```text
//!  0   4  "HFO1"
//!  4   8  sent mark: Unix ms of the first attempt that may have been executed, or 0
//! 12   4  CRC-32 of the sent mark
//! 16   4  CRC-32 of the body
//! 20      body: the protobuf message `Body`
//! ```
//!
//! Numbers are little-endian. A file is synced as `<id>.partial` and then renamed, so it is whole or absent.
//! Only the sent mark is overwritten in place, so that an outbox on a full disk can still deliver its writes.
//!
//! Two files are only for operators. They are not synced, and the outbox works without them: an empty `OUTBOX`, which
//! marks the directory, and `<id>.error` with the reason why the last attempt failed.
//!
//! Files are used as in a mail queue. redb would lock its file against other processes, SQLite would add a C library to
//! every application, and both need free space to delete a row. Idempotency keys are random, because a counter would
//! repeat after a restore of the directory. A write costs four syncs, and a file that is deleted by hand goes
//! unnoticed. Two copies of one directory must not be used at the same time, because their writes would be executed out
//! of order.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use holdfast_proto::etcdserverpb::RequestOp;
use prost::Message;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tonic::Code;

use super::{DeadLetter, OutboxError, Write, now_unix_ms};
use crate::rt;

const MAGIC: &[u8; 4] = b"HFO1";
const MARK_BYTES: usize = 12;
const HEADER_BYTES: usize = MAGIC.len() + MARK_BYTES + 4;
const WHOLE: &str = "write";
const PARTIAL: &str = "partial";
const ERROR: &str = "error";
const MARKER: &str = "OUTBOX";

/// The content of one file.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Record {
    pub(super) id: u64,
    pub(super) enqueued_unix_ms: u64,
    pub(super) idempotency_key: String,
    /// `None` if the file is corrupt.
    pub(super) write: Option<Write>,
    /// The time of the first attempt that may have been executed.
    pub(super) sent_unix_ms: Option<u64>,
    pub(super) dead_letter: Option<DeadLetter>,
}

#[derive(Message)]
struct Body {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    enqueued_unix_ms: u64,
    #[prost(string, tag = "3")]
    idempotency_key: String,
    #[prost(message, optional, tag = "4")]
    write: Option<RequestOp>,
    /// Present in a dead letter that was rejected.
    #[prost(int32, optional, tag = "5")]
    rejection_code: Option<i32>,
    #[prost(string, tag = "6")]
    rejection_message: String,
    #[prost(bool, tag = "7")]
    is_outcome_unknown: bool,
}

impl Record {
    /// The key is random for each write, so that a directory restored from a copy cannot use one key for two writes.
    pub(super) fn new(id: u64, write: Write) -> Self {
        Self {
            id,
            enqueued_unix_ms: now_unix_ms(),
            idempotency_key: format!("outbox-{:032x}-{id}", rt::random_id()),
            write: Some(write),
            sent_unix_ms: None,
            dead_letter: None,
        }
    }

    /// An ID is about the time of the enqueue. The write may have been sent since.
    fn corrupt(id: u64, detail: String) -> Self {
        Self {
            id,
            enqueued_unix_ms: id,
            idempotency_key: String::new(),
            write: None,
            sent_unix_ms: Some(id),
            dead_letter: Some(DeadLetter::Corrupt(detail)),
        }
    }

    pub(super) fn file_bytes(&self) -> u64 {
        (HEADER_BYTES + self.to_body().encoded_len()) as u64
    }

    fn to_body(&self) -> Body {
        let (rejection_code, rejection_message) = match &self.dead_letter {
            Some(DeadLetter::Rejected { code, message }) => (Some(i32::from(*code)), message.clone()),
            _ => (None, String::new()),
        };
        Body {
            id: self.id,
            enqueued_unix_ms: self.enqueued_unix_ms,
            idempotency_key: self.idempotency_key.clone(),
            write: Some(RequestOp { request: self.write.as_ref().map(Write::to_request) }),
            rejection_code,
            rejection_message,
            is_outcome_unknown: self.dead_letter == Some(DeadLetter::OutcomeUnknown),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let body = self.to_body().encode_to_vec();
        [MAGIC.as_slice(), &encode_mark(self.sent_unix_ms), &crc32fast::hash(&body).to_le_bytes(), &body].concat()
    }

    fn decode(id: u64, file: &[u8]) -> Result<Self, String> {
        let rest = file.strip_prefix(MAGIC).ok_or("unknown format")?;
        let (mark, rest) = rest.split_first_chunk::<MARK_BYTES>().ok_or("truncated")?;
        let (checksum, body) = rest.split_first_chunk::<4>().ok_or("truncated")?;
        if crc32fast::hash(body).to_le_bytes() != *checksum {
            return Err("checksum mismatch".into());
        }
        let body = Body::decode(body).map_err(|error| error.to_string())?;
        if body.id != id {
            return Err(format!("content of write {}", body.id));
        }
        let write = body.write.and_then(|op| op.request).and_then(Write::from_request).ok_or("no write")?;
        let message = body.rejection_message;
        let rejected = body.rejection_code.map(|code| DeadLetter::Rejected { code: Code::from(code), message });
        Ok(Self {
            id,
            enqueued_unix_ms: body.enqueued_unix_ms,
            idempotency_key: body.idempotency_key,
            write: Some(write),
            // A torn mark counts as the earliest possible attempt, which is always safe.
            sent_unix_ms: Some(decode_mark(mark).unwrap_or(body.enqueued_unix_ms)).filter(|&sent| sent != 0),
            dead_letter: rejected.or(body.is_outcome_unknown.then_some(DeadLetter::OutcomeUnknown)),
        })
    }
}

fn encode_mark(sent_unix_ms: Option<u64>) -> Vec<u8> {
    let time = sent_unix_ms.unwrap_or(0).to_le_bytes();
    [time.as_slice(), &crc32fast::hash(&time).to_le_bytes()].concat()
}

fn decode_mark(mark: &[u8]) -> Option<u64> {
    let (time, checksum) = mark.split_first_chunk::<8>()?;
    (crc32fast::hash(time).to_le_bytes() == checksum).then_some(u64::from_le_bytes(*time))
}

/// The right to change a directory, which one process has at a time.
pub(super) struct Store {
    path: PathBuf,
    /// Holds the lock.
    dir: File,
}

impl Store {
    /// Locks the directory, and deletes the partial files of a crash.
    pub(super) fn open(path: &Path) -> Result<Self, OutboxError> {
        let dir = File::open(path).map_err(failed_at(path))?;
        match flock(&dir, FlockOperation::NonBlockingLockExclusive).map_err(io::Error::from) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(OutboxError::InUse(path.to_owned())),
            locked => locked.map_err(failed_at(path))?,
        }
        let store = Self { path: path.to_owned(), dir };
        for id in ids(path, PARTIAL)? {
            let partial = file_path(path, id, PARTIAL);
            fs::remove_file(&partial).map_err(failed_at(&partial))?;
        }
        // A killed process may have renamed or deleted a file without syncing that.
        store.dir.sync_all().map_err(failed_at(path))?;
        Ok(store)
    }

    /// Creates or replaces the file of a record.
    pub(super) fn write(&self, record: &Record) -> Result<(), OutboxError> {
        let partial = file_path(&self.path, record.id, PARTIAL);
        let write = || {
            let mut file = File::create(&partial)?;
            if rustix::process::geteuid().is_root() {
                // After a repair by root, the application must still be able to write the file.
                let owner = self.dir.metadata()?;
                let _not_supported = std::os::unix::fs::fchown(&file, Some(owner.uid()), Some(owner.gid()));
            }
            file.write_all(&record.encode())?;
            file.sync_all()?;
            fs::rename(&partial, file_path(&self.path, record.id, WHOLE))?;
            self.dir.sync_all()
        };
        write().inspect_err(|_| drop(fs::remove_file(&partial))).map_err(failed_at(&partial))
    }

    pub(super) fn set_sent_mark(&self, id: u64, sent_unix_ms: Option<u64>) -> Result<(), OutboxError> {
        let path = file_path(&self.path, id, WHOLE);
        let write = || {
            let file = File::options().write(true).open(&path)?;
            file.write_all_at(&encode_mark(sent_unix_ms), MAGIC.len() as u64)?;
            file.sync_data()
        };
        write().map_err(failed_at(&path))
    }

    /// `None` removes the error.
    pub(super) fn set_last_error(&self, id: u64, error: Option<&str>) {
        let path = file_path(&self.path, id, ERROR);
        let _only_for_operators = error.map_or_else(|| fs::remove_file(&path), |error| fs::write(&path, error));
    }

    pub(super) fn remove(&self, id: u64) -> Result<(), OutboxError> {
        self.set_last_error(id, None);
        let path = file_path(&self.path, id, WHOLE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(failed_at(&path)(error)),
            _ => self.dir.sync_all().map_err(failed_at(&self.path)),
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // Closing is not enough: a child process that is being started shares the lock.
        let _released_on_close = flock(&self.dir, FlockOperation::Unlock);
    }
}

/// Creates the directory and its missing parents durably, for their owner only.
pub(super) fn create_dir(dir: &Path) -> Result<(), OutboxError> {
    create_dir_with(dir, |parent| File::open(parent)?.sync_all())
}

pub(super) fn create_dir_with(dir: &Path, sync: impl Fn(&Path) -> io::Result<()>) -> Result<(), OutboxError> {
    let dir = std::path::absolute(dir).map_err(failed_at(dir))?;
    let missing = dir.ancestors().take_while(|path| !path.exists()).count();
    let create = || {
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(failed_at(&dir))?;
        dir.ancestors().skip(1).take(missing).try_for_each(|parent| sync(parent).map_err(failed_at(parent)))
    };
    // The next call would take directories that are left for durable.
    create().inspect_err(|_| dir.ancestors().take(missing).for_each(|new| drop(fs::remove_dir(new))))?;
    let _only_for_operators = File::create_new(dir.join(MARKER));
    Ok(())
}

/// Fails for a directory that no application has opened, so that a wrong path does not look like an empty outbox.
pub(super) fn require_outbox(dir: &Path) -> Result<(), OutboxError> {
    if ids(dir, WHOLE)?.is_empty() && !dir.join(MARKER).exists() {
        return Err(OutboxError::NoOutbox(dir.to_owned()));
    }
    Ok(())
}

pub(super) fn read_last_error(dir: &Path, id: u64) -> Option<String> {
    fs::read_to_string(file_path(dir, id, ERROR)).ok().filter(|error| !error.is_empty())
}

/// All records in the order of their IDs. Needs no lock.
pub(super) fn read_records(dir: &Path) -> Result<Vec<Record>, OutboxError> {
    let mut records = Vec::new();
    for id in ids(dir, WHOLE)? {
        let path = file_path(dir, id, WHOLE);
        match fs::read(&path) {
            Ok(file) => records.push(Record::decode(id, &file).unwrap_or_else(|detail| Record::corrupt(id, detail))),
            // Another process has delivered it since the listing.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            // One bad sector must not keep the outbox from opening.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => {
                records.push(Record::corrupt(id, error.to_string()));
            }
            Err(error) => return Err(failed_at(&path)(error)),
        }
    }
    Ok(records)
}

pub(super) fn file_path(dir: &Path, id: u64, extension: &str) -> PathBuf {
    dir.join(format!("{id:016}.{extension}"))
}

/// The sorted IDs of the files with this extension. Ignores files that the outbox did not name.
fn ids(dir: &Path, extension: &str) -> Result<Vec<u64>, OutboxError> {
    let mut ids = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed_at(dir))? {
        let path = entry.map_err(failed_at(dir))?.path();
        let id = path.file_stem().and_then(|stem| stem.to_str().filter(|stem| stem.len() == 16)?.parse().ok());
        ids.extend(id.filter(|&id| path == file_path(dir, id, extension)));
    }
    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

fn failed_at(path: &Path) -> impl Fn(io::Error) -> OutboxError {
    move |error| OutboxError::Io { path: path.to_owned(), error }
}
