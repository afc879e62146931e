//! Leases: keys attached to a lease are deleted when it ends.
//!
//! This file has the single calls. `keep_alive` renews a lease in the background, across failures of members.

mod keep_alive;

use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

pub use keep_alive::KeepAlive;
pub(crate) use keep_alive::KeptLeases;

use crate::call::Route;
use crate::keys::kv::bytes;
use crate::{Client, Error, LeaseId, Ttl};

/// Whether to list a lease's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttachedKeys {
    /// The response has the keys.
    List,
    /// The response has no keys.
    Skip,
}

impl Client {
    /// Grants a lease. The server may raise the TTL to its minimum; the response has the actual TTL.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] may leave an unused lease behind, which expires by itself.
    pub async fn lease_grant(&self, ttl: impl Into<Ttl>) -> Result<LeaseGrantResponse, Error> {
        self.lease_grant_with_id(LeaseId(0), ttl).await
    }

    /// Grants a lease with an ID chosen by the caller. This makes the grant safe to repeat: the second one is rejected
    /// because the lease exists.
    ///
    /// # Errors
    /// Rejected if the ID is in use.
    pub async fn lease_grant_with_id(
        &self,
        id: impl Into<LeaseId>,
        ttl: impl Into<Ttl>,
    ) -> Result<LeaseGrantResponse, Error> {
        let send = |channel, request| async move { LeaseClient::new(channel).lease_grant(request).await };
        self.keyed_write(LeaseGrantRequest { ttl: ttl.into().seconds, id: id.into().0 }, send).await
    }

    /// Revokes a lease and deletes its keys. If this client keeps the lease alive, that ends first, even if the request
    /// then fails.
    ///
    /// # Errors
    /// Rejected if the lease does not exist.
    pub async fn lease_revoke(&self, id: impl Into<LeaseId>) -> Result<LeaseRevokeResponse, Error> {
        let LeaseId(id) = id.into();
        self.core.kept_leases.end(id);
        let send = |channel, request| async move { LeaseClient::new(channel).lease_revoke(request).await };
        self.keyed_write(LeaseRevokeRequest { id }, send).await
    }

    /// The remaining TTL of a lease; `ttl == -1` if the lease does not exist.
    ///
    /// # Errors
    /// [`Error::Unavailable`] without a leader, because only the leader tracks the remaining TTL.
    pub async fn lease_time_to_live(
        &self,
        id: impl Into<LeaseId>,
        keys: AttachedKeys,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let request = LeaseTimeToLiveRequest { id: id.into().0, keys: keys == AttachedKeys::List };
        let limit = self.core.options.response_bytes_max;
        let send = |channel, request| async move {
            LeaseClient::new(channel).max_decoding_message_size(limit).lease_time_to_live(request).await
        };
        self.unary(Route::read(), request, send).await
    }

    /// All leases.
    pub async fn leases(&self) -> Result<LeaseLeasesResponse, Error> {
        let limit = self.core.options.response_bytes_max;
        let send = |channel, request| async move {
            LeaseClient::new(channel).max_decoding_message_size(limit).lease_leases(request).await
        };
        self.unary(Route::read(), LeaseLeasesRequest {}, send).await
    }

    /// Renews a lease once.
    ///
    /// # Errors
    /// [`Error::LeaseGone`] if the lease does not exist.
    pub async fn lease_keep_alive_once(&self, id: impl Into<LeaseId>) -> Result<LeaseKeepAliveResponse, Error> {
        Ok(keep_alive::renew_once(&self.core, id.into().0, self.request_deadline()).await?.answer)
    }

    /// Renews a lease now and then at every third of its TTL, until the handle is dropped or the lease is lost.
    /// Dropping the handle does not revoke the lease.
    ///
    /// # Errors
    /// Those of the first renewal: [`Error::LeaseGone`] if the lease does not exist.
    pub async fn lease_keep_alive(&self, id: impl Into<LeaseId>) -> Result<KeepAlive, Error> {
        KeepAlive::begin(std::sync::Arc::clone(&self.core), id.into().0, self.request_deadline()).await
    }

    /// Attaches a key to a lease without changing its value.
    ///
    /// # Errors
    /// Rejected if the key or the lease does not exist.
    pub async fn lease_attach(&self, id: impl Into<LeaseId>, key: impl Into<Vec<u8>>) -> Result<(), Error> {
        let key: Vec<u8> = bytes(key).into();
        self.put(key, "").ignore_value().lease(id).await.map(drop)
    }
}
