//! Power losses right after a log truncation, before the truncated part is overwritten. Faults planned by time
//! practically never hit that moment.

use std::sync::Weak;
use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc;
use holdfast_base::env::CrashPolicy;
use holdfast_base::types::MemberId;

use super::SimTestbed;
use crate::nemesis::{Fault, TruncationCrash};

const DOWNTIME: Duration = Duration::from_millis(300);

/// One member at a time, while faults are active.
pub(super) async fn crash_on_truncation(testbed: Weak<SimTestbed>, mut cuts: mpsc::UnboundedReceiver<MemberId>) {
    while let Some(member) = cuts.next().await {
        let Some(testbed) = testbed.upgrade() else { return };
        let Some(fault) = testbed.lose_power_of(member) else { continue };
        madsim::time::sleep(DOWNTIME).await;
        let state = &mut *testbed.state.lock();
        state.active_faults.end(&fault);
        testbed.apply_faults(state);
    }
}

impl SimTestbed {
    fn lose_power_of(&self, member: MemberId) -> Option<Fault> {
        let state = &mut *self.state.lock();
        if state.truncation_crash == TruncationCrash::Never {
            return None;
        }
        let is_it =
            |node: &usize| self.cluster.server(*node).is_some_and(|server| server.member().member_id() == member);
        let node = (0..self.cluster.len()).find(is_it).filter(|node| state.machines[*node].runs)?;
        self.trace.log(format!("n{} has cut its log", node + 1));
        let fault = Fault::PowerLoss { nodes: vec![node], left: CrashPolicy::LoseUnsynced };
        self.stop(node, state, |cluster, node| cluster.crash(node, CrashPolicy::LoseUnsynced));
        state.active_faults.begin(&fault);
        self.apply_faults(state);
        Some(fault)
    }
}
