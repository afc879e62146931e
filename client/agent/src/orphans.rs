//! Keys of lock waiters that could not be deleted, because the waiter's token had expired or the quorum was missing.
//!
//! Such a key blocks its queue as long as the application renews its lease. So it is deleted after the next renewal,
//! which has a valid token and shows that there is a quorum.

use std::collections::VecDeque;

use holdfast_proto::etcdserverpb::TxnRequest;
use parking_lot::Mutex;

/// A further key replaces the oldest, whose lease has probably ended.
const ORPHANS_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Orphans {
    /// With their leases. A deletion has no effect if a later call has taken the key over.
    deletions: Mutex<VecDeque<(i64, TxnRequest)>>,
}

impl Orphans {
    pub(crate) fn add(&self, lease: i64, deletion: TxnRequest) {
        let mut deletions = self.deletions.lock();
        if deletions.len() == ORPHANS_MAX {
            deletions.pop_front();
        }
        deletions.push_back((lease, deletion));
    }

    /// One deletion for a key of this lease.
    pub(crate) fn take(&self, lease: i64) -> Option<TxnRequest> {
        let mut deletions = self.deletions.lock();
        let position = deletions.iter().position(|(of, _)| *of == lease)?;
        deletions.remove(position).map(|(_, deletion)| deletion)
    }
}
