//! openraft's type parameters. openraft never serializes them: see `convert.rs`.

use std::fmt;

use bytes::Bytes;
use holdfast_base::types::{FeatureLevel, MemberRole};
use openraft::vote::leader_id_std;

use super::membership::joint_consensus::MembershipStep;
use super::runtime::RaftRuntime;

/// An encoded [`holdfast_proto::log::Batch`]: encoded once when proposed, decoded once by each member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedBatch(pub Bytes);

impl fmt::Display for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "batch of {} bytes", self.0.len())
    }
}

/// Member attributes, stored in the log's membership entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAttributes {
    /// Empty until the member has started once.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    /// Availability zone; empty if the member was started without one.
    pub zone: String,
    /// Identifies an initial member's disk; 0 for members that joined later.
    pub incarnation: u64,
    /// Added as a voter, but the leader promotes it only when it has started and caught up.
    pub is_pending_voter: bool,
    /// The same for all members; differs if the cluster is bootstrapped again. 0 until the member has started once.
    pub history_id: u64,
    /// The highest level that the member supports; 0 until it has started once.
    pub feature_level: FeatureLevel,
    /// `Data` until the member has published another one.
    pub role: MemberRole,
    /// An initial member of `init` that has no vote yet; see `MemberList::is_forming`.
    pub is_awaited: bool,
    /// The voter that this member replaces, if that has other peer URLs; else 0.
    pub predecessor: u64,
    /// Belongs to the cluster, like `history_id`: openraft's membership has no other place for it.
    pub decommissioned: Vec<String>,
}

openraft::declare_raft_types!(
    pub TypeConfig:
        D = EncodedBatch,
        // Results come from `apply/`, not through openraft.
        R = (),
        NodeId = u64,
        Node = MemberAttributes,
        MembershipEdit = MembershipStep,
        Term = u64,
        // One leader per term, so <term, index> is unique.
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = RaftRuntime,
);

pub type OpenraftLogId = openraft::alias::LogIdOf<TypeConfig>;
pub type OpenraftVote = openraft::alias::VoteOf<TypeConfig>;
pub type OpenraftEntry = openraft::alias::EntryOf<TypeConfig>;
pub type OpenraftMembership = openraft::Membership<u64, MemberAttributes>;
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
