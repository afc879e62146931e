//! The checks behind `/health`, `/livez` and `/readyz`.

use holdfast_base::types::Condition;
use holdfast_proto::etcdserverpb::AlarmType;

use crate::api::Components;
use crate::health::SpaceStatus;
use crate::member::{Deadline, RequestError};

/// Timeout of a check, in milliseconds. Probes usually give up earlier.
const CHECK_MS_MAX: u64 = 5_000;

const NO_FIRST_COMMIT: &str = "read timed out: no commit of the new leader has arrived; run `holdfastctl status`";
const REPLAYING: &str = "this member is replaying its log; `holdfastctl topology` shows the progress";
const JOINING: &str = "the cluster is still forming, or this member is joining it; run `holdfastctl status`";
const NOT_CONFIRMED: &str = "read timed out: this member or its leader is behind; run `holdfastctl status`";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// This member's state is readable.
    SerializableRead,
    /// A leader with a quorum confirms a read.
    LinearizableRead,
    /// No CORRUPT alarm is active, and this member has found no damage in its log or state.
    DataCorruption,
    /// This member is a voter or a read replica.
    NonLearner,
    /// The cluster has formed, and has this member's name, zone and client URLs. Not a check of etcd, which serves
    /// nothing before that.
    Published,
    /// The disk takes new entries. Not a check of etcd, which stops without space.
    Disk,
}

impl Check {
    /// Checks of `/livez`. If one fails, a restart may help.
    pub const LIVE: [Check; 1] = [Check::SerializableRead];
    /// Checks of `/readyz`. While all succeed, the member can serve clients.
    pub const READY: [Check; 6] = [
        Check::DataCorruption,
        Check::SerializableRead,
        Check::LinearizableRead,
        Check::NonLearner,
        Check::Published,
        Check::Disk,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::DataCorruption => "data_corruption",
            Check::NonLearner => "non_learner",
            Check::Published => "published",
            Check::Disk => "disk",
        }
    }

    /// Runs the check. `Err` contains the reason for the failure.
    pub async fn run(self, components: &Components) -> Result<(), String> {
        let Components { member, health, .. } = components;
        let fails = |condition: &Condition| condition.failed_check() == Some(self.name()) && health.has(*condition);
        if let Some(condition) = Condition::all().find(fails) {
            return Err(describe(condition, &health.space(), member.damage()));
        }
        match self {
            Check::SerializableRead => member.revision().map(|_revision| ()).map_err(|error| error.to_string()),
            Check::LinearizableRead => confirm_linearizable_read(components).await.map_err(|error| match error {
                RequestError::DeadlineExceeded if member.replica().awaits_first_commit() => NO_FIRST_COMMIT.to_owned(),
                RequestError::DeadlineExceeded => NOT_CONFIRMED.to_owned(),
                error => error.to_string(),
            }),
            Check::DataCorruption if is_alarm_active(components, AlarmType::Corrupt)? => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Check::Published => {
                let agreed = member.applied_members().map_err(|error| error.to_string())?;
                if !agreed.has_published(member.member_id()) {
                    Err("client URLs not published yet".to_owned())
                } else if health.has(Condition::Joining) {
                    Err(JOINING.to_owned())
                } else {
                    Ok(())
                }
            }
            Check::DataCorruption | Check::NonLearner | Check::Disk => Ok(()),
        }
    }
}

/// Why a member in this condition is not ready.
fn describe(condition: Condition, space: &SpaceStatus, damage: Option<String>) -> String {
    match condition {
        Condition::Removed => RequestError::Removed.to_string(),
        Condition::LogCorrupt | Condition::StateCorrupt => {
            format!("{}; the member repairs itself", damage.as_deref().unwrap_or(condition.state_name()))
        }
        Condition::SpacePaused => format!("disk almost full, replication paused: {space}"),
        Condition::DiskFull => format!("disk full, no entries accepted: {space}"),
        Condition::DiskStalled => "disk stalled: writes to the raft log hang".to_owned(),
        Condition::Replaying => REPLAYING.to_owned(),
        Condition::Restoring => "restored, and waiting for the first revision".to_owned(),
        Condition::Learner => "member is a learner".to_owned(),
        other => format!("{other:?}"),
    }
}

/// Fails soon without a leader. Requests of clients wait for the next one, but a probe must know the reason before it
/// gives up.
async fn confirm_linearizable_read(components: &Components) -> Result<(), RequestError> {
    tokio::select! {
        biased;
        result = components.reads.read_barrier(Deadline::after_ms(CHECK_MS_MAX)) => result,
        () = components.health.wait_for(Condition::NoLeader) => Err(RequestError::NoLeader),
    }
}

/// The names of the active alarms, without duplicates.
pub fn active_alarms(components: &Components) -> Result<Vec<&'static str>, String> {
    let mut names = Vec::new();
    for kind in [AlarmType::Nospace, AlarmType::Corrupt] {
        if is_alarm_active(components, kind)? {
            names.push(kind.as_str_name());
        }
    }
    Ok(names)
}

fn is_alarm_active(components: &Components, kind: AlarmType) -> Result<bool, String> {
    let alarms = components.member.alarms().map_err(|error| error.to_string())?;
    Ok(alarms.iter().any(|alarm| alarm.alarm() == kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_condition_that_fails_a_probe_names_a_check_and_a_reason() {
        let space = SpaceStatus { dir: "/data".into(), free_bytes: 5_000_000, ..SpaceStatus::default() };
        for condition in Condition::all() {
            let Some(check) = condition.failed_check() else { continue };
            assert!(Check::READY.iter().any(|known| known.name() == check), "{condition:?}");
            assert_ne!(describe(condition, &space, None), format!("{condition:?}"));
        }
        let reason = describe(Condition::SpacePaused, &space, None);
        assert!(reason.starts_with("disk almost full") && reason.contains("5.0 MB free in /data"), "{reason}");
    }
}
