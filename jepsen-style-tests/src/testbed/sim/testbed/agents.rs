//! The agents of a campaign, and their own faults. Their links to the members have the faults of the cluster.

use std::time::Duration;

use holdfast_base::rt;
use madsim::rand::{Rng as _, thread_rng};

use super::SimTestbed;
use crate::nemesis::FaultPlan;
use crate::testbed::sim::SimAgent;

/// One in so many seeds has agents. It has no common divisor with the numbers of workloads.
const SEED_SPARSENESS: u64 = 3;
/// The first has no faults of its own, so that its streams and sessions last through those of the members.
const AGENTS: u8 = 2;
const HEALTHY_MS_MAX: u64 = 8_000;
/// Longer than the timeout of a call, and than the shortest lease.
const FAULT_MS_MAX: u64 = 4_000;

impl SimTestbed {
    /// In a part of the seeds, starts agents with the endpoints of all these clusters.
    pub(in crate::testbed::sim) fn start_agents(testbeds: &[&Self], plan: &FaultPlan) {
        if plan.seed % SEED_SPARSENESS != 1 {
            return;
        }
        let endpoints: Vec<String> = testbeds.iter().flat_map(|testbed| testbed.cluster.client_urls()).collect();
        let start = |number| SimAgent::start(number, endpoints.clone(), testbeds[0].trace.clone());
        let agents: Vec<SimAgent> = (0..AGENTS).map(start).collect();
        for testbed in testbeds {
            testbed.state.lock().agents.clone_from(&agents);
        }
        for agent in agents.into_iter().skip(1) {
            madsim::task::spawn(disturb(agent, plan.faults));
        }
    }
}

/// Kills or pauses the agent again and again, and leaves it running.
async fn disturb(agent: SimAgent, time: Duration) {
    let random_sleep = |ms_max| rt::sleep(Duration::from_millis(thread_rng().gen_range(0..ms_max)));
    let begun = rt::now();
    loop {
        random_sleep(HEALTHY_MS_MAX).await;
        if rt::elapsed_since(begun) >= time {
            return;
        }
        if thread_rng().gen_bool(0.5) {
            agent.kill();
            random_sleep(FAULT_MS_MAX).await;
            agent.restart();
        } else {
            agent.pause();
            random_sleep(FAULT_MS_MAX).await;
            agent.resume();
        }
    }
}
