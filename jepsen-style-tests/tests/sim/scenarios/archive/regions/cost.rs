//! What the requests to the store cost, and that a quiet cluster is followed and fenced as quickly as a busy one.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_base::types::ScrubLimits;
use holdfast_client::Client;
use holdfast_jepsen::testbed::sim::{ClusterOptions, Regions, Trace};
use holdfast_proto::v1::promote_request::Force;
use holdfast_proto::v1::replication_status::Role;
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::{Instant, sleep};

use super::{EAST, WEST, count_keys, follow, put_keys, run, wait_equal, wait_status};
use crate::{SCENARIO_TIMEOUT, under_many_seeds, under_many_seeds_for};

/// The list prices of S3, in dollars. A listing costs as much as a put, and a deletion nothing.
const PUT_PRICE: f64 = 0.005 / 1000.0;
const GET_PRICE: f64 = 0.0004 / 1000.0;
const MONTH: Duration = Duration::from_secs(730 * 3600);
/// Longer than a log needs to become quiet, and its readers to notice.
const SETTLING_TIME: Duration = Duration::from_secs(50);
/// The longest time between two listings.
const IDLE_TIME: Duration = Duration::from_secs(180);
/// One more put in this time adds 22 cents.
const BUSY_TIME: Duration = Duration::from_secs(60);
const WRITE_INTERVAL: Duration = Duration::from_millis(500);

fn quiet_clusters() -> [ClusterOptions; 2] {
    std::array::from_fn(|_| ClusterOptions { scrub: ScrubLimits::default(), ..ClusterOptions::default() })
}

fn dollars(regions: &Regions) -> f64 {
    let counts = [EAST, WEST].map(|region| regions.cluster(region).object_store().counts());
    counts.iter().map(|it| (it.put + it.list) as f64 * PUT_PRICE + it.get as f64 * GET_PRICE).sum()
}

/// Of a month like the time that `work` takes.
async fn monthly_dollars(regions: &Regions, work: impl Future<Output = ()>) -> f64 {
    let (before, begun) = (dollars(regions), Instant::now());
    work.await;
    (dollars(regions) - before) * MONTH.div_duration_f64(begun.elapsed())
}

async fn idle_dollars(regions: &Regions) -> f64 {
    sleep(SETTLING_TIME).await;
    monthly_dollars(regions, sleep(IDLE_TIME)).await
}

async fn busy_dollars(regions: &Regions, client: &Client) -> f64 {
    let write = async |time: Duration| {
        let begun = Instant::now();
        while begun.elapsed() < time {
            let (put, ()) = futures::join!(client.put("busy", "").into_future(), sleep(WRITE_INTERVAL));
            put.expect("the primary accepts writes");
        }
    };
    write(BUSY_TIME / 12).await;
    monthly_dollars(regions, write(BUSY_TIME)).await
}

/// The figures of docs/operate/backup.md, without the hourly maintenance.
async fn monthly_bill(trace: Trace) {
    run(trace, quiet_clusters(), async move |regions| {
        let idle = idle_dollars(regions).await;
        let busy = busy_dollars(regions, &regions.client(&[EAST], None)).await;
        let (east, _) = follow(regions).await;
        let busy_followed = busy_dollars(regions, &east).await;
        let idle_followed = idle_dollars(regions).await;
        let bill = format!("idle {idle:.2}, busy {busy:.2}; with a secondary {idle_followed:.2}, {busy_followed:.2}");
        println!("dollars a month: {bill}");
        assert!(idle < 1.3 && busy < 31.0 && idle_followed < 9.0 && busy_followed < 68.0, "{bill}");
        wait_equal(regions, &[EAST, WEST]).await;
    })
    .await;
}

/// The pauses are shorter and longer than those after which the primary signals, and the secondary waits for that.
async fn quiet_primary(trace: Trace) {
    const LAG_MAX: Duration = Duration::from_millis(1000);
    const SHOWN_LAG_MS_MAX: u64 = 22_000;
    const FENCE_TIME_MAX: Duration = Duration::from_millis(2500);
    run(trace, quiet_clusters(), async |regions| {
        let (east, west) = follow(regions).await;
        for (number, pause_s) in [10, 25, 30, 90].into_iter().enumerate() {
            for _ in 0..thread_rng().gen_range(pause_s..pause_s + 10) {
                sleep(Duration::from_secs(1)).await;
                let status = west.replication_status().await.expect("a status");
                assert!(status.lag_ms < SHOWN_LAG_MS_MAX && status.warnings.is_empty(), "{status:?}");
            }
            put_keys(&east, number..number + 1).await;
            sleep(LAG_MAX).await;
            assert_eq!(count_keys(&west).await.expect("a read"), number as i64 + 1, "after {pause_s} s");
        }
        wait_equal(regions, &[EAST, WEST]).await;
        sleep(SETTLING_TIME).await;
        west.promote_by_force(0, Force::default()).await.expect("a forced promotion");
        let begun = Instant::now();
        wait_status(&east, "the end of the old primary", |status| status.role() == Role::Superseded).await;
        assert!(begun.elapsed() < FENCE_TIME_MAX, "the fence took {:?}", begun.elapsed());
    })
    .await;
}

#[test]
fn monthly_bill_under_many_seeds() {
    under_many_seeds_for(2 * SCENARIO_TIMEOUT, monthly_bill);
}

#[test]
fn quiet_primary_under_many_seeds() {
    under_many_seeds(quiet_primary);
}
