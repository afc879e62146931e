//! What a member knows of the archive and of the other members, and the roles that follow from it.

use std::cmp::max_by_key;
use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::archive::{Link, MemberState, Summary};

use crate::archive::{Retention, is_future};

/// Delay after a start, until the member has heard from the others.
pub(super) const FIRST_DELAY: Duration = Duration::from_millis(1500);
/// A member that has not answered for this long gets no role.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(2500);

pub(super) struct ArchiveState {
    pub summary: Summary,
    /// The last state of each other member, and when it came.
    others: BTreeMap<MemberId, (MemberState, rt::Instant)>,
    /// The last known settings for retention of each other member, however long it has been silent.
    pub retentions: BTreeMap<MemberId, Retention>,
    /// When the position last advanced, or this member had nothing to add.
    pub progress_at: rt::Instant,
    /// When this member last had nothing to add.
    pub caught_up_unix_ms: u64,
    started_unix_ms: u64,
    pub log_error: Option<Failure>,
    pub maintenance_error: Option<Failure>,
    /// The log has the entry after this index, but cannot read it.
    pub unreadable_after: Option<u64>,
    pub is_maintaining: bool,
    /// Uploads work again, perhaps into a store that has lost its content.
    pub has_resumed: bool,
    /// See [`MemberState::has_diverged`].
    pub has_diverged: bool,
    /// See [`MemberState::is_separate`].
    pub is_separate: bool,
    /// The key of a base that this member could not read at its last attempt, and why.
    pub unreadable_base: Option<(String, String)>,
    /// Of the next base. A repeated attempt finds the chunks of the one before.
    pub upload_id: u64,
    /// The last entry that this member has recorded as the end of the log.
    pub recorded_end: u64,
}

/// An error, for as long as other members should work in this one's place.
pub(super) struct Failure {
    text: String,
    until: rt::Instant,
}

impl Failure {
    pub fn new(error: &impl ToString, lasts: Duration) -> Self {
        Self { text: error.to_string(), until: rt::now() + lasts }
    }

    /// Empty if there is none.
    pub fn text(failure: Option<&Self>) -> String {
        failure.filter(|failure| rt::now() < failure.until).map(|failure| failure.text.clone()).unwrap_or_default()
    }
}

impl ArchiveState {
    pub fn new() -> Self {
        Self {
            summary: Summary::default(),
            others: BTreeMap::new(),
            retentions: BTreeMap::new(),
            progress_at: rt::now(),
            caught_up_unix_ms: 0,
            started_unix_ms: rt::wall_unix_ms(),
            log_error: None,
            maintenance_error: None,
            unreadable_after: None,
            is_maintaining: false,
            has_resumed: false,
            has_diverged: false,
            is_separate: false,
            unreadable_base: None,
            upload_id: rt::random_u64(),
            recorded_end: 0,
        }
    }

    pub fn link(&self) -> Option<&Link> {
        link_of(&self.summary)
    }

    /// Whether the position has reached this entry.
    pub fn is_archived(&self, index: u64) -> bool {
        self.link().is_some_and(|link| link.index >= index)
    }

    /// The age of the oldest entry up to `applied` that may not be archived; 0 only if there is none.
    pub fn lag_ms(&self, applied: u64) -> u64 {
        if self.is_archived(applied) {
            return 0;
        }
        let archived = self.summary.position.as_ref().map_or(self.started_unix_ms, |it| it.unix_ms);
        let by_wall_clock = rt::wall_unix_ms().saturating_sub(archived.max(self.caught_up_unix_ms));
        // The position has the time of another member, whose clock may be ahead.
        by_wall_clock.max(rt::elapsed_since(self.progress_at).as_millis() as u64).max(1)
    }

    /// Keeps the newer value of each field.
    pub fn merge(&mut self, other: Summary) {
        fn keep_newer<T, K: Ord>(own: &mut Option<T>, other: Option<T>, key: impl Fn(&T) -> K) {
            if other.as_ref().map(&key) > own.as_ref().map(&key) {
                *own = other;
            }
        }
        if link_of(&other).map(|link| link.index) > self.link().map(|link| link.index) {
            self.progress_at = rt::now();
        }
        let Summary { position, base, damage, inspection, drill, drill_passed_unix_ms, upkeep_unix_ms, merged_index } =
            other;
        // A fact from the future must not hide all later ones.
        let age = |unix_ms: &u64| (!is_future(*unix_ms), *unix_ms);
        let own = &mut self.summary;
        // Of two chains that end at the same entry, all members choose the same.
        keep_newer(&mut own.position, position, |it| it.link.as_ref().map(|link| (link.index, !link.chain_start)));
        keep_newer(&mut own.base, base, |base| (base.index, base.created_unix_ms));
        keep_newer(&mut own.damage, damage, |damage| age(&damage.unix_ms));
        keep_newer(&mut own.inspection, inspection, |inspection| age(&inspection.unix_ms));
        keep_newer(&mut own.drill, drill, |drill| age(&drill.started_unix_ms));
        own.drill_passed_unix_ms = max_by_key(own.drill_passed_unix_ms, drill_passed_unix_ms, age);
        own.upkeep_unix_ms = max_by_key(own.upkeep_unix_ms, upkeep_unix_ms, age);
        own.merged_index = own.merged_index.max(merged_index);
    }

    pub fn record_member(&mut self, member: MemberId, state: MemberState) {
        self.others.retain(|_, (_, at)| rt::elapsed_since(*at) < MEMBER_TIMEOUT);
        self.others.insert(member, (state, rt::now()));
    }

    /// The other members that have answered lately.
    pub fn others(&self) -> impl Iterator<Item = (MemberId, &MemberState)> {
        let recent = self.others.iter().filter(|(_, (_, at))| rt::elapsed_since(*at) < MEMBER_TIMEOUT);
        recent.map(|(member, (state, _))| (*member, state))
    }

    /// Whether the newest base is damaged, or the log after it.
    pub fn is_base_damaged(&self) -> bool {
        self.summary
            .base
            .as_ref()
            .zip(self.summary.damage.as_ref())
            .is_some_and(|(base, damage)| damage.base == base.key)
    }

    /// Why this member could not read the newest base at its last attempt.
    pub fn read_error(&self) -> Option<&str> {
        let (key, error) = self.unreadable_base.as_ref()?;
        self.summary.base.as_ref().filter(|base| base.key == *key).map(|_| error.as_str())
    }

    /// Whether the newest base and the log after it lead to the position.
    pub fn is_restorable(&self) -> bool {
        let is_connected =
            self.summary.base.as_ref().zip(self.link()).is_some_and(|(base, link)| base.index + 1 >= link.chain_start);
        is_connected && !self.is_base_damaged()
    }
}

pub(super) fn link_of(summary: &Summary) -> Option<&Link> {
    summary.position.as_ref()?.link.as_ref()
}

/// The members that use the same archive, from the view of one of them.
pub(super) struct Roles {
    pub own_id: MemberId,
    pub own: MemberState,
    pub others: Vec<(MemberId, MemberState)>,
    pub leader: Option<MemberId>,
}

impl Roles {
    /// Whether no member that ranks before this one is able to work. So a member that has failed keeps trying, while
    /// the next one works in its place.
    fn is_first<K: Ord>(
        &self,
        rank: impl Fn(MemberId, &MemberState) -> K,
        is_able: impl Fn(&MemberState) -> bool,
    ) -> bool {
        let own = (rank(self.own_id, &self.own), self.own_id);
        !self.others.iter().any(|(id, state)| is_able(state) && (rank(*id, state), *id) < own)
    }

    /// Whether another member has found that the archive has another history.
    pub fn is_vetoed(&self) -> bool {
        self.others.iter().any(|(_, state)| state.has_diverged)
    }

    /// The leader applies entries first, unless it is degraded.
    pub fn uploads_log(&self) -> bool {
        let rank = |id, state: &MemberState| (state.is_degraded, Some(id) != self.leader);
        self.is_first(rank, |state| !state.lacks_entries && state.log_error.is_empty())
    }

    /// Whether this member is to leave out entries, because no member has them. One that is far behind has not purged
    /// them, but has not applied them either.
    pub fn begins_gap(&self) -> bool {
        let archived = self.own.summary.as_ref().and_then(link_of).map_or(0, |link| link.index);
        let has_next = |state: &MemberState| !state.lacks_entries && state.applied_index > archived;
        let all_lack = self.own.lacks_entries && !self.others.iter().any(|(_, state)| has_next(state));
        all_lack
            && self.is_first(|id, _| Some(id) != self.leader, |state| state.lacks_entries && state.log_error.is_empty())
    }

    /// A follower, and the one that made the last base if possible: the store has most of its files.
    pub fn maintains(&self) -> bool {
        let last = self.own.summary.as_ref().and_then(|summary| summary.base.as_ref()).map(|base| base.member_id);
        let rank =
            |id: MemberId, state: &MemberState| (!state.is_maintaining, Some(id) == self.leader, Some(id.0) != last);
        !(self.own.is_degraded || self.own.has_diverged || self.is_vetoed())
            && self.is_first(rank, |state| !state.is_degraded && state.maintenance_error.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::v1::ArchivedBase;

    use super::*;

    /// Which of the members 1 to 3 take a role. The second leads.
    fn taking(role: fn(&Roles) -> bool, change: impl Fn(u64, &mut MemberState)) -> Vec<u64> {
        let state = |id| {
            let mut state = MemberState::default();
            change(id, &mut state);
            state
        };
        let roles = |own| {
            let others = (1..=3).filter(|id| *id != own).map(|id| (MemberId(id), state(id))).collect();
            Roles { own_id: MemberId(own), own: state(own), others, leader: Some(MemberId(2)) }
        };
        (1..=3).filter(|id| role(&roles(*id))).collect()
    }

    #[test]
    fn follower_uploads_while_the_leader_cannot() {
        assert_eq!(taking(Roles::uploads_log, |_, _| {}), [2]);
        assert_eq!(taking(Roles::uploads_log, |id, state| state.log_error = "x".repeat(usize::from(id == 2))), [1, 2]);
    }

    #[test]
    fn gap_begins_only_if_no_member_has_applied_and_kept_the_next_entry() {
        let third_keeps = |applied_index| {
            taking(Roles::begins_gap, |id, state| (state.lacks_entries, state.applied_index) = (id != 3, applied_index))
        };
        assert_eq!((third_keeps(1), third_keeps(0)), (vec![], vec![2]));
    }

    #[test]
    fn fact_from_the_future_is_replaced() {
        let (mut knowledge, now) = (ArchiveState::new(), rt::wall_unix_ms());
        for upkeep_unix_ms in [now - 5, now + 86_400_000, now, now - 9] {
            knowledge.merge(Summary { upkeep_unix_ms, ..Summary::default() });
        }
        assert_eq!(knowledge.summary.upkeep_unix_ms, now);
    }

    #[test]
    fn clock_that_is_ahead_does_not_hide_the_lag() {
        let mut knowledge = ArchiveState::new();
        let position = knowledge.summary.position.get_or_insert_default();
        position.link = Some(Link { index: 7, ..Link::default() });
        position.unix_ms = rt::wall_unix_ms() + 3_600_000;
        knowledge.progress_at = rt::now() - Duration::from_secs(20);
        assert_eq!(knowledge.lag_ms(7), 0);
        assert!(knowledge.lag_ms(8) >= 20_000);
    }

    #[test]
    fn same_follower_makes_bases_while_it_can() {
        let base = Some(ArchivedBase { member_id: 3, ..ArchivedBase::default() });
        let summary = Some(Summary { base, ..Summary::default() });
        assert_eq!(taking(Roles::maintains, |_, _| {}), [1]);
        assert_eq!(taking(Roles::maintains, |_, state| state.summary = summary.clone()), [3]);
        assert_eq!(taking(Roles::maintains, |id, state| state.is_degraded = id != 2), [2]);
        assert_eq!(taking(Roles::maintains, |id, state| state.is_maintaining = id == 2), [2]);
    }
}
