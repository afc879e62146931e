//! Downloads snapshots. Those of Holdfast can be resumed.

use std::time::Duration;

use holdfast_proto::etcdserverpb::SnapshotRequest;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::metadata::{SNAPSHOT_ID, SNAPSHOT_OFFSET, SNAPSHOT_WITHOUT_QUORUM};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tonic::Code;
use tonic::metadata::MetadataValue;

use holdfast_client::internal::rt;
use holdfast_client::retry::{self, RequestKind};
use holdfast_client::{Client, Error};

/// Length of the SHA-256 digest at the end of a snapshot.
const DIGEST_BYTES: usize = 32;
/// Longest wait for the next chunk of a snapshot. The whole transfer has no time limit.
const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A snapshot that arrived complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedSnapshot {
    /// Bytes written, including the digest.
    pub bytes: u64,
    /// SHA-256 of everything before the digest; verified against the digest of the server.
    pub sha256: [u8; DIGEST_BYTES],
    /// Version of the server that made it; empty if unknown.
    pub version: String,
}

/// How much of one snapshot is saved. Holdfast keeps the snapshot for ten minutes after an interruption.
#[derive(Default)]
pub struct SnapshotDownload {
    /// 0 if it is not to be resumed.
    id: u64,
    digest: SnapshotDigest,
    is_resumable: bool,
    is_quorum_optional: bool,
}

impl SnapshotDownload {
    /// For a new snapshot.
    #[must_use]
    pub fn new() -> Self {
        Self { id: rand::random::<u64>().max(1), ..Self::default() }
    }

    /// For the download of an earlier process. Pass its bytes to [`add_saved`](Self::add_saved).
    #[must_use]
    pub fn with_id(id: u64) -> Self {
        Self { id, is_resumable: true, ..Self::default() }
    }

    /// Also accepts the snapshot of a member without a quorum. That has the rest of the member's log, and lacks the
    /// writes that have not reached it.
    pub fn allow_without_quorum(&mut self) {
        self.is_quorum_optional = true;
    }

    /// Adds the next bytes that an earlier process has saved, so that the download resumes after them.
    pub fn add_saved(&mut self, bytes: &[u8]) {
        self.digest.take(bytes);
    }

    /// The number by which the server recognizes this download.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// How many bytes have been received.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.digest.bytes
    }

    /// Whether another call of `download_snapshot` can use the bytes so far.
    #[must_use]
    pub fn is_resumable(&self) -> bool {
        self.is_resumable && self.bytes() > 0
    }
}

/// Downloads of snapshots.
#[easy_ext::ext(Snapshots)]
impl Client {
    /// Writes a snapshot of the member at `endpoint` to `writer` and verifies its digest. Holdfast rejects the call
    /// unless a quorum confirms that the member is up to date.
    ///
    /// # Errors
    /// [`Error::Snapshot`] if it is incomplete or corrupt, or the member's error. After any error, what was written
    /// must not be used.
    pub async fn snapshot(
        &self,
        endpoint: &str,
        writer: &mut (impl AsyncWrite + Unpin + Send),
    ) -> Result<SavedSnapshot, Error> {
        self.download_snapshot(endpoint, &mut SnapshotDownload::default(), writer, |_, _| {}).await
    }

    /// Like [`snapshot`](Self::snapshot), but writes only what `download` lacks. Calls `on_progress` with the bytes so
    /// far and in all.
    ///
    /// # Errors
    /// Rejected with [`Code::NotFound`] if the member cannot resume it: start a new download.
    pub async fn download_snapshot(
        &self,
        endpoint: &str,
        download: &mut SnapshotDownload,
        writer: &mut (impl AsyncWrite + Unpin + Send),
        mut on_progress: impl FnMut(u64, u64),
    ) -> Result<SavedSnapshot, Error> {
        let to_error = |status: tonic::Status| retry::into_error(RequestKind::Read, &status);
        let deadline = self.request_deadline();
        let connection = self.connect_at(endpoint, deadline).await.map_err(to_error)?;
        let connection = connection.log_in(deadline).await.map_err(to_error)?;
        let mut stub =
            MaintenanceClient::new(connection.channel()).max_decoding_message_size(self.options().response_bytes_max);
        let mut request = tonic::Request::new(SnapshotRequest {});
        if download.id != 0 {
            request.metadata_mut().insert(SNAPSHOT_ID, download.id.into());
            request.metadata_mut().insert(SNAPSHOT_OFFSET, download.bytes().into());
        }
        if download.is_quorum_optional {
            request.metadata_mut().insert(SNAPSHOT_WITHOUT_QUORUM, MetadataValue::from_static("true"));
        }
        let response = rt::timeout(SNAPSHOT_IDLE_TIMEOUT, stub.snapshot(request)).await;
        let response = response.map_err(|_| stream_idle_error(endpoint))?.map_err(to_error)?;
        download.is_resumable = response.metadata().contains_key(SNAPSHOT_OFFSET);
        if download.bytes() > 0 && !download.is_resumable {
            return Err(Error::Rejected {
                code: Code::NotFound,
                message: "the server cannot resume snapshots".to_owned(),
            });
        }
        let (mut stream, mut version) = (response.into_inner(), String::new());
        loop {
            let piece =
                rt::timeout(SNAPSHOT_IDLE_TIMEOUT, stream.message()).await.map_err(|_| stream_idle_error(endpoint))?;
            let Some(piece) = piece.map_err(to_error)? else {
                break;
            };
            writer.write_all(&piece.blob).await?;
            download.add_saved(&piece.blob);
            on_progress(download.bytes(), download.bytes().saturating_add(piece.remaining_bytes));
            if !piece.version.is_empty() {
                version = piece.version;
            }
        }
        download.is_resumable = false;
        writer.flush().await?;
        let (bytes, sha256) = download.digest.clone().finish()?;
        Ok(SavedSnapshot { bytes, sha256, version })
    }
}

fn stream_idle_error(endpoint: &str) -> Error {
    Error::Snapshot(format!("no data from {endpoint} for {SNAPSHOT_IDLE_TIMEOUT:?}"))
}

/// Hashes a stream whose last 32 bytes are the hash of everything before. Chunks may have any size.
#[derive(Clone, Default)]
struct SnapshotDigest {
    hasher: Sha256,
    /// The last bytes received, not hashed yet because they may be the digest.
    tail: Vec<u8>,
    bytes: u64,
}

impl SnapshotDigest {
    fn take(&mut self, blob: &[u8]) {
        self.bytes += blob.len() as u64;
        self.tail.extend_from_slice(blob);
        let hashable = self.tail.len().saturating_sub(DIGEST_BYTES);
        self.hasher.update(&self.tail[..hashable]);
        self.tail.drain(..hashable);
    }

    fn finish(self) -> Result<(u64, [u8; DIGEST_BYTES]), Error> {
        let sent: [u8; DIGEST_BYTES] =
            self.tail.try_into().map_err(|_| Error::Snapshot(format!("only {} bytes received", self.bytes)))?;
        let own: [u8; DIGEST_BYTES] = self.hasher.finalize().into();
        if own == sent {
            return Ok((self.bytes, own));
        }
        Err(Error::Snapshot("SHA-256 mismatch".into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream_of(content: &[u8]) -> Vec<u8> {
        let mut all = content.to_vec();
        all.extend_from_slice(&Sha256::digest(content));
        all
    }

    #[test]
    fn snapshot_digest_is_independent_of_chunk_size() {
        let all = stream_of(&[7; 100]);
        for piece in [1, 31, 32, 33, 99, 132] {
            let mut hasher = SnapshotDigest::default();
            all.chunks(piece).for_each(|blob| hasher.take(blob));
            assert_eq!(hasher.finish().expect("whole").0, 132, "pieces of {piece}");
        }
    }

    #[test]
    fn corrupt_or_truncated_snapshot_is_detected() {
        let all = stream_of(&[7; 100]);
        for bit in 0..all.len() * 8 {
            let mut corrupt = all.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            let mut hasher = SnapshotDigest::default();
            hasher.take(&corrupt);
            assert!(matches!(hasher.finish(), Err(Error::Snapshot(_))), "bit {bit}");
        }
        for kept in 0..all.len() {
            let mut hasher = SnapshotDigest::default();
            hasher.take(&all[..kept]);
            assert!(matches!(hasher.finish(), Err(Error::Snapshot(_))), "{kept} bytes");
        }
    }
}
