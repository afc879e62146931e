//! Power losses inside disk calls.
//!
//! In the simulator a blocking call of the node takes its time first, and then does all its disk operations at once. So
//! a power loss at a planned time never hits one. Instead, the disk fails in one of the node's next operations, and the
//! node ends there.

use std::time::Duration;

use holdfast_base::env::CrashPolicy;
use holdfast_base::rt;
use madsim::runtime::Handle;

use super::SimCluster;
use super::cluster::Machine;
use crate::testbed::NodeIndex;

/// About four batches of the Raft log.
const OPERATIONS_MAX: u64 = 12;
/// An idle node loses power without an operation. Shorter than any planned power loss.
const WAIT_MAX: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_micros(100);

impl Machine {
    pub(super) fn lose_power(&self, policy: CrashPolicy) {
        Handle::current().kill(self.handle.id());
        *self.state.server.lock() = None;
        self.state.disk.lock().crash(policy);
    }

    /// Does nothing unless a power loss has begun.
    fn finish_power_loss(&self) {
        let begun = self.state.power_loss.lock().take();
        if let Some(policy) = begun {
            self.lose_power(policy);
        }
    }
}

impl SimCluster {
    /// Power loss in one of the node's next disk operations, within 50 ms. `policy` determines which unsynced data
    /// survives.
    pub fn crash_in_disk_call(&self, index: NodeIndex, policy: CrashPolicy) {
        self.trace.log(format!("{} loses power in a disk operation", self.region().node_name(index)));
        let (machine, disk) = (self.machine(index), self.disk(index));
        *machine.state.power_loss.lock() = Some(policy);
        disk.power_off_after(rt::random_u64() % OPERATIONS_MAX);
        madsim::task::spawn(async move {
            let begun = madsim::time::Instant::now();
            while disk.has_power() && begun.elapsed() < WAIT_MAX {
                madsim::time::sleep(POLL_INTERVAL).await;
            }
            machine.finish_power_loss();
        });
    }

    /// Ends a node at once if its power loss has begun.
    pub fn finish_power_loss(&self, index: NodeIndex) {
        self.machine(index).finish_power_loss();
    }
}
