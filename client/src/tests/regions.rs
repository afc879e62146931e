//! A client with the endpoints of a primary and of its secondary.

use std::sync::Arc;

use futures::StreamExt;
use futures::future::{BoxFuture, join};
use tonic::Status;

use super::cluster::{Cluster, Fault, Link, NAMES, Role};
use super::faults::load;
use super::{for_seeds, ms, secs, timed};
use crate::{Channel, Client, Code, Connector, Error, Options, rt};

const SEEDS: u64 = 10;

/// Cluster 1 is the primary at first. Addresses are `1/a` to `2/c`; a connection to any other one panics.
#[derive(Clone)]
struct Regions {
    east: Cluster,
    west: Cluster,
}

impl Connector for Regions {
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let (id, member) = address.split_once('/').expect("a given endpoint");
        if id == "1" { self.east.connect(member) } else { self.west.connect(member) }
    }
}

impl Regions {
    fn new() -> Self {
        let [east, west] = [(1, None), (2, Some(Code::FailedPrecondition))].map(|(cluster_id, rejection)| {
            let cluster = Cluster::new();
            cluster.state().role = Role { cluster_id, origin: "east", rejection, ..Role::default() };
            cluster
        });
        Self { east, west }
    }

    fn client(&self, cluster_ids: &[u64]) -> Client {
        let endpoints = cluster_ids.iter().flat_map(|id| NAMES.map(|name| format!("{id}/{name}")));
        Client::with_connector(endpoints, Options::default(), Arc::new(self.clone())).expect("valid options")
    }
}

fn promote(cluster: &Cluster) {
    let role = &mut cluster.state().role;
    (role.epoch, role.rejection) = (role.epoch + 1, None);
}

async fn switch_over(from: &Cluster, to: &Cluster) {
    from.state().role.rejection = Some(Code::Unavailable);
    rt::sleep(secs(2)).await;
    to.follow(from);
    promote(to);
    rt::sleep(ms(500)).await;
    from.state().role.epoch += 1;
}

fn count(cluster: &Cluster, method: &str) -> usize {
    cluster.state().arrivals.iter().filter(|arrival| arrival.method == method).count()
}

async fn cluster_of_read(client: &Client) -> u64 {
    client.get("k").serializable().await.expect("served").header.expect("a header").cluster_id
}

#[test]
fn first_requests_go_to_the_primary() {
    for_seeds(SEEDS, || async {
        let regions = Regions::new();
        regions.east.state().members.iter_mut().for_each(|member| member.latency = ms(80));
        assert_eq!(cluster_of_read(&regions.client(&[1, 2])).await, 1);
        let _watch = regions.client(&[1, 2]).watch("k").await.expect("created");
        regions.client(&[1, 2]).member_list().await.expect("served");
        regions.client(&[1, 2]).put("k", "v").await.expect("written");
        assert!(regions.west.take_arrivals().is_empty());
    });
}

#[test]
fn load_outlasts_planned_switches_in_both_directions() {
    for_seeds(SEEDS, || async {
        let regions = Regions::new();
        let (client, Regions { east, west }) = (regions.client(&[1, 2]), &regions);
        let switches = async {
            rt::sleep(secs(1)).await;
            switch_over(east, west).await;
            rt::sleep(secs(3)).await;
            assert_eq!(cluster_of_read(&client).await, 2);
            switch_over(west, east).await;
        };
        let (results, ()) = join(load(&client), switches).await;
        let failure = results.iter().find(|(result, _)| result.is_err());
        assert!(failure.is_none(), "{failure:?}");
        assert_eq!((east.executions() + west.executions()) as usize, results.len() / 2);
        assert_eq!(cluster_of_read(&client).await, 1);
    });
}

#[test]
fn write_in_doubt_is_not_executed_again_by_the_successor() {
    for_seeds(SEEDS, || async {
        let regions = Regions::new();
        let (client, Regions { east, west }) = (regions.client(&[1, 2]), &regions);
        east.inject([Fault::LoseResponse]);
        let switch = async {
            while east.executions() == 0 {
                rt::sleep(ms(1)).await;
            }
            switch_over(east, west).await;
        };
        join(client.put("k", "v").into_future(), switch).await.0.expect("replayed");
        assert_eq!((count(west, "Put"), west.executions()), (1, 0));
    });
}

#[test]
fn idle_watch_moves_to_the_successor_and_resumes_at_its_revision() {
    for_seeds(SEEDS, || async {
        let regions = Regions::new();
        let mut watch = regions.client(&[1, 2]).watch("k").await.expect("created");
        let (update, ()) = join(rt::timeout(secs(10), watch.next()), switch_over(&regions.east, &regions.west)).await;
        assert!(update.is_err(), "{update:?}");
        let starts: Vec<_> = regions.west.take_arrivals().iter().map(|arrival| arrival.watch_start()).collect();
        assert_eq!(starts, [watch.start_revision()]);
    });
}

#[test]
fn writes_and_leases_go_on_after_a_forced_promotion_and_watches_report_compaction() {
    let superseded = Some(Code::FailedPrecondition);
    for (link, rejection) in [(Link::Down, None), (Link::Silent, None), (Link::Up, superseded), (Link::Up, None)] {
        for_seeds(SEEDS, || async {
            let regions = Regions::new();
            let (client, Regions { east, west }) = (regions.client(&[1, 2]), &regions);
            // The secondary has missed two switches.
            east.state().role.epoch = 2;
            let session = client.session(600).await.expect("granted");
            let mut watch = client.watch("k").await.expect("created");
            (0..3).for_each(|member| east.set_link(member, link));
            east.state().role.rejection = rejection;
            // Longer than the interval of renewals.
            rt::sleep(secs(250)).await;
            assert!(west.take_arrivals().is_empty(), "{link:?}");

            west.state().role.fork_revision = 1000;
            promote(west);
            let update = rt::timeout(secs(6), watch.next()).await;
            assert!(matches!(update, Ok(Some(Err(Error::Compacted { .. })))), "{link:?}: {update:?}");
            client.put("k", "v").await.expect("written");
            assert_eq!(west.executions(), 1, "{link:?}");
            rt::sleep(secs(200)).await;
            assert!(count(west, "LeaseKeepAlive") > 0 && session.remaining() > secs(390), "{link:?}");
        });
    }
}

#[test]
fn client_does_not_return_to_an_earlier_primary() {
    for_seeds(SEEDS, || async {
        let regions = Regions::new();
        let client = regions.client(&[1, 2]);
        promote(&regions.west);
        client.get("k").await.expect("served");
        rt::sleep(secs(1)).await;
        (0..3).for_each(|member| regions.west.set_link(member, Link::Down));
        client.put("k", "v").await.expect_err("no primary");
        assert_eq!(regions.east.executions(), 0);
    });
}

#[test]
fn client_of_a_secondary_reads_and_watches_and_fails_writes_at_once() {
    for_seeds(SEEDS, || async {
        let client = Regions::new().client(&[2]);
        let (result, took) = timed(client.put("k", "v")).await;
        assert!(matches!(&result, Err(Error::Rejected { message, .. }) if message.ends_with("http://primary")));
        assert!(took < ms(100), "{took:?}");
        assert_eq!(cluster_of_read(&client).await, 2);
        client.member_list().await.expect("served");
        let _watch = client.watch("k").await.expect("created");
    });
}

#[test]
fn error_names_the_primary_also_if_endpoints_are_down() {
    for_seeds(SEEDS, || async {
        let regions = Regions::new();
        (0..3).for_each(|member| regions.east.set_link(member, Link::Down));
        let error = regions.client(&[1, 2]).put("k", "v").await.expect_err("no primary");
        assert!(matches!(error, Error::Unavailable { .. }) && error.message().contains("http://primary"), "{error}");
    });
}

#[test]
fn unrelated_cluster_is_not_taken_for_the_primary() {
    for_seeds(SEEDS, || async {
        let regions = Regions::new();
        let client = regions.client(&[1, 2]);
        client.get("k").await.expect("served");
        // Another cluster takes over the addresses of the secondary.
        regions.west.state().role = Role { cluster_id: 3, origin: "other", epoch: 7, ..Role::default() };
        rt::sleep(secs(6)).await;
        regions.east.state().role.rejection = Some(Code::FailedPrecondition);
        client.put("k", "v").await.expect_err("no primary");
        assert_eq!(regions.west.executions(), 0);
    });
}

fn make_unrelated(cluster: &Cluster, cluster_id: u64) {
    cluster.state().role = Role { cluster_id, origin: "other", ..Role::default() };
}

#[test]
fn endpoints_of_unrelated_primaries_are_an_error() {
    // With the same ID, with another one, and an etcd.
    for (cluster_id, level) in [(1, Some(5)), (2, Some(5)), (2, None)] {
        for_seeds(SEEDS, || async {
            let regions = Regions::new();
            make_unrelated(&regions.west, cluster_id);
            regions.west.set_level(level);
            regions.west.state().members.iter_mut().for_each(|member| member.latency = ms(80));
            let client = || regions.client(&[1, 2]);
            let errors = [
                client().put("k", "v").await.expect_err("a write"),
                client().get("k").serializable().await.expect_err("a read"),
                client().get("k").or_stale().await.expect_err("a read of any member"),
                client().watch("k").await.expect_err("a watch"),
                client().lease_keep_alive_once(7).await.expect_err("a renewal"),
            ];
            for error in errors.map(|error| error.to_string()) {
                assert!(["unrelated", " at 1/", " at 2/"].iter().all(|part| error.contains(part)), "{error}");
            }
            assert!(regions.east.take_arrivals().is_empty() && regions.west.take_arrivals().is_empty());
        });
    }
}

#[test]
fn unrelated_primary_that_starts_later_gets_no_request() {
    for_seeds(SEEDS, || async {
        let regions = Regions::new();
        make_unrelated(&regions.west, 2);
        (0..3).for_each(|member| regions.west.set_link(member, Link::Down));
        let client = regions.client(&[1, 2]);
        client.put("k", "v").await.expect("written");
        (0..3).for_each(|member| regions.west.set_link(member, Link::Up));
        regions.east.state().leader = None;
        rt::sleep(secs(1)).await;
        let error = client.put("k", "v").await.expect_err("two primaries");
        assert!(error.message().contains("unrelated") && regions.west.take_arrivals().is_empty(), "{error}");
    });
}

#[test]
fn client_goes_on_with_a_cluster_that_is_restored_at_the_same_endpoints() {
    for link in [Link::Up, Link::Down, Link::Silent] {
        for_seeds(SEEDS, || async {
            let regions = Regions::new();
            let client = regions.client(&[1]);
            client.put("k", "v").await.expect("written");
            make_unrelated(&regions.east, 3);
            regions.east.set_link(2, link);
            for _ in 0..20 {
                client.put("k", "v").await.expect("written");
                assert_eq!(cluster_of_read(&client).await, 3);
                rt::sleep(ms(500)).await;
            }
        });
    }
}

#[test]
fn client_of_etcd_and_of_its_migration_follows_the_cutover() {
    for_seeds(SEEDS, || async {
        let regions = Regions::new();
        regions.east.set_level(None);
        regions.west.state().role.origin = "west";
        let client = regions.client(&[1, 2]);
        client.put("k", "v").await.expect("written");
        regions.west.state().role.rejection = None;
        rt::sleep(secs(6)).await;
        client.put("k", "v").await.expect("written");
        assert_eq!((cluster_of_read(&client).await, regions.west.executions()), (2, 1));
    });
}

#[test]
fn write_in_doubt_at_etcd_is_not_repeated_although_it_has_a_key() {
    for_seeds(SEEDS, || async {
        let regions = Regions::new();
        regions.east.set_level(None);
        regions.west.state().role.origin = "west";
        let client = regions.client(&[1, 2]);
        client.put("k", "first").await.expect("written");
        regions.east.inject([Fault::LoseResponse]);
        regions.west.state().role.rejection = None;
        let result = client.put("k", "v").await;
        assert!(matches!(result, Ok(_) | Err(Error::OutcomeUnknown { .. })), "{result:?}");
        assert_eq!(regions.east.executions() + regions.west.executions(), 2);
    });
}

#[test]
fn endpoint_sync_keeps_the_secondary_also_if_it_has_never_answered() {
    for link in [Link::Up, Link::Down] {
        for_seeds(SEEDS, || async {
            let regions = Regions::new();
            (0..3).for_each(|member| regions.west.set_link(member, link));
            let endpoints = regions.client(&[1, 2]).sync_endpoints().await.expect("listed");
            assert_eq!(endpoints, ["1/b", "2/a", "2/b", "2/c"]);
        });
    }
}
