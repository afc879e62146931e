//! Passes the safety events of each node to the checker of its cluster.

use std::sync::{Arc, Weak};

use holdfast_base::env::safety_events::{self, SafetyEvent};

use super::SimTestbed;
use crate::testbed::Testbed as _;

impl SimTestbed {
    /// `testbeds` are all clusters of the simulation.
    pub(in crate::testbed::sim) fn observe_safety_events(testbeds: &[Arc<Self>]) {
        let testbeds: Vec<Weak<Self>> = testbeds.iter().map(Arc::downgrade).collect();
        safety_events::set_listener(Some(Box::new(move |member, event| {
            let machine = madsim::plugin::node();
            let has_machine = |it: &Arc<Self>| (0..it.nodes()).any(|node| it.cluster.machine_id(node) == machine);
            let testbed = testbeds.iter().filter_map(Weak::upgrade).find(has_machine).expect("only nodes have events");
            if matches!(event, SafetyEvent::TruncationSynced { .. }) {
                let _receiver_gone = testbed.truncations.unbounded_send(member);
            }
            if let Err(violation) = testbed.safety_checker.lock().observe(member, event) {
                testbed.log(&format!("VIOLATION {violation}"));
            }
        })));
    }

    /// For a cluster that is created again with the same member ids.
    pub(in crate::testbed::sim) fn forget_safety_events(&self) {
        let checker = std::mem::take(&mut *self.safety_checker.lock());
        assert!(checker.violations().is_empty(), "{:?}", checker.violations());
    }

    pub(in crate::testbed::sim) fn safety_violations(&self) -> Vec<String> {
        self.safety_checker.lock().violations().to_vec()
    }
}
