//! The entries of a leader that grant or end leases.
//!
//! A renewal must see those of its own lease that are committed, but no other entries. If it waited for those too, one
//! deletion that takes seconds in apply would let leases expire.
//!
//! The lease of a put with a TTL also ends when its last key is put again, which is not tracked here. A renewal may
//! miss that, but such a lease protects nothing any more.
//!
//! An expiry or a checkpoint names only the ID, which a client may choose again. So it must not follow a new grant of
//! that ID.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_base::codec::message::decode_batch;
use holdfast_base::types::LeaseId;
use holdfast_proto::log::ReplicationChange;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::replication_change::Change;
use holdfast_store::state::command::leases_of_puts;
use parking_lot::Mutex;

#[derive(Clone, Debug, Default)]
pub(crate) struct LeaseWrites {
    of_term: Arc<Mutex<OfTerm>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// Only its holder hands an entry about leases to Raft.
pub(super) type LeaseTurn<'a> = tokio::sync::MutexGuard<'a, ()>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeaseCommand {
    Grant(LeaseId),
    /// A revocation or an expiry.
    End(LeaseId),
    /// It may end the cluster's time as a primary, or begin one, and so concerns all leases.
    ChangeRole,
}

impl LeaseCommand {
    fn both(id: LeaseId) -> [Self; 2] {
        [Self::Grant(id), Self::End(id)]
    }
}

#[derive(Debug, Default)]
struct OfTerm {
    term: u64,
    /// Leases with entries that may not be applied yet.
    leases: BTreeMap<LeaseCommand, OfLease>,
    /// The entries of earlier terms end before it.
    first_read_index: Option<u64>,
}

#[derive(Debug, Default)]
struct OfLease {
    /// Entries whose index is not known yet.
    pending: usize,
    /// The highest index of the others.
    committed_index: u64,
}

impl OfLease {
    fn is_unapplied(&self, applied_index: u64) -> bool {
        self.pending > 0 || self.committed_index > applied_index
    }
}

/// An entry that is being proposed. Dropping it means that it will not be committed in its term.
pub(crate) struct LeaseWrite {
    writes: LeaseWrites,
    term: u64,
    commands: Vec<LeaseCommand>,
}

/// The leases that an encoded batch grants or ends. Apply stops at a batch that cannot be decoded.
pub(super) fn changed_leases(encoded: Bytes) -> Vec<LeaseCommand> {
    let commands = decode_batch(encoded).unwrap_or_default().commands;
    let changes = commands.into_iter().filter_map(|command| command.request).flat_map(|request| match request {
        Request::LeaseGrant(grant) => vec![LeaseCommand::Grant(LeaseId(grant.id))],
        Request::LeaseRevoke(revoke) => vec![LeaseCommand::End(LeaseId(revoke.id))],
        Request::LeaseExpire(expire) => expire.lease_ids.into_iter().map(LeaseId).map(LeaseCommand::End).collect(),
        Request::ReplicationChange(ReplicationChange {
            change: Some(Change::Demote(_) | Change::Supersede(_) | Change::Promote(_)),
            ..
        }) => vec![LeaseCommand::ChangeRole],
        Request::Put(_) | Request::Txn(_) => leases_of_puts(&request).into_iter().map(LeaseCommand::Grant).collect(),
        Request::ReplicationChange(_)
        | Request::DeleteRange(_)
        | Request::Compact(_)
        | Request::JumpRevision(_)
        | Request::LeaseCheckpoint(_)
        | Request::Alarm(_)
        | Request::AuthChange(_)
        | Request::RaiseFeatureLevel(_)
        | Request::PolicyChange(_) => Vec::new(),
    });
    changes.collect()
}

impl LeaseWrite {
    pub fn record_commit(self, index: u64) {
        self.change_each(|lease| lease.committed_index = lease.committed_index.max(index));
    }

    fn change_each(&self, change: impl Fn(&mut OfLease)) {
        self.writes.change(self.term, |writes| {
            self.commands.iter().for_each(|command| change(writes.leases.entry(*command).or_default()));
        });
    }
}

impl Drop for LeaseWrite {
    fn drop(&mut self) {
        self.change_each(|lease| lease.pending -= 1);
    }
}

impl LeaseWrites {
    pub async fn wait_for_turn(&self) -> LeaseTurn<'_> {
        self.turn.lock().await
    }

    /// Whether entries after `applied_index` may end this lease and grant another with its ID. A grant alone fails, and
    /// must not delay the expiry. `false` holds for as long as the caller has the turn.
    pub fn may_be_granted_again(&self, id: LeaseId, applied_index: u64) -> bool {
        let writes = self.of_term.lock();
        let is_unapplied = |command| writes.leases.get(&command).is_some_and(|it| it.is_unapplied(applied_index));
        LeaseCommand::both(id).into_iter().all(is_unapplied)
    }

    /// Before an entry with these leases is proposed. Forgets the entries up to `applied_index`.
    pub fn begin(&self, term: u64, commands: Vec<LeaseCommand>, applied_index: u64) -> LeaseWrite {
        self.change(term, |writes| writes.leases.retain(|_, lease| lease.is_unapplied(applied_index)));
        let write = LeaseWrite { writes: self.clone(), term, commands };
        write.change_each(|lease| lease.pending += 1);
        write
    }

    /// Once this index is applied, the leases are as at `read_index`, which must be of `term`.
    pub fn index_to_apply(&self, term: u64, ids: &[LeaseId], read_index: u64) -> u64 {
        let mut index = read_index;
        self.change(term, |writes| {
            let first = *writes.first_read_index.get_or_insert(read_index);
            let of_lease = |lease: &OfLease| if lease.pending > 0 { read_index } else { lease.committed_index };
            let commands = ids.iter().copied().flat_map(LeaseCommand::both).chain([LeaseCommand::ChangeRole]);
            index = commands.filter_map(|it| writes.leases.get(&it)).map(of_lease).fold(first, u64::max).min(index);
        });
        index
    }

    /// Does nothing for an earlier term.
    fn change(&self, term: u64, change: impl FnOnce(&mut OfTerm)) {
        let mut writes = self.of_term.lock();
        if term > writes.term {
            *writes = OfTerm { term, ..OfTerm::default() };
        }
        if term == writes.term {
            change(&mut writes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: LeaseId = LeaseId(1);
    const OTHER: LeaseId = LeaseId(2);

    #[test]
    fn renewal_skips_only_entries_that_cannot_change_its_leases() {
        let writes = LeaseWrites::default();
        let index = |term, read_index| writes.index_to_apply(term, &[OWN], read_index);
        let begin = |term, id| writes.begin(term, vec![LeaseCommand::End(id)], 0);
        assert_eq!(index(2, 10), 10, "earlier terms are unknown");
        let _other = begin(2, OTHER);
        assert_eq!((index(2, 20), writes.index_to_apply(2, &[OWN, OTHER], 20)), (10, 20));
        let write = begin(2, OWN);
        assert_eq!(index(2, 30), 30);
        write.record_commit(25);
        assert_eq!([24, 40].map(|read_index| index(2, read_index)), [24, 25]);
        drop(begin(2, OWN));
        assert_eq!(index(2, 45), 25, "an entry that was not proposed");

        let old = begin(2, OWN);
        assert_eq!(index(3, 50), 50);
        let _new = begin(3, OWN);
        old.record_commit(46);
        assert_eq!(index(3, 60), 60, "an entry of the old term has ended, not this one");
    }

    #[test]
    fn applied_entries_are_forgotten() {
        let writes = LeaseWrites::default();
        (1..100).for_each(|index| {
            writes.begin(2, vec![LeaseCommand::Grant(LeaseId(index as i64))], index - 1).record_commit(index);
        });
        assert_eq!(writes.of_term.lock().leases.len(), 1);
    }

    #[test]
    fn only_an_unapplied_end_and_grant_together_delay_an_expiry() {
        let writes = LeaseWrites::default();
        writes.begin(2, vec![LeaseCommand::End(OWN)], 0).record_commit(5);
        assert!(!writes.may_be_granted_again(OWN, 4));
        let _grant = writes.begin(2, vec![LeaseCommand::Grant(OWN)], 0);
        assert_eq!([4, 5].map(|applied| writes.may_be_granted_again(OWN, applied)), [true, false]);
    }
}
