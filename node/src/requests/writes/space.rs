//! Rejects writes for lack of space before they reach the log, whose reserve is for commands that free space.
//!
//! While full disks leave no quorum that can store entries, the leader rejects all writes. Otherwise each would wait
//! for its deadline, and its outcome would be unknown. `control/space/` decides.

use holdfast_base::types::{Condition, Priority, RequestClass};
use holdfast_proto::log::{Command, Rejection};
use holdfast_store::state;
use holdfast_store::storage::View;

use crate::member::{Deadline, RequestError};
use crate::requests::Writes;

impl Writes {
    /// `full_disks` names them, or is `None` if writes are possible.
    pub fn set_write_stop(&self, full_disks: Option<String>) {
        let mut current = self.write_stop.lock();
        match (&*current, &full_disks) {
            (None, Some(disks)) => {
                tracing::error!(
                    event = "alarm",
                    disks,
                    doc = "docs/runbooks/disk-full.md",
                    "writes stopped, quorum has full disks"
                );
            }
            (Some(_), None) => tracing::info!(event = "alarm", "writes no longer stopped by full disks"),
            _ => {}
        }
        *current = full_disks;
    }
}

impl Writes {
    pub fn check_write_stop(&self) -> Result<(), RequestError> {
        match &*self.write_stop.lock() {
            Some(disks) if self.member.replica().is_leader() => {
                Err(RequestError::NoSpace { disks: format!("disk full: {disks}") })
            }
            _ => Ok(()),
        }
    }
}

impl Writes {
    /// Rejects a command because of NOSPACE without logging it: the log's reserve is for commands that free space.
    /// `None` if it may be proposed.
    pub async fn rejection_for_space(
        &self,
        command: &Command,
        deadline: Deadline,
    ) -> Result<Option<Rejection>, RequestError> {
        if !self.health.had_recently(Condition::SpaceAlarm) {
            return Ok(None);
        }
        let rejection = || state::rejection_by_alarm(&*self.member.store().engine().view(), command).ok().flatten();
        // The alarm may have been cleared already.
        if rejection().is_none() || Box::pin(self.reads.read_barrier(deadline)).await.is_err() {
            return Ok(None);
        }
        let rejection = rejection();
        if rejection.is_none() || command.idempotency.is_none() {
            return Ok(rejection);
        }
        // A repetition gets its first outcome from apply.
        let command = Box::new(command.clone());
        let is_first = move |view: &dyn View| matches!(state::is_repetition(view, &command), Ok(false));
        let is_first = Box::pin(self.reads.lookup(RequestClass::Data(Priority::P1), deadline, is_first)).await?;
        Ok(rejection.filter(|_| is_first))
    }
}
