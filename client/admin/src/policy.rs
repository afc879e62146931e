//! Limits of tenants, and switches for incidents. Holdfast only; needs the role root. See docs/operate/overload.md.

use holdfast_proto::v1::policy_client::PolicyClient;
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::v1::{self, GetPolicyRequest, PolicyResponse, SetLimitRequest, SetSwitchRequest};

use holdfast_client::internal::Route;
use holdfast_client::{Client, Error};

/// The requests that a limit or a switch applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tenant {
    /// All requests of this user.
    User(String),
    /// All requests that name a key with this prefix, or a range that overlaps it. Not empty.
    Prefix(Vec<u8>),
}

impl From<Tenant> for v1::Tenant {
    fn from(tenant: Tenant) -> Self {
        let tenant = match tenant {
            Tenant::User(user) => v1::tenant::Tenant::User(user),
            Tenant::Prefix(prefix) => v1::tenant::Tenant::Prefix(prefix.into()),
        };
        Self { tenant: Some(tenant) }
    }
}

/// What a tenant may use. 0 is no limit, and the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limit {
    /// Requests per second, on each member.
    pub requests_per_s: u64,
    /// Bytes of requests and responses per second, on each member.
    pub bytes_per_s: u64,
    /// Keys in the cluster.
    pub keys: u64,
    /// Bytes of these keys and their newest values.
    pub stored_bytes: u64,
}

/// Something that an operator can turn off.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Switch {
    /// Reads of more than about 10,000 keys.
    LargeRanges,
    /// New watches that start more than 1,000 revisions in the past.
    WatchHistory,
    /// Automatic compaction.
    AutoCompaction,
    /// Uploads to the archive.
    ArchiveUploads,
    /// Reads, writes and new watches of a tenant. Its leases can still be renewed.
    Tenant(Tenant),
    /// Writes to keys with this prefix, because another cluster has taken them over. The cut-over of a migration turns
    /// it off.
    PrefixWrites(Vec<u8>),
}

impl From<Switch> for v1::Switch {
    fn from(switch: Switch) -> Self {
        let (feature, tenant) = match switch {
            Switch::LargeRanges => (Feature::LargeRanges, None),
            Switch::WatchHistory => (Feature::WatchHistory, None),
            Switch::AutoCompaction => (Feature::AutoCompaction, None),
            Switch::ArchiveUploads => (Feature::ArchiveUploads, None),
            Switch::Tenant(tenant) => (Feature::Tenant, Some(tenant.into())),
            Switch::PrefixWrites(prefix) => (Feature::PrefixWrites, Some(Tenant::Prefix(prefix).into())),
        };
        Self { feature: feature.into(), tenant, ..Self::default() }
    }
}

/// Limits and switches.
#[easy_ext::ext(Policy)]
impl Client {
    /// Replaces the limit of a tenant. `Limit::default()` removes it. Returns all limits and switches.
    pub async fn set_limit(&self, tenant: Tenant, limit: Limit) -> Result<PolicyResponse, Error> {
        let Limit { requests_per_s, bytes_per_s, keys, stored_bytes } = limit;
        let limit = v1::Limit { tenant: Some(tenant.into()), requests_per_s, bytes_per_s, keys, stored_bytes };
        let send = |channel, request| async move { PolicyClient::new(channel).set_limit(request).await };
        self.unary(Route::write(), SetLimitRequest { limit: Some(limit) }, send).await
    }

    /// Turns a feature or a tenant off on all members. Returns all limits and switches.
    ///
    /// # Errors
    /// Rejected if `author` or `reason` is empty.
    pub async fn switch_off(&self, switch: Switch, author: &str, reason: &str) -> Result<PolicyResponse, Error> {
        let switch = v1::Switch { author: author.to_owned(), reason: reason.to_owned(), ..switch.into() };
        set_switch(self, SetSwitchRequest { switch: Some(switch), is_on: false }).await
    }

    /// Turns a feature or a tenant on again. Returns all limits and switches.
    pub async fn switch_on(&self, switch: Switch) -> Result<PolicyResponse, Error> {
        set_switch(self, SetSwitchRequest { switch: Some(switch.into()), is_on: true }).await
    }

    /// All limits with their usage, and the switches that are off. Linearizable.
    pub async fn policy(&self) -> Result<PolicyResponse, Error> {
        get_policy(self, GetPolicyRequest { serializable: false }).await
    }

    /// Like [`policy`](Self::policy), from the state of one member, which may be stale but needs no quorum.
    pub async fn policy_serializable(&self) -> Result<PolicyResponse, Error> {
        get_policy(self, GetPolicyRequest { serializable: true }).await
    }
}

async fn set_switch(client: &Client, request: SetSwitchRequest) -> Result<PolicyResponse, Error> {
    let send = |channel, request| async move { PolicyClient::new(channel).set_switch(request).await };
    client.unary(Route::write(), request, send).await
}

async fn get_policy(client: &Client, request: GetPolicyRequest) -> Result<PolicyResponse, Error> {
    let send = |channel, request| async move { PolicyClient::new(channel).get(request).await };
    client.unary(Route::read(), request, send).await
}
