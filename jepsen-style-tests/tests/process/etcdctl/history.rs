//! Benchmark of reads at old revisions and of queues, against etcd, with one member each. Prints a table.

use std::future::IntoFuture;
use std::time::{Duration, Instant};

use futures::StreamExt;
use holdfast_client::{Client, Delete, Error, Put, Txn};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec};

const ROUNDS: usize = 3;
const KEYS: usize = 500;
/// Further versions of each key.
const REWRITES: usize = 10;
const READERS: usize = 16;
/// Duration of each measurement of puts, without and with concurrent readers.
const WINDOW: Duration = Duration::from_secs(5);
/// Reads for each median.
const READS: usize = 50;
const QUEUED: usize = 100_000;
/// Keys in each transaction. etcd allows 128.
const TXN_KEYS: usize = 100;
const REQUESTS_AT_ONCE: usize = 32;

const WHAT: [&str; 7] = [
    "put p50",
    "put p99",
    "put p50, 16 readers of 500 keys each, 5,000 revisions back",
    "put p99, the same",
    "500 keys, 5,000 revisions back",
    "500 keys, one revision back",
    "first key of a prefix after 100,000 puts and deletes there",
];
type Times = [f64; WHAT.len()];

async fn timed<T>(request: impl IntoFuture<Output = Result<T, Error>>) -> f64 {
    let begun = Instant::now();
    request.await.expect("an answer");
    begun.elapsed().as_secs_f64() * 1000.0
}

fn percentile(times: &mut [f64], percent: usize) -> f64 {
    times.sort_by(f64::total_cmp);
    times[(times.len() - 1) * percent / 100]
}

fn key(number: usize) -> String {
    format!("key/{number:05}")
}

/// Puts each key `times` times. Returns the newest revision.
async fn rewrite(client: &Client, times: usize) -> i64 {
    let puts = (0..KEYS * times).map(|number| client.put(key(number % KEYS), vec![b'x'; 256]).into_future());
    let mut answers = futures::stream::iter(puts).buffer_unordered(REQUESTS_AT_ONCE);
    let mut newest = 0;
    while let Some(answer) = answers.next().await {
        newest = newest.max(answer.expect("a put").header.expect("a header").revision);
    }
    newest
}

/// Median and 99th percentile of the latency of one writer.
async fn puts(client: &Client) -> (f64, f64) {
    let (begun, mut times) = (Instant::now(), Vec::new());
    while begun.elapsed() < WINDOW {
        times.push(timed(client.put("written", "x")).await);
    }
    (percentile(&mut times, 50), percentile(&mut times, 99))
}

async fn page(client: &Client, revision: i64) -> f64 {
    let mut times = Vec::new();
    for _ in 0..READS {
        times.push(timed(client.get("key/").prefix().limit(500).revision(revision)).await);
    }
    percentile(&mut times, 50)
}

/// Fills and empties a queue, then measures reads of its first key.
async fn queue(client: &Client) -> f64 {
    let name = |number: usize| format!("queue/{number:06}");
    let passes = (0..QUEUED).step_by(TXN_KEYS).map(|from| async move {
        let keys = from..from + TXN_KEYS;
        let put = keys.clone().fold(Txn::new(), |txn, number| txn.then(Put::new(name(number), "a job")));
        put.with(client).await.expect("jobs are put");
        let taken = keys.fold(Txn::new(), |txn, number| txn.then(Delete::new(name(number))));
        taken.with(client).await.expect("jobs are taken");
    });
    futures::stream::iter(passes).buffer_unordered(REQUESTS_AT_ONCE).collect::<Vec<()>>().await;
    client.put("queue/last", "a job").await.expect("a put");
    let mut times = Vec::new();
    for _ in 0..READS {
        times.push(timed(client.get("queue/").prefix().limit(1)).await);
    }
    percentile(&mut times, 50)
}

async fn measure(spec: &ProcessClusterSpec) -> Times {
    let cluster = ProcessCluster::start(spec).await;
    let client = cluster.client();
    let old = rewrite(&client, 1).await;
    let new = rewrite(&client, REWRITES).await;
    let (far, near) = (page(&client, old).await, page(&client, new - 1).await);
    let alone = puts(&client).await;
    let readers: Vec<_> = (0..READERS)
        .map(|_| {
            let reader = cluster.client();
            tokio::spawn(async move {
                loop {
                    timed(reader.get("key/").prefix().limit(500).revision(old)).await;
                }
            })
        })
        .collect();
    let beside = puts(&client).await;
    for reader in readers {
        assert!(!reader.is_finished(), "a reader failed");
        reader.abort();
    }
    [alone.0, alone.1, beside.0, beside.1, far, near, queue(&client).await]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement of several minutes"]
async fn old_revisions_are_measured_beside_etcd() {
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        // Alternate the order, so that a machine that slows down favors neither.
        if round % 2 == 0 {
            ours.push(measure(&ProcessClusterSpec::holdfast(1)).await);
            theirs.push(measure(&ProcessClusterSpec::etcd(1)).await);
        } else {
            theirs.push(measure(&ProcessClusterSpec::etcd(1)).await);
            ours.push(measure(&ProcessClusterSpec::holdfast(1)).await);
        }
    }
    println!("| | holdfast ms | etcd ms | ratio |\n|---|--:|--:|--:|");
    for (index, what) in WHAT.iter().enumerate() {
        let of = |rounds: &[Times]| rounds.iter().map(|times| times[index]).collect::<Vec<f64>>();
        let (mut ours, mut theirs) = (of(&ours), of(&theirs));
        let mut ratios: Vec<f64> = ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs).collect();
        let ratio = percentile(&mut ratios, 50);
        let (ours, theirs) = (percentile(&mut ours, 50), percentile(&mut theirs, 50));
        println!(
            "| {what} | {ours:.2} | {theirs:.2} | **{ratio:.2}** ({:.2} to {:.2}) |",
            ratios[0],
            ratios[ROUNDS - 1]
        );
    }
}
