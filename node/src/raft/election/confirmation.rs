//! Confirms the leader for linearizable reads (Raft dissertation, §6.4), without a clock.
//!
//! A member saves a term before it votes in it. So if a quorum reports the leader's term after a read has arrived, no
//! later leader was elected before that read. The leader's commit index and its notices (`transport/early_commit.rs`)
//! then cover all acknowledged writes.
//!
//! openraft confirms by heartbeats, of which it has only one in flight to each follower, so a read would first wait for
//! the last one. The leader therefore queries the terms itself, in rounds that may overlap. openraft decides whenever
//! such a round cannot: before the first commit of a term, or if members do not answer or are of an earlier version.
//!
//! A leader's lease would save the round trip, but a clock that jumps could then return old data. Renewals of clients'
//! leases share openraft's heartbeats, because each would otherwise cost a query to every voter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::{LogId, MemberId};
use holdfast_proto::peer;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;
use openraft::{RaftState, ServerState};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::leadership::{is_quorum, read_core};
use crate::raft::types::TypeConfig;
use crate::raft::{ReadIndexError, Replica, convert};

/// Heartbeats start beside a round that has taken this part of the leader's timeout: 100 ms by default.
const FALLBACK_DIVISOR: u32 = 12;
/// A member with so many queries that are unanswered, or have just failed, gets no further one.
const QUERIES_IN_FLIGHT_MAX: usize = 64;

/// Limits the queries to each voter.
#[derive(Debug, Default)]
pub struct TermQueries(Mutex<BTreeMap<u64, Arc<Semaphore>>>);

impl TermQueries {
    fn slots_of(&self, member: u64, voters: &BTreeSet<u64>) -> Arc<Semaphore> {
        let mut slots = self.0.lock();
        slots.retain(|member, _| voters.contains(member));
        Arc::clone(slots.entry(member).or_insert_with(|| Arc::new(Semaphore::new(QUERIES_IN_FLIGHT_MAX))))
    }
}

/// What a leader that has committed an entry of its term needs confirmed.
struct Claim {
    committed: LogId,
    /// Of the committed and of the newest membership. A later leader may have been elected by either.
    voter_sets: Vec<BTreeSet<u64>>,
}

impl Claim {
    fn of(state: &RaftState<TypeConfig>) -> Option<Self> {
        let committed = convert::log_id(state.local_committed()?);
        let memberships = [state.membership_state.committed(), state.membership_state.effective()];
        let voter_sets = memberships.iter().flat_map(|stored| stored.membership().get_joint_config()).cloned();
        let leads = state.server_state == ServerState::Leader && state.vote_ref().leader_id.term == committed.term;
        leads.then(|| Self { committed, voter_sets: voter_sets.collect() })
    }
}

impl Replica {
    /// The log position for which a linearizable read must call [`Replica::wait_decided`], after a round of heartbeats.
    /// Concurrent calls share the rounds, so one may take two round trips.
    pub async fn read_index(&self) -> Result<LogId, ReadIndexError> {
        if mutant_active!(StaleReadIndex) && self.is_leader() {
            return Ok(self.applied());
        }
        let notified = self.peers.sync_notices().newest_sent();
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(notified.max(convert::log_id(linearizer.read_log_id().log_id()))),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(ReadIndexError::NotLeader { leader: forward.leader_id.map(MemberId) })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                sometimes!(ReadWithoutQuorum);
                Err(ReadIndexError::NoQuorum)
            }
            Err(RaftError::Fatal(fatal)) => Err(ReadIndexError::Stopped(fatal.to_string())),
        }
    }

    /// The same position in at most one round trip, for the reads of `member`. Each call has a round of its own.
    ///
    /// `term` is the saved term of a follower after its reads arrived, and counts as its answer. So with three voters,
    /// a follower's request needs no round.
    pub async fn read_index_for(&self, member: MemberId, term: u64) -> Result<LogId, ReadIndexError> {
        let notified = self.peers.sync_notices().newest_sent();
        // Safety does not depend on this check. It ends reads once heartbeats go unanswered, as it does writes.
        let claim = if self.is_live_leader() { read_core(&self.raft, Claim::of).await.flatten() } else { None };
        let Some(Claim { committed, voter_sets }) = claim else { return self.read_index().await };
        let position = committed.max(notified);
        let mut confirmed = vec![self.peers.member_id().0];
        if term == committed.term {
            confirmed.push(member.0);
            if is_quorum(&confirmed, &voter_sets) || mutant_active!(MinorityConfirmsRead) {
                sometimes!(ReadConfirmedByRequest);
                return Ok(position);
            }
        }
        let voters: BTreeSet<u64> = voter_sets.iter().flatten().copied().collect();
        let others = voters.iter().filter(|voter| !confirmed.contains(voter));
        let mut answers: FuturesUnordered<_> = others.map(|voter| self.query_term(*voter, &voters)).collect();
        let by_queries = async {
            while !is_quorum(&confirmed, &voter_sets) && !mutant_active!(StaleReadIndex) {
                let answer = answers.next().await?;
                let is_same = |term| term == committed.term || mutant_active!(AnyTermConfirmsRead);
                let answer = answer.filter(|(_, saved)| is_same(saved.raft_term));
                confirmed.extend(answer.map(|(voter, _)| voter));
            }
            Some(position)
        };
        let mut by_queries = std::pin::pin!(by_queries.fuse());
        if let Ok(Some(position)) = rt::timeout(self.leader_timeout / FALLBACK_DIVISOR, &mut by_queries).await {
            return Ok(position);
        }
        tokio::select! {
            biased;
            Some(position) = by_queries => Ok(position),
            position = self.read_index() => position,
        }
    }

    /// Lowers a read index of this leader by the entries of notices that their receivers have not synced, so that a
    /// read does not wait for their disks. `None` unless all of them answer.
    pub async fn without_unsynced(&self, position: LogId) -> Option<LogId> {
        let Claim { committed, voter_sets } = read_core(&self.raft, Claim::of).await??;
        let voters: &BTreeSet<u64> = &voter_sets.iter().flatten().copied().collect();
        let notices = self.peers.sync_notices().sent_after(committed);
        let answers = notices
            .into_iter()
            .map(|(follower, sent)| async move { sent.committed_at_most(&self.query_term(follower, voters).await?.1) });
        let early: Option<Vec<_>> = join_all(answers).await.into_iter().collect();
        Some(early?.into_iter().fold(committed, LogId::max).min(position))
    }

    /// The voter and its saved term. The query goes on if the result is dropped: a canceled call costs another message.
    async fn query_term(&self, voter: u64, voters: &BTreeSet<u64>) -> Option<(u64, peer::SavedTermResponse)> {
        let slot = self.peers.term_queries().slots_of(voter, voters).try_acquire_owned().ok()?;
        let mut client = self.peers.forwarding_client(MemberId(voter)).ok()?;
        let request = peer::SavedTermRequest { envelope: Some(self.peers.envelope(voter)) };
        let (timeout, (sender, term)) = (self.leader_timeout, oneshot::channel());
        rt::spawn(async move {
            let _slot = slot;
            if let Ok(Ok(response)) = rt::timeout(timeout, client.saved_term(request)).await {
                let _round_has_ended = sender.send(response.into_inner());
            } else {
                drop(sender);
                // With the slot, so that not every round connects to a member that is down.
                rt::sleep(timeout).await;
            }
        });
        Some((voter, term.await.ok()?))
    }

    /// The answer to a leader's query.
    pub fn saved_position(&self) -> peer::SavedTermResponse {
        // Before the term, which is saved before any truncation.
        let synced = self.log.last_synced().max(self.log.purged()).unwrap_or_default();
        let process_id = self.peers.process_id();
        peer::SavedTermResponse { raft_term: self.saved_term(), synced_index: Some(synced.index), process_id }
    }

    /// This member has granted no vote and acknowledged no entry in a later term.
    pub fn saved_term(&self) -> u64 {
        self.log.vote().map_or(0, |vote| vote.term)
    }

    /// The saved term for a request to the leader. 0 without a recent message of the leader, because those messages
    /// detect an old copy of the disk.
    pub fn confirming_term(&self, leader: MemberId) -> u64 {
        if self.peers.has_recent_leader_message(leader.0, self.leader_timeout) { self.saved_term() } else { 0 }
    }
}
