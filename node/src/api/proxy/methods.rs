//! Which methods are passed on, and when they may be repeated.

use crate::api::wire::transport::REQUEST_ENCODING;

/// What a method does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MethodKind {
    /// Changes nothing: may be abandoned and repeated at any time.
    Read,
    /// A read whose response never ends.
    Subscription,
    /// A read or a write, depending on the request.
    Txn,
    /// Reads the local state only before it proposes: may be repeated if that read fails.
    Write,
    /// May read the local state after a write: never repeated.
    Compound,
}

/// `None` for methods that this member always answers: those about the member itself, those that only need the leader,
/// and streams of requests.
pub(super) fn kind_of(path: &str) -> Option<MethodKind> {
    Some(match path.strip_prefix('/')?.split_once('/')? {
        ("etcdserverpb.KV", "Range" | "RangeStream")
        | ("etcdserverpb.Lease", "LeaseTimeToLive" | "LeaseLeases")
        | ("etcdserverpb.Cluster", "MemberList")
        | ("etcdserverpb.Auth", "Authenticate" | "AuthStatus" | "UserGet" | "UserList" | "RoleGet" | "RoleList")
        | ("holdfast.v1.Backup", "FindRevision")
        | ("holdfast.v1.Inspect", "List" | "Usage" | "History" | "Diff" | "Locks" | "Leases")
        | ("holdfast.v1.Policy", "Get")
        | ("v3electionpb.Election", "Leader") => MethodKind::Read,
        ("v3electionpb.Election", "Observe") => MethodKind::Subscription,
        ("etcdserverpb.KV", "Txn") => MethodKind::Txn,
        ("etcdserverpb.KV", "Put" | "DeleteRange")
        | ("etcdserverpb.Lease", "LeaseGrant" | "LeaseRevoke")
        | ("holdfast.v1.GuardedKv", _) => MethodKind::Write,
        ("holdfast.v1.Migration", "Status") => return None,
        (
            "etcdserverpb.KV"
            | "etcdserverpb.Auth"
            | "etcdserverpb.Cluster"
            | "v3lockpb.Lock"
            | "v3electionpb.Election"
            | "holdfast.v1.Members"
            | "holdfast.v1.Migration"
            | "holdfast.v1.Policy",
            _,
        ) => MethodKind::Compound,
        _ => return None,
    })
}

/// Not for watches and renewals. Reflection is the only other stream of requests.
pub(super) fn is_one_compressed_message<B>(request: &http::Request<B>) -> bool {
    request.headers().contains_key(REQUEST_ENCODING) && !request.uri().path().starts_with("/grpc.reflection.")
}

/// False for the methods that an operator needs to log in and to look at the cluster.
pub(super) fn needs_keys(path: &str) -> bool {
    !["/etcdserverpb.Cluster/", "/etcdserverpb.Auth/", "/holdfast.v1.Members/"].iter().any(|it| path.starts_with(it))
}

#[cfg(test)]
mod tests {
    use prost_reflect::DescriptorPool;

    use super::*;

    #[test]
    fn all_calls_about_data_are_passed_on() {
        let local = [
            "Maintenance",
            "Topology",
            "Upgrade",
            "Tokens",
            "Scrub",
            "Backup",
            "Health",
            "Operations",
            "Replication",
            "Recovery",
        ];
        for service in DescriptorPool::decode(holdfast_proto::CLIENT_DESCRIPTORS).unwrap().services() {
            for method in service.methods().filter(|method| method.name() != "FindRevision") {
                let path = format!("/{}/{}", service.full_name(), method.name());
                let is_local = method.is_client_streaming()
                    || local.contains(&service.name())
                    || path.ends_with("Migration/Status")
                    || path.ends_with("Inspect/Load");
                assert_eq!(kind_of(&path).is_none(), is_local, "{path}");
            }
        }
    }
}
