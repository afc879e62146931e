//! Maps all errors to gRPC statuses.
//!
//! Codes and texts are in the table of [`Reason`]. Details of etcd's errors are in the metadata [`DETAIL`].
//!
//! A write with unknown outcome never gets a status that means it failed.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use holdfast_proto::log::Rejection;
use holdfast_proto::log::rejection::Reason as RejectionReason;
use holdfast_proto::metadata::{DETAIL, NOT_PROPOSED, REASON, RETRY_AFTER_MS};
pub use holdfast_proto::reason::statuses::*;
use holdfast_proto::reason::{Origin, Reason};
use holdfast_store::auth::AccessError;
use holdfast_store::mvcc::ReadError;
use holdfast_store::state::ReadTxnError;
use holdfast_store::state::validate::{InvalidRequest, TXN_DEPTH_MAX};
use holdfast_store::storage::{CheckpointError, EngineError};
use holdfast_store::watch::WatchError;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::member::RequestError;
use crate::net;
use crate::raft::{MemberChangeError, PeerError};

/// About the time for which a full queue has work.
const OVERLOAD_RETRY_AFTER: Duration = Duration::from_millis(250);
/// A detail may name a key, and gRPC libraries reject metadata of over 8 KiB.
const DETAIL_CHARS_MAX: usize = 512;

/// Replaces `From` for the errors of `holdfast_store`, which does not depend on gRPC.
pub trait IntoStatus {
    fn into_status(self) -> Status;
}

pub trait OrStatus<T> {
    fn or_status(self) -> Result<T, Status>;
}

impl<T, E: IntoStatus> OrStatus<T> for Result<T, E> {
    fn or_status(self) -> Result<T, Status> {
        self.map_err(E::into_status)
    }
}

impl IntoStatus for InvalidRequest {
    fn into_status(self) -> Status {
        match self {
            InvalidRequest::EmptyKey => key_not_provided(),
            // As in etcd.
            InvalidRequest::EmptyOperation => key_not_found(),
            InvalidRequest::ValueProvided => value_provided(),
            InvalidRequest::LeaseProvided => lease_provided(),
            InvalidRequest::TooManyOperations => too_many_operations(),
            InvalidRequest::TooDeep => Status::invalid_argument(format!(
                "holdfast: transaction nested too deeply: more than {TXN_DEPTH_MAX} levels; use a flatter one"
            )),
            InvalidRequest::DuplicateKey => duplicate_key(),
            InvalidRequest::InvalidSortOption => invalid_sort_option(),
            InvalidRequest::StreamSorted => stream_sorted(),
            InvalidRequest::StreamFiltered => stream_filtered(),
            InvalidRequest::TtlTooLarge => lease_ttl_too_large(),
            InvalidRequest::NegativeTtl => bad_ttl(),
        }
    }
}

/// Whether the request was denied by authentication or authorization.
pub fn is_auth_failure(status: &Status) -> bool {
    match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => true,
        Code::InvalidArgument => {
            matches!(Reason::of(status), Some(Reason::UserEmpty | Reason::AuthFailed | Reason::OldAuthRevision))
        }
        _ => false,
    }
}

/// Status of a command that apply rejected.
pub fn from_rejection(rejection: &Rejection) -> Status {
    match rejection.reason() {
        RejectionReason::KeyNotFound => key_not_found(),
        RejectionReason::LeaseNotFound => lease_not_found(),
        RejectionReason::LeaseExists => lease_exists(),
        RejectionReason::Compacted => compacted(),
        RejectionReason::FutureRevision => future_revision(),
        RejectionReason::NoSpace => no_space(),
        RejectionReason::Corrupt => corrupt(),
        RejectionReason::ChecksumMismatch => with_detail(&corrupt(), &rejection.detail),
        RejectionReason::NotACounter => not_a_counter(),
        RejectionReason::CounterOverflow => counter_overflow(),
        RejectionReason::Fenced => with_detail(&fenced(), &rejection.detail),
        RejectionReason::AuthUserEmpty => user_empty(),
        RejectionReason::AuthOldRevision => old_auth_revision(),
        RejectionReason::AuthPermissionDenied => permission_denied(),
        RejectionReason::AuthRootUserNotExist => root_user_missing(),
        RejectionReason::AuthRootRoleNotGranted => root_role_missing(),
        RejectionReason::AuthUserExists => user_exists(),
        RejectionReason::AuthUserNotFound => user_not_found(),
        RejectionReason::AuthRoleExists => role_exists(),
        RejectionReason::AuthRoleNotFound => role_not_found(),
        RejectionReason::AuthRoleEmpty => role_empty(),
        RejectionReason::AuthRoleNotGranted => role_not_granted(),
        RejectionReason::AuthPermissionNotGranted => permission_not_granted(),
        RejectionReason::AuthPermissionNotGiven => permission_not_given(),
        RejectionReason::AuthInvalidManagement => invalid_auth_management(),
        RejectionReason::FeatureLevelUnsupported => with_detail(&feature_level_unsupported(), &rejection.detail),
        RejectionReason::KeyReused => with_detail(&key_reused(), &rejection.detail),
        RejectionReason::OutcomeNoLongerKnown => with_detail(&outcome_no_longer_known(), &rejection.detail),
        RejectionReason::RecordsFull => with_detail(&records_full(), &rejection.detail),
        RejectionReason::StorageLimit => with_detail(&storage_limit(), &rejection.detail),
        RejectionReason::PolicyRejected => with_detail(&policy_rejected(), &rejection.detail),
        RejectionReason::NotPrimary => not_primary(),
        RejectionReason::SwitchedOff => with_detail(&switched_off(), &rejection.detail),
        RejectionReason::SourceDiffers => with_detail(&migration_rejected(), &rejection.detail),
        RejectionReason::ReplicationRejected => with_detail(&replication_rejected(), &rejection.detail),
        RejectionReason::Unspecified => Status::internal(format!("holdfast: rejected: {}", rejection.detail)),
    }
}

impl IntoStatus for AccessError {
    fn into_status(self) -> Status {
        match self {
            AccessError::UserEmpty => user_empty(),
            AccessError::OldCredentials => old_auth_revision(),
            AccessError::NotPermitted => permission_denied(),
            AccessError::Engine(error) => error.into_status(),
        }
    }
}

impl IntoStatus for ReadError {
    fn into_status(self) -> Status {
        match self {
            ReadError::Compacted { .. } => compacted(),
            ReadError::FutureRevision { .. } => future_revision(),
            ReadError::ChecksumMismatch { .. } => from_damage(self),
            ReadError::Engine(EngineError::Corrupt { .. }) => from_damage(self),
            ReadError::Engine(error) => error.into_status(),
        }
    }
}

impl IntoStatus for EngineError {
    fn into_status(self) -> Status {
        match self {
            EngineError::Corrupt { .. } => from_damage(ReadError::Engine(self)),
            EngineError::NoSpace { .. } => with_detail(&no_space(), &self.to_string()),
            EngineError::Format { .. }
            | EngineError::Unsupported { .. }
            | EngineError::Io(_)
            | EngineError::NotCached => Status::internal(format!("holdfast: {self}")),
        }
    }
}

/// Clients repeat the read at another member, while this one is repaired.
fn from_damage(error: ReadError) -> Status {
    let mut status = with_detail(&state_corrupt(), &error.to_string());
    status.set_source(Arc::new(error));
    status
}

/// What is damaged in this member's state, if that caused the error.
pub fn damage(status: &Status) -> Option<String> {
    let cause = std::error::Error::source(status)?.downcast_ref::<ReadError>()?;
    cause.is_corruption().then(|| cause.to_string())
}

/// For a member whose data is not open yet.
pub fn starting(step: &str) -> Status {
    with_detail(&no_leader(), step)
}

pub fn state_corrupt() -> Status {
    local_failure(Reason::MemberStateCorrupt)
}

pub fn replaying() -> Status {
    local_failure(Reason::MemberReplaying)
}

/// Whether this member's own state or log caused the error, so that another member can answer. Proposals never fail
/// like this.
pub fn is_local_failure(status: &Status) -> bool {
    PeerError::of(status) == Some(PeerError::LocalFailure)
}

fn local_failure(reason: Reason) -> Status {
    PeerError::LocalFailure.attach_to(reason.to_status())
}

impl IntoStatus for ReadTxnError {
    fn into_status(self) -> Status {
        match self {
            ReadTxnError::Read(error) => error.into_status(),
            ReadTxnError::TooLarge => response_too_large(),
            ReadTxnError::NotReadOnly => unexpected_outcome(),
        }
    }
}

impl IntoStatus for WatchError {
    fn into_status(self) -> Status {
        match self {
            WatchError::State(error) => error.into_status(),
        }
    }
}

impl IntoStatus for CheckpointError {
    fn into_status(self) -> Status {
        match self {
            CheckpointError::Engine(error) => error.into_status(),
            CheckpointError::BadName { .. } | CheckpointError::Exists { .. } | CheckpointError::Missing { .. } => {
                Status::internal(format!("holdfast: {self}"))
            }
        }
    }
}

impl From<MemberChangeError> for Status {
    fn from(rejection: MemberChangeError) -> Self {
        match rejection {
            MemberChangeError::NotLeader { .. } => leader_changed(),
            MemberChangeError::NotFound => member_not_found(),
            MemberChangeError::IdExists => member_id_exists(),
            MemberChangeError::PeerUrlExists => peer_urls_exist(),
            MemberChangeError::PlainPeerUrl => Status::invalid_argument(format!("holdfast: {rejection}")),
            MemberChangeError::Decommissioned => Status::failed_precondition("holdfast: member was decommissioned"),
            MemberChangeError::AmbiguousName => {
                Status::failed_precondition("holdfast: several voters have this name; use the member's ID")
            }
            MemberChangeError::NotLearner => not_a_learner(),
            MemberChangeError::LearnerNotReady => learner_not_ready(),
            MemberChangeError::TooManyLearners => too_many_learners(),
            MemberChangeError::TooFewStarted => too_few_started(),
            MemberChangeError::UnhealthyCluster => unhealthy_cluster(),
            MemberChangeError::LastDataVoter => last_data_voter(),
            MemberChangeError::InProgress => change_in_progress(),
            MemberChangeError::StaleIncarnation => member_id_exists(),
            MemberChangeError::FeatureLevelUnsupported => feature_level_unsupported(),
            MemberChangeError::Unknown => outcome_unknown(),
            MemberChangeError::Stopped(_) => stopped(),
        }
    }
}

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Self {
        match error {
            // Clients do not retry `not leader`, so only MoveLeader returns it.
            RequestError::NoLeader | RequestError::NotLeader { .. } => no_leader(),
            RequestError::NotPrimary(row) => super::route::not_primary(&row),
            RequestError::Overloaded => overloaded(),
            RequestError::RateLimited { limit, retry_after } => {
                with_detail(&with_retry_hint(&too_many_requests(), retry_after), &limit)
            }
            RequestError::SwitchedOff { switch } => with_detail(&switched_off(), &switch),
            RequestError::NoSpace { disks } => with_detail(&no_space(), &disks),
            RequestError::DeadlineExceeded => timed_out(),
            RequestError::OutcomeUnknown => outcome_unknown(),
            RequestError::LogCorrupt => local_failure(Reason::MemberLogCorrupt),
            RequestError::Paused => local_failure(Reason::MemberDiskFull),
            RequestError::Read(error) => error.into_status(),
            RequestError::Member(rejection) => rejection.into(),
            RequestError::Stopped(_) => stopped(),
            RequestError::Removed => removed(),
        }
    }
}

/// For a request that was rejected because too many others run or wait.
pub fn overloaded() -> Status {
    static STATUS: LazyLock<Status> = LazyLock::new(|| with_retry_hint(&too_many_requests(), OVERLOAD_RETRY_AFTER));
    STATUS.clone()
}

/// Whether the status is that of [`overloaded`], and not of a tenant's limit.
pub fn is_overloaded(status: &Status) -> bool {
    Reason::of(status) == Some(Reason::TooManyRequests) && !status.metadata().contains_key(DETAIL)
}

pub fn is_compacted(status: &Status) -> bool {
    Reason::of(status) == Some(Reason::Compacted)
}

pub fn is_switched_off(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && Reason::of(status) == Some(Reason::SwitchedOff)
}

/// Adds `google.rpc.RetryInfo`, and the same as metadata for clients that cannot decode it.
fn with_retry_hint(status: &Status, retry_after: Duration) -> Status {
    let details = ErrorDetails::with_retry_info(Some(retry_after));
    let metadata = status.metadata().clone();
    let mut status = Status::with_error_details_and_metadata(status.code(), status.message(), details, metadata);
    status.metadata_mut().insert(RETRY_AFTER_MS, (retry_after.as_micros().div_ceil(1000) as u64).into());
    as_not_proposed(status)
}

/// Status for a member that forwarded a proposal. Marks errors after which it may forward again, because nothing was
/// proposed.
pub fn from_proposal_error(error: RequestError) -> Status {
    let is_certain = match &error {
        RequestError::NoLeader
        | RequestError::NotLeader { .. }
        | RequestError::NotPrimary(_)
        | RequestError::Overloaded
        | RequestError::RateLimited { .. }
        | RequestError::SwitchedOff { .. }
        | RequestError::NoSpace { .. }
        | RequestError::DeadlineExceeded => true,
        RequestError::OutcomeUnknown
        | RequestError::LogCorrupt
        | RequestError::Paused
        | RequestError::Read(_)
        | RequestError::Member(_)
        | RequestError::Removed
        | RequestError::Stopped(_) => false,
    };
    let status = match error {
        RequestError::NoSpace { .. } => PeerError::NoSpace.attach_to(error.into()),
        _ => error.into(),
    };
    if is_certain { as_not_proposed(status) } else { status }
}

/// Marks the request as not proposed, so that a client may send a write to another member.
pub fn as_not_proposed(mut status: Status) -> Status {
    status.metadata_mut().insert(NOT_PROPOSED, tonic::metadata::MetadataValue::from_static("1"));
    status
}

/// After the client's deadline, replaces timeout errors by `context deadline exceeded`, which its own library reports
/// at the same moment. A write may still have taken effect.
pub fn as_deadline_exceeded(status: Status) -> Status {
    let is_about_time = matches!(Reason::of(&status), Some(Reason::TimedOut | Reason::OutcomeUnknown));
    if !is_about_time {
        return status;
    }
    let mut metadata = status.metadata().clone();
    metadata.remove(REASON);
    Status::with_metadata(Code::DeadlineExceeded, net::deadline_exceeded().message(), metadata)
}

/// Whether the request may have been executed.
pub fn is_outcome_unknown(status: &Status) -> bool {
    Reason::of(status) == Some(Reason::OutcomeUnknown)
}

/// Whether this node is shutting down, or was removed.
pub fn is_stopped(status: &Status) -> bool {
    matches!(Reason::of(status), Some(Reason::Stopped | Reason::Removed))
}

/// The text with its detail, for logs.
pub fn full_text(status: &Status) -> String {
    match status.metadata().get(DETAIL).and_then(|detail| detail.to_str().ok()) {
        Some(detail) => format!("{}: {detail}", status.message()),
        None => status.message().to_owned(),
    }
}

/// Appends details to a text of Holdfast. Those of etcd's texts go into metadata.
pub fn with_detail(status: &Status, detail: &str) -> Status {
    if detail.is_empty() {
        return status.clone();
    }
    if Origin::of(status.message()) == Origin::Holdfast {
        return Status::with_metadata(
            status.code(),
            format!("{}: {detail}", status.message()),
            status.metadata().clone(),
        );
    }
    let printable = |letter: char| match letter {
        ' '..='~' => letter.to_string(),
        _ => letter.escape_default().to_string(),
    };
    let detail: String = detail.chars().take(DETAIL_CHARS_MAX).map(printable).collect();
    let mut status = status.clone();
    status.metadata_mut().insert(DETAIL, detail.parse().expect("printable ASCII is valid metadata"));
    status
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::Revision;

    use super::*;

    #[test]
    fn reason_stays_with_details_and_hints() {
        let limited = RequestError::RateLimited { limit: "a limit".to_owned(), retry_after: Duration::ZERO };
        for (error, name) in [
            (RequestError::Overloaded, "too_many_requests"),
            (limited, "too_many_requests"),
            (RequestError::SwitchedOff { switch: "tenant".to_owned() }, "switched_off"),
            (RequestError::NoSpace { disks: "n1".to_owned() }, "no_space"),
            (RequestError::LogCorrupt, "member_log_corrupt"),
        ] {
            assert_eq!(Status::from(error).metadata().get(REASON).unwrap(), name);
        }
        assert_eq!(Reason::of(&as_deadline_exceeded(timed_out())), None, "the text is no longer that of the reason");
    }

    #[test]
    fn details_leave_the_texts_of_etcd_exact() {
        let detail = || "größe\n".to_owned();
        let mismatch = Rejection { reason: RejectionReason::ChecksumMismatch as i32, detail: detail() };
        let limited = Status::from(RequestError::RateLimited { limit: detail(), retry_after: Duration::ZERO });
        assert!(is_overloaded(&overloaded()) && !is_overloaded(&limited));
        for (status, exact) in [
            (limited, too_many_requests()),
            (RequestError::NoSpace { disks: detail() }.into(), no_space()),
            (from_rejection(&mismatch), corrupt()),
            (starting(&detail()), no_leader()),
        ] {
            assert_eq!(status.message(), exact.message());
            assert_eq!(full_text(&status), format!(r"{}: gr\u{{f6}}\u{{df}}e\n", exact.message()));
        }
    }

    #[test]
    fn timeouts_become_deadline_exceeded_after_the_client_deadline() {
        for late in [timed_out(), outcome_unknown()] {
            let mapped = as_deadline_exceeded(late);
            assert_eq!((mapped.code(), mapped.message()), (Code::DeadlineExceeded, "context deadline exceeded"));
        }
        assert_eq!(as_deadline_exceeded(no_leader()).message(), no_leader().message());
    }

    #[test]
    fn errors_map_to_etcd_status_texts() {
        let read = |error: ReadError| Status::from(RequestError::Read(error));
        let at = Revision(3);
        let member = |rejection| Status::from(RequestError::Member(rejection));
        let table = [
            (Status::from(RequestError::NoLeader), Code::Unavailable, "etcdserver: no leader"),
            (Status::from(RequestError::Overloaded), Code::ResourceExhausted, "etcdserver: too many requests"),
            (Status::from(RequestError::DeadlineExceeded), Code::Unavailable, "etcdserver: request timed out"),
            (
                Status::from(RequestError::OutcomeUnknown),
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to connection lost",
            ),
            (Status::from(RequestError::NotLeader { leader: None }), Code::Unavailable, "etcdserver: no leader"),
            (
                read(ReadError::Compacted { requested: at, compacted: at }),
                Code::OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            (
                read(ReadError::FutureRevision { requested: at, newest: at }),
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (member(MemberChangeError::NotFound), Code::NotFound, "etcdserver: member not found"),
            (
                member(MemberChangeError::PeerUrlExists),
                Code::FailedPrecondition,
                "etcdserver: Peer URLs already exists",
            ),
            (
                member(MemberChangeError::TooFewStarted),
                Code::FailedPrecondition,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            (member(MemberChangeError::UnhealthyCluster), Code::Unavailable, "etcdserver: unhealthy cluster"),
            (
                member(MemberChangeError::LearnerNotReady),
                Code::FailedPrecondition,
                "etcdserver: can only promote a learner member which is in sync with leader",
            ),
        ];
        for (status, code, text) in table {
            assert_eq!((status.code(), status.message()), (code, text));
        }
    }

    #[test]
    fn apply_rejections_keep_code_and_text() {
        let of = |reason: RejectionReason| {
            let status = from_rejection(&Rejection { reason: reason as i32, detail: String::new() });
            (status.code(), status.message().to_owned())
        };
        let expect = |code, text: &str| (code, text.to_owned());
        assert_eq!(of(RejectionReason::KeyNotFound), expect(Code::InvalidArgument, "etcdserver: key not found"));
        assert_eq!(of(RejectionReason::LeaseNotFound), expect(Code::NotFound, "etcdserver: requested lease not found"));
        assert_eq!(
            of(RejectionReason::LeaseExists),
            expect(Code::FailedPrecondition, "etcdserver: lease already exists")
        );
        assert_eq!(
            of(RejectionReason::NoSpace),
            expect(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
        );
        assert_eq!(of(RejectionReason::ChecksumMismatch), expect(Code::DataLoss, "etcdserver: corrupt cluster"));
    }

    #[test]
    fn damage_is_named_and_sends_clients_elsewhere() {
        let status = EngineError::Corrupt { detail: "block 7 of 000012.sst".to_owned() }.into_status();
        assert_eq!(status.code(), Code::Unavailable);
        let text = "holdfast: state corrupt on this member; use another: storage corrupt: block 7 of 000012.sst";
        assert_eq!(status.message(), text);
        assert_eq!(damage(&status).as_deref(), Some("storage corrupt: block 7 of 000012.sst"));
        assert_eq!(damage(&no_leader()), None);
    }

    #[test]
    fn only_errors_without_a_proposal_are_marked_not_proposed() {
        let marked = |error| from_proposal_error(error).metadata().contains_key(NOT_PROPOSED);
        assert!(marked(RequestError::NotLeader { leader: None }));
        assert!(marked(RequestError::Overloaded));
        assert!(marked(RequestError::DeadlineExceeded));
        assert!(!marked(RequestError::OutcomeUnknown));
        assert!(!marked(RequestError::Stopped("now".to_owned())));
    }
}
