//! The entries of a leader that grant or end leases.
//!
//! A renewal must see all of them that are committed, but no writes of keys. If it waited for those too, one deletion
//! that takes seconds in apply would let leases expire.

use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Clone, Debug, Default)]
pub(super) struct LeaseWrites(Arc<Mutex<OfTerm>>);

#[derive(Debug, Default)]
struct OfTerm {
    term: u64,
    /// Entries whose index is not known yet.
    pending: usize,
    /// The highest index of the others.
    committed_index: u64,
    /// The entries of earlier terms end before it.
    first_read_index: Option<u64>,
}

/// An entry that is being proposed. Dropping it means that it will not be committed in its term.
pub(super) struct LeaseWrite {
    writes: LeaseWrites,
    term: u64,
}

impl LeaseWrite {
    pub fn record_commit(self, index: u64) {
        self.writes.change(self.term, |writes| writes.committed_index = writes.committed_index.max(index));
    }
}

impl Drop for LeaseWrite {
    fn drop(&mut self) {
        self.writes.change(self.term, |writes| writes.pending -= 1);
    }
}

impl LeaseWrites {
    /// Before such an entry is proposed.
    pub fn begin(&self, term: u64) -> LeaseWrite {
        self.change(term, |writes| writes.pending += 1);
        LeaseWrite { writes: self.clone(), term }
    }

    /// The index from which on the lease table is the same as at `read_index`, which must be of `term`.
    pub fn index_to_apply(&self, term: u64, read_index: u64) -> u64 {
        let mut index = read_index;
        self.change(term, |writes| {
            let first = *writes.first_read_index.get_or_insert(read_index);
            if writes.pending == 0 {
                index = first.max(writes.committed_index).min(read_index);
            }
        });
        index
    }

    /// Does nothing for an earlier term.
    fn change(&self, term: u64, change: impl FnOnce(&mut OfTerm)) {
        let mut writes = self.0.lock();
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

    #[test]
    fn renewal_skips_only_entries_that_cannot_change_leases() {
        let writes = LeaseWrites::default();
        assert_eq!(writes.index_to_apply(2, 10), 10, "earlier terms are unknown");
        assert_eq!(writes.index_to_apply(2, 20), 10);
        let write = writes.begin(2);
        assert_eq!(writes.index_to_apply(2, 30), 30);
        write.record_commit(25);
        assert_eq!([24, 40].map(|read_index| writes.index_to_apply(2, read_index)), [24, 25]);
        drop(writes.begin(2));
        assert_eq!(writes.index_to_apply(2, 45), 25, "an entry that was not proposed");

        let old = writes.begin(2);
        assert_eq!(writes.index_to_apply(3, 50), 50);
        let _new = writes.begin(3);
        old.record_commit(46);
        assert_eq!(writes.index_to_apply(3, 60), 60, "an entry of the old term has ended, not this one");
    }
}
