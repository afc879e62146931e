//! The members and ids of a cluster that begins with a first state.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_base::types::{ClusterId, MemberId, derive_cluster_id, derive_member_id};
use holdfast_proto::peer::{BackupOrigin, MemberInfo, Membership, VoterSet};

use super::FirstStateError;
use super::marker::RestoreMarker;

/// The cluster that begins with a first state.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// Names and peer URLs of the voters, each of which gets the first state.
    pub members: BTreeMap<String, Vec<String>>,
    /// Members that will join, and copy the state from these.
    pub awaited: Vec<MemberInfo>,
    pub token: String,
}

impl NewCluster {
    pub(super) fn check_member(&self, name: &str) -> Result<(), FirstStateError> {
        if self.members.contains_key(name) {
            return Ok(());
        }
        Err(FirstStateError::NotAMember { name: name.to_owned(), known: self.members.keys().cloned().collect() })
    }

    /// Members with different sources get different ids, and reject each other.
    pub(super) fn with_source(&self, source: &str) -> Self {
        Self { token: format!("{}@{source}", self.token), ..self.clone() }
    }

    pub(super) fn id(&self) -> ClusterId {
        let ids: Vec<MemberId> = self.members.values().map(|urls| derive_member_id(urls, &self.token, None)).collect();
        derive_cluster_id(&ids)
    }

    /// With the IDs that initial members compute.
    pub(super) fn membership(&self) -> Membership {
        let voter = |(name, urls): (&String, &Vec<String>)| MemberInfo {
            id: derive_member_id(urls, &self.token, None).0,
            name: name.clone(),
            peer_urls: urls.clone(),
            ..MemberInfo::default()
        };
        let mut members: Vec<MemberInfo> = self.members.iter().map(voter).collect();
        let member_ids: BTreeSet<u64> = members.iter().map(|member| member.id).collect();
        members.extend(self.awaited.iter().cloned());
        members.sort_by_key(|member| member.id);
        Membership { configs: vec![VoterSet { member_ids: member_ids.into_iter().collect() }], members }
    }

    pub(super) fn marker_for(&self, name: &str) -> RestoreMarker {
        RestoreMarker { name: name.to_owned(), token: self.token.clone(), members: self.members.clone() }
    }

    pub fn peer_urls(&self) -> impl Iterator<Item = &String> {
        self.members.values().flatten().chain(self.awaited.iter().flat_map(|member| &member.peer_urls))
    }

    /// Whether the members of the backup's cluster would find this one at the address of a peer.
    pub fn takes_peer_url_of(&self, origin: &BackupOrigin) -> bool {
        self.peer_urls().any(|url| origin.peer_urls.contains(url))
    }
}
