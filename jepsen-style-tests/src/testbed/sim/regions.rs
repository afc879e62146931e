//! Several clusters in one simulation. They share the clients' machine, and the object stores with their archives.
//! Only in a migration does one call another (`migration/`).
//!
//! ```text
//!   sim   10.0.0.x  --writes-->  s3://sim   --is read by-->  sim1, sim2
//!   sim1  10.0.1.x  --writes-->  s3://sim1  --is read by-->  sim, sim2
//! ```
//!
//! The states of all clusters are sampled while they run, for `checker/replication.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, join_all, select};
use holdfast_base::rt;
use holdfast_client::{Client, Login, Options};
use holdfast_proto::peer::InitRequest;
use holdfast_proto::peer::init_request::{Follow, Source};
use holdfast_store::state;
use holdfast_store::storage::View;
use parking_lot::Mutex;

use super::channels::UrlConnector;
use super::cluster::build_client_machine;
use super::object_store::ObjectStores;
use super::{ClusterOptions, Region, SimCluster, SimTestbed, StoreFaults, Trace, archive, members};
use crate::checker::replication::{self, Position, StateSample};
use crate::nemesis::FaultPlan;
use crate::report::Violation;
use crate::testbed::{NodeIndex, Testbed};

/// The simulator's clocks begin before the first revision that a clock can give.
const WALL_OFFSET_MS: i64 = 10 * 365 * 24 * 3_600_000;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than the longest delay between two attempts of an archive's maintenance, which makes the bases.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(400);
const VIOLATIONS_SHOWN: usize = 5;

pub struct Regions {
    pub(super) testbeds: Vec<Arc<SimTestbed>>,
    /// The clusters that have followed another, or been followed. Only these are compared.
    replicated: Mutex<BTreeSet<Region>>,
    samples: Mutex<Vec<StateSample>>,
}

impl Regions {
    /// Of empty members with an archive.
    pub fn options(region: Region, options: ClusterOptions) -> ClusterOptions {
        let archive = options.archive.clone().or_else(|| Some(archive::settings_in(region)));
        ClusterOptions { region, joins: true, archive, wall_offset_ms: WALL_OFFSET_MS, ..options }
    }

    /// Starts a cluster for each plan and its [`Self::options`], and runs `test` on the clients' machine. Returns its
    /// result, and the violations of Raft's safety and of replication.
    pub async fn run<T: Send + 'static>(
        trace: Trace,
        clusters: Vec<(FaultPlan, ClusterOptions)>,
        test: impl AsyncFnOnce(&Self) -> T + Send + 'static,
    ) -> (T, Vec<Violation>) {
        let (client, stores) = (build_client_machine(), ObjectStores::default());
        rt::nemesis::bump_wall(client.id(), WALL_OFFSET_MS);
        let start = |(plan, options): (FaultPlan, ClusterOptions)| {
            let options = ClusterOptions { object_stores: stores.with_own_faults(), ..options };
            SimTestbed::new(SimCluster::start_with(&options, trace.clone(), || client.clone()), &plan, Arc::default())
        };
        let testbeds = clusters.into_iter().map(start).collect();
        let regions = Arc::new(Self { testbeds, replicated: Mutex::default(), samples: Mutex::default() });
        SimTestbed::observe_safety_events(&regions.testbeds);
        let inside = Arc::clone(&regions);
        let sampled = move || async move {
            let (Either::Left((result, _)) | Either::Right((result, _))) =
                select(Box::pin(test(&inside)), Box::pin(inside.keep_sampling())).await;
            result
        };
        // A local task, so that the test need not be `Send`.
        let result = client.spawn(async move { madsim::task::spawn_local(sampled()).await }).await;
        let violations = regions.violations();
        join_all(regions.testbeds.iter().map(|testbed| testbed.end())).await;
        (result.ok().and_then(Result::ok).expect("the clients' machine runs"), violations)
    }

    pub fn all(&self) -> Vec<Region> {
        (0..self.testbeds.len()).map(Region).collect()
    }

    pub fn testbed(&self, region: Region) -> Arc<dyn Testbed> {
        Arc::clone(&self.testbeds[region.0]) as Arc<dyn Testbed>
    }

    pub fn cluster(&self, region: Region) -> &SimCluster {
        self.testbeds[region.0].cluster()
    }

    /// With the endpoints of all these regions.
    pub fn client(&self, regions: &[Region], login: Option<Login>) -> Client {
        let urls = |region: &Region| self.cluster(*region).client_urls();
        let options = Options { login, ..Options::default() };
        Client::with_connector(regions.iter().flat_map(urls), options, Arc::new(UrlConnector)).expect("valid options")
    }

    /// In a part of the seeds, starts agents with the endpoints of all these regions.
    pub fn start_agents(&self, regions: &[Region], plan: &FaultPlan) {
        let testbeds: Vec<&SimTestbed> = regions.iter().map(|region| &*self.testbeds[region.0]).collect();
        SimTestbed::start_agents(&testbeds, plan);
    }

    /// Creates an empty cluster, and waits until its archive can be followed.
    pub async fn init_primary(&self, region: Region) {
        members::keep_initializing(self.cluster(region), &InitRequest::default());
        self.wait_for_base(region).await;
    }

    /// Waits until it serves, and its own archive can be followed.
    pub async fn init_secondary(&self, region: Region, primary: Region, delay: Duration) {
        self.replicated.lock().extend([region, primary]);
        let delay_ms = u64::try_from(delay.as_millis()).expect("a short delay");
        let source = Source::Follow(Follow { url: primary.archive_url(), timeline: String::new(), delay_ms });
        members::keep_initializing(self.cluster(region), &InitRequest { source: Some(source), ..Default::default() });
        self.wait_for_base(region).await;
    }

    async fn wait_for_base(&self, region: Region) {
        let has_base = async || {
            let leader = self.cluster(region).leader().ok_or("no leader")?;
            let status = archive::status(self.cluster(region), leader).await.ok_or("no archive")?;
            let is_ready = status.is_restorable && self.testbed(region).is_membership_stable().await;
            if is_ready { Ok(()) } else { Err(format!("{status:?}")) }
        };
        eventually(has_base).await.unwrap_or_else(|why| panic!("{region} was not created: {why}"));
    }

    /// For the calls of every cluster.
    pub fn set_store_faults(&self, store: Region, faults: StoreFaults) {
        self.testbeds.iter().for_each(|testbed| testbed.cluster().object_store_of(store).set_faults(faults));
    }

    /// The last cluster that was seen as a primary of the latest epoch.
    pub fn primary(&self) -> Region {
        let samples = self.samples.lock();
        let newest = samples.iter().filter(|it| it.is_primary).max_by_key(|it| it.position.epoch);
        newest.map_or_else(Region::default, |sample| Region(sample.region))
    }

    pub fn compared_positions(&self) -> usize {
        replication::compared_positions(&self.samples.lock())
    }

    /// Waits until all members of these clusters are at one position, where the checker compares them.
    pub async fn wait_equal(&self, regions: &[Region]) -> Result<(), String> {
        eventually(async || {
            let mut nodes = Vec::new();
            for region in regions {
                nodes.extend(self.testbed(*region).data_members().into_iter().map(|node| (*region, node)));
            }
            let positions: BTreeMap<_, _> =
                nodes.iter().map(|(region, node)| (region.node_name(*node), self.position(*region, *node))).collect();
            let first = positions.values().next().copied().flatten();
            if first.is_none() || positions.values().any(|position| *position != first) {
                return Err(format!("the members are not at one position: {positions:?}"));
            }
            self.samples.lock().extend(nodes.into_iter().filter_map(|(region, node)| self.sample(region, node)));
            Ok(())
        })
        .await
    }

    /// Only the leaders, and only when they have advanced, because a hash reads the whole state.
    async fn keep_sampling<T>(&self) -> T {
        let mut sampled = BTreeMap::new();
        loop {
            for region in self.replicated.lock().clone() {
                let Some(leader) = self.cluster(region).leader() else { continue };
                let position = self.position(region, leader);
                if sampled.insert(region, position) != Some(position) {
                    let sample = self.sample(region, leader);
                    self.samples.lock().extend(sample);
                }
            }
            rt::sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// `None` if the node has no state of the primary's history: it is down, damaged, or between two bases.
    fn position(&self, region: Region, node: NodeIndex) -> Option<Position> {
        self.read_state(region, node, |view| {
            let row = state::replication(view).ok().filter(|row| row.seeding().is_none())?;
            let index = if row.is_primary() { state::applied(view).ok()??.index } else { row.index() };
            Some(Position { fork: row.fork().map_or(0, |fork| fork.first_revision), epoch: row.epoch_number(), index })
        })
    }

    fn sample(&self, region: Region, node: NodeIndex) -> Option<StateSample> {
        let position = self.position(region, node)?;
        self.read_state(region, node, |view| {
            let is_primary = state::replication(view).ok()?.is_primary();
            let hash = u64::from_le_bytes(*state::hash_replicated(view).ok()?.first_chunk()?);
            Some(StateSample { region: region.0, node, is_primary, position, hash })
        })
    }

    fn read_state<T>(&self, region: Region, node: NodeIndex, read: impl FnOnce(&dyn View) -> Option<T>) -> Option<T> {
        let cluster = self.cluster(region);
        let server = cluster.server(node).filter(|_| cluster.data_nodes().contains(&node))?;
        read(&*server.member().store().engine().view())
    }

    fn violations(&self) -> Vec<Violation> {
        let differences = replication::check(&self.samples.lock()).into_iter().take(VIOLATIONS_SHOWN);
        let mut violations: Vec<_> = differences.map(|what| Violation::of("replication", what)).collect();
        for (region, testbed) in self.all().into_iter().zip(&self.testbeds) {
            let of_raft = testbed.safety_violations().into_iter();
            violations.extend(of_raft.map(|what| Violation::of("raft-safety", format!("{region}: {what}"))));
        }
        violations
    }
}

/// Repeats `attempt` until it succeeds. Returns its last error after the time for any recovery.
pub async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
    let begun = rt::now();
    loop {
        match attempt().await {
            Err(_) if rt::elapsed_since(begun) < RECOVERY_TIMEOUT => rt::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}
