//! Scenarios of a primary and its secondaries. Each also checks that they are equal at equal positions.

mod cost;
pub mod following;
pub mod migration;
pub mod promotion;
mod switchover;

use std::ops::Range;
use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_admin::{LostWritesEvent, Switchover};
use holdfast_client::{Client, Error, Login};
use holdfast_jepsen::nemesis::{FaultPlan, Scope};
use holdfast_jepsen::report::Violation;
use holdfast_jepsen::testbed::sim::{ClusterOptions, Region, Regions, Trace, eventually};
use holdfast_proto::v1::{LostWrite, ReplicationStatus};

use crate::scenarios::basic::one_member;

/// The first primary.
pub const EAST: Region = Region(0);
pub const WEST: Region = Region(1);
const PREFIX: &str = "key/";

/// Creates [`EAST`] with the first options. The other clusters stay empty until `test` makes them secondaries.
pub async fn run<const N: usize>(
    trace: Trace,
    options: [ClusterOptions; N],
    test: impl AsyncFnOnce(&Regions) + Send + 'static,
) {
    assert_eq!(violations_of(trace, options, test).await, []);
}

async fn violations_of<const N: usize>(
    trace: Trace,
    options: [ClusterOptions; N],
    test: impl AsyncFnOnce(&Regions) + Send + 'static,
) -> Vec<Violation> {
    let cluster = |(index, options)| without_faults(Regions::options(Region(index), options));
    let clusters = options.into_iter().enumerate().map(cluster).collect();
    let (compared, violations) = Regions::run(trace.clone(), clusters, async move |regions| {
        regions.init_primary(EAST).await;
        test(regions).await;
        for region in regions.all() {
            assert_eq!(regions.testbed(region).halted_nodes(), [], "a node of {region} has halted");
        }
        regions.compared_positions()
    })
    .await;
    assert!(compared > 0, "the clusters were never compared");
    trace.log(format!("the clusters were compared at {compared} positions"));
    violations
}

fn without_faults(options: ClusterOptions) -> (FaultPlan, ClusterOptions) {
    let scope = Scope { classes: Vec::new(), faults: Duration::ZERO, zones: Some(options.zones.clone()) };
    (FaultPlan::draw(0, &scope), options)
}

fn two_clusters() -> [ClusterOptions; 2] {
    Default::default()
}

/// For behaviour that does not depend on the members within a cluster.
pub fn single_members<const N: usize>() -> [ClusterOptions; N] {
    std::array::from_fn(|_| one_member())
}

pub fn root() -> Login {
    Login { user: "root".to_owned(), password: "secret".to_owned() }
}

pub async fn enable_auth(client: &Client) {
    client.role_add("root").await.expect("a role");
    client.user_add("root", Some(&root().password)).await.expect("a user");
    client.user_grant_role("root", "root").await.expect("a grant");
    client.auth_enable().await.expect("authentication");
}

/// Makes [`WEST`] a secondary without a delay. Returns a client for each cluster.
pub async fn follow(regions: &Regions) -> (Client, Client) {
    regions.init_secondary(WEST, EAST, Duration::ZERO).await;
    (regions.client(&[EAST], None), regions.client(&[WEST], None))
}

fn key(number: usize) -> String {
    format!("{PREFIX}{number:04}")
}

async fn put_keys(client: &Client, numbers: Range<usize>) {
    for number in numbers {
        client.put(key(number), number.to_string()).await.expect("the primary accepts writes");
    }
}

async fn count_keys(client: &Client) -> Result<i64, Error> {
    Ok(client.get(PREFIX).prefix().count_only().serializable().await?.count)
}

pub async fn wait_equal(regions: &Regions, which: &[Region]) {
    regions.wait_equal(which).await.unwrap_or_else(|why| panic!("{why}"));
}

async fn wait_status(client: &Client, what: &str, is_so: impl Fn(&ReplicationStatus) -> bool) -> ReplicationStatus {
    let check = async || match client.replication_status().await {
        Ok(status) if is_so(&status) => Ok(status),
        other => Err(format!("{other:?}")),
    };
    eventually(check).await.unwrap_or_else(|last| panic!("waited in vain for {what}: {last}"))
}

pub async fn switch(from: &Client, to: &Client) {
    let switched = Switchover::new(from, to).run(|_| {}).await.unwrap_or_else(|error| panic!("{error}"));
    assert!(switched.is_reversed(), "the old primary does not follow: {switched:?}");
}

/// Waits until the list is complete.
async fn lost_writes(primary: &Client) -> Vec<LostWrite> {
    let list = async || {
        let mut writes = Vec::new();
        let collect = |event| {
            if let LostWritesEvent::Write(write) = event {
                writes.push(write);
            }
        };
        let summary = primary.lost_writes(collect).await;
        if summary.as_ref().is_ok_and(|summary| summary.is_complete) { Ok(writes) } else { Err(format!("{summary:?}")) }
    };
    eventually(list).await.unwrap_or_else(|last| panic!("the list of lost writes stays incomplete: {last}"))
}
