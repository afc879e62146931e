//! How each method is served. A method that is not listed, also one of a later version, is sent once.

use http::uri::PathAndQuery;

pub(crate) static RANGE: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Range");
pub(crate) static DELETE_RANGE: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/DeleteRange");
pub(crate) static TXN: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Txn");
pub(crate) static LEASE_GRANT: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseGrant");
pub(crate) static LEASE_REVOKE: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseRevoke");
pub(crate) static STATUS: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Maintenance/Status");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Unary(Unary),
    /// One request, and any number of responses.
    Stream(Stream),
    Wait(Wait),
    Watch,
    KeepAlive,
    Reflection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unary {
    Range,
    /// Changes nothing, and its response is small.
    Lookup,
    /// Changes nothing, and may take long.
    Read,
    /// A member answers from its own state, without a quorum.
    Local,
    MemberList,
    /// Takes an idempotency key.
    Write(Write),
    Compact,
    Alarm,
    Unlock,
    Resign,
    Proclaim,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Put,
    DeleteRange,
    Txn,
    GuardedPut,
    GuardedDeleteRange,
    GuardedTxn,
    LeaseGrant,
    LeaseRevoke,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    Range,
    Observe,
    /// Each message replaces the earlier ones, so any member can continue.
    Health,
    /// Changes nothing, but only its member can continue it.
    Read,
    /// Also a call with one response, which is the same on the wire.
    Once,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    Lock,
    Campaign,
}

impl Method {
    pub(crate) fn of(path: &str) -> Self {
        let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
        match (service, method) {
            ("etcdserverpb.Watch", "Watch") => Self::Watch,
            ("etcdserverpb.Lease", "LeaseKeepAlive") => Self::KeepAlive,
            (_, "ServerReflectionInfo") => Self::Reflection,
            ("v3lockpb.Lock", "Lock") => Self::Wait(Wait::Lock),
            ("v3electionpb.Election", "Campaign") => Self::Wait(Wait::Campaign),
            ("etcdserverpb.KV", "RangeStream") => Self::Stream(Stream::Range),
            ("v3electionpb.Election", "Observe") => Self::Stream(Stream::Observe),
            ("grpc.health.v1.Health", "Watch") => Self::Stream(Stream::Health),
            ("etcdserverpb.Maintenance", "Snapshot" | "Hash" | "HashKV")
            | ("holdfast.v1.Inspect", _)
            | ("holdfast.v1.Policy", "Get")
            | ("holdfast.v1.Backup", "List" | "FindRevision" | "ReadKeys" | "ReadHistory")
            | ("holdfast.v1.Replication" | "holdfast.v1.Recovery", "LostWrites") => Self::Stream(Stream::Read),
            _ => Unary::of(service, method).map_or(Self::Stream(Stream::Once), Self::Unary),
        }
    }
}

impl Unary {
    /// Whether other applications may wait for the call.
    pub(crate) fn is_release(self) -> bool {
        matches!(self, Self::Unlock | Self::Resign | Self::Write(Write::LeaseRevoke))
    }

    fn of(service: &str, method: &str) -> Option<Self> {
        Some(match (service, method) {
            ("etcdserverpb.KV", "Range") => Self::Range,
            ("etcdserverpb.KV", "Put") => Self::Write(Write::Put),
            ("etcdserverpb.KV", "DeleteRange") => Self::Write(Write::DeleteRange),
            ("etcdserverpb.KV", "Txn") => Self::Write(Write::Txn),
            ("etcdserverpb.KV", "Compact") => Self::Compact,
            ("holdfast.v1.GuardedKv", "Put") => Self::Write(Write::GuardedPut),
            ("holdfast.v1.GuardedKv", "DeleteRange") => Self::Write(Write::GuardedDeleteRange),
            ("holdfast.v1.GuardedKv", "Txn" | "ExtendedTxn") => Self::Write(Write::GuardedTxn),
            ("etcdserverpb.Lease", "LeaseGrant") => Self::Write(Write::LeaseGrant),
            ("etcdserverpb.Lease", "LeaseRevoke") => Self::Write(Write::LeaseRevoke),
            ("etcdserverpb.Cluster", "MemberList") => Self::MemberList,
            ("etcdserverpb.Maintenance", "Alarm") => Self::Alarm,
            ("v3lockpb.Lock", "Unlock") => Self::Unlock,
            ("v3electionpb.Election", "Resign") => Self::Resign,
            ("v3electionpb.Election", "Proclaim") => Self::Proclaim,
            ("etcdserverpb.Lease", "LeaseTimeToLive") | ("v3electionpb.Election", "Leader") => Self::Lookup,
            ("etcdserverpb.Lease", "LeaseLeases")
            | ("etcdserverpb.Auth", "Authenticate" | "AuthStatus")
            | ("etcdserverpb.Auth", "UserGet" | "UserList" | "RoleGet" | "RoleList") => Self::Read,
            ("etcdserverpb.Maintenance" | "holdfast.v1.Backup", "Status")
            | ("holdfast.v1.Migration" | "holdfast.v1.Replication", "Status")
            | ("holdfast.v1.Topology", "Topology" | "Describe")
            | ("holdfast.v1.Scrub", "Last")
            | ("holdfast.v1.Operations", "Events" | "Traffic" | "Security" | "Settings")
            | ("grpc.health.v1.Health", "Check") => Self::Local,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use prost_reflect::DescriptorPool;

    use super::*;

    #[test]
    fn each_method_is_served_with_its_number_of_messages() {
        for service in DescriptorPool::decode(holdfast_proto::CLIENT_DESCRIPTORS).unwrap().services() {
            for method in service.methods() {
                let path = format!("/{}/{}", service.full_name(), method.name());
                let served = Method::of(&path);
                assert_eq!(matches!(served, Method::Watch | Method::KeepAlive), method.is_client_streaming(), "{path}");
                let has_one_response = matches!(served, Method::Unary(_) | Method::Wait(_));
                assert!(!(has_one_response && method.is_server_streaming()), "{path}");
            }
        }
    }

    #[test]
    fn unknown_method_and_administration_are_sent_once() {
        for path in ["", "/", "/etcdserverpb.KV/Later", "/etcdserverpb.Cluster/MemberAdd", "/etcdserverpb.Auth/UserAdd"]
        {
            assert_eq!(Method::of(path), Method::Stream(Stream::Once), "{path}");
        }
    }
}
