//! Chooses the member that answers a call: this one, or an upstream while this one is degraded
//! (`health/upstreams.rs`). `proxy/` sends the call there.

use holdfast_base::types::{Condition, MemberId};
use tonic::Status;

use crate::api::call::ApiContext;
use crate::api::grpc_status;
use crate::api::proxy::ProxyClient;
use crate::member::Member;

/// The member that is tried first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRoute {
    Here,
    /// If no upstream accepts the call, this member answers it after [`check_own_state`].
    Upstream,
}

/// A method with a stream of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    Renewals,
    Watch,
}

/// For a call with one request.
pub fn member_of_call(context: &ApiContext) -> MemberRoute {
    if context.health().is_degraded() { MemberRoute::Upstream } else { MemberRoute::Here }
}

/// Fails if this member's state differs from the others', because no checksum shows which of its rows are wrong.
pub fn check_own_state(member: &Member) -> Result<(), Status> {
    if member.store().is_different() { Err(grpc_status::state_corrupt()) } else { Ok(()) }
}

/// The member that gets a whole stream, if this one cannot authorize its client. Otherwise renewals go to the leader
/// anyway, and `watch/relay.rs` moves watches.
pub async fn upstream_of_stream(context: &ApiContext, kind: StreamKind, client: &ProxyClient) -> Option<MemberId> {
    let is_replaying = context.health().has(Condition::Replaying);
    if kind == StreamKind::Watch && !is_replaying {
        return None;
    }
    let upstream = *context.health().upstreams().await.first()?;
    let cannot_authorize = is_replaying || context.member().auth_cache().is_enabled() || client.has_unknown_token();
    cannot_authorize.then_some(upstream)
}
