//! Answers heartbeats while openraft's commands wait.
//!
//! openraft queues its answer behind earlier commands, such as the purge that waits for the install of a snapshot. The
//! leader would take this member for unreachable, and might lose its quorum. But the answer confirms only the term and
//! the entry that the heartbeat names, so it is sent as soon as those two are durable.

use holdfast_base::types::{LogId, Vote};
use holdfast_store::wal::Wal;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendResult};

use crate::raft::election::leadership::read_core;
use crate::raft::types::{OpenraftVote, TypeConfig};
use crate::raft::{Raft, convert};

/// Passes the request to openraft. Requests with entries get openraft's answer.
pub async fn answer(
    raft: &Raft,
    log: &Wal,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<AppendResult<TypeConfig>, RaftError<TypeConfig>> {
    let (vote, prev) = (request.vote, request.prev_log_id);
    let needs_no_sync =
        request.entries.is_empty() && is_durable(log, convert::vote(&vote), prev.as_ref().map(convert::log_id));
    tokio::select! {
        // The core takes the heartbeat first, which resets its election timer and advances its commit index.
        biased;
        response = raft.append_entries(request) => response,
        true = has_vote(raft, vote), if needs_no_sync => Ok(Ok(prev)),
    }
}

/// Reads the vote first: once it is saved, so are the truncations of all earlier leaders.
fn is_durable(log: &Wal, vote: Vote, entry: Option<LogId>) -> bool {
    let is_synced = |entry: LogId| log.last_synced().or(log.purged()).is_some_and(|last| last.index >= entry.index);
    log.vote() == Some(vote) && entry.is_none_or(|entry| log.log_id_at(entry.index) == Some(entry) && is_synced(entry))
}

pub async fn has_vote(raft: &Raft, vote: OpenraftVote) -> bool {
    read_core(raft, |state| *state.vote_ref()).await == Some(vote)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use holdfast_base::env::FaultyDisk;
    use holdfast_base::types::{ClusterId, MemberId};
    use holdfast_store::wal::{RawEntry, WalIdentity, WalOptions};

    use super::*;

    #[test]
    fn only_a_saved_vote_and_a_synced_entry_are_confirmed() {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let options = WalOptions { slots: 8, data_bytes: 640, ..WalOptions::default() };
        let (log, _) = Wal::open(Arc::new(FaultyDisk::new(1)), Path::new("/log"), options, identity).unwrap();
        let (vote, log_id) = (Vote { term: 2, node: 2, committed: true }, LogId { term: 2, index: 0 });
        assert!(!is_durable(&log, vote, None));
        log.save_vote(vote).unwrap();
        log.append(&[RawEntry { log_id, kind: 0, payload: "x".into() }]).unwrap();
        assert!(is_durable(&log, vote, None));
        assert!(!is_durable(&log, vote, Some(log_id)));
        log.sync().unwrap();
        assert!(is_durable(&log, vote, Some(log_id)));
        assert!(!is_durable(&log, vote, Some(LogId { term: 1, ..log_id })));
        log.save_vote(Vote { term: 3, node: 3, committed: false }).unwrap();
        assert!(!is_durable(&log, vote, Some(log_id)));
    }
}
