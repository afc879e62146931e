//! The header of each response, for code that is generic over calls.

use crate::etcdserverpb::{self as pb, ResponseHeader};
use crate::v1;

/// A response with a header, which names the member that sent it.
pub trait HasHeader {
    fn header(&self) -> Option<&ResponseHeader> {
        None
    }
}

macro_rules! answers {
    ($($answer:ty),* $(,)?) => {
        $(impl HasHeader for $answer {
            fn header(&self) -> Option<&ResponseHeader> {
                self.header.as_ref()
            }
        })*
    };
}

answers!(
    pb::RangeResponse,
    pb::PutResponse,
    pb::DeleteRangeResponse,
    pb::TxnResponse,
    pb::CompactionResponse,
    pb::LeaseGrantResponse,
    pb::LeaseRevokeResponse,
    pb::LeaseTimeToLiveResponse,
    pb::LeaseLeasesResponse,
    pb::MemberAddResponse,
    pb::MemberRemoveResponse,
    pb::MemberUpdateResponse,
    pb::MemberListResponse,
    pb::MemberPromoteResponse,
    pb::AlarmResponse,
    pb::StatusResponse,
    pb::DefragmentResponse,
    pb::HashKvResponse,
    pb::HashResponse,
    pb::MoveLeaderResponse,
    pb::AuthEnableResponse,
    pb::AuthDisableResponse,
    pb::AuthStatusResponse,
    pb::AuthUserAddResponse,
    pb::AuthUserGetResponse,
    pb::AuthUserListResponse,
    pb::AuthUserDeleteResponse,
    pb::AuthUserChangePasswordResponse,
    pb::AuthUserGrantRoleResponse,
    pb::AuthUserRevokeRoleResponse,
    pb::AuthRoleAddResponse,
    pb::AuthRoleGetResponse,
    pb::AuthRoleListResponse,
    pb::AuthRoleDeleteResponse,
    pb::AuthRoleGrantPermissionResponse,
    pb::AuthRoleRevokePermissionResponse,
    v1::DecommissionResponse,
    v1::FinishUpgradeResponse,
    v1::RotateTokensResponse,
    v1::LastScrubResponse,
    v1::BackupStatusResponse,
    v1::FindRevisionResponse,
    v1::EventsResponse,
    v1::RecordEventResponse,
    v1::SecurityResponse,
    v1::SettingsResponse,
    v1::TrafficResponse,
    v1::InjectFaultResponse,
    v1::ReplicationStatus,
    v1::MigrationStatus,
    v1::DescribeResponse,
    v1::ListResponse,
    v1::UsageResponse,
    v1::HistoryResponse,
    v1::DiffResponse,
    v1::LocksResponse,
    v1::ListLeasesResponse,
    v1::LoadResponse,
    v1::PolicyResponse,
);

// A recovery leads from one cluster to another.
impl HasHeader for v1::RecoveryStatus {}
impl HasHeader for v1::ListSetAsideResponse {}
impl HasHeader for v1::DiscardResponse {}

// An empty member has no cluster to describe.
#[cfg(feature = "internal")]
impl HasHeader for crate::peer::EmptyMember {}
#[cfg(feature = "internal")]
impl HasHeader for crate::peer::InitResponse {}
