//! Fetches the outcomes of this member's writes from other members, while its own state is damaged. See
//! `apply/recent_outcomes.rs`.

use std::time::Duration;

use futures::future::{FutureExt as _, select_ok};
use holdfast_base::env::sometimes;
use holdfast_base::rt;
use holdfast_base::types::{Condition, LogId, MemberId};
use holdfast_proto::log::Part;
use holdfast_proto::peer;

use crate::apply::{PartOutcome, PendingPart};
use crate::requests::Writes;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

impl Writes {
    /// For another member. `None` if the part is not applied here, was applied long ago, or this state is not right.
    pub fn recent_outcomes(&self, part: &Part) -> Option<peer::ProposeResponse> {
        let is_right = !self.member.store().is_different() && !self.member.is_witness();
        let (log_id, outcomes) = self.member.applier().pending_parts.recent(part).filter(|_| is_right)?;
        let outcomes = super::forwarded::without_large(outcomes);
        Some(peer::ProposeResponse { outcomes, raft_term: log_id.term, index: log_id.index, ..Default::default() })
    }

    /// The outcome of the leader's own part of an entry, from whichever state has it first.
    pub async fn leader_outcome(&self, pending: &mut PendingPart, part: Part) -> PartOutcome {
        loop {
            let own = rt::timeout(POLL_INTERVAL, Box::pin(pending.outcome())).await.ok();
            // A repair may have replaced the state by one that has the entry.
            let is_lost = own
                .as_ref()
                .map_or_else(|| self.health.has(Condition::StateCorrupt), |own| *own == PartOutcome::Unknown);
            let fetched = if is_lost && part.commands > 0 { Box::pin(self.fetch_outcomes(part)).await } else { None };
            if let Some(outcome) = fetched.or(own) {
                return outcome;
            }
        }
    }

    async fn fetch_outcomes(&self, part: Part) -> Option<PartOutcome> {
        let call = async |member: u64| {
            let request =
                peer::FindOutcomesRequest { envelope: Some(self.member.peers().envelope(member)), part: Some(part) };
            self.member.client_of(MemberId(member)).map_err(drop)?.find_outcomes(request).await.map_err(drop)
        };
        let calls: Vec<_> = self.member.peers().others().into_iter().map(|member| call(member).boxed()).collect();
        if calls.is_empty() {
            return None;
        }
        let found = rt::timeout(CALL_TIMEOUT, select_ok(calls)).await.ok()?.ok()?.0.into_inner();
        sometimes!(OutcomesFetched);
        let log_id = LogId { term: found.raft_term, index: found.index };
        Some(PartOutcome::Applied { log_id, outcomes: found.outcomes })
    }
}
