//! Members exchange what they know of the archive. So a new leader continues it without a listing, and each member
//! knows which entries it may purge.

use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::types::{Condition, MemberId};
use holdfast_proto::archive::archiver_client::ArchiverClient;
use holdfast_proto::archive::{ExchangeRequest, MemberState, Summary};

use super::Archiver;
use super::knowledge::{Failure, Roles};
use crate::archive::Retention;
use crate::health::SpaceLevel;
use crate::raft::Purpose;

/// Also the timeout of a call.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs as long as the node.
pub(super) async fn run(archiver: Archiver) {
    loop {
        futures::future::join(archiver.exchange_with_all(), rt::sleep(INTERVAL)).await;
        archiver.update_gauges();
    }
}

impl Archiver {
    pub(super) async fn exchange_with_all(&self) {
        let others = self.member().other_data_members();
        join_all(others.map(|member| rt::timeout(INTERVAL, Box::pin(self.exchange_with(member))))).await;
    }

    async fn exchange_with(&self, member: MemberId) {
        let peers = self.member().peers();
        let Ok(channel) = peers.channel_to(member.0, Purpose::Forwarding) else { return };
        let request = ExchangeRequest { envelope: Some(peers.envelope(member.0)), state: Some(self.own_state()) };
        if let Ok(state) = ArchiverClient::new(channel).exchange(request).await {
            self.receive(member, state.into_inner());
        }
    }

    /// Takes the state of another member.
    pub fn receive(&self, member: MemberId, state: MemberState) {
        if self.is_same_archive(&state) && !self.inner.knowledge.lock().has_diverged {
            self.learn(state.summary.clone().unwrap_or_default());
        }
        let (history, weeks, months) = (Duration::from_secs(state.history_s), state.weeks, state.months);
        let (is_same_archive, members) = (self.is_same_archive(&state), self.member().members());
        let mut knowledge = self.inner.knowledge.lock();
        if is_same_archive {
            knowledge.retentions.insert(member, Retention { history, weeks, months, ..self.settings().retention });
        }
        knowledge.retentions.retain(|member, _| members.get(*member).is_some());
        knowledge.record_member(member, state);
    }

    pub(super) fn is_same_archive(&self, state: &MemberState) -> bool {
        state.url == self.settings().location.url && self.archive().is_ok_and(|own| own.timeline() == state.timeline)
    }

    /// Adds facts about the archive, and releases the entries that it has.
    pub(super) fn learn(&self, summary: Summary) {
        let mut knowledge = self.inner.knowledge.lock();
        knowledge.merge(summary);
        if let Some(link) = knowledge.link() {
            self.inner.deps.purge_hold.release(link.index);
        }
    }

    pub(super) fn summary(&self) -> Summary {
        self.inner.knowledge.lock().summary.clone()
    }

    pub fn own_state(&self) -> MemberState {
        let member = self.member();
        let purged = member.replica().log().purged().map(|purged| purged.index);
        let is_degraded = self.health().is_degraded()
            || self.health().has(Condition::Removed)
            || self.health().space().level != SpaceLevel::Enough;
        let timeline = self.archive().map(|archive| archive.timeline().to_owned()).unwrap_or_default();
        let knowledge = self.inner.knowledge.lock();
        let archived = knowledge.link().map(|link| link.index);
        MemberState {
            url: self.settings().location.url.clone(),
            timeline,
            summary: Some(knowledge.summary.clone()),
            lacks_entries: archived.is_some() && (archived < purged || archived == knowledge.unreadable_after),
            log_error: Failure::text(knowledge.log_error.as_ref()),
            maintenance_error: Failure::text(knowledge.maintenance_error.as_ref()),
            is_degraded,
            is_maintaining: knowledge.is_maintaining,
            applied_index: member.replica().applied().index,
            has_diverged: knowledge.has_diverged,
            is_separate: knowledge.is_separate,
            history_s: self.settings().retention.history.as_secs(),
            weeks: self.settings().retention.weeks,
            months: self.settings().retention.months,
        }
    }

    /// The longest settings of all members, so that one without the flags does not delete the history of the others.
    pub(super) fn retention(&self) -> Retention {
        self.inner.knowledge.lock().retentions.values().fold(self.settings().retention, |longest, other| Retention {
            history: longest.history.max(other.history),
            weeks: longest.weeks.max(other.weeks),
            months: longest.months.max(other.months),
            ..longest
        })
    }

    pub(super) fn others(&self) -> Vec<(MemberId, MemberState)> {
        self.inner.knowledge.lock().others().map(|(member, state)| (member, state.clone())).collect()
    }

    pub(super) fn roles(&self) -> Roles {
        let mut others = self.others();
        others.retain(|(_, state)| self.is_same_archive(state));
        Roles {
            own_id: self.member().member_id(),
            own: self.own_state(),
            others,
            leader: self.member().replica().leader(),
        }
    }
}
