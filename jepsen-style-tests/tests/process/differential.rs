//! A short run of the differential test; `make differential` is the long one. Skipped without an etcd 3.5.
//!
//! HOLDFAST_SEED and HOLDFAST_DIFF_REQUESTS set another seed and length.

use holdfast_jepsen::differential::{DiffReport, Options, reference, run};
use holdfast_jepsen::testbed::process::skip;

const REQUESTS: u64 = 3_000;

fn number(variable: &str, default: u64) -> u64 {
    match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable} is {text:?}, which is no number")),
        Err(_) => default,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holdfast_answers_as_etcd_does() {
    compared_from(number("HOLDFAST_SEED", 1)).await;
}

/// Every third seed uses authentication, this one too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holdfast_answers_users_as_etcd_does() {
    compared_from(2).await;
}

async fn compared_from(seed: u64) {
    let etcd = match reference() {
        Ok(etcd) => etcd,
        Err(why) => return skip(why),
    };
    let requests = number("HOLDFAST_DIFF_REQUESTS", REQUESTS);
    let options = Options { seed, requests, round: requests, etcd, verbose: false };
    let mut report = DiffReport::default();
    let found = run(&options, &mut report).await;
    println!("{report}");
    if let Err(found) = found {
        panic!("{found}");
    }
}
