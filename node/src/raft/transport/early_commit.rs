//! Lets a follower commit an entry one round trip before the leader reports that commit (decisions/0044).
//!
//! ```text
//!   follower   forwards a write           syncs the entry, commits it, answers its client
//!                 \                        ^      ^                 \
//!                  v                      /      / notice            v acknowledgement
//!   leader          appends the entry ---+-- syncs it                 commits it
//! ```
//!
//! Of three voters, the leader and one follower are a quorum. So the leader sends a *notice* of what it has synced, and
//! the follower applies the leader's own rule to that and to its acknowledgements: [`early_commit`].
//!
//! The leader's commit index then lacks writes that were answered. So a read index must also cover every notice
//! ([`SyncNotices::newest_sent`]), unless the process that received it reports that it has not synced those entries.
//! `node/tests/log_repair` checks these rules.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::LogId;
use holdfast_proto::peer;
use openraft::raft::AppendEntriesRequest;
use openraft::{RaftState, ServerState};
use parking_lot::Mutex;

use super::flow::Flow;
use super::peers::PeerPool;
use crate::raft::election::leadership::{is_quorum, read_core};
use crate::raft::types::{OpenraftVote, StoredMembership, TypeConfig};
use crate::raft::{GateMode, Raft, Replica, convert};

/// Reads wait for the commit of every notice. So a follower gets none while its link has a longer backlog than this.
const BACKLOG_BYTES_MAX: u64 = 256 * 1024;
/// A follower with a slower recent sync requests no notices.
const SYNC_TIME_MAX: Duration = Duration::from_millis(100);

/// The last entry that is committed if a follower, which is a quorum with the leader of `term`, has acknowledged this
/// much to it. Copies of an entry of an earlier term prove nothing (Raft paper, §5.4.2).
pub fn early_commit(term: u64, acknowledged: LogId, leader_synced: LogId) -> Option<LogId> {
    Some(acknowledged.min(leader_synced)).filter(|last| last.term == term)
}

/// What a leader has synced.
#[derive(Default, PartialEq)]
struct Synced {
    last: LogId,
    /// The followers that are a quorum with the leader.
    partners: Vec<u64>,
}

impl Synced {
    /// `None` unless this member leads in the term of `last`.
    fn of(last: LogId, own_id: u64, state: &RaftState<TypeConfig>) -> Option<Self> {
        let leads = state.server_state == ServerState::Leader && state.vote_ref().leader_id.term == last.term;
        let members = &state.membership_state;
        leads.then(|| Self { last, partners: partners(own_id, members.committed(), members.effective()) })
    }
}

/// None during a change of members.
fn partners(leader: u64, committed: &StoredMembership, newest: &StoredMembership) -> Vec<u64> {
    let voter_sets = newest.membership().get_joint_config();
    if newest.log_id() != committed.log_id() || voter_sets.len() > 1 {
        return Vec::new();
    }
    newest.voter_ids().filter(|voter| *voter != leader && is_quorum(&[leader, *voter], voter_sets)).collect()
}

/// The notices that one follower was sent in one term.
#[derive(Clone, Copy, Default)]
pub(crate) struct SentNotices {
    newest: LogId,
    /// The follower's process that was sent the last one.
    process_id: u64,
    /// At least the newest one that any other of its processes was sent.
    newest_to_others: LogId,
}

impl SentNotices {
    fn record(&mut self, process_id: u64, last: LogId) {
        if process_id != self.process_id {
            (self.process_id, self.newest_to_others) = (process_id, self.newest);
        }
        self.newest = self.newest.max(last);
    }

    /// The follower that gave this answer has committed no later entry by itself. `None` if that is not known.
    ///
    /// Its log proves nothing about the notices to another process: it may have started from an older copy of its disk,
    /// which the leader cannot detect if the acknowledgements were lost.
    pub fn committed_at_most(&self, saved: &peer::SavedTermResponse) -> Option<LogId> {
        let is_receiver = saved.process_id == self.process_id || mutant_active!(RestartDisownsNotice);
        // A later leader may have truncated its log.
        let index = saved.synced_index.filter(|_| is_receiver && saved.raft_term == self.newest.term)?;
        Some(self.newest.min(LogId { index, ..self.newest }).max(self.newest_to_others))
    }
}

/// The leader's side.
pub(crate) struct SyncNotices {
    synced: rt::watch::Sender<Synced>,
    /// Locked by the one caller that updates `synced`.
    updating: tokio::sync::Mutex<()>,
    /// To each follower, in the last term with notices.
    sent: Mutex<BTreeMap<u64, SentNotices>>,
}

impl Default for SyncNotices {
    fn default() -> Self {
        let (synced, _) = rt::watch::channel(Synced::default());
        Self { synced, updating: tokio::sync::Mutex::default(), sent: Mutex::default() }
    }
}

impl SyncNotices {
    /// A follower may have committed the entries up to this one. They may also never be committed.
    pub fn newest_sent(&self) -> LogId {
        let newest = self.sent.lock().values().map(|sent| sent.newest).max();
        newest.filter(|_| !mutant_active!(ReadMissesEarlyCommit)).unwrap_or_default()
    }

    /// The followers that may have committed entries after `committed`.
    pub fn sent_after(&self, committed: LogId) -> Vec<(u64, SentNotices)> {
        let sent = self.sent.lock();
        sent.iter().filter(|(_, sent)| sent.newest > committed).map(|(follower, sent)| (*follower, *sent)).collect()
    }

    fn record_sent(&self, follower: u64, process_id: u64, last: LogId) {
        let mut sent = self.sent.lock();
        sent.retain(|_, earlier| earlier.newest.term >= last.term);
        sent.entry(follower).or_default().record(process_id, last);
    }

    /// The newest entry up to `sent` of which `follower` may get a notice.
    fn synced_for(&self, follower: u64, sent: LogId) -> Option<LogId> {
        let synced = self.synced.borrow_watched();
        let last = if mutant_active!(NoticeBeforeSync) { sent } else { sent.min(synced.last) };
        (synced.partners.contains(&follower) && last.term == synced.last.term).then_some(last)
    }
}

impl Replica {
    /// Whether this follower may request notices. Reads would wait for an entry that it is slow to acknowledge.
    pub fn may_request_notices(&self) -> bool {
        self.entry_gate.mode() == GateMode::All
            && self.corrupt_entries.is_empty()
            && self.fsync_monitor.recent_max(rt::now()) <= SYNC_TIME_MAX
    }

    /// Has notices sent for as long as it runs. Run it beside a write that a follower waits for. It never resolves.
    pub async fn notify_syncs<T>(&self) -> T {
        let (notices, own_id) = (self.peers.sync_notices(), self.peers.member_id().0);
        let _updating = notices.updating.lock().await;
        let mut progress = self.raft.watch_log_progress();
        loop {
            let last = progress.get().and_then(|flushed| flushed.last_log_id).map(|last| convert::log_id(&last));
            // The core is read afterwards, so it has every change of members up to `last`.
            if let Some(last) = last.filter(|last| *last > notices.synced.borrow_watched().last)
                && let Some(synced) =
                    read_core(&self.raft, move |state| Synced::of(last, own_id, state)).await.flatten()
            {
                notices.synced.send_if_different(synced);
            }
            if progress.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

/// Adds notices to the appends for `follower`, once a response has set `process_id`. Notices get no response.
pub(super) fn with_notices(
    appends: impl Stream<Item = peer::AppendRequest> + Send,
    peers: PeerPool,
    follower: u64,
    process_id: Arc<AtomicU64>,
    flow: Flow,
) -> impl Stream<Item = peer::AppendRequest> + Send {
    async_stream::stream! {
        let (mut appends, notices) = (pin!(appends), peers.sync_notices());
        let mut syncs = notices.synced.subscribe();
        let mut notice = peer::AppendRequest::default();
        // The last entry that this stream has sent, and the last one in its notices and commit indexes.
        let (mut sent, mut reported) = (LogId::default(), LogId::default());
        loop {
            let append = tokio::select! {
                biased;
                append = appends.next() => if append.is_some() { append } else { break },
                Ok(()) = syncs.changed() => None,
            };
            if let Some(append) = append {
                (notice.envelope, notice.vote) = (append.envelope, append.vote);
                sent = append.entries.last().and_then(|entry| entry.id).map_or(sent, LogId::from);
                reported = append.leader_commit.map_or(reported, |commit| reported.max(commit.into()));
                yield append;
            }
            if let Some(last) = notices.synced_for(follower, sent).filter(|last| *last > reported)
                && let process_id @ 1.. = process_id.load(Ordering::Relaxed)
                && flow.unanswered_bytes() <= BACKLOG_BYTES_MAX
            {
                reported = last;
                // Before the follower can answer a client.
                notices.record_sent(follower, process_id, last);
                yield peer::AppendRequest { leader_synced: Some(last.into()), ..notice.clone() };
            }
        }
    }
}

/// What a follower knows from one stream of appends, all of which have the same vote.
#[derive(Default)]
struct Copies {
    acknowledged: LogId,
    notice: Option<(OpenraftVote, LogId)>,
}

impl Copies {
    fn committed(&self) -> Option<(OpenraftVote, LogId)> {
        let (vote, leader_synced) = self.notice?;
        Some((vote, early_commit(vote.leader_id.term, self.acknowledged, leader_synced)?))
    }
}

/// The follower's side of one stream. Clones share it.
#[derive(Clone)]
pub(super) struct EarlyCommits(rt::watch::Sender<Copies>);

impl EarlyCommits {
    pub fn new() -> Self {
        Self(rt::watch::channel(Copies::default()).0)
    }

    pub fn record_notice(&self, vote: OpenraftVote, leader_synced: LogId) {
        self.record(|copies| copies.notice = Some((vote, leader_synced)));
    }

    /// With each response that the leader will count.
    pub fn record_acknowledgement(&self, last: LogId) {
        self.record(|copies| copies.acknowledged = last);
    }

    fn record(&self, change: impl FnOnce(&mut Copies)) {
        self.0.send_if_modified(|copies| {
            let before = copies.committed();
            change(copies);
            copies.committed() != before
        });
    }

    /// Passes each commit to openraft as a heartbeat of the leader, so that this member has only one commit index.
    pub async fn run(self, raft: Raft) {
        let mut copies = self.0.subscribe();
        while copies.changed().await.is_ok() {
            let Some((vote, last)) = copies.borrow_and_update().committed() else { continue };
            sometimes!(CommittedEarly);
            let last = Some(convert::raft_log_id(last));
            let heartbeat = AppendEntriesRequest { vote, prev_log_id: last, entries: Vec::new(), leader_commit: last };
            // The stream's own responses report a later vote, and the end of Raft.
            let _answer = raft.append_entries(heartbeat).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::Membership;

    use super::*;

    /// Members up to 6 that are in no set are learners.
    fn members(index: u64, voter_sets: &[&[u64]]) -> StoredMembership {
        let voter_sets = voter_sets.iter().map(|voters| BTreeSet::from_iter(voters.iter().copied())).collect();
        let log_id = convert::raft_log_id(LogId { term: 1, index });
        StoredMembership::new(Some(log_id), Membership::new_with_defaults(voter_sets, 1..=6))
    }

    #[test]
    fn process_answers_only_for_its_own_notices() {
        let (at, mut sent) = (|index| LogId { term: 2, index }, SentNotices::default());
        let answer =
            |process_id, index| peer::SavedTermResponse { raft_term: 2, synced_index: Some(index), process_id };
        sent.record(1, at(5));
        assert_eq!([3, 9].map(|synced| sent.committed_at_most(&answer(1, synced))), [Some(at(3)), Some(at(5))]);
        assert_eq!(sent.committed_at_most(&peer::SavedTermResponse { raft_term: 3, ..answer(1, 3) }), None);
        assert_eq!(sent.committed_at_most(&answer(2, 3)), None);
        sent.record(2, at(4));
        sent.record(2, at(8));
        assert_eq!([3, 6].map(|synced| sent.committed_at_most(&answer(2, synced))), [Some(at(5)), Some(at(6))]);
    }

    #[test]
    fn only_voters_that_are_a_quorum_with_the_leader_get_notices() {
        let of_stable = |voter_sets| partners(1, &members(1, voter_sets), &members(1, voter_sets));
        assert_eq!(of_stable(&[&[1, 2, 3]]), [2, 3]);
        assert_eq!(of_stable(&[&[1, 2]]), [2]);
        for voter_sets in [&[&[1, 2, 3, 4][..]][..], &[&[2, 3, 4]], &[&[1, 2, 3], &[1, 2, 4]]] {
            assert!(of_stable(voter_sets).is_empty(), "{voter_sets:?}");
        }
        assert!(partners(1, &members(1, &[&[1, 2, 3]]), &members(2, &[&[1, 2, 3]])).is_empty(), "during a change");
    }
}
