//! Scenarios of a migration, in situations that its campaign does not reach.

pub mod cutover;
pub mod source;

use std::time::Duration;

use holdfast_client::Client;
use holdfast_jepsen::testbed::sim::migration::{Migration, SOURCE, TARGET};
use holdfast_jepsen::testbed::sim::{ClusterOptions, Region, Regions, Trace, eventually};
use holdfast_proto::v1::MigrationPhase as Phase;
use holdfast_proto::v1::MigrationStatus;
use madsim::rand::{Rng as _, thread_rng};

use super::{PREFIX, put_keys, without_faults};

/// After this time an event is considered not to happen.
const A_WHILE: Duration = Duration::from_secs(20);

/// The source has the first ten keys, and the migration has not started.
pub struct Fixture<'a> {
    pub regions: &'a Regions,
    migration: Migration,
    pub source: Client,
    target: Client,
}

/// `clusters` includes the source and the target.
pub async fn run(
    trace: Trace,
    clusters: usize,
    prefix: &'static str,
    test: impl AsyncFnOnce(Fixture<'_>) + Send + 'static,
) {
    let options = |index| match Region(index) {
        SOURCE => Migration::source_options(ClusterOptions::default(), false),
        region => Regions::options(region, ClusterOptions::default()),
    };
    let clusters = (0..clusters).map(options).map(without_faults).collect();
    let ((), violations) = Regions::run(trace.clone(), clusters, async move |regions| {
        let migration = Migration::prepare(regions, prefix).await;
        let [source, target] = [SOURCE, TARGET].map(|region| regions.client(&[region], None));
        put_keys(&source, 0..10).await;
        test(Fixture { regions, migration, source, target }).await;
        for region in regions.all() {
            assert_eq!(regions.testbed(region).halted_nodes(), [], "a node of {region} has halted");
        }
    })
    .await;
    assert_eq!(violations, []);
    trace.log(format!("the end of the migration of {prefix:?}"));
}

/// Empty in half of the seeds.
fn any_prefix() -> &'static str {
    if thread_rng().gen_bool(0.5) { PREFIX } else { "" }
}

impl Fixture<'_> {
    async fn wait_status(&self, what: &str, is_so: impl Fn(&MigrationStatus) -> bool) -> MigrationStatus {
        let check = async || match self.migration.status().await {
            Ok(status) if is_so(&status) => Ok(status),
            other => Err(format!("{other:?}")),
        };
        eventually(check).await.unwrap_or_else(|last| panic!("waited in vain for {what}: {last}"))
    }

    async fn wait_problem(&self, text: &str) {
        self.wait_status(text, |status| status.progress.as_ref().is_some_and(|it| it.problem.contains(text))).await;
    }

    /// Starts the migration, and waits for the leader's comparison after the copy.
    pub async fn follow(&self) {
        self.migration.start().await.expect("an empty target");
        self.wait_status("the copy", |it| it.phase() == Phase::Following && it.comparison.is_some()).await;
    }

    async fn wait_equal(&self) {
        let compare = async || self.migration.compare_at(self.migration.revision(SOURCE).ok_or("no source")?);
        eventually(compare).await.unwrap_or_else(|why| panic!("{why}"));
    }

    /// Afterwards only the target accepts writes.
    async fn complete(&self) {
        self.migration.complete().await.unwrap_or_else(|why| panic!("{why}"));
        self.wait_equal().await;
        self.assert_source_is_fenced().await;
        self.target.put(self.migration.key("moved"), "").await.expect("the target accepts writes");
    }

    async fn assert_source_is_fenced(&self) {
        let rejection = self.migration.put(SOURCE, self.migration.key("late")).await.expect_err("a fenced source");
        let text = if self.migration.source.prefix.is_empty() { "corrupt cluster" } else { "switched off" };
        assert!(rejection.message().contains(text), "{rejection}");
    }

    /// The target then serves nothing, and leaves the source as it is.
    async fn wait_failure(&self) {
        let status = self.wait_status("a failure", |status| status.phase() == Phase::Failed).await;
        assert!(!status.reason.is_empty());
        self.migration.cut_over().await.expect_err("a cut-over after a failure");
        self.migration.start().await.expect_err("a start after a failure");
        super::count_keys(&self.target).await.expect_err("a read of another history");
        self.wait_no_fence().await;
    }

    async fn wait_no_fence(&self) {
        let put = async || self.migration.put(SOURCE, self.migration.key("probe")).await.map_err(|it| it.to_string());
        eventually(put).await.unwrap_or_else(|why| panic!("the source stays fenced: {why}"));
    }
}
