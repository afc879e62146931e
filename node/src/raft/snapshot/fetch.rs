//! Fetches a snapshot from a peer, to repair this member's state.
//!
//! ```text
//!   damaged member (fetch)                          peer with a whole state (serve)
//!   wanted: must cover this entry  -------------->  state verified, checkpoint made if the newest is too old
//!          <------------------------------------    offer: position, members, files
//!   missing parts                  -------------->
//!          <------------------------------------    chunks
//! ```

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use holdfast_base::metrics::RepairMetrics;
use holdfast_base::rt;
use holdfast_proto::peer;
use holdfast_proto::peer::snapshot_part::Part;
use holdfast_proto::peer::snapshot_request::{Step, Wanted};
use tonic::{Status, Streaming};

use super::super::types::OpenraftVote;
use super::checkpoints::Snapshot;
use super::receive::{IncomingSnapshot, SnapshotReceiver};
use super::send::{chunks, offer_of};
use crate::raft::transport::peers::{PeerPool, Purpose};

/// While a peer verifies its state, makes a checkpoint and digests its files, it sends signs of life.
const PREPARING_INTERVAL: Duration = Duration::from_secs(2);
/// A peer that sends none for this long is not reachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for the damaged member to compare the offer with its files, and maximum time between two chunks.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("{0}")]
    Peer(Box<Status>),
    #[error("peer timeout: {0}")]
    Timeout(&'static str),
    #[error("the leader is sending a snapshot")]
    LeaderSending,
    #[error("snapshot not stored: {0}")]
    Disk(#[from] std::io::Error),
}

impl From<Status> for FetchError {
    fn from(status: Status) -> Self {
        Self::Peer(Box::new(status))
    }
}

/// Fetches a snapshot that covers `index` into the receiver's directory. Files that are there already, from an earlier
/// attempt, are not fetched again.
pub async fn fetch(
    peers: &PeerPool,
    member: u64,
    index: u64,
    receiver: &SnapshotReceiver,
    metrics: &RepairMetrics,
) -> Result<IncomingSnapshot, FetchError> {
    let mut client = peers.raft(member, Purpose::Snapshot)?;
    let (requests, queued) = tokio::sync::mpsc::channel(2);
    let wanted = Wanted { envelope: Some(peers.envelope(member)), index, is_for_witness: peers.is_witness() };
    // The channel has capacity for both requests.
    let _sent = requests.try_send(peer::SnapshotRequest { step: Some(Step::Wanted(wanted)) });
    let queued = futures::stream::unfold(queued, |mut queued| async { Some((queued.recv().await?, queued)) });
    let opened = within(ANSWER_TIMEOUT, "snapshot offer", client.fetch_snapshot(queued)).await;
    if !matches!(opened, Ok(Ok(_))) {
        peers.record_failure(member, Purpose::Snapshot);
    }
    let mut parts = opened??.into_inner();
    let offer = loop {
        match within(ANSWER_TIMEOUT, "snapshot offer", parts.message()).await??.and_then(|part| part.part) {
            Some(Part::Offer(offer)) => break offer,
            Some(Part::Preparing(_)) => {}
            _ => return Err(Status::internal("snapshot offer missing").into()),
        }
    };
    if offer.is_for_witness != peers.is_witness() {
        return Err(Status::failed_precondition("its version has no snapshots for a witness").into());
    }
    let accepting = receiver.clone();
    let (transfer, missing) = rt::spawn_blocking(move || {
        // Not the files of this member's own checkpoint: they may be damaged too.
        let transfer = accepting.accept_offer(offer, None)?;
        let missing = accepting.missing_parts(&transfer)?;
        Ok::<_, std::io::Error>((transfer, missing))
    })
    .await??;
    let _sent = requests.try_send(peer::SnapshotRequest { step: Some(Step::Missing(missing)) });
    while let Some(part) = within(STALL_TIMEOUT, "snapshot chunk", parts.message()).await?? {
        let Some(Part::Chunk(chunk)) = part.part else { continue };
        metrics.received_bytes.inc_by(chunk.data.len() as u64);
        let (writing, into) = (receiver.clone(), transfer.clone());
        rt::spawn_blocking(move || writing.write(&into, &chunk)).await??;
    }
    Ok(transfer)
}

async fn within<T>(timeout: Duration, what: &'static str, work: impl Future<Output = T>) -> Result<T, FetchError> {
    rt::timeout(timeout, Box::pin(work)).await.map_err(|_elapsed| FetchError::Timeout(what))
}

/// Sends an offer once `prepared` is complete, then the parts that the requests name as missing.
pub fn serve(
    envelope: peer::Envelope,
    vote: OpenraftVote,
    prepared: impl Future<Output = std::io::Result<(Snapshot, Vec<Bytes>)>> + Send + 'static,
    mut requests: Streaming<peer::SnapshotRequest>,
) -> impl Stream<Item = Result<peer::SnapshotPart, Status>> + Send + 'static {
    async_stream::try_stream! {
        let mut prepared = Box::pin(prepared);
        let (snapshot, digests) = loop {
            match rt::timeout(PREPARING_INTERVAL, &mut prepared).await {
                Ok(prepared) => {
                    break prepared.map_err(|error| Status::failed_precondition(format!("no snapshot: {error}")))?;
                }
                Err(_elapsed) => yield peer::SnapshotPart { part: Some(Part::Preparing(peer::Blank {})) },
            }
        };
        let offer = offer_of(envelope, &vote, &snapshot.meta, &snapshot.snapshot, digests);
        // Keeps the checkpoint until the stream ends.
        let files = snapshot.snapshot;
        yield peer::SnapshotPart { part: Some(Part::Offer(offer)) };
        let answer = rt::timeout(STALL_TIMEOUT, Box::pin(requests.message())).await;
        let answer = answer.map_err(|_elapsed| Status::deadline_exceeded("list of missing parts timed out"))??;
        if let Some(peer::SnapshotRequest { step: Some(Step::Missing(missing)) }) = answer {
            let mut chunks = std::pin::pin!(chunks(envelope, files, missing, Arc::new(AtomicU64::new(u64::MAX))));
            while let Some(chunk) = chunks.next().await {
                yield peer::SnapshotPart { part: Some(Part::Chunk(chunk)) };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::FaultyDisk;

    use super::*;

    #[tokio::test]
    async fn next_attempt_uses_the_new_url_of_a_member_that_has_moved() {
        let (peers, urls) = (PeerPool::in_memory(), ["http://127.0.0.1:1".to_owned(), "http://127.0.0.1:2".to_owned()]);
        urls.chunks(1).for_each(|url| peers.set_address(2, url));
        let receiver = SnapshotReceiver::open(Arc::new(FaultyDisk::new(1)), "/incoming".into()).unwrap();
        for url in urls {
            assert_eq!(peers.url_of(2, Purpose::Snapshot), Some(url));
            fetch(&peers, 2, 0, &receiver, &RepairMetrics::default()).await.unwrap_err();
        }
    }
}
