//! Decides on the leader when the NOSPACE alarm is raised and cleared.
//!
//! ```text
//!   a quorum is short if    fewer than a quorum of voters have enough space, or
//!                           fewer than a quorum can store entries (up, and not critical)
//!   a quorum has space if   a quorum of voters is up and has enough
//!   neither                 the alarm is unchanged
//! ```
//!
//! A voter that is down keeps its last level for `ABSENT_VOTER_TIMEOUT`, so that restarts raise no alarm, and then
//! counts as full. Without a quorum the alarm cannot be written.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::sometimes;
use holdfast_base::rt;
use holdfast_base::types::{Condition, MemberId};
use holdfast_proto::etcdserverpb::alarm_request::AlarmAction;
use holdfast_proto::etcdserverpb::{AlarmRequest, AlarmType};
use holdfast_store::state::{self, RaisedBy, command};
use holdfast_store::storage::{EngineError, Usage};

use crate::control::Space;
use crate::health::{QUOTA_PERCENT_ENOUGH, SpaceLevel, SpaceStatus, is_above_quota};
use crate::member::Deadline;
use crate::raft::MemberList;

/// The alarm's name in log lines.
const ALARM: &str = "NOSPACE";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a change of the alarm. Short, because the polls wait for it.
const CHANGE_TIMEOUT_MS: u64 = 2000;
/// How long a voter that is down keeps its last level.
const ABSENT_VOTER_TIMEOUT: Duration = Duration::from_secs(60);
/// Polls with enough space before the alarm is cleared.
const POLLS_BEFORE_CLEAR: u32 = 3;
/// How long a request with an unknown outcome may take effect.
const UNKNOWN_OUTCOME_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AlarmDecision {
    Raise,
    /// Between the thresholds for raising and clearing.
    Unchanged,
    Clear,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SpaceVoter {
    is_up: bool,
    /// `None` until the first report, which is expected soon.
    level: Option<SpaceLevel>,
    /// Cannot store the next entries, even with the log's reserve.
    is_full: bool,
}

impl SpaceVoter {
    fn can_store(&self) -> bool {
        self.is_up && !self.is_full && self.level != Some(SpaceLevel::Critical)
    }

    fn may_have_enough(&self) -> bool {
        matches!(self.level, None | Some(SpaceLevel::Enough))
    }

    fn has_enough(&self) -> bool {
        self.can_store() && self.level == Some(SpaceLevel::Enough)
    }
}

fn is_quorum(voters: &[SpaceVoter], counts: impl Fn(&SpaceVoter) -> bool) -> bool {
    voters.iter().filter(|voter| counts(voter)).count() > voters.len() / 2
}

/// Whether critical voters may stop accepting entries.
fn can_pause(voters: &[SpaceVoter]) -> bool {
    is_quorum(voters, SpaceVoter::can_store)
}

/// Whether nothing can be written until there is space, although a quorum is up.
fn are_writes_stopped(voters: &[SpaceVoter]) -> bool {
    is_quorum(voters, |voter| voter.is_up) && !is_quorum(voters, |voter| voter.is_up && !voter.is_full)
}

fn decide_by_disks(voters: &[SpaceVoter]) -> AlarmDecision {
    if !is_quorum(voters, |voter| voter.is_up) {
        AlarmDecision::Unchanged
    } else if !is_quorum(voters, SpaceVoter::can_store) || !is_quorum(voters, SpaceVoter::may_have_enough) {
        AlarmDecision::Raise
    } else if is_quorum(voters, SpaceVoter::has_enough) {
        AlarmDecision::Clear
    } else {
        AlarmDecision::Unchanged
    }
}

/// Uses the leader's state only: sizes differ between members, depending on GC.
fn decide_by_quota(usage: &Usage, quota: u64) -> AlarmDecision {
    match usage.total_bytes {
        used if used > quota => AlarmDecision::Raise,
        used if !is_above_quota(used, quota) => AlarmDecision::Clear,
        _ => AlarmDecision::Unchanged,
    }
}

/// Reports since this member became leader.
struct SpaceReports {
    leader_since: rt::Instant,
    statuses: BTreeMap<MemberId, (rt::Instant, SpaceStatus)>,
}

impl SpaceReports {
    fn new() -> Self {
        Self { leader_since: rt::now(), statuses: BTreeMap::new() }
    }

    fn update(&mut self, space: &Space, members: &MemberList) {
        for voter in members.voters() {
            let report = space.health.view().report(voter.id);
            let status = report.and_then(|it| Some((it.received_at, SpaceStatus::from_wire(it.status.space.clone()?))));
            self.statuses.extend(status.map(|status| (voter.id, status)));
        }
        self.statuses.insert(space.member.member_id(), (rt::now(), space.health.space()));
    }

    fn status(&self, id: MemberId) -> Option<&SpaceStatus> {
        self.statuses.get(&id).map(|(_, status)| status)
    }

    fn voter(&self, id: MemberId, is_up: bool, now: rt::Instant) -> SpaceVoter {
        let (at, level) = match self.statuses.get(&id) {
            Some((at, status)) => (*at, Some(status.level)),
            None => (self.leader_since, None),
        };
        let is_absent = !is_up && now - at >= ABSENT_VOTER_TIMEOUT;
        let is_full = self.status(id).is_some_and(|status| status.is_full);
        SpaceVoter { is_up, level: if is_absent { Some(SpaceLevel::Critical) } else { level }, is_full }
    }

    /// The full disks, for people.
    fn full_disks(&self, members: &MemberList) -> String {
        let full = members.voters().filter_map(|voter| {
            let space = self.status(voter.id).filter(|status| status.is_full)?;
            Some(format!("{}: {space}", voter.member.name))
        });
        full.collect::<Vec<_>>().join("; ")
    }
}

#[derive(Debug, PartialEq, Eq)]
struct AlarmChange {
    raise: Vec<MemberId>,
    clear: Vec<MemberId>,
}

/// `short` are the members to name in the alarm; `is_over` if there has been enough space for some time. Alarms of
/// operators are not changed.
fn alarm_change(raised: &[(MemberId, RaisedBy)], short: &BTreeSet<MemberId>, is_over: bool) -> AlarmChange {
    let is_raised = |id: &MemberId| raised.iter().any(|(of, _)| of == id);
    let own = raised.iter().filter(|(_, by)| *by == RaisedBy::Member).map(|(id, _)| *id);
    AlarmChange {
        raise: short.iter().copied().filter(|id| !is_raised(id)).collect(),
        clear: own.filter(|id| is_over || (!short.is_empty() && !short.contains(id))).collect(),
    }
}

/// Why the alarm is raised for a member.
#[derive(Clone, Debug, PartialEq, Eq)]
enum AlarmCause {
    Disk(SpaceStatus),
    Quota { used_bytes: u64 },
}

/// A change that the leader requests, with what it logs about it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RequestedChange {
    member: MemberId,
    name: String,
    zone: String,
    /// `None` to clear the alarm.
    cause: Option<AlarmCause>,
}

impl RequestedChange {
    fn new(members: &MemberList, member: MemberId, cause: Option<AlarmCause>) -> Self {
        let view = members.get(member).map(|view| &view.member);
        let text = |field: Option<&String>| field.cloned().unwrap_or_default();
        Self { member, name: text(view.map(|view| &view.name)), zone: text(view.map(|view| &view.zone)), cause }
    }
}

/// Requests with an unknown outcome. They are logged when the state shows that they were applied, also after this
/// member has lost its leadership.
#[derive(Default)]
struct UnconfirmedChanges {
    changes: Vec<(RequestedChange, rt::Instant)>,
}

impl UnconfirmedChanges {
    /// A new request replaces an earlier one for the same member.
    fn remove(&mut self, member: MemberId) {
        self.changes.retain(|(change, _)| change.member != member);
    }

    /// Removes and returns those that were applied. `raised` are the members with an alarm.
    fn take_applied(&mut self, raised: &[(MemberId, RaisedBy)], now: rt::Instant) -> Vec<RequestedChange> {
        let is_raised = |member| raised.iter().any(|(id, _)| *id == member);
        let is_applied = |change: &RequestedChange| is_raised(change.member) == change.cause.is_some();
        let (applied, open): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.changes).into_iter().partition(|(change, _)| is_applied(change));
        self.changes = open.into_iter().filter(|(_, at)| now - *at < UNKNOWN_OUTCOME_TIMEOUT).collect();
        applied.into_iter().map(|(change, _)| change).collect()
    }
}

pub async fn run(space: Arc<Space>) {
    let mut reports: Option<SpaceReports> = None;
    let mut unconfirmed = UnconfirmedChanges::default();
    let mut polls_with_space = 0;
    let mut may_pause = None;
    loop {
        rt::sleep(POLL_INTERVAL).await;
        space.log_confirmed_alarms(&mut unconfirmed);
        if !space.member.replica().is_leader() {
            (reports, polls_with_space, may_pause) = (None, 0, None);
            space.health.view().set_may_pause(BTreeMap::new());
            space.writes.set_write_stop(None);
            continue;
        }
        let heard = reports.get_or_insert_with(SpaceReports::new);
        let members = space.member.members();
        heard.update(&space, &members);
        let (now, up) = (rt::now(), space.member.replica().started());
        let voters: Vec<SpaceVoter> =
            members.voters().map(|voter| heard.voter(voter.id, up.contains(&voter.id), now)).collect();
        let is_permitted = can_pause(&voters);
        let reported = may_pause.replace(is_permitted);
        space.health.view().set_may_pause(members.voters().map(|voter| (voter.id, is_permitted)).collect());
        let write_stop = are_writes_stopped(&voters).then(|| heard.full_disks(&members));
        space.writes.set_write_stop(write_stop.clone());
        if write_stop.is_some() {
            // The alarm could not be written either.
            polls_with_space = 0;
            continue;
        }
        if reported != may_pause {
            // The probes inform the voters by the next poll. Before that, those that pause would not store the alarm.
            continue;
        }

        let usage = match space.member.usage() {
            Ok(usage) => usage,
            Err(_) if space.health.has(Condition::StateCorrupt) => continue,
            Err(error) => return space.member.halt().trigger(&format!("storage usage unavailable: {error}")),
        };
        let (disks, quota) = (decide_by_disks(&voters), decide_by_quota(&usage, space.member.limits().quota_bytes_max));
        // The size of a witness is not that of the data.
        let quota = if space.member.is_witness() { AlarmDecision::Unchanged } else { quota };
        let has_space = (disks, quota) == (AlarmDecision::Clear, AlarmDecision::Clear);
        polls_with_space = if has_space { polls_with_space + 1 } else { 0 };
        let mut short = BTreeSet::new();
        if disks == AlarmDecision::Raise {
            let is_short = |id: &MemberId| heard.status(*id).is_some_and(|status| status.level != SpaceLevel::Enough);
            short.extend(members.voters().map(|voter| voter.id).filter(|id| up.contains(id) && is_short(id)));
        }
        if quota == AlarmDecision::Raise {
            short.insert(space.member.member_id());
        }
        // Unreadable alarms mean a failed engine, which ends the node.
        let Ok(raised) = space.space_alarms() else { continue };
        let change = alarm_change(&raised, &short, polls_with_space >= POLLS_BEFORE_CLEAR);
        for id in change.raise {
            sometimes!(DiskFull);
            let disk = heard.status(id).filter(|status| status.level != SpaceLevel::Enough).cloned();
            let cause = disk.map_or(AlarmCause::Quota { used_bytes: usage.total_bytes }, AlarmCause::Disk);
            space.change_space_alarm(RequestedChange::new(&members, id, Some(cause)), &mut unconfirmed).await;
        }
        for id in change.clear {
            space.change_space_alarm(RequestedChange::new(&members, id, None), &mut unconfirmed).await;
        }
    }
}

impl Space {
    fn space_alarms(&self) -> Result<Vec<(MemberId, RaisedBy)>, EngineError> {
        state::alarms_raised(self.member.store().engine().view().as_ref(), AlarmType::Nospace)
    }

    async fn change_space_alarm(&self, change: RequestedChange, unconfirmed: &mut UnconfirmedChanges) {
        let action = if change.cause.is_some() { AlarmAction::Activate } else { AlarmAction::Deactivate };
        let (member_id, alarm) = (change.member.0, AlarmType::Nospace as i32);
        let request = AlarmRequest { action: action as i32, member_id, alarm };
        let deadline = Deadline::after_ms(CHANGE_TIMEOUT_MS);
        let result = self.writes.propose(command::alarm_of_member(request), deadline).await;
        // An earlier change may still be applied if this one was not proposed.
        if result.as_ref().err().is_none_or(|error| error.is_outcome_unknown()) {
            unconfirmed.remove(change.member);
        }
        match result {
            Ok(_) => self.log_alarm_change(change),
            Err(error) => {
                let action = if change.cause.is_some() { "raise" } else { "disarm" };
                tracing::warn!(member_id = %change.member, action, %error, "alarm request failed, retrying");
                if error.is_outcome_unknown() {
                    unconfirmed.changes.push((change, rt::now()));
                }
            }
        }
    }

    fn log_confirmed_alarms(&self, unconfirmed: &mut UnconfirmedChanges) {
        if unconfirmed.changes.is_empty() {
            return;
        }
        // Unreadable alarms mean a failed engine, which ends the node.
        let Ok(raised) = self.space_alarms() else { return };
        for change in unconfirmed.take_applied(&raised, rt::now()) {
            self.log_alarm_change(change);
        }
    }

    fn log_alarm_change(&self, change: RequestedChange) {
        let RequestedChange { member: member_id, name, zone, cause } = change;
        let metrics = &self.member.metrics().space;
        let counter = if cause.is_some() { &metrics.raised } else { &metrics.cleared };
        counter.inc();
        let doc = "docs/runbooks/alarms.md#nospace";
        match cause {
            Some(AlarmCause::Disk(SpaceStatus { dir, free_bytes, missing_bytes, .. })) => {
                let dir = dir.display();
                tracing::error!(
                    event = "alarm",
                    alarm = ALARM, %member_id, name, zone, reason = "disk space", %dir, free_bytes, missing_bytes,
                    doc, "alarm raised"
                );
            }
            Some(AlarmCause::Quota { used_bytes }) => {
                let quota_bytes = self.member.limits().quota_bytes_max;
                let dir = self.member.data_dir().display();
                let missing_bytes = used_bytes.saturating_sub(quota_bytes / 100 * QUOTA_PERCENT_ENOUGH);
                tracing::error!(
                    event = "alarm",
                    alarm = ALARM, %member_id, name, zone, reason = "quota", %dir, used_bytes, quota_bytes,
                    missing_bytes, doc, "alarm raised"
                );
            }
            None => tracing::info!(event = "alarm", alarm = ALARM, %member_id, name, zone, "alarm disarmed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEVELS: [Option<SpaceLevel>; 4] =
        [None, Some(SpaceLevel::Enough), Some(SpaceLevel::Short), Some(SpaceLevel::Critical)];

    /// One letter per voter: `e`nough, `s`hort, `c`ritical, `f`ull, `?` no report. Upper case means down.
    fn voters(letters: &str) -> Vec<SpaceVoter> {
        let voter = |letter: char| {
            let level = match letter.to_ascii_lowercase() {
                'e' => Some(SpaceLevel::Enough),
                's' => Some(SpaceLevel::Short),
                'c' | 'f' => Some(SpaceLevel::Critical),
                _ => None,
            };
            SpaceVoter { is_up: !letter.is_ascii_uppercase(), level, is_full: letter.eq_ignore_ascii_case(&'f') }
        };
        letters.chars().map(voter).collect()
    }

    #[test]
    fn alarm_is_raised_when_a_quorum_lacks_space() {
        use AlarmDecision::{Clear, Raise, Unchanged};
        let table = [
            ("eee", Clear, "all well"),
            ("see", Clear, "one short disk is that member's own trouble"),
            ("cee", Clear, "also when it is full"),
            ("Cee", Clear, "and when it is dead"),
            ("sse", Raise, "two of three"),
            ("s", Raise, "a cluster of one"),
            ("sEe", Unchanged, "one short, one restarting: an alarm is neither raised nor ended"),
            ("cEe", Raise, "the quorum needs a member that is almost full"),
            ("sCe", Raise, "dead with a full disk, or for long: no space"),
            ("sSe", Raise, "dead, and short when it was last heard of"),
            ("EEs", Unchanged, "no quorum: nothing can be written"),
            ("e??", Unchanged, "a new leader does not end what it has not checked"),
            ("s??", Unchanged, "nor raises it"),
            ("ccc", Raise, "all full"),
            ("ssseeee", Clear, "three of seven"),
            ("sssseee", Raise, "four of seven"),
        ];
        for (letters, expected, why) in table {
            assert_eq!(decide_by_disks(&voters(letters)), expected, "{letters}: {why}");
        }
    }

    #[test]
    fn writes_stop_if_the_quorum_needs_a_full_disk() {
        let stopped = ["eFf", "eEf", "f", "ffe", "cEf"];
        let possible = ["eef", "eec", "eEc", "cEc", "eeF", "sse"];
        // Without a quorum, the leader is about to notice.
        let unknown = ["eEF", "EEf"];
        assert!(stopped.iter().all(|letters| are_writes_stopped(&voters(letters))));
        assert!(!possible.iter().chain(&unknown).any(|letters| are_writes_stopped(&voters(letters))));
    }

    fn voter(is_up: bool, level: Option<SpaceLevel>) -> SpaceVoter {
        SpaceVoter { is_up, level, is_full: false }
    }

    /// All combinations of up to five voters.
    #[test]
    fn alarm_and_pause_rules_hold_for_all_combinations() {
        let each: Vec<SpaceVoter> =
            [true, false].into_iter().flat_map(|is_up| LEVELS.map(|level| voter(is_up, level))).collect();
        for count in 1..=5 {
            for mut number in 0..each.len().pow(count) {
                let mut all = Vec::new();
                for _ in 0..count {
                    all.push(each[number % each.len()]);
                    number /= each.len();
                }
                let decision = decide_by_disks(&all);
                let storing = all.iter().filter(|voter| voter.can_store()).count();
                let quorum = all.len() / 2 + 1;
                if decision == AlarmDecision::Clear {
                    assert!(storing >= quorum, "{all:?}");
                }
                assert_eq!(can_pause(&all), storing >= quorum, "{all:?}");
                let healed: Vec<SpaceVoter> = all.iter().map(|_| voter(true, Some(SpaceLevel::Enough))).collect();
                assert_eq!(decide_by_disks(&healed), AlarmDecision::Clear);
                // More space on one member never raises an alarm.
                let is_up = all.iter().filter(|voter| voter.is_up).count() >= quorum;
                for better in (0..all.len()).filter(|_| is_up) {
                    let mut all = all.clone();
                    all[better] = healed[better];
                    assert!(
                        decision == AlarmDecision::Raise || decide_by_disks(&all) != AlarmDecision::Raise,
                        "{all:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn absent_voter_keeps_its_level_until_the_timeout() {
        let mut reports = SpaceReports::new();
        let (one, two, started) = (MemberId(1), MemberId(2), reports.leader_since);
        reports.statuses.insert(one, (started, SpaceStatus::default()));
        let level = |id, is_up, after| reports.voter(id, is_up, started + after).level;
        let soon = ABSENT_VOTER_TIMEOUT - Duration::from_secs(1);
        assert_eq!((level(one, false, soon), level(two, false, soon)), (Some(SpaceLevel::Enough), None));
        assert_eq!(level(one, false, ABSENT_VOTER_TIMEOUT), Some(SpaceLevel::Critical));
        assert_eq!(level(two, false, ABSENT_VOTER_TIMEOUT), Some(SpaceLevel::Critical));
        assert_eq!(level(one, true, ABSENT_VOTER_TIMEOUT), Some(SpaceLevel::Enough));
    }

    #[test]
    fn alarm_lists_the_members_that_lack_space() {
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<Vec<_>>();
        let short = |of: &[u64]| ids(of).into_iter().collect::<BTreeSet<_>>();
        let own = |of: &[u64]| ids(of).into_iter().map(|id| (id, RaisedBy::Member)).collect::<Vec<_>>();
        let expect = |raise: &[u64], end: &[u64]| AlarmChange { raise: ids(raise), clear: ids(end) };
        assert_eq!(alarm_change(&[], &short(&[]), true), expect(&[], &[]));
        assert_eq!(alarm_change(&[], &short(&[1, 2]), false), expect(&[1, 2], &[]));
        assert_eq!(alarm_change(&own(&[1, 2]), &short(&[2, 3]), false), expect(&[3], &[1]));
        assert_eq!(alarm_change(&own(&[1, 2]), &short(&[]), false), expect(&[], &[]), "not for long enough");
        assert_eq!(
            alarm_change(&own(&[1, 9]), &short(&[]), true),
            expect(&[], &[1, 9]),
            "whose they were does not matter"
        );
        let by_hand = [(MemberId(0), RaisedBy::Operator), (MemberId(1), RaisedBy::Operator)];
        assert_eq!(alarm_change(&by_hand, &short(&[1]), false), expect(&[], &[]));
        assert_eq!(alarm_change(&by_hand, &short(&[]), true), expect(&[], &[]));
    }

    #[test]
    fn change_with_unknown_outcome_is_logged_once_applied() {
        let members = MemberList::default();
        let raise = RequestedChange::new(&members, MemberId(1), Some(AlarmCause::Quota { used_bytes: 9 }));
        let clear = RequestedChange::new(&members, MemberId(2), None);
        let start = rt::now();
        let mut unconfirmed = UnconfirmedChanges { changes: vec![(raise.clone(), start), (clear.clone(), start)] };
        let raised = |id| [(MemberId(id), RaisedBy::Member)];
        assert_eq!(unconfirmed.take_applied(&raised(2), start), [], "nothing has changed");
        assert_eq!(unconfirmed.take_applied(&raised(1), start), [raise.clone(), clear]);
        assert_eq!(unconfirmed.take_applied(&raised(1), start), []);
        unconfirmed.changes.push((raise, start));
        assert_eq!(unconfirmed.take_applied(&[], start + UNKNOWN_OUTCOME_TIMEOUT), []);
        assert_eq!(unconfirmed.take_applied(&raised(1), start), [], "raised later, by another request");
    }

    #[test]
    fn quota_alarm_has_hysteresis() {
        let used = |total_bytes: u64| Usage { total_bytes, live_bytes: total_bytes };
        assert_eq!(decide_by_quota(&used(1001), 1000), AlarmDecision::Raise);
        assert_eq!(decide_by_quota(&used(1000), 1000), AlarmDecision::Unchanged);
        assert_eq!(decide_by_quota(&used(951), 1000), AlarmDecision::Unchanged);
        assert_eq!(decide_by_quota(&used(950), 1000), AlarmDecision::Clear);
        assert_eq!(decide_by_quota(&used(u64::MAX / 2), u64::MAX), AlarmDecision::Clear);
    }

    #[test]
    fn voter_whose_snapshot_does_not_fit_lets_no_other_one_pause() {
        let mut voters = voters("eec");
        voters[1].is_full = true;
        assert_eq!((can_pause(&voters), decide_by_disks(&voters)), (false, AlarmDecision::Raise));
    }
}
