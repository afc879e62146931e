//! Many switches between two clusters of three members, under load, against a model of what was written.
//!
//! `make regions` runs them with SeaweedFS. They print the times and their aims, but do not fail on them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use holdfast_client::proto::v1::replication_status::Role;
use holdfast_jepsen::testbed::process::{NodeIndex, WAIT_TIMEOUT, holdfastctl_bin};

use super::fixture::{Region, load_on_both, pair};
use super::go_client::{Balancer, GoClient, Write};
use crate::archive::fixture::{expect, run_words};

const MEMBERS: usize = 3;
/// Of load between two switches.
const STEADY_TIME: Duration = Duration::from_secs(2);
/// A kill may make a switchover fail or go back. Each run after that finds both clusters stable.
const SWITCHOVER_RUNS_MAX: usize = 3;

fn rounds() -> usize {
    std::env::var("HOLDFAST_SWITCH_ROUNDS").expect("`make regions` sets the rounds").parse().unwrap()
}

fn print_times(what: &str, mut times: Vec<Duration>, aim: &str) {
    times.sort();
    let at = |percent: usize| times[(times.len() * percent).div_ceil(100) - 1].as_secs_f64();
    println!(
        "{what}: median {:.2} s, p99 {:.2} s, max {:.2} s of {} (aim: {aim})",
        at(50),
        at(99),
        at(100),
        times.len()
    );
}

/// For each write during [`STEADY_TIME`], the time from its acknowledgement until the secondary serves it.
async fn measure_lag(go: &GoClient, secondary: &Region) -> Vec<Duration> {
    let (client, begun) = (secondary.cluster.client(), Instant::now());
    let is_measured = |write: &Write| write.acknowledged < begun + STEADY_TIME;
    let mut lags = Vec::new();
    loop {
        let revision = client.get("any").serializable().await.unwrap().header.unwrap().revision;
        let writes: Vec<Write> = go.writes_since(begun).into_iter().take_while(is_measured).collect();
        let arrived = writes[lags.len()..].iter().take_while(|write| write.revision <= revision);
        lags.extend(arrived.map(|write| write.acknowledged.elapsed()));
        if begun.elapsed() > STEADY_TIME && lags.len() == writes.len() {
            return lags;
        }
        assert!(begun.elapsed() < WAIT_TIMEOUT, "the secondary stays at revision {revision}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// One member of either region or of both, which is the leader at least every second time.
async fn choose_victims(regions: &[Region; 2]) -> Vec<(usize, NodeIndex)> {
    let mut victims = Vec::new();
    for &side in [&[0][..], &[1], &[0, 1]][rand::random_range(0..3)] {
        let leader = regions[side].cluster.wait_leader(None).await;
        victims.push((side, if rand::random() { leader } else { rand::random_range(0..MEMBERS) }));
    }
    victims
}

/// Switches to the second region, and kills `victims` within `window`. Returns the number of runs of the command.
async fn switch(regions: &mut [Region; 2], victims: &[(usize, NodeIndex)], window: Duration) -> usize {
    let words = format!("--endpoints={} replication switchover --to {}", regions[0].urls(), regions[1].urls());
    let command = tokio::spawn(async move {
        let is_done = |_: &usize| {
            let ran = run_words(&holdfastctl_bin(), &words);
            if ran.code != Some(0) {
                println!("{}", ran.combined_output());
            }
            ran.code == Some(0)
        };
        (1..=SWITCHOVER_RUNS_MAX).find(is_done)
    });
    for &(side, node) in victims {
        tokio::time::sleep(window.mul_f64(rand::random::<f64>() / victims.len() as f64)).await;
        regions[side].cluster.kill9(node);
    }
    command.await.unwrap().expect("a switchover succeeds")
}

async fn revision_of(primary: &Region) -> i64 {
    primary.cluster.client().with_timeout(WAIT_TIMEOUT).get("any").await.unwrap().header.unwrap().revision
}

/// The revision of each key. Each was written once.
async fn stored(primary: &Region, prefix: &str) -> BTreeMap<String, i64> {
    let keys = primary.keys(prefix).await.into_iter();
    let keys = keys.inspect(|kv| assert_eq!(kv.version, 1, "executed twice: {kv:?}"));
    keys.map(|kv| (String::from_utf8(kv.key.to_vec()).unwrap(), kv.mod_revision)).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes, and needs Go and HAProxy: make regions"]
async fn planned_switches_lose_no_write_watch_or_lock() {
    let mut regions: [Region; 2] = pair(MEMBERS).await.into();
    let balancer = Balancer::start(&regions[0], &regions[1]).await;
    let (go, rust) = (GoClient::start(&balancer, &["-sessions"], "go/"), load_on_both([&regions[0], &regions[1]]));
    go.wait_write_above(0).await;
    let (mut lags, mut stops, mut repeats) = (Vec::new(), BTreeMap::<_, Vec<_>>::new(), 0);
    // The kills are spread over the time that a switch takes without them.
    let (calm_rounds, mut window) = (rounds().div_ceil(5), Duration::ZERO);
    for round in 0..calm_rounds + rounds() {
        lags.extend(measure_lag(&go, &regions[1]).await);
        let victims = if round < calm_rounds { Vec::new() } else { choose_victims(&regions).await };
        let begun = Instant::now();
        rust.reset_availability();
        let runs = switch(&mut regions, &victims, window).await;
        window = if victims.is_empty() { begun.elapsed() } else { window };
        go.wait_write_above(revision_of(&regions[1]).await).await;
        rust.wait_writes(2).await;
        let gaps = [("Go", go.longest_gap(begun)), ("Rust", rust.availability().longest_gap)];
        println!("round {round}: killed {victims:?}, {runs} runs, writes stopped for {gaps:.2?}");
        let kills = if victims.is_empty() { "no kills" } else { "kills" };
        gaps.into_iter().for_each(|(client, gap)| stops.entry((client, kills)).or_default().push(gap));
        repeats += runs - 1;
        victims.into_iter().for_each(|(side, node)| regions[side].cluster.spawn(node));
        regions.swap(0, 1);
        regions[0].wait_role(Role::Primary).await;
        regions[1].wait_role(Role::Secondary).await;
    }

    let (report, rust_log) = (go.stop(), rust.stop().await);
    let stored = stored(&regions[0], "go/").await;
    let lost: Vec<_> = report.writes.iter().filter(|write| stored.get(&write.key) != Some(&write.revision)).collect();
    assert!(lost.is_empty(), "{} acknowledged writes are lost, first {:?}", lost.len(), lost[0]);
    let mut history: Vec<(String, i64)> = stored.into_iter().collect();
    history.sort_by_key(|(_, revision)| *revision);
    assert_eq!(report.events.iter().zip(&history).find(|(event, write)| event != write), None);
    assert_eq!(report.events.len(), history.len());
    println!("{} switches with kills and {calm_rounds} without; {repeats} commands were repeated", rounds());
    println!("Go: {} writes acknowledged, all there; the watch and the lock have lasted", report.writes.len());
    println!("Rust: {}", rust_log.check(&regions[0].cluster.client(), "rust/").await);
    regions[1].wait_equal(&regions[0]).await;
    print_times("lag", lags, "p99 2 s");
    for ((client, kills), times) in stops {
        print_times(&format!("writes stopped, {client}, {kills}"), times, "3 s");
    }
}

/// Returns how many of `writes` are lost. Each must be either on `primary` or listed.
async fn check_lost_writes(primary: &Region, prefix: &str, writes: &[Write]) -> usize {
    let (listed, stored) = (primary.lost_writes("").await, stored(primary, prefix).await);
    let listed: BTreeMap<&str, _> = listed.iter().map(|write| (write["key"].as_str().unwrap(), write)).collect();
    for (key, write) in &listed {
        assert!(key.starts_with(prefix) && !stored.contains_key(*key), "listed, but not lost: {write}");
        assert_eq!(write["value"], format!("value of {key}"));
    }
    for write in writes {
        let listed = listed.get(write.key.as_str()).and_then(|listed| listed["revision"].as_i64());
        assert_eq!(stored.get(&write.key).copied().or(listed), Some(write.revision), "{write:?}");
    }
    writes.iter().filter(|write| !stored.contains_key(&write.key)).count()
}

/// In every second round the old primary is not lost, and accepts writes until it finds the mark.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes, and needs Go and HAProxy: make regions"]
async fn forced_switches_keep_or_list_every_write() {
    let (mut old, mut new) = pair(MEMBERS).await;
    let balancer = Balancer::start(&old, &new).await;
    let (mut commands, mut first_writes, mut acknowledged, mut lost) = (Vec::new(), Vec::new(), 0, 0);
    for round in 0..(rounds() * 2).div_ceil(5) {
        let (prefix, is_killed) = (format!("go/{round}/"), round % 2 == 0);
        let go = GoClient::start(&balancer, &[], &prefix);
        go.wait_write_above(0).await;
        tokio::time::sleep(STEADY_TIME.mul_f64(1.0 + rand::random::<f64>())).await;
        if is_killed {
            old.kill();
        }
        let begun = Instant::now();
        expect(&new.ctl("replication promote --force --yes"), 0, &[]);
        commands.push(begun.elapsed());
        let fork = new.wait_role(Role::Primary).await.fork.unwrap();
        first_writes.push(go.wait_write_above(fork.first_revision).await - begun);
        if is_killed {
            old.spawn();
        }
        old.wait_role(Role::Superseded).await;
        let writes = go.stop().writes;
        let listed = check_lost_writes(&new, &prefix, &writes).await;
        println!("round {round}: {listed} of {} writes lost; the command took {:.2?}", writes.len(), commands[round]);
        (acknowledged, lost) = (acknowledged + writes.len(), lost + listed);

        old.wipe();
        old.follow(&new).await;
        old.wait_equal(&new).await;
        std::mem::swap(&mut old, &mut new);
    }
    assert!(lost > 0, "no write was lost, so the list was not tested");
    println!("{} forced switches: {acknowledged} writes acknowledged, {lost} lost and listed", commands.len());
    print_times("promote --force", commands, "5 s");
    print_times("until the first write of the Go client", first_writes, "5 s");
}
