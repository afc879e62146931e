//! Drops a corrupt log entry that was certainly never committed, if there is no leader.
//!
//! With a leader, its log decides: it has the entry, or replaces it. Without one, the member queries all voters, by the
//! rule in `entries/copies.rs`. Its first round saves no votes, so that a cluster that has to wait for a member keeps
//! its term.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::types::{LogId, MemberId, Vote};
use holdfast_proto::peer;
use holdfast_store::wal::Wal;
use tonic::Status;

use super::copies::{EntryCopy, is_uncommitted};
use crate::apply::Applier;
use crate::raft::{Leadership, PeerPool, Purpose, Replica};

/// A leader that was heard more recently may still be there.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest random delay between the rounds, so that members with different corrupt entries take turns.
const DELAY_MS_MAX: u64 = 300;

pub struct EntryInquiry<'a> {
    pub replica: &'a Replica,
    pub peers: &'a PeerPool,
    pub applier: &'a Arc<Applier>,
    pub log: &'a Arc<Wal>,
}

/// The voters' answers.
#[derive(Default)]
struct Answers {
    copies: BTreeMap<u64, EntryCopy>,
    term_max: u64,
}

impl EntryInquiry<'_> {
    /// Queries voters about the first corrupt entry. If it can be dropped, the node starts again without it. Returns
    /// what the cluster is waiting for otherwise, or `None` if there is a leader, or another attempt may be enough.
    pub async fn run(&self) -> Option<String> {
        let entry = self.applier.corrupt_entries.first()?;
        let is_committed = self.log.committed().is_some_and(|committed| committed.index >= entry.index);
        if is_committed || self.has_leader() {
            return None;
        }
        let replica = self.replica.clone();
        let voters = rt::spawn_blocking(move || replica.voters_before(entry)).await.and_then(|read| read).ok()?;
        let own_id = self.peers.member_id().0;
        if !voters.iter().any(|group| group.contains(&own_id)) {
            return None;
        }
        let answers = self.query_all(&voters, entry, None).await;
        if !is_uncommitted(&voters, &answers.copies) {
            return Some(self.describe(entry, &voters, &answers));
        }
        rt::sleep(Duration::from_millis(rt::random_u64() % DELAY_MS_MAX)).await;
        let own_term = self.replica.term();
        let vote = Vote { term: own_term.max(answers.term_max) + 1, node: own_id, committed: false };
        if self.has_leader() || !self.replica.promise(vote).await.ok()? {
            return None;
        }
        let answers = self.query_all(&voters, entry, Some(vote.term)).await;
        if is_uncommitted(&voters, &answers.copies) {
            self.replica.drop_uncommitted(entry, vote).await;
        }
        None
    }

    fn has_leader(&self) -> bool {
        let Leadership { leader, is_leader, .. } = self.replica.leadership();
        is_leader || leader.is_some_and(|leader| self.peers.has_recent_leader_message(leader.0, LEADER_TIMEOUT))
    }

    /// `term` is absent in the first round.
    async fn query_all(&self, voters: &[BTreeSet<u64>], entry: LogId, term: Option<u64>) -> Answers {
        let others: BTreeSet<u64> =
            voters.iter().flatten().copied().filter(|member| *member != self.peers.member_id().0).collect();
        let queries =
            others.into_iter().map(|member| async move { (member, self.query_member(member, entry, term).await) });
        let mut answers = Answers::default();
        for (member, answer) in join_all(queries).await {
            let Ok(answer) = answer else { continue };
            answers.term_max = answers.term_max.max(answer.term);
            answers.copies.extend(copy_from_wire(answer.copy()).map(|copy| (member, copy)));
        }
        answers
    }

    async fn query_member(
        &self,
        member: u64,
        entry: LogId,
        term: Option<u64>,
    ) -> Result<peer::FindEntryResponse, Status> {
        let mut client = self.peers.repair_client(member, Purpose::Vote)?;
        let request = peer::FindEntryRequest {
            envelope: Some(self.peers.envelope(member)),
            entry: Some(peer::LogId::from(entry)),
            term,
        };
        let query = rt::timeout(ANSWER_TIMEOUT, Box::pin(client.find_entry(request)));
        let answer = query.await.map_err(|_elapsed| Status::deadline_exceeded("no answer about a log entry"))?;
        Ok(answer?.into_inner())
    }

    fn describe(&self, entry: LogId, voters: &[BTreeSet<u64>], answers: &Answers) -> String {
        let members: BTreeSet<u64> = voters.iter().flatten().copied().collect();
        let others = members.into_iter().filter(|member| *member != self.peers.member_id().0);
        let copies: Vec<String> = others
            .map(|member| {
                let copy = answers.copies.get(&member).map_or("no answer", |copy| copy.describe());
                format!("{}: {copy}", self.peers.name_of(MemberId(member)))
            })
            .collect();
        format!("log entry {entry} may be committed, waiting for a whole copy ({})", copies.join(", "))
    }
}

/// Answers another member. With a term, only after saving its vote.
pub async fn answer(
    replica: &Replica,
    sender: MemberId,
    request: peer::FindEntryRequest,
) -> Result<peer::FindEntryResponse, Status> {
    let entry = request.entry.unwrap_or_default();
    let entry = LogId { term: entry.term, index: entry.index };
    let is_promised = match request.term {
        Some(term) => replica.promise(Vote { term, node: sender.0, committed: false }).await?,
        None => true,
    };
    let copy = if is_promised {
        let (log, applied) = (Arc::clone(replica.log()), replica.applied());
        copy_to_wire(rt::spawn_blocking(move || copy_of(&log, applied, entry)).await?)
    } else {
        peer::EntryCopy::Unknown
    };
    let term = replica.term();
    Ok(peer::FindEntryResponse { copy: copy.into(), term })
}

/// Reads the entry, because corruption may not be known yet.
fn copy_of(log: &Wal, applied: LogId, entry: LogId) -> EntryCopy {
    let covered = log.purged().map_or(0, |purged| purged.index).max(applied.index);
    let is_corrupt = log.read(entry.index..entry.index + 1, usize::MAX).map_or(true, |read| read.is_empty());
    EntryCopy::classify(entry, Some(covered), log.log_id_at(entry.index), is_corrupt)
}

fn copy_to_wire(copy: EntryCopy) -> peer::EntryCopy {
    match copy {
        EntryCopy::Whole => peer::EntryCopy::Whole,
        EntryCopy::Covered => peer::EntryCopy::Covered,
        EntryCopy::Corrupt => peer::EntryCopy::Corrupt,
        EntryCopy::Absent => peer::EntryCopy::Absent,
    }
}

fn copy_from_wire(copy: peer::EntryCopy) -> Option<EntryCopy> {
    match copy {
        peer::EntryCopy::Unknown => None,
        peer::EntryCopy::Whole => Some(EntryCopy::Whole),
        peer::EntryCopy::Covered => Some(EntryCopy::Covered),
        peer::EntryCopy::Corrupt => Some(EntryCopy::Corrupt),
        peer::EntryCopy::Absent => Some(EntryCopy::Absent),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use holdfast_base::env::FaultyDisk;
    use holdfast_base::types::ClusterId;
    use holdfast_store::wal::{RawEntry, WalIdentity, WalOptions};

    use super::*;

    const SLOTS: u32 = 64;

    fn open(disk: &FaultyDisk) -> Wal {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let options = WalOptions { slots: SLOTS, data_bytes: 8192, cache_bytes_max: 0, ..WalOptions::default() };
        Wal::open(Arc::new(disk.clone()), Path::new("/log"), options, identity).unwrap().0
    }

    #[test]
    fn member_answers_what_it_has_of_an_entry() {
        let disk = FaultyDisk::new(1);
        let log = open(&disk);
        log.save_vote(Vote { term: 1, node: 1, committed: true }).unwrap();
        for index in 0..4 {
            let payload = Bytes::from(vec![index as u8; 100]);
            log.append(&[RawEntry { log_id: LogId { term: 1, index }, kind: 1, payload }]).unwrap();
            log.sync().unwrap();
        }
        // Frames have 48 bytes before their payload.
        let payload_of_2 = 4096 + u64::from(SLOTS) * 64 + 2 * 148 + 48;
        disk.flip_bit(&Path::new("/log").join(format!("{:020}.seg", 0)), payload_of_2, 3);
        let copy = |log: &Wal, term, index| copy_of(log, LogId { term: 1, index: 1 }, LogId { term, index });
        // Found by this read, and known after a restart.
        for log in [log, open(&disk)] {
            assert_eq!(copy(&log, 1, 1), EntryCopy::Covered);
            assert_eq!(copy(&log, 1, 2), EntryCopy::Corrupt);
            assert_eq!(copy(&log, 1, 3), EntryCopy::Whole);
            assert_eq!(copy(&log, 2, 3), EntryCopy::Absent);
            assert_eq!(copy(&log, 1, 4), EntryCopy::Absent);
        }
    }
}
