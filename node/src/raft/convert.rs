//! Converts between openraft's types and the messages of `holdfast.peer.v1`.
//!
//! Log and wire share one entry encoding, independent of openraft's layouts, so an entry has the same checksum in both.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use holdfast_base::codec::message::decode_all_fields;
use holdfast_base::env::mutant_active;
use holdfast_base::types::{FeatureLevel, LogId, Vote};
use holdfast_proto::peer;
use holdfast_store::wal::{RawEntry, Wal};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::{AnyError, EntryPayload};
use prost::Message;

use super::types::{
    EncodedBatch, MemberAttributes, OpenraftEntry, OpenraftLogId, OpenraftMembership, OpenraftVote, TypeConfig,
};
use crate::apply::entry::{KIND_BATCH, KIND_BLANK, KIND_MEMBERSHIP, unknown_kind};

fn invalid(detail: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail.into())
}

// ---- positions and votes ----

pub fn log_id(raft: &OpenraftLogId) -> LogId {
    LogId { term: **raft.committed_leader_id(), index: raft.index }
}

pub fn raft_log_id(id: LogId) -> OpenraftLogId {
    openraft::LogId { leader_id: id.term.into(), index: id.index }
}

fn log_id_to_wire(raft: &OpenraftLogId) -> peer::LogId {
    let id = log_id(raft);
    peer::LogId { term: id.term, index: id.index }
}

pub fn optional_log_id_to_wire(raft: Option<&OpenraftLogId>) -> Option<peer::LogId> {
    raft.map(log_id_to_wire)
}

pub fn log_id_from_wire(wire: peer::LogId) -> OpenraftLogId {
    raft_log_id(LogId { term: wire.term, index: wire.index })
}

pub fn vote(raft: &OpenraftVote) -> Vote {
    Vote { term: raft.leader_id().term, node: raft.leader_id().voted_for, committed: raft.is_committed() }
}

pub fn raft_vote(vote: Vote) -> OpenraftVote {
    if vote.committed {
        OpenraftVote::new_committed(vote.term, vote.node)
    } else {
        OpenraftVote::new(vote.term, vote.node)
    }
}

pub fn vote_to_wire(raft: &OpenraftVote) -> peer::Vote {
    let vote = vote(raft);
    peer::Vote { term: vote.term, node: vote.node, committed: vote.committed }
}

pub fn vote_from_wire(wire: Option<peer::Vote>) -> io::Result<OpenraftVote> {
    let wire = wire.ok_or_else(|| invalid("raft message without vote"))?;
    Ok(raft_vote(Vote { term: wire.term, node: wire.node, committed: wire.committed }))
}

// ---- membership ----

pub fn member_to_wire(id: u64, member: &MemberAttributes) -> peer::MemberInfo {
    peer::MemberInfo {
        id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        zone: member.zone.clone(),
        incarnation: member.incarnation,
        is_pending_voter: member.is_pending_voter,
        history_id: member.history_id,
        feature_level: member.feature_level.0,
        role: member.role.into(),
        is_awaited: member.is_awaited,
        predecessor: member.predecessor,
        decommissioned: member.decommissioned.clone(),
    }
}

pub fn member_from_wire(wire: peer::MemberInfo) -> MemberAttributes {
    MemberAttributes {
        role: wire.role(),
        name: wire.name,
        peer_urls: wire.peer_urls,
        client_urls: wire.client_urls,
        zone: wire.zone,
        incarnation: wire.incarnation,
        is_pending_voter: wire.is_pending_voter,
        history_id: wire.history_id,
        feature_level: FeatureLevel(wire.feature_level),
        is_awaited: wire.is_awaited,
        predecessor: wire.predecessor,
        decommissioned: wire.decommissioned,
    }
}

pub fn membership_to_wire(membership: &OpenraftMembership) -> peer::Membership {
    let configs = membership.get_joint_config().iter();
    peer::Membership {
        configs: configs.map(|ids| peer::VoterSet { member_ids: ids.iter().copied().collect() }).collect(),
        members: membership.nodes().map(|(id, member)| member_to_wire(*id, member)).collect(),
    }
}

fn encode_membership(membership: &OpenraftMembership) -> Bytes {
    Bytes::from(membership_to_wire(membership).encode_to_vec())
}

fn decode_membership(encoded: Bytes) -> io::Result<OpenraftMembership> {
    membership_from_wire(decode_all_fields(encoded)?)
}

pub fn membership_from_wire(wire: peer::Membership) -> io::Result<OpenraftMembership> {
    let configs: Vec<BTreeSet<u64>> =
        wire.configs.into_iter().map(|set| set.member_ids.into_iter().collect()).collect();
    let members: BTreeMap<u64, MemberAttributes> =
        wire.members.into_iter().map(|info| (info.id, member_from_wire(info))).collect();
    OpenraftMembership::new(configs, members).map_err(|error| invalid(format!("invalid membership: {error}")))
}

// ---- entries ----

/// An entry in its on-disk encoding.
pub fn entry_to_raw(entry: &OpenraftEntry) -> RawEntry {
    let (kind, payload) = match &entry.payload {
        EntryPayload::Blank => (KIND_BLANK, Bytes::new()),
        EntryPayload::Normal(batch) => (KIND_BATCH, batch.0.clone()),
        EntryPayload::Membership(membership) => (KIND_MEMBERSHIP, encode_membership(membership)),
    };
    RawEntry { log_id: log_id(&entry.log_id), kind, payload }
}

pub fn entry_from_raw(raw: RawEntry) -> io::Result<OpenraftEntry> {
    let payload = match raw.kind {
        KIND_BLANK => EntryPayload::Blank,
        KIND_BATCH => EntryPayload::Normal(EncodedBatch(raw.payload)),
        KIND_MEMBERSHIP => {
            let membership = decode_membership(raw.payload)
                .map_err(|error| invalid(format!("invalid membership in log entry {}: {error}", raw.log_id)))?;
            EntryPayload::Membership(membership)
        }
        _ => return Err(unknown_kind(&raw)),
    };
    Ok(OpenraftEntry { log_id: raft_log_id(raw.log_id), payload })
}

/// The newest membership entry on disk before the index `end`, if it is readable.
pub fn newest_membership(log: &Wal, end: u64) -> Option<(LogId, OpenraftMembership)> {
    let at = log.last_of_kind(KIND_MEMBERSHIP, end)?;
    let entry = log.read(at.index..at.index + 1, usize::MAX).ok()?.pop()?;
    match entry_from_raw(entry).ok()?.payload {
        EntryPayload::Membership(membership) => Some((at, membership)),
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    }
}

fn entry_to_wire(entry: OpenraftEntry) -> peer::Entry {
    let id = Some(log_id_to_wire(&entry.log_id));
    let payload = match entry.payload {
        EntryPayload::Blank => peer::entry::Payload::Blank(peer::Blank {}),
        EntryPayload::Normal(batch) => peer::entry::Payload::Batch(batch.0),
        EntryPayload::Membership(membership) => peer::entry::Payload::Membership(encode_membership(&membership)),
    };
    peer::Entry { id, payload: Some(payload) }
}

fn entry_from_wire(wire: peer::Entry) -> io::Result<OpenraftEntry> {
    let id = wire.id.ok_or_else(|| invalid("log entry without position"))?;
    let payload = match wire.payload.ok_or_else(|| invalid("log entry without payload"))? {
        peer::entry::Payload::Blank(_) => EntryPayload::Blank,
        peer::entry::Payload::Batch(bytes) => EntryPayload::Normal(EncodedBatch(bytes)),
        peer::entry::Payload::Membership(encoded) => EntryPayload::Membership(decode_membership(encoded)?),
    };
    Ok(OpenraftEntry { log_id: log_id_from_wire(id), payload })
}

// ---- appends ----

pub fn append_to_wire(envelope: peer::Envelope, request: AppendEntriesRequest<TypeConfig>) -> peer::AppendRequest {
    debug_assert_eq!(check_append(&request).map_err(|error| error.to_string()), Ok(()));
    peer::AppendRequest {
        envelope: Some(envelope),
        vote: Some(vote_to_wire(&request.vote)),
        prev: optional_log_id_to_wire(request.prev_log_id.as_ref()),
        entries: request.entries.into_iter().map(entry_to_wire).collect(),
        leader_commit: optional_log_id_to_wire(request.leader_commit.as_ref()),
        acknowledged: Vec::new(),
        leader_synced: None,
    }
}

pub fn append_from_wire(wire: peer::AppendRequest) -> io::Result<AppendEntriesRequest<TypeConfig>> {
    let request = AppendEntriesRequest {
        vote: vote_from_wire(wire.vote)?,
        prev_log_id: wire.prev.map(log_id_from_wire),
        entries: wire.entries.into_iter().map(entry_from_wire).collect::<io::Result<_>>()?,
        leader_commit: wire.leader_commit.map(log_id_from_wire),
    };
    check_append(&request)?;
    Ok(request)
}

/// Requires consecutive entries after `prev`, with terms that never decrease or exceed the leader's.
fn check_append(request: &AppendEntriesRequest<TypeConfig>) -> io::Result<()> {
    let leader = vote(&request.vote).term;
    // A stalled stream of an older version may pair its vote with a later term's commit (openraft #2245). The follower
    // would then apply entries that this later term has replaced.
    if let Some(commit) = request.leader_commit.as_ref().map(log_id).filter(|commit| commit.term > leader) {
        return Err(invalid(format!("invalid append: leader term {leader}, commit {commit}")));
    }
    let mut before = request.prev_log_id.as_ref().map(log_id);
    for current in request.entries.iter().map(|entry| log_id(&entry.log_id)) {
        let follows = before.is_none_or(|before| current.index == before.index + 1 && current.term >= before.term);
        if !follows || current.term > leader {
            let before = before.map_or("log start".to_owned(), |before| before.to_string());
            return Err(invalid(format!("invalid append: leader term {leader}, {current} after {before}")));
        }
        before = Some(current);
    }
    Ok(())
}

/// Drops the hint of a conflict. With it the leader would not probe the entries that the follower has acknowledged, and
/// `acknowledged.rs` would miss their loss.
pub fn append_result_to_wire(result: &AppendResult<TypeConfig>) -> peer::AppendResponse {
    use peer::append_response::Result as Wire;
    let (result, at) = match result {
        Ok(upto) => (Wire::Success(peer::Blank {}), upto.as_ref()),
        Err(AppendError::Conflict { log_id, hint: _ }) => (Wire::Conflict(peer::Blank {}), Some(log_id)),
        Err(AppendError::HigherVote(vote)) => (Wire::HigherVote(vote_to_wire(vote)), None),
    };
    peer::AppendResponse { result: Some(result), log_id: optional_log_id_to_wire(at), ..Default::default() }
}

pub fn append_result_from_wire(wire: peer::AppendResponse) -> io::Result<AppendResult<TypeConfig>> {
    use peer::append_response::Result as Wire;
    let at = wire.log_id.map(log_id_from_wire);
    Ok(match wire.result.ok_or_else(|| invalid("append response without result"))? {
        Wire::Success(_) | Wire::PartialSuccess(_) => Ok(at),
        Wire::Conflict(_) if mutant_active!(ConflictTakenForSuccess) => Ok(at),
        Wire::Conflict(_) => {
            let log_id = at.ok_or_else(|| invalid("append conflict without position"))?;
            Err(AppendError::Conflict { log_id, hint: None })
        }
        Wire::HigherVote(vote) => Err(AppendError::HigherVote(vote_from_wire(Some(vote))?)),
    })
}

/// The error of every failed call. After other kinds, openraft would retry ten times without a pause.
pub fn unreachable(detail: impl ToString) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(detail.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(term: u64, prev: Option<(u64, u64)>, entries: &[(u64, u64)]) -> peer::AppendRequest {
        let at = |(term, index)| peer::LogId { term, index };
        let entry = |id: &(u64, u64)| peer::Entry {
            id: Some(at(*id)),
            payload: Some(peer::entry::Payload::Blank(peer::Blank {})),
        };
        peer::AppendRequest {
            envelope: None,
            vote: Some(peer::Vote { term, node: 1, committed: true }),
            prev: prev.map(at),
            entries: entries.iter().map(entry).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn commit_of_a_later_term_than_the_leaders_is_rejected() {
        let with_commit = |term| {
            let leader_commit = Some(peer::LogId { term, index: 9 });
            append_from_wire(peer::AppendRequest { leader_commit, ..append(2, Some((2, 5)), &[]) })
        };
        assert!(with_commit(1).is_ok() && with_commit(2).is_ok() && with_commit(3).is_err());
    }

    #[test]
    fn membership_with_an_unknown_field_is_rejected() {
        let membership = peer::Membership {
            configs: vec![peer::VoterSet { member_ids: vec![7] }],
            members: vec![peer::MemberInfo { id: 7, ..Default::default() }],
        };
        let mut encoded = membership.encode_to_vec();
        let append = |encoded: &[u8]| {
            let mut append = append(1, None, &[(1, 0)]);
            append.entries[0].payload = Some(peer::entry::Payload::Membership(Bytes::copy_from_slice(encoded)));
            append_from_wire(append)
        };
        assert!(append(&encoded).is_ok());
        // Field 15, with the number 1.
        encoded.extend_from_slice(&[15 << 3, 1]);
        let error = append(&encoded).unwrap_err().to_string();
        assert!(error.contains("unknown fields"), "{error}");
    }

    #[test]
    fn invalid_appends_are_rejected() {
        assert!(append_from_wire(append(3, Some((1, 4)), &[(1, 5), (3, 6)])).is_ok());
        assert!(append_from_wire(append(3, None, &[(1, 0)])).is_ok());
        for (entries, why) in [
            (&[(1, 6)][..], "a gap"),
            (&[(1, 5), (1, 5)], "an index twice"),
            (&[(2, 5), (1, 6)], "a term that falls"),
            (&[(4, 5)], "a term newer than the leader's"),
        ] {
            assert!(append_from_wire(append(3, Some((1, 4)), entries)).is_err(), "{why}");
        }
    }
}
