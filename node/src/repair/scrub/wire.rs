//! Conversions to and from the protocol between members.

use std::fmt::Display;

use holdfast_base::types::Revision;
use holdfast_proto::peer;
use holdfast_proto::peer::hash_chunk_response::Result as Answer;
use holdfast_store::mvcc::{CHUNK_HASH_FORMAT, Chunk, ChunkHash, HistoryPoint};

use super::chunk::{ChunkRequest, Pace};
use super::compare::ChunkAnswer;

pub fn request_to_wire(envelope: peer::Envelope, request: ChunkRequest) -> peer::HashChunkRequest {
    peer::HashChunkRequest {
        envelope: Some(envelope),
        format: CHUNK_HASH_FORMAT,
        revision: request.at.revision.0,
        compact_revision: request.at.compacted.0,
        start: request.chunk.start,
        end: request.chunk.end,
        bytes_max: request.bytes_max,
        is_paced: request.pace == Pace::Background,
        applied_index: request.applied_index.unwrap_or(0),
    }
}

/// Fails if the requesting member hashes rows in another way, because it runs another version.
pub fn request_from_wire(request: peer::HashChunkRequest) -> Result<ChunkRequest, ChunkAnswer> {
    if request.format != CHUNK_HASH_FORMAT {
        return Err(ChunkAnswer::Unavailable("it runs another version".to_owned()));
    }
    Ok(ChunkRequest {
        at: HistoryPoint { compacted: Revision(request.compact_revision), revision: Revision(request.revision) },
        chunk: Chunk { start: request.start, end: request.end },
        bytes_max: request.bytes_max,
        pace: if request.is_paced { Pace::Background } else { Pace::Full },
        applied_index: Some(request.applied_index).filter(|index| *index != 0),
    })
}

pub fn answer_to_wire(answer: ChunkAnswer) -> peer::HashChunkResponse {
    let result = match answer {
        ChunkAnswer::Hash(hash) => Answer::Hash(peer::ChunkHash {
            sha256: hash.sha256.to_vec().into(),
            end: hash.end,
            rows: hash.rows,
            bytes: hash.bytes,
        }),
        ChunkAnswer::Compacted(at) => Answer::Compacted(at.0),
        ChunkAnswer::MarkerMissed => Answer::MarkerMissed(peer::Blank {}),
        ChunkAnswer::Damaged(detail) => Answer::Damage(detail),
        ChunkAnswer::Unavailable(reason) => Answer::Unavailable(reason),
    };
    peer::HashChunkResponse { result: Some(result), is_unconfirmed: false }
}

pub fn answer_from_wire(response: peer::HashChunkResponse) -> ChunkAnswer {
    let invalid = |what: &dyn Display| ChunkAnswer::Unavailable(format!("invalid answer: {what}"));
    match response.result {
        Some(Answer::Hash(hash)) => match <[u8; 32]>::try_from(&hash.sha256[..]) {
            Ok(sha256) => ChunkAnswer::Hash(ChunkHash { sha256, end: hash.end, rows: hash.rows, bytes: hash.bytes }),
            Err(error) => invalid(&error),
        },
        Some(Answer::Compacted(at)) => ChunkAnswer::Compacted(Revision(at)),
        Some(Answer::MarkerMissed(_)) => ChunkAnswer::MarkerMissed,
        Some(Answer::Damage(detail)) => ChunkAnswer::Damaged(detail),
        Some(Answer::Unavailable(reason)) => ChunkAnswer::Unavailable(reason),
        None => invalid(&"empty"),
    }
}
