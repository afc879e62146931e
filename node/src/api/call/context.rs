//! What a handler knows about its call: the caller, the deadlines and the options.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_base::types::{Priority, RequestClass, Revision};
use holdfast_proto::etcdserverpb::ResponseHeader;
use holdfast_store::auth::{BuiltinRole, Caller, RequiredAccess};
use holdfast_store::mvcc::author;
use tonic::{Code, Status};

use super::idempotency::KeyedCall;
use super::{ApiContext, RequiredRole};
use crate::api::{ClientKind, grpc_status};
use crate::member::Deadline;
use crate::requests::{Requester, Tenants};

/// Maximum deadline of a request.
const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// Maximum duration of slow operations: hashing, compaction, defragmentation.
const LONG_DEADLINE_MAX: Duration = Duration::from_secs(3600);

/// Context of an admitted request.
#[derive(Clone, Debug)]
pub struct CallContext {
    pub caller: Caller,
    pub client_kind: ClientKind,
    pub client_address: Option<SocketAddr>,
    /// Checked again after a read barrier.
    pub required_role: RequiredRole,
    pub deadline: Deadline,
    /// False if the deadline is the default.
    pub has_client_deadline: bool,
    /// Deadline of slow operations.
    pub long_deadline: Deadline,
    /// Set if the member needs the outcome of a write also after the deadline.
    pub outcome_by: Option<Deadline>,
    /// Set if another member has passed the call on: the newest revision that its client may have seen.
    pub served_revision: Option<Revision>,
    pub request_bytes: usize,
    pub class: RequestClass,
    /// True if the client could have chosen a priority, and has not.
    pub has_default_priority: bool,
    pub idempotency: Option<Arc<KeyedCall>>,
    /// Set if the call is sampled.
    pub trace: Option<rt::Trace>,
}

impl CallContext {
    /// The client's timeout counts from `received_at`, the default from now: a slow upload must not use it up.
    pub(super) fn new(
        client_timeout: Option<Duration>,
        default: Duration,
        received_at: rt::Instant,
        request_bytes: usize,
    ) -> Self {
        let start = if client_timeout.is_some() { received_at } else { rt::now() };
        Self {
            caller: Caller::Anonymous,
            client_kind: ClientKind::Other,
            client_address: None,
            required_role: RequiredRole::Nothing,
            deadline: Deadline::at(start + client_timeout.unwrap_or(default).min(DEADLINE_MAX)),
            has_client_deadline: client_timeout.is_some(),
            long_deadline: Deadline::at(start + client_timeout.unwrap_or(LONG_DEADLINE_MAX).min(LONG_DEADLINE_MAX)),
            request_bytes,
            class: RequestClass::Essential,
            has_default_priority: false,
            outcome_by: None,
            served_revision: None,
            idempotency: None,
            trace: None,
        }
    }

    /// Gives a step of a lock P0, unless its client has chosen a priority. etcd's libraries choose none.
    #[must_use]
    pub fn of_lock(self) -> Self {
        if self.has_default_priority { Self { class: RequestClass::Data(Priority::P0), ..self } } else { self }
    }

    pub fn requester(&self) -> Requester<'_> {
        Requester { caller: &self.caller, class: self.class, request_bytes: self.request_bytes }
    }

    /// The last tenth of the client's timeout. Its timer started earlier, so it often cancels before the deadline here.
    pub(super) fn timed_out_from(&self, received_at: rt::Instant) -> Option<rt::Instant> {
        let end = self.long_deadline.instant().max(received_at);
        self.has_client_deadline.then(|| end - (end - received_at) / 10)
    }

    /// The deadline, if the client set one.
    pub(super) fn client_deadline(&self) -> Option<Deadline> {
        self.has_client_deadline.then_some(self.deadline)
    }

    /// Lets the client repeat a write that was not executed, unless another attempt would fail too.
    pub fn as_unexecuted(&self, status: Status) -> Status {
        // A lock takes several writes, and an earlier one may have been executed.
        let is_repeatable = status.code() == Code::Unavailable && self.class != RequestClass::Essential;
        if is_repeatable { grpc_status::as_not_proposed(status) } else { status }
    }

    /// For the author of a command.
    pub fn encoded_address(&self) -> Bytes {
        self.client_address.map(author::encode_address).unwrap_or_default().into()
    }
}

impl ApiContext {
    /// As far as this member has applied the log. True for all callers while authentication is disabled.
    pub fn is_root(&self, caller: &Caller) -> bool {
        self.authenticator().authorize_locally(caller, &[RequiredAccess::Root]).is_ok()
    }

    /// Whether the caller may see the prefixes, users and addresses of all others.
    pub fn is_monitor(&self, caller: &Caller) -> bool {
        self.authenticator().authorize_locally(caller, &[RequiredAccess::Role(BuiltinRole::Monitor)]).is_ok()
    }

    /// See [`Tenants::check_debt`].
    pub fn check_debt(&self, tenants: &Tenants, call: &CallContext) -> Result<(), Status> {
        let checked = tenants.check_debt(call.request_bytes);
        checked.map_err(|over| self.admission().count_rejection(over, call.class.priority()).into())
    }

    /// Fills in the header of a response, keeping its revision.
    pub fn complete_header(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.member().header_at(Revision(revision)));
    }

    /// Records the damage of the state that an error shows. Returns whether there is some.
    pub fn record_damage(&self, status: &Status) -> bool {
        grpc_status::damage(status)
            .inspect(|detail| self.member().store().record_damage_without_waiting(detail))
            .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn upload_uses_up_the_clients_timeout_but_not_the_default() {
        let (received_at, timeout) = (rt::now(), Duration::from_millis(5));
        rt::sleep(timeout).await;
        let uploaded_at = rt::now();
        assert!(CallContext::new(Some(timeout), timeout, received_at, 0).deadline.is_expired());
        assert!(CallContext::new(None, timeout, received_at, 0).deadline.instant() >= uploaded_at + timeout);
    }
}
