//! The request path against a simulated cluster. Time is paused and randomness is seeded, so one seed gives one run.

mod cluster;
mod faults;
mod keys;
mod leases;
mod limits;
mod reads;
mod regions;
mod silence;

use std::future::IntoFuture;
use std::time::Duration;

use crate::rt;

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Runs `scenario` with each seed, in a runtime of its own. The output of a failed test ends with the seed.
fn for_seeds<F: Future<Output = ()>>(seeds: u64, scenario: impl Fn() -> F) {
    for seed in 0..seeds {
        println!("seed {seed}");
        run_seed(seed, scenario());
    }
}

fn run_seed<T>(seed: u64, scenario: impl Future<Output = T>) -> T {
    rt::set_seed(seed);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(scenario)
}

async fn timed<T>(request: impl IntoFuture<Output = T>) -> (T, Duration) {
    let begun = rt::Instant::now();
    (request.await, begun.elapsed())
}
