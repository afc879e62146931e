//! The fence, with which the source rejects writes when it applies them: etcd's alarm CORRUPT, or for a prefix a switch
//! of Holdfast.
//!
//! Each attempt to cut over has a fence with an ID of its own. So a late request to lift the fence of one attempt
//! cannot lift that of the next.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_proto::etcdserverpb::alarm_request::AlarmAction;
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::etcdserverpb::{
    AlarmRequest, AlarmType, Compare, DeleteRangeRequest, Member as SourceMember, MemberListRequest, RequestOp,
    StatusRequest, StatusResponse, TxnRequest,
};
use holdfast_proto::log::Migration;
use holdfast_proto::reason::{Cause, Reason};
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::v1::{GetPolicyRequest, SetSwitchRequest, Switch, Tenant, tenant};
use holdfast_proto::{authorizes_while_fenced, is_version_at_least};
use tonic::Status;

use super::MigrationError;
use super::source::Source;
use crate::member::{Deadline, Member, RequestError};

/// As the source demands of a switch.
const REASON_BYTES_MAX: usize = 512;
/// For the version of one member. Includes a connection and a login.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the source has rejected a write with a fence. Also true for a real alarm.
pub(super) fn is_rejection(status: &Status) -> bool {
    match Reason::of(status) {
        Some(Reason::Corrupt) => true,
        Some(Reason::SwitchedOff) => Cause::PrefixWritesSwitch.is_in(status.message()),
        _ => false,
    }
}

async fn set(source: &Arc<Source>, id: u64, is_raised: bool, deadline: Deadline) -> Result<(), MigrationError> {
    let prefix = source.settings.prefix.clone();
    if prefix.is_empty() {
        let action = if is_raised { AlarmAction::Activate } else { AlarmAction::Deactivate };
        let request = AlarmRequest { action: action.into(), member_id: id, alarm: AlarmType::Corrupt.into() };
        return source.read(request, deadline).await.map(drop);
    }
    let switch = Switch {
        feature: Feature::PrefixWrites.into(),
        tenant: Some(Tenant { tenant: Some(tenant::Tenant::Prefix(prefix)) }),
        author: "migrate cutover".to_owned(),
        reason: describe_destination(&source.member)?,
        id,
        ..Switch::default()
    };
    source.read(SetSwitchRequest { switch: Some(switch), is_on: !is_raised }, deadline).await.map(drop)
}

/// For the source's clients: this cluster, with as many of its URLs as fit.
fn describe_destination(member: &Member) -> Result<String, RequestError> {
    let members = member.applied_members()?.with_data().members;
    let (mut text, mut separator) = (format!("moved to cluster {:x}", member.peers().cluster().0), " at ");
    for url in members.iter().flat_map(|entry| &entry.member.client_urls) {
        if text.len() + separator.len() + url.len() <= REASON_BYTES_MAX {
            text.extend([std::mem::replace(&mut separator, ","), url]);
        }
    }
    Ok(text)
}

/// The IDs of all fences of keys that move, also those of other clusters.
async fn list(source: &Arc<Source>, deadline: Deadline) -> Result<Vec<u64>, MigrationError> {
    let prefix = &source.settings.prefix;
    if prefix.is_empty() {
        let alarms = source.read(AlarmRequest::default(), deadline).await?.alarms;
        return Ok(alarms.iter().filter(|it| it.alarm() == AlarmType::Corrupt).map(|it| it.member_id).collect());
    }
    let overlaps = |switch: &&Switch| match switch.tenant.as_ref().and_then(|it| it.tenant.as_ref()) {
        Some(tenant::Tenant::Prefix(other)) => other.starts_with(prefix) || prefix.starts_with(other),
        _ => false,
    };
    let switches = source.read(GetPolicyRequest::default(), deadline).await?.switches_off;
    Ok(switches.iter().filter(|it| it.feature() == Feature::PrefixWrites).filter(overlaps).map(|it| it.id).collect())
}

/// Lifts the fences of the attempts that `row` shows as undone. Returns the others.
pub(super) async fn lift_undone(
    source: &Arc<Source>,
    row: &Migration,
    deadline: Deadline,
) -> Result<Vec<u64>, MigrationError> {
    let is_undone =
        |id: &u64| row.has_undone(*id) && !mutant_active!(UndoneFenceKept) || mutant_active!(AnyFenceLifted);
    let (undone, others): (Vec<_>, _) = list(source, deadline).await?.into_iter().partition(is_undone);
    for id in undone {
        set(source, id, false, deadline).await?;
        tracing::info!(event = "migration", fence = %format_args!("{id:x}"), "fence lifted");
    }
    Ok(others)
}

/// Fails if a cut-over has fenced the source. It then lacks the later writes, or another cluster is taking over.
pub(super) async fn check_unfenced(source: &Arc<Source>, deadline: Deadline) -> Result<(), MigrationError> {
    let text = "the source is fenced by the cut-over to another cluster, and lacks the writes since then; see \
                docs/runbooks/back-to-etcd.md";
    let is_fenced = list(source, deadline).await?.into_iter().any(holdfast_proto::is_fence_id);
    if is_fenced { Err(MigrationError::Rejected(text.to_owned())) } else { Ok(()) }
}

/// Fails if the fence of this attempt would not be the only one, or not be reliable.
pub(super) async fn check_obstacles(
    source: &Arc<Source>,
    row: &Migration,
    deadline: Deadline,
) -> Result<(), MigrationError> {
    let is_whole = source.settings.prefix.is_empty();
    let is_own = |id| id == row.fence_id && id != 0 || row.has_undone(id);
    for alarm in source.read(AlarmRequest::default(), deadline).await?.alarms {
        // etcd accepts writes again when its alarm NOSPACE is disarmed, even if it has the other one.
        if if alarm.alarm() == AlarmType::Corrupt { !is_own(alarm.member_id) } else { is_whole } {
            let (name, member) = (alarm.alarm().as_str_name(), alarm.member_id);
            return Err(MigrationError::Rejected(format!("the source has the alarm {name}, of member {member:x}")));
        }
    }
    // Another cluster may be taking over the same keys.
    if !is_whole && !list(source, deadline).await?.into_iter().all(is_own) {
        return Err(MigrationError::Rejected("the source has switched off writes to this prefix already".to_owned()));
    }
    Ok(())
}

/// Fails if the fence may let the source's clients act as root. etcd has no other way to stop writes, those of root and
/// of expiring leases included.
pub(super) async fn check_authorization_stays(source: &Arc<Source>, deadline: Deadline) -> Result<(), MigrationError> {
    if source.is_holdfast(deadline).await? || !source.has_authentication(deadline).await? {
        return Ok(());
    }
    let members = source.read(MemberListRequest { linearizable: true }, deadline).await?.members;
    let statuses = join_all(source.settings.endpoints.iter().map(|endpoint| status_at(source, endpoint))).await;
    let statuses: Vec<_> = statuses.into_iter().flatten().collect();
    let Some(member) = describe_open_member(&members, &statuses) else { return Ok(()) };
    Err(MigrationError::Rejected(format!(
        "the fence lets any client of an etcd before 3.5.36 turn off authentication: {member}. Or let only this \
         cluster reach etcd's client ports, and add --etcd-is-isolated; see docs/start/migrate.md#etcd-before-3536"
    )))
}

async fn status_at(source: &Source, endpoint: &str) -> Option<StatusResponse> {
    let connection = rt::timeout(STATUS_TIMEOUT, source.connect_to(endpoint)).await.ok()?.ok()?;
    connection.call(StatusRequest {}, Deadline::after(STATUS_TIMEOUT)).await.ok()
}

/// Each member applies the alarm by itself, also one that is down now.
fn describe_open_member(members: &[SourceMember], statuses: &[StatusResponse]) -> Option<String> {
    // The storage version follows that of the oldest member.
    if statuses.iter().any(|status| is_version_at_least(&status.storage_version, &[3, 6])) {
        return None;
    }
    if let Some(status) = statuses.iter().find(|status| !authorizes_while_fenced(&status.version)) {
        let id = status.header.unwrap_or_default().member_id;
        return Some(format!("member {id:x} has version {}; upgrade etcd", status.version));
    }
    let has_answered = |id| statuses.iter().any(|status| status.header.unwrap_or_default().member_id == id);
    let id = members.iter().find(|member| !has_answered(member.id))?.id;
    Some(format!("member {id:x} has not reported its version; start it, and give its URL in --from"))
}

/// Afterwards the source executes no write. It is only a side effect of etcd's alarm, so a write is tried.
pub(super) async fn raise(source: &Arc<Source>, row: &Migration, deadline: Deadline) -> Result<(), MigrationError> {
    set(source, row.fence_id, true, deadline).await?;
    let key = Bytes::from([&source.settings.prefix[..], b"\0"].concat());
    let never = Compare {
        result: CompareResult::Less.into(),
        target: CompareTarget::Version.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let delete = Operation::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
    let write =
        TxnRequest { compare: vec![never], success: vec![RequestOp { request: Some(delete) }], failure: Vec::new() };
    let (tried, checked) = futures::join!(source.read(write, deadline), check_obstacles(source, row, deadline));
    match tried {
        Ok(_) => Err(MigrationError::Rejected("the source accepts writes in spite of the fence".to_owned())),
        Err(error) if error.answer().is_some_and(is_rejection) => checked,
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::ResponseHeader;

    use super::*;

    /// The versions of the first members of three.
    fn describe(versions: &[&str], storage_version: &str) -> Option<String> {
        let members = [1, 2, 3].map(|id| SourceMember { id, ..SourceMember::default() });
        let status = |(version, member_id): (&&str, u64)| StatusResponse {
            header: Some(ResponseHeader { member_id, ..ResponseHeader::default() }),
            version: (*version).to_owned(),
            storage_version: storage_version.to_owned(),
            ..StatusResponse::default()
        };
        describe_open_member(&members, &Vec::from_iter(versions.iter().zip(1..).map(status)))
    }

    #[test]
    fn every_member_must_be_known_to_authorize_while_fenced() {
        assert_eq!(describe(&["3.5.36", "3.5.100", "3.6.0"], ""), None);
        assert_eq!(describe(&["3.6.0"], "3.6.0"), None);
        for old in ["3.4.45", "3.5.4", "3.5.35", "3.5.36-rc.0", "unknown"] {
            let text = describe(&["3.5.36", old, "3.5.36"], "").unwrap();
            assert!(text.starts_with(&format!("member 2 has version {old};")), "{text}");
        }
        assert!(describe(&["3.6.0", "3.6.0"], "3.5.0").unwrap().starts_with("member 3 has not reported"));
        assert!(describe(&[], "").unwrap().starts_with("member 1 has not reported"));
    }
}
