//! An operator who starts, aborts and cuts over, and the faults that are aimed at a migration.

use std::time::Duration;

use futures::future::join;
use holdfast_base::env::CrashPolicy;
use holdfast_base::rt;
use holdfast_proto::v1::MigrationPhase;
use madsim::rand::{Rng as _, thread_rng};

use crate::campaign::regions::{log, random_duration};
use crate::nemesis::{Fault, Partition};
use crate::testbed::FaultResult;
use crate::testbed::sim::Regions;
use crate::testbed::sim::migration::{Migration, SOURCE, TARGET};
use crate::workload::WorkloadContext;

/// A cut-over without faults takes about this long.
const ATTEMPT_MS: u64 = 150;

pub(super) struct Operator<'a> {
    regions: &'a Regions,
    migration: &'a Migration,
    context: &'a WorkloadContext,
}

impl<'a> Operator<'a> {
    pub fn new(regions: &'a Regions, migration: &'a Migration, context: &'a WorkloadContext) -> Self {
        Self { regions, migration, context }
    }

    /// Returns the number of cut-overs that it requested. The first is at a random time, because there are no more
    /// attempts once one has succeeded.
    pub async fn run(&self, faults: Duration) -> usize {
        let first_attempt = rt::now() + faults.mul_f64(thread_rng().gen_range(0.1..0.8));
        let mut attempts = 0;
        while !self.context.is_over() {
            rt::sleep(random_duration(3_000)).await;
            let (step, result) = match (self.migration.phase(), thread_rng().gen_range(0..30)) {
                (MigrationPhase::Moved, _) => break,
                (MigrationPhase::None | MigrationPhase::Aborted, _) | (_, 0) => {
                    ("start", self.migration.start().await.map(drop))
                }
                (_, 1) => ("abort", self.abort().await),
                (_, 2..=4) => ("verify", self.migration.verify().await),
                (MigrationPhase::Following, _) if rt::now() >= first_attempt => {
                    attempts += 1;
                    ("cutover", join(self.cut_over(), self.disturb_attempt()).await.0)
                }
                _ => continue,
            };
            log(self.context, "operator", format!("{step}: {:?}", result.map_err(|it| it.message().to_owned())));
        }
        attempts
    }

    async fn cut_over(&self) -> Result<(), tonic::Status> {
        let status = self.migration.cut_over().await?;
        if status.phase() != MigrationPhase::Moved {
            self.context.report_bad_response(&format!("a cut-over has succeeded with {status:?}"));
        }
        Ok(())
    }

    async fn abort(&self) -> Result<(), tonic::Status> {
        self.migration.abort().await?;
        if self.migration.has_moved() {
            self.context.report_bad_response("an abort and a cut-over have both succeeded");
        }
        Ok(())
    }

    /// Faults that are planned by time rarely hit an attempt.
    async fn disturb_attempt(&self) {
        rt::sleep(Duration::from_millis(thread_rng().gen_range(0..ATTEMPT_MS))).await;
        let testbed = self.regions.testbed(if thread_rng().gen_ratio(1, 4) { SOURCE } else { TARGET });
        let Some(node) = testbed.leader().await else { return };
        let fault = match thread_rng().gen_range(0..9) {
            0 => Fault::Kill { nodes: vec![node] },
            1 => Fault::PowerLoss { nodes: testbed.members(), left: CrashPolicy::KeepSubset },
            2 => Fault::Pause { nodes: vec![node] },
            3 => Fault::Partition(Partition::isolate(node, testbed.nodes())),
            4 => Fault::MoveLeader { to: (node + 1) % testbed.nodes() },
            5 => Fault::Duplicate { per_mille: 500 },
            6 => return log(self.context, "operator", format!("abort: {:?}", self.abort().await.is_ok())),
            7 => return log(self.context, "operator", format!("second cutover: {:?}", self.cut_over().await.is_ok())),
            _ => return,
        };
        log(self.context, "nemesis", format!("during the cut-over: {fault}"));
        if testbed.inject_fault(&fault).await == FaultResult::Injected {
            rt::sleep(random_duration(5_000)).await;
            testbed.end_fault(&fault).await;
        }
    }

    /// In three of four seeds, cuts links between the clusters again and again: all, or those of one node.
    pub async fn cut_links(&self) {
        let is_enabled = thread_rng().gen_ratio(3, 4);
        while is_enabled && !self.context.is_over() {
            rt::sleep(Duration::from_millis(thread_rng().gen_range(0..8_000))).await;
            let leader = |region| self.regions.cluster(region).leader().filter(|_| thread_rng().gen_ratio(1, 3));
            let (of_source, of_target) = (leader(SOURCE), leader(TARGET));
            let cut = format!("the source's node {of_source:?} is cut off from the target's {of_target:?}, or all");
            log(self.context, "nemesis", cut);
            self.migration.set_links(|source, target| {
                of_source.is_none_or(|node| node == source) && of_target.is_none_or(|node| node == target)
            });
            rt::sleep(Duration::from_millis(thread_rng().gen_range(0..4_000))).await;
            log(self.context, "nemesis", "the clusters are connected");
            self.migration.set_links(|_, _| false);
        }
    }
}
