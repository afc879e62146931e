//! Keeps serializable reads through one member in order while its calls move to an upstream and back.
//!
//! A member serves its clients again while it is still up to half a second behind, and one upstream may be behind
//! another. So a serializable read first waits for the newest revision that the clients of its member have seen. The
//! wait is short, because these reads must also work without a quorum.

use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Revision;
use parking_lot::{Mutex, MutexGuard};

use crate::member::Deadline;
use crate::requests::Reads;

/// Twice the lag from which a member passes its calls on.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Then a revision is forgotten, because that of an upstream which has diverged may never be reached.
const AGE_MAX: Duration = Duration::from_secs(60);

/// The newest revision of an upstream that has answered a client, until this member has reached it.
#[derive(Debug, Default)]
pub(crate) struct ProxiedRevision(Mutex<Option<AwaitedRevision>>);

#[derive(Clone, Copy, Debug)]
struct AwaitedRevision {
    revision: Revision,
    forget_at: Deadline,
    /// Set by the first local read, so that a member without a quorum delays its reads only once.
    wait_until: Option<Deadline>,
}

impl ProxiedRevision {
    fn lock(&self) -> MutexGuard<'_, Option<AwaitedRevision>> {
        let mut awaited = self.0.lock();
        awaited.take_if(|awaited| awaited.forget_at.is_expired());
        awaited
    }

    fn record(&self, revision: Revision) {
        let mut awaited = self.lock();
        if awaited.is_none_or(|awaited| awaited.revision <= revision) {
            *awaited = Some(AwaitedRevision { revision, forget_at: Deadline::after(AGE_MAX), wait_until: None });
        }
    }

    fn begin_wait(&self) -> Option<(Revision, Deadline)> {
        let mut awaited = self.lock();
        let AwaitedRevision { revision, wait_until, .. } = awaited.as_mut()?;
        Some((*revision, *wait_until.get_or_insert_with(|| Deadline::after(WAIT_MAX))))
    }

    fn set_reached(&self, revision: Revision) {
        self.lock().take_if(|awaited| awaited.revision <= revision);
    }
}

impl Reads {
    /// Call it before the client gets the upstream's response.
    pub fn record_proxied_revision(&self, revision: Revision) {
        self.proxied_revision.record(revision);
    }

    /// The newest revision that this member's clients may have seen. 0 if it is unknown.
    pub fn served_revision(&self) -> Revision {
        // First, because another read removes it once the own revision has reached it.
        let proxied = self.proxied_revision.lock().map(|awaited| awaited.revision);
        // A state that has diverged may have a revision that no other member reaches.
        let own = self.member.revision().ok().filter(|_| !self.member.store().is_different());
        own.max(proxied).unwrap_or_default()
    }

    /// Delays a serializable read, for at most half of the time until its `deadline`. `of_sender` is the
    /// [`Self::served_revision`] of the member that has passed the read on.
    pub async fn wait_for_served_revision(&self, of_sender: Option<Revision>, deadline: Deadline) {
        let proxied = &self.proxied_revision;
        let of_sender = of_sender.map(|revision| (revision, Deadline::after(WAIT_MAX)));
        let Some((revision, until)) = of_sender.or_else(|| proxied.begin_wait()) else { return };
        let wait = until.remaining().min(deadline.remaining() / 2);
        // Boxed, because the future of every read contains this one.
        match Box::pin(rt::timeout(wait, self.wait_for_revision(revision))).await {
            Ok(Some(reached)) => proxied.set_reached(reached),
            Ok(None) | Err(_) => self.member.state_metrics().out_of_order_reads.inc(),
        }
    }

    /// Returns the own revision once it is at least `revision`. `None` if the state or its apply has failed.
    async fn wait_for_revision(&self, revision: Revision) -> Option<Revision> {
        loop {
            let next_index = self.member.replica().applied().index + 1;
            let own = self.member.revision().ok()?;
            if own >= revision {
                return Some(own);
            }
            self.member.replica().wait_applied(next_index).await.ok()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_revision_neither_replaces_a_newer_one_nor_prolongs_the_wait() {
        let proxied = ProxiedRevision::default();
        let wait = || proxied.begin_wait().map(|(revision, until)| (revision, until.instant()));
        proxied.record(Revision(9));
        let first = wait().unwrap();
        proxied.record(Revision(1));
        proxied.set_reached(Revision(8));
        assert_eq!(wait(), Some(first));
        proxied.set_reached(Revision(9));
        assert_eq!(wait(), None);
    }

    #[test]
    fn revision_that_is_never_reached_is_forgotten() {
        let proxied = ProxiedRevision::default();
        proxied.record(Revision(9));
        proxied.lock().as_mut().unwrap().forget_at = Deadline::after(Duration::ZERO);
        proxied.record(Revision(1));
        assert_eq!(proxied.begin_wait().unwrap().0, Revision(1));
    }
}
