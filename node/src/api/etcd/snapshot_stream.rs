//! `Maintenance.Snapshot`: sends the state to a client as an etcd snapshot file (`etcd_snapshot/`).
//!
//! The file is generated from a checkpoint (hard links, so it is cheap) as the client reads, one chunk in memory at a
//! time. The checkpoint is removed at the end, also if the client disconnects or stops reading. Only if
//! the client has given it an id, it is kept for a resume (`snapshot_resume.rs`).
//!
//! The file has every write that was acknowledged before the call, because a quorum confirms the state first. If the
//! client allows it, a member without a quorum adds the rest of its log: it cannot know which of that is acknowledged.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use holdfast_base::rt::{self, ReadAttempt, ReadInfo};
use holdfast_proto::etcdserverpb::SnapshotResponse;
use holdfast_proto::metadata::SNAPSHOT_WITHOUT_QUORUM;
use holdfast_store::mvcc::Overlay;
use holdfast_store::storage::{CountedView, EngineError, Store};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::snapshot_resume::{KeptSnapshots, Resume};
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{CallRecord, RpcMethod};
use crate::api::grpc_status::OrStatus as _;
use crate::api::wire::large_response::drop_unread;
use crate::apply::log_tail;
use crate::etcd_snapshot::{OpenCheckpoint, STORAGE_VERSION, SnapshotWriter};
use crate::member::{Deadline, Member, RequestError};
use crate::requests::Reads;

/// Message size in bytes. As in etcd.
const BLOB_BYTES: usize = 32 * 1024;
/// How long a snapshot may wait for other reads.
const PLAN_TIMEOUT: Duration = Duration::from_secs(600);
/// A client must read a message in this time.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(600);
/// Of empty messages, while a resume has not reached its offset. Clients give up on a silent stream.
const SKIP_NOTICE_INTERVAL: Duration = Duration::from_secs(5);
/// Long enough for an election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
/// Name prefix, to find checkpoints left over by a crash.
const NAME_PREFIX: &str = "for-client-";

/// Whether a snapshot needs the confirmation of a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quorum {
    Required,
    Optional,
}

impl Quorum {
    pub fn from_metadata(metadata: &MetadataMap) -> Self {
        let is_optional = metadata.get(SNAPSHOT_WITHOUT_QUORUM).is_some_and(|value| value == "true");
        if is_optional { Self::Optional } else { Self::Required }
    }
}

pub struct SnapshotSource {
    pub member: Arc<Member>,
    pub reads: Arc<Reads>,
    pub quorum: Quorum,
    pub stopping: TerminationSignal,
    pub kept: KeptSnapshots<SnapshotFile>,
    pub resume: Option<Resume>,
    /// Limits concurrent streams.
    #[expect(dead_code, reason = "it is held, and nothing more")]
    pub permit: OwnedSemaphorePermit,
}

/// Removes checkpoints left over by a crash. Call before serving clients.
pub fn remove_leftover_checkpoints(store: &Store) -> Result<(), EngineError> {
    let names = store.list_checkpoints()?;
    store.discard_checkpoints(names.iter().map(String::as_str).filter(|name| name.starts_with(NAME_PREFIX)));
    Ok(())
}

/// The file, followed by its SHA-256 digest. Ends early if the client stops reading.
pub fn blobs(
    source: SnapshotSource,
    rpc: RpcMethod,
    call_record: CallRecord,
) -> impl Stream<Item = Result<SnapshotResponse, Status>> + Send {
    unless_unread(all_blobs(source, rpc, call_record), PROGRESS_TIMEOUT)
}

/// A stream, and what its client does.
struct Unread<S> {
    stream: Pin<Box<S>>,
    messages_read: u64,
    /// Whether the client waits for the next message.
    is_awaited: bool,
}

/// Drops the stream if its client reads no message for `timeout`.
fn unless_unread<T>(
    stream: impl Stream<Item = Result<T, Status>> + Send + 'static,
    timeout: Duration,
) -> impl Stream<Item = Result<T, Status>> + Send {
    let unread = Arc::new(Mutex::new(Some(Unread { stream: Box::pin(stream), messages_read: 0, is_awaited: false })));
    let (reading, ended) = oneshot::channel();
    let mut read_before = None;
    let is_read = move |unread: &Unread<_>| {
        read_before.replace(unread.messages_read) != Some(unread.messages_read) || unread.is_awaited
    };
    // A task of its own, because a stream is not polled while the client does not read.
    rt::spawn(drop_unread(Arc::downgrade(&unread), ended, timeout, is_read));
    futures::stream::poll_fn(move |context| {
        let _until_dropped = &reading;
        let mut unread = unread.lock();
        let Some(unread) = unread.as_mut() else {
            return Poll::Ready(Some(Err(Status::deadline_exceeded("holdfast: client stopped reading the snapshot"))));
        };
        let next = unread.stream.as_mut().poll_next(context);
        unread.is_awaited = next.is_pending();
        unread.messages_read += u64::from(next.is_ready());
        next
    })
}

fn all_blobs(
    source: SnapshotSource,
    rpc: RpcMethod,
    call_record: CallRecord,
) -> impl Stream<Item = Result<SnapshotResponse, Status>> + Send {
    async_stream::stream! {
        let begun = rt::now();
        let mut stopping = source.stopping.clone();
        let opened = stopping.or_stopped(SnapshotFileReader::open(&source)).await;
        let mut reader = match opened {
            Ok(reader) => reader,
            Err(status) => {
                call_record.finish(Some(&status));
                yield Err(status);
                return;
            }
        };
        // The digest needs all bytes, so those that the client has are generated again.
        let mut skipped = source.resume.map_or(0, |resume| resume.offset);
        let mut sent_at = rt::now();
        loop {
            let piece = stopping.or_stopped(reader.next_chunk()).await;
            match piece {
                Ok(Some(mut piece)) => {
                    reader.skip(&mut piece, &mut skipped);
                    if piece.is_empty() && rt::elapsed_since(sent_at) > SKIP_NOTICE_INTERVAL {
                        sent_at = rt::now();
                        yield Ok(reader.message(&rpc, Bytes::new()));
                    }
                    while !piece.is_empty() {
                        let blob = piece.split_to(piece.len().min(BLOB_BYTES));
                        yield Ok(reader.message(&rpc, blob));
                    }
                }
                Ok(None) => break,
                Err(status) => {
                    call_record.finish(Some(&status));
                    yield Err(status);
                    return;
                }
            }
        }
        let mut digest = Bytes::copy_from_slice(&reader.digest());
        reader.skip(&mut digest, &mut skipped);
        source.resume.inspect(|resume| source.kept.remove(resume.id));
        yield Ok(reader.message(&rpc, digest));
        source.member.state_metrics().snapshot.observe(rt::elapsed_since(begun).as_secs_f64());
        call_record.finish(None);
    }
}

/// A checkpoint, and the layout of its file.
pub struct SnapshotFile {
    checkpoint: Arc<OpenCheckpoint>,
    layout: SnapshotWriter,
}

struct SnapshotFileReader {
    file: Arc<SnapshotFile>,
    next_chunk_number: usize,
    hasher: Sha256,
    /// Bytes not sent yet. As in etcd, without the digest.
    remaining_bytes: u64,
}

impl SnapshotFile {
    async fn create(source: &SnapshotSource) -> Result<Self, Status> {
        let confirmed = source.reads.read_barrier(Deadline::after(QUORUM_TIMEOUT)).await;
        if let (Err(error), Quorum::Required) = (&confirmed, source.quorum) {
            // Not `Unavailable`, which etcdctl would repeat without end.
            return Err(Status::failed_precondition(format!(
                "holdfast: snapshot not confirmed by a quorum: {error}; use another member, or if the quorum is lost, \
                 `holdfastctl snapshot save FILE --without-quorum`"
            )));
        }
        let checkpoint = Arc::new(OpenCheckpoint::create(source.member.store(), NAME_PREFIX).await.or_status()?);
        if confirmed.is_err() {
            let (member, state) = (Arc::clone(&source.member), Arc::clone(&checkpoint));
            rt::spawn_blocking(move || add_log_tail(&member, &state)).await.map_err(EngineError::Io).or_status()??;
        }
        let state = Arc::clone(&checkpoint);
        let plan = move |attempt: &ReadAttempt<'_>| SnapshotWriter::plan(&CountedView::new(&*state.view(), attempt));
        let info = ReadInfo::essential(None, Deadline::after(PLAN_TIMEOUT).instant());
        let layout = rt::reads().read(info, plan).await.map_err(RequestError::from)?.or_status()?;
        Ok(Self { checkpoint, layout })
    }
}

fn add_log_tail(member: &Member, checkpoint: &OpenCheckpoint) -> Result<(), Status> {
    let view = checkpoint.view();
    let mut state = Overlay::new(&*view);
    if let Some(stop) = log_tail::replay(&mut state, member.replica().log()).or_status()?.stop {
        return Err(Status::failed_precondition(format!(
            "holdfast: snapshot incomplete: {stop}; use another member, or stop this one and run \
             `holdfast snapshot save`, which saves the entries before"
        )));
    }
    let rows = state.into_batch();
    drop(view);
    checkpoint.engine().write(rows).or_status()
}

impl SnapshotFileReader {
    async fn open(source: &SnapshotSource) -> Result<Self, Status> {
        let file = match source.resume {
            Some(Resume { id, offset: 1.. }) => {
                source.kept.get(id).ok_or_else(|| Status::not_found("holdfast: snapshot not kept; save a new one"))?
            }
            _ => Arc::new(SnapshotFile::create(source).await?),
        };
        source.resume.inspect(|resume| source.kept.keep(resume.id, &file));
        let remaining_bytes = file.layout.total_bytes();
        Ok(Self { file, next_chunk_number: 0, hasher: Sha256::new(), remaining_bytes })
    }

    /// Drops up to `bytes` from the start of the piece, and subtracts them.
    fn skip(&mut self, piece: &mut Bytes, bytes: &mut u64) {
        let dropped = piece.split_to(piece.len().min(usize::try_from(*bytes).unwrap_or(usize::MAX))).len() as u64;
        *bytes -= dropped;
        self.remaining_bytes = self.remaining_bytes.saturating_sub(dropped);
    }

    /// Generates and hashes the next chunk on a thread for reads. `None` at the end.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Status> {
        let (file, number) = (Arc::clone(&self.file), self.next_chunk_number);
        let mut hasher = std::mem::take(&mut self.hasher);
        let made = rt::reads().run_step(move || {
            let chunk = file.layout.chunk(&*file.checkpoint.view(), number);
            if let Ok(Some(bytes)) = &chunk {
                hasher.update(bytes);
            }
            (hasher, chunk)
        });
        let (hasher, piece) = made.await.map_err(RequestError::from)?;
        self.hasher = hasher;
        self.next_chunk_number += 1;
        piece.or_status()
    }

    fn message(&mut self, rpc: &RpcMethod, blob: Bytes) -> SnapshotResponse {
        self.remaining_bytes = self.remaining_bytes.saturating_sub(blob.len() as u64);
        let message = SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining_bytes,
            blob,
            version: STORAGE_VERSION.to_owned(),
        };
        rpc.record_response(&message);
        message
    }

    fn digest(&self) -> [u8; 32] {
        self.hasher.clone().finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;

    use super::*;

    #[tokio::test]
    async fn stream_is_dropped_when_its_client_stops_reading() {
        let timeout = Duration::from_millis(100);
        let (held, mut dropped) = oneshot::channel::<()>();
        let slow = futures::stream::unfold((0, held), move |(number, held)| async move {
            rt::sleep(3 * timeout).await;
            Some((Ok(number), (number + 1, held)))
        });
        let mut stream = Box::pin(unless_unread(slow, timeout));
        for number in 0..2 {
            assert_eq!(stream.next().await.unwrap().unwrap(), number, "a slow server is not the client's fault");
        }
        rt::timeout(Duration::from_secs(10), &mut dropped).await.expect("it is still held").unwrap_err();
        assert!(stream.next().await.unwrap().unwrap_err().message().contains("stopped reading"));
    }
}
