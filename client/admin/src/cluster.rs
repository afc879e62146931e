//! Changes of the membership. One change at a time; each is committed by a quorum of both the old and the
//! new membership.

use holdfast_proto::etcdserverpb::cluster_client::ClusterClient;
use holdfast_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest,
    MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use holdfast_proto::v1::members_client::MembersClient;
use holdfast_proto::v1::{DecommissionRequest, DecommissionResponse};

use holdfast_client::internal::Route;
use holdfast_client::{Client, Error};

/// The role in which a member joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinAs {
    /// Counts towards the quorum at once, before it has any data.
    Voter,
    /// Receives the data first, without a vote; promote it once it has caught up. The safe way.
    Learner,
}

/// Changes of the membership.
#[easy_ext::ext(Members)]
impl Client {
    /// Adds a member with these `peer_urls`. Do this before starting it.
    ///
    /// # Errors
    /// Rejected if the cluster could lose its quorum; see [`Error`].
    pub async fn member_add<U: Into<String>>(
        &self,
        peer_urls: impl IntoIterator<Item = U>,
        role: JoinAs,
    ) -> Result<MemberAddResponse, Error> {
        let peer_ur_ls = peer_urls.into_iter().map(Into::into).collect();
        let request = MemberAddRequest { peer_ur_ls, is_learner: role == JoinAs::Learner };
        let send = |channel, request| async move { ClusterClient::new(channel).member_add(request).await };
        self.unary(Route::write(), request, send).await
    }

    /// Removes a member.
    ///
    /// # Errors
    /// Rejected if the remaining members would have no quorum; see [`Error`].
    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse, Error> {
        let send = |channel, request| async move { ClusterClient::new(channel).member_remove(request).await };
        self.unary(Route::write(), MemberRemoveRequest { id }, send).await
    }

    /// Removes the member of this name, or of this ID in hexadecimal, and keeps the name from joining by itself.
    /// Safe to repeat. Holdfast only.
    ///
    /// # Errors
    /// Rejected for an unknown name, or if the remaining members would have no quorum; see [`Error`].
    pub async fn member_decommission(&self, name: &str) -> Result<DecommissionResponse, Error> {
        let send = |channel, request| async move { MembersClient::new(channel).decommission(request).await };
        self.unary(Route::write(), DecommissionRequest { name: name.to_owned() }, send).await
    }

    /// Changes the peer URLs of a member.
    ///
    /// # Errors
    /// Rejected for an unknown member or an address in use; see [`Error`].
    pub async fn member_update<U: Into<String>>(
        &self,
        id: u64,
        peer_urls: impl IntoIterator<Item = U>,
    ) -> Result<MemberUpdateResponse, Error> {
        let request = MemberUpdateRequest { id, peer_ur_ls: peer_urls.into_iter().map(Into::into).collect() };
        let send = |channel, request| async move { ClusterClient::new(channel).member_update(request).await };
        self.unary(Route::write(), request, send).await
    }

    /// Promotes a learner to voter.
    ///
    /// # Errors
    /// Rejected until it has caught up with the leader; see [`Error`].
    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse, Error> {
        let send = |channel, request| async move { ClusterClient::new(channel).member_promote(request).await };
        self.unary(Route::write(), MemberPromoteRequest { id }, send).await
    }
}
