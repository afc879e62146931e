//! Alarms: reject writes until the cause is gone or an operator clears them.
//!
//! ```text
//! Meta:  "alarm/" | kind u8 | "/" | member u64, big-endian     empty: raised by an operator
//!                                                              01:    raised by the leader
//! ```
//!
//! The leader clears its own alarms when their cause is gone. Alarms that an operator raised, even again, must be
//! cleared by an operator.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use holdfast_base::types::MemberId;
use holdfast_proto::etcdserverpb::alarm_request::AlarmAction;
use holdfast_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use holdfast_proto::log::command::Request;
use holdfast_proto::log::migration_change::Change as Migrate;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::replication_change::Change;
use holdfast_proto::log::{Command, MigrationChange, Rejection, ReplicationChange, source_position};

use super::command;
use super::command::error::CommandError;
use super::meta::corrupt_row;
use crate::mvcc::Overlay;
use crate::storage::{Column, EngineError, Scan, View, try_scan};

pub(super) const PREFIX: &[u8] = b"alarm/";
/// End of the keys that start with [`PREFIX`].
pub(super) const PREFIX_END: &[u8] = b"alarm0";

/// Sorted by type, then by member.
pub fn alarms(view: &dyn View) -> Result<Vec<AlarmMember>, EngineError> {
    Ok(Alarms::load(view)?.listed(AlarmType::None))
}

/// Who raised an alarm, and so who can clear it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaisedBy {
    Operator,
    Member,
}

impl RaisedBy {
    fn row(self) -> Vec<u8> {
        match self {
            RaisedBy::Operator => Vec::new(),
            RaisedBy::Member => vec![1],
        }
    }

    fn parse(row: &[u8]) -> Option<Self> {
        match row {
            [] => Some(RaisedBy::Operator),
            [1] => Some(RaisedBy::Member),
            _ => None,
        }
    }
}

/// Members with an alarm of this type, and who raised it.
pub fn alarms_raised(view: &dyn View, kind: AlarmType) -> Result<Vec<(MemberId, RaisedBy)>, EngineError> {
    let alarms = Alarms::load(view)?;
    let of_kind = alarms.active.iter().filter(|(alarm, _)| alarm.0 == kind);
    Ok(of_kind.map(|((_, member), by)| (*member, *by)).collect())
}

/// The rejection that apply would return, unless the command is a repetition. Checking early saves a log entry.
pub fn rejection_by_alarm(view: &dyn View, command: &Command) -> Result<Option<Rejection>, EngineError> {
    let Some(request) = &command.request else { return Ok(None) };
    match Alarms::load(view)?.check_alarms(request) {
        Err(CommandError::Rejected(rejection)) => Ok(Some(rejection)),
        Err(_) | Ok(()) => Ok(None),
    }
}

/// Removes all alarms.
pub(super) fn clear(overlay: &mut Overlay<'_>) -> Result<(), EngineError> {
    let before = Alarms::load(overlay)?;
    Alarms::from_wire(&[]).store(overlay, &before);
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Alarms {
    active: BTreeMap<(AlarmType, MemberId), RaisedBy>,
}

impl Alarms {
    pub fn load(view: &dyn View) -> Result<Self, EngineError> {
        let mut active = BTreeMap::new();
        let scan = Scan { from: PREFIX, to: Some(PREFIX_END), backwards: false };
        try_scan::<EngineError>(view, Column::Meta, scan, &mut |name, row| {
            let (alarm, by) = parse_alarm_key(name).zip(RaisedBy::parse(row)).ok_or_else(|| corrupt_row(name))?;
            active.insert(alarm, by);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(Self { active })
    }

    /// Those of a primary, as its secondary keeps them.
    pub fn from_wire(alarms: &[source_position::Alarm]) -> Self {
        let parse = |raised: &source_position::Alarm| {
            let by = if raised.raised_by_member { RaisedBy::Member } else { RaisedBy::Operator };
            raised.alarm.map(|alarm| ((alarm.alarm(), MemberId(alarm.member_id)), by))
        };
        Self { active: alarms.iter().filter_map(parse).collect() }
    }

    pub fn to_wire(&self) -> Vec<source_position::Alarm> {
        let to_wire = |(&(kind, member), by): (_, &RaisedBy)| source_position::Alarm {
            alarm: Some(alarm_member(kind, member)),
            raised_by_member: *by == RaisedBy::Member,
        };
        self.active.iter().map(to_wire).collect()
    }

    /// Writes the rows that differ from those of `before`.
    pub fn store(&self, overlay: &mut Overlay<'_>, before: &Self) {
        for (kind, member) in before.active.keys().filter(|alarm| !self.active.contains_key(alarm)) {
            overlay.delete(Column::Meta, alarm_key(*kind, *member));
        }
        for ((kind, member), by) in self.active.iter().filter(|(alarm, by)| before.active.get(alarm) != Some(by)) {
            overlay.put(Column::Meta, alarm_key(*kind, *member), by.row());
        }
    }

    /// NOSPACE forbids growth, CORRUPT any change. Alarms can always be cleared, and users and limits changed, to lock
    /// out a client that fills the disk. Leases can always be renewed, which may take a checkpoint. Roles can always
    /// change, while a secondary's own alarm pauses it, and so a migration.
    pub fn check_alarms(&self, request: &Request) -> Result<(), CommandError> {
        let grows = match request {
            Request::Put(_)
            | Request::LeaseGrant(_)
            | Request::ReplicationChange(ReplicationChange {
                change: Some(Change::Follow(_) | Change::Import(_)),
                ..
            }) => true,
            Request::ReplicationChange(ReplicationChange {
                change:
                    Some(Change::Migrate(MigrationChange { change: Some(Migrate::Copy(_) | Migrate::Events(_)), .. })),
                ..
            }) => true,
            Request::Txn(txn) => command::puts_of(txn) > 0,
            Request::DeleteRange(_)
            | Request::Compact(_)
            | Request::JumpRevision(_)
            | Request::LeaseRevoke(_)
            | Request::LeaseExpire(_)
            | Request::RaiseFeatureLevel(_) => false,
            Request::Alarm(_)
            | Request::AuthChange(_)
            | Request::PolicyChange(_)
            | Request::LeaseCheckpoint(_)
            | Request::ReplicationChange(_) => return Ok(()),
        };
        if self.is_active(AlarmType::Corrupt) {
            return Err(CommandError::rejected(
                Reason::Corrupt,
                "alarm CORRUPT raised; replace the damaged member, then disarm it",
            ));
        }
        if grows && self.is_active(AlarmType::Nospace) {
            return Err(CommandError::rejected(
                Reason::NoSpace,
                "alarm NOSPACE raised; compact, delete, then disarm it",
            ));
        }
        Ok(())
    }

    /// Returns the alarms listed or changed. Member 0 clears the alarms of all members. As in etcd, unknown actions and
    /// types have no effect, nor does raising `None`.
    pub fn apply(&mut self, request: &AlarmRequest, by: RaisedBy) -> Vec<AlarmMember> {
        let Ok(kind) = AlarmType::try_from(request.alarm) else { return Vec::new() };
        let member = MemberId(request.member_id);
        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self.listed(kind),
            Ok(AlarmAction::Activate) if kind != AlarmType::None => {
                let known = self.active.get(&(kind, member)).copied();
                let by = if known == Some(RaisedBy::Operator) { RaisedBy::Operator } else { by };
                self.active.insert((kind, member), by);
                vec![alarm_member(kind, member)]
            }
            Ok(AlarmAction::Deactivate) => {
                let is_meant = |alarm: &(AlarmType, MemberId), raised: RaisedBy| {
                    let may_end = by == RaisedBy::Operator || raised == RaisedBy::Member;
                    alarm.0 == kind && (member.0 == 0 || alarm.1 == member) && may_end
                };
                let on = self.active.iter().filter(|(alarm, raised)| is_meant(alarm, **raised));
                let taken_back: Vec<_> = on.map(|(alarm, _)| *alarm).collect();
                self.active.retain(|alarm, _| !taken_back.contains(alarm));
                taken_back.into_iter().map(|(kind, member)| alarm_member(kind, member)).collect()
            }
            Ok(AlarmAction::Activate) | Err(_) => Vec::new(),
        }
    }

    fn is_active(&self, kind: AlarmType) -> bool {
        self.active.keys().any(|alarm| alarm.0 == kind)
    }

    /// All alarms for [`AlarmType::None`].
    fn listed(&self, kind: AlarmType) -> Vec<AlarmMember> {
        let wanted = self.active.keys().filter(|alarm| kind == AlarmType::None || alarm.0 == kind);
        wanted.map(|(kind, member)| alarm_member(*kind, *member)).collect()
    }
}

fn alarm_member(kind: AlarmType, member: MemberId) -> AlarmMember {
    AlarmMember { member_id: member.0, alarm: kind as i32 }
}

fn alarm_key(kind: AlarmType, member: MemberId) -> Vec<u8> {
    [PREFIX, &[kind as u8], b"/", &member.0.to_be_bytes()].concat()
}

fn parse_alarm_key(name: &[u8]) -> Option<(AlarmType, MemberId)> {
    let (kind, rest) = name.strip_prefix(PREFIX)?.split_first()?;
    let member = rest.strip_prefix(b"/")?.try_into().ok()?;
    Some((AlarmType::try_from(i32::from(*kind)).ok()?, MemberId(u64::from_be_bytes(member))))
}
