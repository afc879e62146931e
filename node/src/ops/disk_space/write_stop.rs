//! Rejects writes on a leader while full disks leave no quorum that can store them. Otherwise each write would wait for
//! its deadline, and its outcome would be unknown.

use super::DiskSpace;
use crate::ops::{Ops, OpsError};

impl DiskSpace {
    /// `full_disks` names them, or is `None` if writes are possible.
    pub(super) fn set_write_stop(&self, full_disks: Option<String>) {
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

impl Ops {
    pub(in crate::ops) fn check_write_stop(&self) -> Result<(), OpsError> {
        match &*self.inner.space.write_stop.lock() {
            Some(disks) if self.replica().is_leader() => {
                Err(OpsError::NoSpace { disks: format!("disk full: {disks}") })
            }
            _ => Ok(()),
        }
    }
}
