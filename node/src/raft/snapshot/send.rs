//! Sends a snapshot to a follower: the offer, then the parts that it lacks.
//!
//! Only one chunk is in memory. A transfer may take any time, but is aborted when it stalls.

use std::future::Future;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use holdfast_base::env::{Disk, OpenMode};
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::peer;
use holdfast_proto::peer::raft_client::RaftClient;
use openraft::alias::SnapshotOf;
use openraft::raft::SnapshotResponse;
use tonic::Status;

use super::super::convert;
use super::super::types::{OpenraftVote, SnapshotMeta, TypeConfig};
use super::checkpoints::Checkpoints;
use super::{CHUNK_BYTES, DIGEST_MISMATCH, SnapshotFiles, chunk_buffer};
use crate::net;
use crate::raft::transport::peers::PeerPool;
use crate::raft::transport::reachability::PeerReachability;

/// Time for the receiver to answer an offer, besides reading the files it has.
const OFFER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time between two chunks. Long, because connections buffer megabytes, which takes a while on slow links.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);
/// Time for the receiver to install, besides reading the files.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum data in transit after the last chunk: the connection's window and kernel buffers.
const IN_TRANSIT_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Minimum rate at which the receiver digests files.
const DIGEST_BYTES_PER_S_MIN: u64 = 16 * 1024 * 1024;

/// The member that gets a snapshot.
pub struct SnapshotTarget<'a> {
    pub member: u64,
    pub client: RaftClient<net::Channel>,
    pub peers: &'a PeerPool,
    pub log: &'a PeerReachability,
}

/// Sends the snapshot, or to a witness one without keys.
pub async fn send_to(
    target: SnapshotTarget<'_>,
    checkpoints: &Checkpoints,
    vote: OpenraftVote,
    snapshot: SnapshotOf<TypeConfig, SnapshotFiles>,
) -> Result<SnapshotResponse<TypeConfig>, Status> {
    let index = snapshot.meta.last_log_id.map_or(0, |last| last.index);
    let send = |snapshot| Box::pin(send(&target, vote, snapshot, checkpoints));
    if let Some(response) = send(snapshot).await? {
        return Ok(response);
    }
    let (without_keys, _digests) = checkpoints.for_witness(target.member, index).await?;
    send(without_keys).await?.ok_or_else(|| Status::internal("snapshot for a witness rejected"))
}

/// Offers a snapshot and sends the parts that the receiver lacks. `None` if the receiver wants one for a witness.
async fn send(
    target: &SnapshotTarget<'_>,
    vote: OpenraftVote,
    snapshot: SnapshotOf<TypeConfig, SnapshotFiles>,
    checkpoints: &Checkpoints,
) -> Result<Option<SnapshotResponse<TypeConfig>>, Status> {
    let transfer = checkpoints.receivers().begin(target.member);
    let (mut client, envelope) = (target.client.clone(), target.peers.envelope(target.member));
    let data = snapshot.snapshot;
    data.check_whole()?;
    let to_digest = data.clone();
    let digests = rt::spawn_blocking(move || to_digest.digest_all())
        .await
        .and_then(|digests| digests)
        .map_err(|error| Status::internal(format!("snapshot read failed: {error}")))?;
    let offer = offer_of(envelope, &vote, &snapshot.meta, &data, digests);
    let reading = digest_time_max(&data);
    let missing = rt::timeout(OFFER_TIMEOUT + reading, client.offer_snapshot(offer))
        .await
        .map_err(|_| Status::deadline_exceeded("snapshot offer timeout"))??
        .into_inner();
    if missing.is_witness {
        return Ok(None);
    }
    let bytes = missing_bytes(&data, &missing);
    let left = transfer.answered(total_bytes(&data), bytes);
    if missing.vote.is_some() {
        let vote = convert::vote_from_wire(missing.vote).map_err(|error| Status::internal(error.to_string()))?;
        return Ok(Some(SnapshotResponse::new(vote)));
    }
    // Only now, because it reads all files, and openraft offers each checkpoint to members that are down, too.
    let to_verify = data.clone();
    rt::spawn_blocking(move || to_verify.verify_checksums()).await?;
    data.check_whole()?;
    let (peer_id, transfer_id, started) = (MemberId(envelope.to_member), missing.transfer_id.clone(), rt::now());
    let peer_name = target.peers.name_of(peer_id);
    target.log.snapshot_started(peer_id, &peer_name, &transfer_id, bytes);
    let chunks = chunks(envelope, data.clone(), missing, Arc::clone(&left));
    let index = snapshot.meta.last_log_id.map_or(0, |last| last.index);
    let sending = client.send_snapshot(checkpoints.rate_limit().pace(index, chunks));
    let timeouts = Timeouts { stall: STALL_TIMEOUT, install: INSTALL_TIMEOUT + reading };
    let installed = match await_with_progress(sending, &left, timeouts).await? {
        Ok(installed) => installed.into_inner(),
        Err(status) => {
            let rejection = status.message().to_owned();
            rt::spawn_blocking(move || verify_rejected_file(&data, &rejection)).await?;
            return Err(status);
        }
    };
    target.log.snapshot_finished(peer_id, &peer_name, &transfer_id, rt::elapsed_since(started));
    let vote = convert::vote_from_wire(installed.vote).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Some(SnapshotResponse::new(vote)))
}

/// Finds out whether a file that the receiver rejected is damaged here. The receiver's disk may be at fault too.
fn verify_rejected_file(data: &SnapshotFiles, rejection: &str) {
    for file in data.files.iter().filter(|file| rejection.contains(&format!("{DIGEST_MISMATCH}: {};", file.name))) {
        if let Err(error) = data.verify(file) {
            data.record_damage(&file.name, &error);
        }
    }
}

pub(super) fn offer_of(
    envelope: peer::Envelope,
    vote: &OpenraftVote,
    meta: &SnapshotMeta,
    data: &SnapshotFiles,
    digests: Vec<Bytes>,
) -> peer::SnapshotOffer {
    let files = data.files.iter().zip(digests).map(|(file, sha256)| peer::SnapshotFile {
        name: file.name.clone(),
        length: file.length,
        sha256,
    });
    peer::SnapshotOffer {
        envelope: Some(envelope),
        vote: Some(convert::vote_to_wire(vote)),
        last_log: convert::optional_log_id_to_wire(meta.last_log_id.as_ref()),
        membership_log: convert::optional_log_id_to_wire(meta.last_membership.log_id().as_ref()),
        membership: Some(convert::membership_to_wire(meta.last_membership.membership())),
        files: files.collect(),
        is_for_witness: data.is_for_witness,
    }
}

/// Before installing, the receiver digests all files, even those it already had.
fn digest_time_max(data: &SnapshotFiles) -> Duration {
    Duration::from_secs(total_bytes(data) / DIGEST_BYTES_PER_S_MIN)
}

fn total_bytes(data: &SnapshotFiles) -> u64 {
    data.files.iter().map(|file| file.length).sum()
}

struct Timeouts {
    /// Between two chunks.
    stall: Duration,
    /// From the last chunk to the response.
    install: Duration,
}

/// Awaits a transfer while `left` decreases. At zero, allows time to install, plus the time for the bytes in
/// transit at the average rate.
async fn await_with_progress<T>(
    transfer: impl Future<Output = T>,
    left: &AtomicU64,
    timeouts: Timeouts,
) -> Result<T, Status> {
    let mut transfer = std::pin::pin!(transfer);
    let (started, bytes) = (rt::now(), left.load(Ordering::Relaxed));
    let travelling = IN_TRANSIT_BYTES_MAX as f64 / bytes.max(IN_TRANSIT_BYTES_MAX) as f64;
    let mut before = u64::MAX;
    loop {
        let now = left.load(Ordering::Relaxed);
        if now == before {
            return Err(Status::deadline_exceeded(format!("snapshot transfer stalled: {now} bytes left")));
        }
        before = now;
        let timeout =
            if now == 0 { timeouts.install + rt::elapsed_since(started).mul_f64(travelling) } else { timeouts.stall };
        if let Ok(ended) = rt::timeout(timeout, &mut transfer).await {
            return Ok(ended);
        }
    }
}

pub(super) fn missing_bytes(data: &SnapshotFiles, missing: &peer::SnapshotMissing) -> u64 {
    let length_of = |name: &str| data.files.iter().find(|file| file.name == name).map_or(0, |file| file.length);
    missing.parts.iter().map(|part| length_of(&part.name).saturating_sub(part.offset)).sum()
}

/// Streams the missing parts. A failed read ends the stream early, and marks the checkpoint. `left` counts
/// unsent bytes.
pub(super) fn chunks(
    envelope: peer::Envelope,
    data: SnapshotFiles,
    missing: peer::SnapshotMissing,
    left: Arc<AtomicU64>,
) -> impl Stream<Item = peer::SnapshotChunk> + Send + 'static {
    async_stream::stream! {
        // Move all of `data`: capturing only the used fields would drop the reference that protects the directory.
        let data = data;
        let mut envelope = Some(envelope);
        for part in missing.parts {
            let Some(file) = data.files.iter().find(|file| file.name == part.name).cloned() else { continue };
            let mut offset = part.offset;
            loop {
                let (disk, path, length) = (Arc::clone(&data.disk), data.dir.join(&file.name), file.length);
                let read = rt::spawn_blocking(move || read_chunk(disk.as_ref(), &path, offset, length)).await;
                let piece = match read.and_then(|piece| piece) {
                    Ok(piece) => piece,
                    Err(error) => {
                        data.record_damage(&file.name, &error);
                        return;
                    }
                };
                let sent = piece.len() as u64;
                yield peer::SnapshotChunk {
                    envelope: envelope.take(),
                    transfer_id: missing.transfer_id.clone(),
                    name: file.name.clone(),
                    offset,
                    crc32: crc32fast::hash(&piece),
                    data: piece,
                };
                offset += sent;
                left.fetch_sub(sent, Ordering::Relaxed);
                if offset >= file.length {
                    break;
                }
            }
        }
    }
}

fn read_chunk(disk: &dyn Disk, path: &Path, offset: u64, length: u64) -> io::Result<Bytes> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let chunk = chunk_buffer(&mut buffer, length - offset);
    disk.open(path, OpenMode::Read)?.read_exact_at(chunk, offset)?;
    let piece_length = chunk.len();
    buffer.truncate(piece_length);
    Ok(Bytes::from(buffer))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use holdfast_base::env::FaultyDisk;
    use holdfast_base::rt::Rt;
    use holdfast_store::storage::CheckpointFile;
    use openraft_rt::AsyncRuntime as _;

    use super::*;

    #[test]
    fn transfer_times_out_only_without_progress() {
        const TIMEOUTS: Timeouts = Timeouts { stall: Duration::from_millis(500), install: Duration::from_millis(500) };
        let left = AtomicU64::new(30);
        Rt::run(async {
            let slow = async {
                for _ in 0..30 {
                    rt::sleep(TIMEOUTS.stall / 10).await;
                    left.fetch_sub(1, Ordering::Relaxed);
                }
            };
            await_with_progress(slow, &left, TIMEOUTS)
                .await
                .expect("it took three times as long, and moved all the time");
            left.store(7, Ordering::Relaxed);
            let stalled = await_with_progress(futures::future::pending::<()>(), &left, TIMEOUTS).await.unwrap_err();
            assert!(stalled.message().contains("7 bytes left"), "{stalled}");
        });
    }

    #[test]
    fn rejected_file_marks_the_checkpoint_only_if_it_has_changed_here() {
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
        disk.create_dir_all(Path::new("/checkpoint")).unwrap();
        let open = disk.open(Path::new("/checkpoint/CURRENT"), OpenMode::CreateNew).unwrap();
        open.write_all_at(b"whole", 0).unwrap();
        let file = CheckpointFile { name: "CURRENT".to_owned(), length: 5, is_shared: false };
        let data = SnapshotFiles::new(disk, PathBuf::from("/checkpoint"), vec![file]);
        data.digest_all().unwrap();
        let rejection = format!("{DIGEST_MISMATCH}: CURRENT; it is fetched again");
        verify_rejected_file(&data, &rejection);
        assert_eq!(data.damaged_file.get(), None);
        open.write_all_at(b"x", 0).unwrap();
        verify_rejected_file(&data, &rejection);
        assert_eq!(data.damaged_file.get().unwrap(), "CURRENT");
    }

    #[test]
    fn checkpoint_is_in_use_while_it_is_sent() {
        let own_checkpoint = SnapshotFiles::new(Arc::new(FaultyDisk::new(1)), PathBuf::from("/checkpoint"), Vec::new());
        let sent =
            chunks(peer::Envelope::default(), own_checkpoint.clone(), peer::SnapshotMissing::default(), Arc::default());
        assert!(own_checkpoint.is_in_use());
        drop(sent);
        assert!(!own_checkpoint.is_in_use());
    }
}
