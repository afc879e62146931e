//! Halts the node when openraft's core has stopped or broken an invariant, and announces changes of its status.

use std::time::Duration;

use holdfast_base::env::Halt;
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use openraft::errors::Fatal;

use super::Raft;
use super::invariants::{Invariants, RaftIndexes};
use super::types::OpenraftLogId;

/// How long to wait for a panic in openraft's core to halt the node with its own message.
const PANIC_REASON_WAIT: Duration = Duration::from_secs(1);

/// The result changes with the term, the leader and the members. openraft's own channels change with every heartbeat.
pub fn start(raft: &Raft, halt: &Halt) -> rt::watch::Receiver<()> {
    let (sender, status_changes) = rt::watch::channel(());
    halt.supervise("raft-monitor", run(raft.clone(), sender, halt.clone()));
    status_changes
}

/// Halts the node when its Raft core has died. openraft stops on storage errors and failed assertions, but its metrics
/// keep their last values.
async fn run(raft: Raft, status_changes: rt::watch::Sender<()>, halt: Halt) {
    let mut last_status = None;
    let mut metrics = raft.metrics();
    let mut invariants = Invariants::default();
    loop {
        let now = metrics.borrow_and_update().clone();
        let members = (*now.membership_config.log_id(), *now.committed_membership_config.log_id());
        let status = (now.vote, now.state, now.current_leader, members);
        status_changes.send_if_modified(|()| last_status.replace(status) != Some(status));
        match now.running_state {
            Ok(()) => {
                let index_of = |id: &Option<OpenraftLogId>| id.as_ref().map(|id| id.index);
                let position = RaftIndexes {
                    term: now.current_term,
                    committed: index_of(&now.local_committed),
                    applied: index_of(&now.last_applied),
                    snapshot: index_of(&now.snapshot),
                    purged: index_of(&now.purged),
                };
                if let Err(broken) = invariants.check(position) {
                    return halt.trigger(&format!("raft invariant violated: {broken}"));
                }
            }
            Err(Fatal::Stopped) => return,
            Err(fatal) => return halt.trigger(&format!("raft core stopped: {fatal}")),
        }
        if metrics.changed().await.is_err() {
            // The core ended, either with a final state, checked above, or by a panic.
            if metrics.borrow_watched().running_state.is_ok() {
                rt::sleep(PANIC_REASON_WAIT).await;
                return halt.trigger("raft core stopped: panic");
            }
        }
    }
}
