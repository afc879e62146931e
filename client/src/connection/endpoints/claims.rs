//! What the cluster at each endpoint claims to be, and which claims conflict.
//!
//! Two endpoints conflict if both belong to a primary, and the primaries are unrelated. A claim is kept for each
//! endpoint, because unrelated clusters may have the same ID. It may be outdated: `connection/conflict.rs` renews the
//! claims of a conflict before it fails a request.

use std::sync::Arc;

use holdfast_proto::v1::DescribeResponse;

use super::{Endpoint, Endpoints};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Claim {
    /// Not described yet, or not since its cluster has changed or has returned.
    #[default]
    Unknown,
    /// The last `Describe` got no answer.
    Silent,
    /// A secondary, the target of a migration, or a member that does not report its role.
    NotPrimary,
    Primary {
        origin: String,
    },
    /// It lacks `Describe`.
    Etcd,
}

impl Claim {
    pub(crate) fn of(description: &DescribeResponse) -> Self {
        if description.is_secondary || description.origin.is_empty() {
            return Self::NotPrimary;
        }
        Self::Primary { origin: description.origin.clone() }
    }
}

impl Endpoint {
    pub(crate) fn claim(&self) -> Claim {
        self.health.lock().claim.clone()
    }

    pub(crate) fn record_claim(&self, claim: Claim) {
        self.health.lock().claim = claim;
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        match (self.claim(), other.claim()) {
            (Claim::Primary { origin }, Claim::Primary { origin: other }) => origin != other,
            (Claim::Primary { .. } | Claim::Etcd, Claim::Primary { .. } | Claim::Etcd) => {
                self.cluster_id().zip(other.cluster_id()).is_some_and(|(own, other)| own != other)
            }
            _ => false,
        }
    }
}

impl Endpoints {
    pub(crate) fn has_most_claims(&self) -> bool {
        let state = self.state.lock();
        let claims = state.endpoints.iter().filter(|slot| !matches!(slot.claim(), Claim::Unknown | Claim::Silent));
        claims.count() * 2 > state.endpoints.len()
    }

    /// Two endpoints whose claims conflict.
    pub(crate) fn conflict(&self) -> Option<[Arc<Endpoint>; 2]> {
        let state = self.state.lock();
        let used = || state.endpoints.iter().filter(|slot| !slot.is_excluded());
        let is_primary = |slot: &&Arc<Endpoint>| match slot.claim() {
            Claim::Primary { .. } => true,
            Claim::Etcd => slot.cluster_id().is_some(),
            Claim::Unknown | Claim::Silent | Claim::NotPrimary => false,
        };
        let first = used().find(is_primary)?;
        let second = used().find(|slot| slot.conflicts_with(first))?;
        Some([first, second].map(Arc::clone))
    }

    /// Whether `slot` has no claim, and may belong to another cluster than an endpoint that has one.
    pub(crate) fn may_be_unrelated(&self, slot: &Endpoint) -> bool {
        if !matches!(slot.claim(), Claim::Unknown | Claim::Silent) {
            return false;
        }
        let is_other_primary = |other: &Arc<Endpoint>| {
            matches!(other.claim(), Claim::Primary { .. } | Claim::Etcd) && other.cluster_id() != slot.cluster_id()
        };
        self.state.lock().endpoints.iter().any(is_other_primary)
    }
}
