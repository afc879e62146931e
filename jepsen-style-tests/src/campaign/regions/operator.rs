//! Operators who switch the primary: by the client library's procedure, or by single steps in any order.

use std::time::Duration;

use futures::future::join_all;
use holdfast_admin::Switchover;
use holdfast_admin::prelude::*;
use holdfast_base::rt;
use holdfast_client::{Client, Login};
use holdfast_proto::v1::ReplicationStatus;
use holdfast_proto::v1::replication_status::Role;
use madsim::rand::{Rng as _, thread_rng};

use super::{log, random_duration, random_region};
use crate::nemesis::{Fault, Stop};
use crate::testbed::sim::{Region, Regions};
use crate::workload::{CALL_TIMEOUT, WorkloadContext};

pub(super) struct Operator<'a> {
    regions: &'a Regions,
    context: WorkloadContext,
    /// By region.
    pub clients: Vec<Client>,
}

impl<'a> Operator<'a> {
    pub fn new(regions: &'a Regions, context: &WorkloadContext, login: Option<&Login>) -> Self {
        let clients = regions.all().into_iter().map(|region| regions.client(&[region], login.cloned())).collect();
        Self { regions, context: context.clone(), clients }
    }

    pub fn log(&self, what: impl AsRef<str>) {
        log(&self.context, "operator", what);
    }

    /// By region; `None` without an answer.
    pub async fn statuses(&self) -> Vec<Option<ReplicationStatus>> {
        let status = async |client: &Client| client.with_timeout(CALL_TIMEOUT).replication_status().await.ok();
        join_all(self.clients.iter().map(status)).await
    }

    /// Completes or undoes the switch that has begun, or else switches to `wanted`. Succeeds if `wanted` is the
    /// primary afterwards.
    pub async fn switch_to(&self, wanted: Region) -> Result<(), String> {
        let statuses = self.statuses().await;
        let known = || self.regions.all().into_iter().zip(&statuses).filter_map(|(at, it)| Some((at, it.as_ref()?)));
        let primaries = known().filter(|(_, it)| it.role() == Role::Primary || it.is_demoted());
        let (from, status) = primaries.max_by_key(|(_, it)| it.epoch).ok_or("no primary answers")?;
        let to = known().find(|(_, it)| it.is_from(status.successor.as_ref())).map_or(wanted, |(region, _)| region);
        if from != to {
            self.log(format!("switchover from {from} to {to} in epoch {}", status.epoch));
            let promotion_timeout = Duration::from_millis(thread_rng().gen_range(200..8_000));
            let switchover =
                Switchover { promotion_timeout, ..Switchover::new(&self.clients[from.0], &self.clients[to.0]) };
            let result = switchover
                .run(|step| self.on_step(step, [from, to]))
                .await
                .map(drop)
                .map_err(|error| error.to_string());
            self.log(format!("switchover from {from} to {to}: {result:?}"));
            result?;
        }
        if to == wanted { Ok(()) } else { Err(format!("{to} is the primary")) }
    }

    /// Sometimes restarts a leader during the step. Faults that are planned by time rarely hit that moment.
    fn on_step(&self, step: &str, regions: [Region; 2]) {
        self.log(step);
        if self.context.is_over() || !thread_rng().gen_ratio(1, 5) {
            return;
        }
        let testbed = self.regions.testbed(regions[thread_rng().gen_range(0..2)]);
        madsim::task::spawn(async move {
            rt::sleep(random_duration(500)).await;
            if let Some(node) = testbed.leader().await {
                testbed.inject_fault(&Fault::Restart { node, stop: Stop::Killed }).await;
            }
        });
    }

    /// Starts switchovers, and interrupts about half of them.
    pub async fn keep_switching(&self) {
        while !self.context.is_over() {
            let limit = if thread_rng().gen_ratio(1, 2) { random_duration(3_000) } else { Duration::from_secs(10) };
            let regions = self.regions.all().len();
            let wanted = Region((self.regions.primary().0 + thread_rng().gen_range(1..regions)) % regions);
            match rt::timeout(limit, self.switch_to(wanted)).await {
                Ok(_) => rt::sleep(Duration::from_millis(thread_rng().gen_range(0..2_000))).await,
                Err(_) => self.log("interrupted"),
            }
        }
    }

    /// Switches between the other clusters, or demotes one of them for `spared` and goes back. Never promotes that.
    pub async fn keep_switching_without(&self, spared: Region) {
        while !self.context.is_over() {
            rt::sleep(random_duration(1_000)).await;
            let (from, to) = (random_region(self.regions), random_region(self.regions));
            if from == to || from == spared {
                continue;
            }
            let switchover = Switchover::new(&self.clients[from.0], &self.clients[to.0]);
            let on_step = |step: &str| self.on_step(step, [from, to]);
            let steps = async {
                if to != spared {
                    return switchover.run(on_step).await.map(drop);
                }
                if switchover.demote(on_step).await.is_ok() {
                    rt::sleep(random_duration(3_000)).await;
                }
                switchover.go_back().await.map(drop)
            };
            let result = rt::timeout(Duration::from_secs(5), steps).await;
            self.log(format!("switch from {from} to {to}: {:?}", result.ok()));
        }
    }

    /// Sends steps without waiting for the right moment, also those of past epochs. It keeps only the one rule that the
    /// clusters cannot check: going back needs the successor's decline.
    pub async fn keep_sending_steps(&self) {
        while !self.context.is_over() {
            let statuses = self.statuses().await;
            rt::sleep(random_duration(4_000)).await;
            let (one, other) = (random_region(self.regions), random_region(self.regions));
            let (Some(status), Some(of_other)) = (&statuses[one.0], &statuses[other.0]) else { continue };
            let (client, epoch) = (&self.clients[one.0], status.epoch);
            let successor = of_other.cluster.clone().unwrap_or_default();
            let (step, result) = match thread_rng().gen_range(0..4) {
                0 => ("demote", client.demote(epoch, successor).await),
                1 => ("promote", client.with_timeout(random_duration(3_000)).promote(epoch).await),
                _ => match self.clients[other.0].decline_promotion(epoch).await {
                    Ok(_) => {
                        // A promotion that comes too late must not succeed beside the return of the old primary.
                        let late = self.clients[other.0].with_timeout(CALL_TIMEOUT);
                        let (back, _late) = futures::join!(client.promote_back(epoch, &successor), late.promote(epoch));
                        ("go back", back)
                    }
                    Err(error) => ("decline", Err(error)),
                },
            };
            self.log(format!("{step} {one}, with {other}, in epoch {epoch}: {:?}", result.map(|it| it.role_text())));
        }
    }
}
