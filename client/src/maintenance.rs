//! Maintenance: status, hash, alarms, defragmentation, snapshots, leadership transfer.
//!
//! Most of these calls concern one member, so they take an endpoint and never use another.

use std::time::Duration;

use holdfast_proto::etcdserverpb::alarm_request::AlarmAction;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, HashKvRequest, HashKvResponse,
    MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, StatusRequest, StatusResponse,
};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::call::Route;
use crate::endpoints::Target;
use crate::retry::{self, RequestKind};
use crate::{Client, Error, rt};

/// Length of the SHA-256 digest at the end of a snapshot.
const DIGEST_BYTES: usize = 32;
/// Rewriting a whole store takes longer than other requests.
const DEFRAGMENT_TIMEOUT: Duration = Duration::from_secs(600);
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

impl Client {
    /// The status of the member at `endpoint`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if it cannot be reached.
    pub async fn status(&self, endpoint: &str) -> Result<StatusResponse, Error> {
        let send = |channel, request| async move { MaintenanceClient::new(channel).status(request).await };
        let route = Route { is_anonymous: true, ..Route::at(RequestKind::Read, endpoint) };
        self.core.unary(route, StatusRequest {}, send).await
    }

    /// The hash of the history up to `revision` (0: now) on the member at `endpoint`. Members with the same revision
    /// and compaction revision must have the same hash.
    ///
    /// # Errors
    /// Rejected for a compacted or future revision.
    pub async fn hash_kv(&self, endpoint: &str, revision: i64) -> Result<HashKvResponse, Error> {
        let send = |channel, request| async move { MaintenanceClient::new(channel).hash_kv(request).await };
        self.core.unary(Route::at(RequestKind::Read, endpoint), HashKvRequest { revision }, send).await
    }

    /// Defragments the member at `endpoint`: returns free space to the file system.
    pub async fn defragment(&self, endpoint: &str) -> Result<DefragmentResponse, Error> {
        let route = Route { timeout: Some(DEFRAGMENT_TIMEOUT), ..Route::at(RequestKind::Write, endpoint) };
        let send = |channel, request| async move { MaintenanceClient::new(channel).defragment(request).await };
        self.core.unary(route, DefragmentRequest {}, send).await
    }

    /// The active alarms.
    pub async fn alarms(&self) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmAction::Get, 0, AlarmType::None).await
    }

    /// Raises an alarm for a member (0: for all).
    pub async fn alarm_raise(&self, member: u64, alarm: AlarmType) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmAction::Activate, member, alarm).await
    }

    /// Disarms an alarm. Fix its cause first, or it is raised again.
    pub async fn alarm_disarm(&self, member: u64, alarm: AlarmType) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmAction::Deactivate, member, alarm).await
    }

    async fn alarm(&self, action: AlarmAction, member: u64, alarm: AlarmType) -> Result<AlarmResponse, Error> {
        let route = if action == AlarmAction::Get { Route::read() } else { Route::write() };
        let request = AlarmRequest { action: action.into(), member_id: member, alarm: alarm.into() };
        let send = |channel, request| async move { MaintenanceClient::new(channel).alarm(request).await };
        self.core.unary(route, request, send).await
    }

    /// Transfers leadership to another member. Only the leader can do this, so the client finds it first.
    ///
    /// # Errors
    /// Rejected if `target` cannot lead; [`Error::Unavailable`] without a leader, or if no endpoint is the leader's.
    pub async fn move_leader(&self, target: u64) -> Result<MoveLeaderResponse, Error> {
        self.find_leader().await;
        let Some(leader) = self.leader_endpoint() else {
            let message = format!("no leader endpoint given at {:?}; add the leader's endpoint", self.endpoints());
            return Err(Error::Unavailable { code: tonic::Code::Unavailable, message });
        };
        let send = |channel, request| async move { MaintenanceClient::new(channel).move_leader(request).await };
        self.core.unary(Route::at(RequestKind::Write, &leader), MoveLeaderRequest { target_id: target }, send).await
    }

    /// Writes a snapshot of the member at `endpoint` to `writer` and verifies its digest.
    ///
    /// # Errors
    /// [`Error::Snapshot`] if it is incomplete or corrupt, or the member's error. After any error, what was written
    /// must not be used.
    pub async fn snapshot(
        &self,
        endpoint: &str,
        writer: &mut (impl AsyncWrite + Unpin + Send),
    ) -> Result<SavedSnapshot, Error> {
        let to_error = |status: tonic::Status| retry::into_error(RequestKind::Read, &status);
        let slot = self.core.endpoints.pick(&Target::At(endpoint.to_owned()));
        let deadline = rt::Instant::now() + self.core.options.request_timeout;
        let connection = self.core.connection(&slot, deadline).await.map_err(to_error)?;
        let mut stub =
            MaintenanceClient::new(connection.channel).max_decoding_message_size(self.core.options.response_bytes_max);
        let stream = rt::timeout(SNAPSHOT_IDLE_TIMEOUT, stub.snapshot(SnapshotRequest {})).await;
        let mut stream = stream.map_err(|_| stream_idle_error(endpoint))?.map_err(to_error)?.into_inner();

        let mut hasher = SnapshotDigest::default();
        let mut version = String::new();
        loop {
            let piece =
                rt::timeout(SNAPSHOT_IDLE_TIMEOUT, stream.message()).await.map_err(|_| stream_idle_error(endpoint))?;
            let Some(piece) = piece.map_err(to_error)? else {
                break;
            };
            writer.write_all(&piece.blob).await?;
            hasher.take(&piece.blob);
            if !piece.version.is_empty() {
                version = piece.version;
            }
        }
        writer.flush().await?;
        let (bytes, sha256) = hasher.finish()?;
        Ok(SavedSnapshot { bytes, sha256, version })
    }
}

fn stream_idle_error(endpoint: &str) -> Error {
    Error::Snapshot(format!("no data from {endpoint} for {SNAPSHOT_IDLE_TIMEOUT:?}"))
}

/// Hashes a stream whose last 32 bytes are the hash of everything before. Chunks may have any size.
#[derive(Default)]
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
