//! The simulator: `make sim SEEDS=50`, or `make sim SEED=1234` to replay one seed with its trace.
//!
//! HOLDFAST_SIM_SEED sets the first seed, HOLDFAST_SIM_SEEDS their number.

#![cfg(madsim)]

mod campaign;
mod determinism;
#[cfg(feature = "mutants")]
mod mutants;
mod probes;
mod scenarios;

use std::ops::Range;
use std::time::Duration;

use holdfast_jepsen::testbed::sim;

const SCENARIO_TIMEOUT: Duration = Duration::from_secs(600);

fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, not a number")),
        Err(_) => default,
    }
}

fn seeds() -> Range<u64> {
    let first = number("HOLDFAST_SIM_SEED", 1);
    first..first + number("HOLDFAST_SIM_SEEDS", 5)
}

fn under_many_seeds<F, Fut>(scenario: F)
where
    F: Fn(sim::Trace) -> Fut + Copy + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    under_many_seeds_for(SCENARIO_TIMEOUT, scenario);
}

fn under_many_seeds_for<F, Fut>(limit: Duration, scenario: F)
where
    F: Fn(sim::Trace) -> Fut + Copy + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    for seed in seeds() {
        let trace = sim::run(seed, limit, scenario);
        println!("seed {seed}: {}", trace.tail(1).trim());
        if seeds().count() == 1 {
            println!("{}", trace.text());
        }
    }
}
