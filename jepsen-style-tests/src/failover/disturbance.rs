//! Conditions that slow members down, but in which none fails.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::setup::{Equipment, FailoverSetup};
use crate::bench::{cores, median};
use crate::testbed::process::{Cgroup, End, Rule};

const BUSY_THREADS_PER_CORE: usize = 4;
/// Linux's default, which Kubernetes keeps.
const QUOTA_PERIOD_US: u64 = 100_000;
const STALL_TIME: Duration = Duration::from_millis(100);
const STALL_INTERVAL: Duration = Duration::from_secs(1);
const LINK_DELAY: Duration = Duration::from_millis(20);
const LINK_JITTER: Duration = Duration::from_millis(10);
const LINK_LOSSES_PER_MILLE: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Disturbance {
    /// No disturbance and no writes: the CPU time of an idle cluster
    Idle,
    /// No disturbance but the machine's other work
    None,
    /// Four busy threads for each core
    Cpu,
    /// Each member in its own cgroup with --quota-ms, below the cgroup directory in HOLDFAST_TEST_CGROUP
    Quota,
    /// Each second, the next member's disk stalls for 100 ms; needs root
    Disk,
    /// Data between members takes 20 to 30 ms each way, and 1 % of it waits 200 ms for a retransmission
    Links,
}

impl Disturbance {
    pub(super) fn equipment(self) -> Equipment {
        match self {
            Self::Disk => Equipment::Disks,
            Self::Links => Equipment::Links,
            Self::Idle | Self::None | Self::Cpu | Self::Quota => Equipment::None,
        }
    }

    /// Disturbs all clusters until `end`. Returns what it observed of the disturbance, or why that is not supported.
    pub(super) async fn run(
        self,
        setups: &mut [FailoverSetup],
        quota_ms: u64,
        end: Instant,
    ) -> Result<Option<String>, String> {
        let wait = tokio::time::sleep_until(end.into());
        match self {
            Self::Idle | Self::None => wait.await,
            Self::Cpu => {
                let _running = start_busy_threads();
                wait.await;
            }
            Self::Quota => {
                setups.iter_mut().try_for_each(|setup| set_quota(setup, quota_ms))?;
                wait.await;
                let throttled: Vec<u64> = setups.iter().map(throttled_periods).collect();
                return Ok(Some(format!("throttled periods of each cluster, at {quota_ms} ms in 100: {throttled:?}")));
            }
            Self::Disk => return stall_disks(setups, end).await.map(Some),
            Self::Links => {
                setups.iter().for_each(degrade_links);
                wait.await;
            }
        }
        Ok(None)
    }
}

/// They end when the result is dropped.
fn start_busy_threads() -> Arc<()> {
    let running = Arc::new(());
    for _ in 0..cores() * BUSY_THREADS_PER_CORE {
        let running = Arc::downgrade(&running);
        std::thread::spawn(move || while std::hint::black_box(running.strong_count()) > 0 {});
    }
    running
}

fn set_quota(setup: &mut FailoverSetup, quota_ms: u64) -> Result<(), String> {
    let quota_us = quota_ms * 1000;
    for member in 0..setup.cluster.len() {
        let cgroup = Cgroup::create()?;
        let version_2 = cgroup.set("cpu.max", format!("{quota_us} {QUOTA_PERIOD_US}"));
        version_2.or_else(|_| cgroup.set("cpu.cfs_quota_us", quota_us))?;
        cgroup.set("cgroup.procs", setup.pid(member))?;
        setup.cgroups.push(cgroup);
    }
    Ok(())
}

fn throttled_periods(setup: &FailoverSetup) -> u64 {
    let periods = |cgroup: &Cgroup| {
        let text = std::fs::read_to_string(cgroup.path().join("cpu.stat")).ok()?;
        text.lines().find_map(|line| line.strip_prefix("nr_throttled ")?.parse::<u64>().ok())
    };
    setup.cgroups.iter().map(|cgroup| periods(cgroup).expect("a cgroup with a quota counts its periods")).sum()
}

/// Blocks during a stall. The writers run on other threads.
async fn stall_disks(setups: &mut [FailoverSetup], end: Instant) -> Result<String, String> {
    let mut clock = tokio::time::interval(STALL_INTERVAL);
    clock.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut stalls_ms = Vec::new();
    let mut number = 0;
    while clock.tick().await.into_std() < end {
        for setup in &mut *setups {
            let disk = &mut setup.disks[number % setup.cluster.len()];
            let begun = Instant::now();
            disk.freeze().map_err(|error| error.to_string())?;
            std::thread::sleep(STALL_TIME);
            disk.thaw().map_err(|error| error.to_string())?;
            stalls_ms.push(begun.elapsed().as_secs_f64() * 1000.0);
        }
        number += 1;
    }
    Ok(format!(
        "{number} stalls in each cluster; with freezing and thawing, the median took {:.0} ms",
        median(stalls_ms)
    ))
}

fn degrade_links(setup: &FailoverSetup) {
    let rule = Rule::delayed(LINK_DELAY, LINK_JITTER).losing(LINK_LOSSES_PER_MILLE);
    for one in 0..setup.cluster.len() {
        (0..one).for_each(|other| setup.cluster.links().set_both(End::Node(one), End::Node(other), rule));
    }
}
